//! Validates, decompresses (with bounded memory), reads and rebuilds record batches from a producer or a file.
//!
//! Input: one byte of flags ([`FIX_CRC`] and the validation rules), followed by batches.

use bytes::Bytes;
use milena_protocol::Timestamp;
use milena_protocol::records::{
    BatchBuilder, Compression, Excerpts, Field, NewRecord, Record, RecordBatch, TargetCompression,
    TimestampRule, ValidationRules, batches, validate_produced,
};

use super::bounded;
use crate::input::Input;
use crate::vector;

/// Corrects the CRC of each batch. A fuzzer cannot guess the CRC, but a hostile producer computes it.
const FIX_CRC: u8 = 1;
const COMPACTED: u8 = 2;
const APPEND_TIME: u8 = 4;
/// The bits from this position on hold the ID of the topic's codec. An unknown ID means that the topic sets no codec.
const CODEC_SHIFT: u8 = 4;
/// Allocation limit for validating a batch. It covers the codec buffers and does not depend on the decompressed size.
const VALIDATION_BYTES_MAX: usize = 24 * 1024 * 1024;
const EXCERPT_BYTES: usize = 3;
/// Allocation limit for reading a small batch: the largest block, doubled while it grows, plus its records.
const READ_BYTES_MAX: usize = 2 * 1024 * 1024 * 1024;
/// Batches whose keys and values total at most this size are rebuilt in every run.
const BUILT_BYTES_MAX: usize = 1024 * 1024;

pub(super) fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let flags = input.byte();
    for batch in batches(input.rest()).map_while(Result::ok) {
        let header = *batch.header();
        let is_append_time = header.attributes.is_log_append_time();
        let fixed = batch.with_max_timestamp(header.max_timestamp, is_append_time);
        let batch = if flags & FIX_CRC != 0 { fixed } else { batch };
        check_validation(&batch, flags);
        if let Some(records) = bounded(READ_BYTES_MAX, || read(&batch)) {
            rebuild(&batch, &records);
        }
    }
}

fn read(batch: &RecordBatch) -> Option<Vec<Record>> {
    let excerpts: Vec<_> = Excerpts::of(batch, EXCERPT_BYTES).ok()?.flatten().collect();
    let records: Vec<Record> = batch.records().ok()?.collect::<Result<_, _>>().ok()?;
    let cut = |bytes: &Bytes| Field {
        bytes: bytes.slice(..bytes.len().min(EXCERPT_BYTES)),
        size_bytes: bytes.len(),
    };
    let expected = records.iter().map(|it| {
        (it.offset, it.timestamp, it.key.as_ref().map(cut), it.value.as_ref().map(cut), it.headers.len())
    });
    let found = excerpts.into_iter().map(|it| (it.offset, it.timestamp, it.key, it.value, it.header_count));
    assert!(found.eq(expected), "excerpts are prefixes of the records");
    Some(records)
}

fn check_validation(batch: &RecordBatch, flags: u8) {
    let same_codec = rules(flags, None);
    let verdict = bounded(VALIDATION_BYTES_MAX, || {
        validate_produced(batch.bytes().clone(), &same_codec, Timestamp(1_000))
    });
    let Ok(valid) = verdict else { return };
    let records = read(valid.batch()).expect("a valid batch can be read");
    let offsets = records.iter().map(|record| record.offset.0);
    assert!(offsets.eq(0..i64::from(valid.batch().header().count)), "offsets are consecutive");
    assert!(flags & COMPACTED == 0 || records.iter().all(|record| record.key.is_some()));
    let Some(codec) = Compression::from_repr(i16::from(flags >> CODEC_SHIFT)) else { return };
    let other_codec = rules(flags, Some(codec));
    let valid = validate_produced(batch.bytes().clone(), &other_codec, Timestamp(1_000));
    let valid = valid.expect("a valid batch can be recompressed with another codec");
    assert_eq!(valid.batch().header().attributes.compression(), Ok(codec));
    // If a client sets the LogAppendTime flag, in-place validation clears it, but rewritten records keep the append time.
    // Kafka behaves the same.
    if !batch.header().attributes.is_log_append_time() {
        assert_eq!(read(valid.batch()).as_ref(), Some(&records));
    }
}

fn rules(flags: u8, compression: Option<Compression>) -> ValidationRules {
    let timestamps = if flags & APPEND_TIME != 0 {
        TimestampRule::LogAppendTime
    } else {
        TimestampRule::CreateTime { before_max_ms: i64::MAX, after_max_ms: 3_600_000 }
    };
    ValidationRules {
        timestamps,
        compacted: flags & COMPACTED != 0,
        compression: compression.map(|codec| TargetCompression { codec, level: None }),
        batch_bytes_max: 1 << 30,
        zstd_allowed: true,
    }
}

fn rebuild(batch: &RecordBatch, records: &[Record]) {
    let size = |record: &Record| record.key.iter().chain(&record.value).map(Bytes::len).sum::<usize>();
    if records.iter().map(size).sum::<usize>() > BUILT_BYTES_MAX {
        return;
    }
    let header = batch.header();
    let codec = header.attributes.compression().expect("a readable batch has a valid codec");
    let mut builder = BatchBuilder::new(header.base_offset).compression(codec);
    for record in records {
        let headers: Vec<_> =
            record.headers.iter().map(|header| (&*header.key, header.value.as_deref())).collect();
        builder.push(NewRecord {
            timestamp: record.timestamp,
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &headers,
        });
    }
    let built = builder.build();
    assert_eq!(built.check_crc(), Ok(()));
    let again = read(&built).expect("a rebuilt batch can be read");
    let contents = |records: &[Record]| -> Vec<_> {
        let parts = |r: &Record| (r.timestamp, r.key.clone(), r.value.clone(), r.headers.clone());
        records.iter().map(parts).collect()
    };
    assert_eq!(contents(&again), contents(records));
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let flags = [0, FIX_CRC, FIX_CRC | COMPACTED, 0x31, 0x35, FIX_CRC | APPEND_TIME];
    let batch = |line: Vec<String>| {
        flags.map(|flags| {
            // Offsets of a producer's batch begin at 0.
            let mut bytes = vector::hex(&line[1]).to_vec();
            bytes[..8].fill(0);
            [&[flags], &bytes[..]].concat()
        })
    };
    vector::lines("batches").into_iter().flat_map(batch).collect()
}
