//! Removes records from a batch, for log compaction. The remaining records keep their offsets, timestamps and contents.
//!
//! The batch keeps its base offset, last offset, sequences, epoch and codec, so consumers and producers only see gaps in the
//! offsets. A batch may get a delete horizon (KIP-534): the time after which its tombstones and transaction markers may be
//! removed. The horizon replaces the base timestamp, and the timestamp deltas of the records become relative to it. An empty
//! batch keeps the fields that are needed to validate its producer's next sequence.

use bytes::Bytes;

use super::record::{Record, decode_record, read_varint, read_varlong, varlong_size, write_varlong};
use super::{
    Attributes, BATCH_HEADER_BYTES, BATCH_OVERHEAD_BYTES, BatchError, BatchHeader, Compression, RecordBatch,
};
use crate::ids::Timestamp;

/// The delete horizon to set on a batch that has none yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeleteHorizon {
    /// The horizon, usually the current time plus `delete.retention.ms`.
    pub at: Timestamp,
    /// Whether to set the horizon even if no tombstone remains. This lets a later compaction remove
    /// an unneeded transaction marker.
    pub always: bool,
}

/// The result of filtering a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Filtered {
    /// The batch is unchanged: all records remain, and no horizon had to be set.
    Same,
    /// Some records were removed, or a horizon was set.
    Changed(RecordBatch),
    /// All records were removed.
    Empty,
}

impl RecordBatch {
    /// Retains the records for which `keep` returns true. Sets `horizon` if a tombstone remains or `horizon.always` is set.
    ///
    /// # Errors
    /// As [`RecordBatch::records`].
    pub fn filter(
        &self,
        horizon: DeleteHorizon,
        keep: impl FnMut(&Record) -> bool,
    ) -> Result<Filtered, BatchError> {
        self.filter_records(horizon, true, keep)
    }

    /// Like [`Self::filter`], but `keep` sees no headers. The retained records still have them.
    ///
    /// # Errors
    /// As [`RecordBatch::records`].
    pub fn filter_ignoring_headers(
        &self,
        horizon: DeleteHorizon,
        keep: impl FnMut(&Record) -> bool,
    ) -> Result<Filtered, BatchError> {
        self.filter_records(horizon, false, keep)
    }

    fn filter_records(
        &self,
        horizon: DeleteHorizon,
        decodes_headers: bool,
        mut keep: impl FnMut(&Record) -> bool,
    ) -> Result<Filtered, BatchError> {
        let header = self.header();
        let codec = header.attributes.compression()?;
        let mut retained =
            RetainedRecords { has_tombstone: false, max_timestamp: Timestamp(-1), bodies: Vec::new() };
        let mut block = codec.decompress(self.payload())?;
        for index in 0..header.count {
            let malformed = |reason| BatchError::Record { index, reason };
            let body = take_body(&mut block).ok_or(malformed("length is beyond the end of the batch"))?;
            let record = decode_record(header, &mut body.clone(), decodes_headers).map_err(malformed)?;
            if keep(&record) {
                retained.has_tombstone |= record.value.is_none();
                retained.max_timestamp = retained.max_timestamp.max(record.timestamp);
                retained.bodies.push(body);
            }
        }
        if retained.bodies.is_empty() {
            return Ok(Filtered::Empty);
        }
        let needs_horizon =
            (horizon.always || retained.has_tombstone) && !header.attributes.has_delete_horizon();
        if !needs_horizon && retained.bodies.len() == usize::try_from(header.count).unwrap_or(0) {
            return Ok(Filtered::Same);
        }
        rebuild(header, codec, &retained, needs_horizon.then_some(horizon.at)).map(Filtered::Changed)
    }

    /// Returns the batch without its records. Offsets, sequences and flags are preserved, so that the sequence of the producer's
    /// next batch can still be validated.
    pub fn emptied(&self) -> Self {
        let flags = Attributes::LOG_APPEND_TIME | Attributes::TRANSACTIONAL | Attributes::CONTROL;
        let header = self.header();
        let attributes = Attributes(header.attributes.0 & flags);
        Self::with_block(&BatchHeader { attributes, base_timestamp: Timestamp(-1), count: 0, ..*header }, &[])
    }
}

struct RetainedRecords {
    has_tombstone: bool,
    max_timestamp: Timestamp,
    /// The bytes of each record, without the length prefix.
    bodies: Vec<Bytes>,
}

fn take_body(block: &mut Bytes) -> Option<Bytes> {
    let length = usize::try_from(read_varint(block)?).ok()?;
    (length <= block.len()).then(|| block.split_to(length))
}

fn rebuild(
    header: &BatchHeader,
    codec: Compression,
    retained: &RetainedRecords,
    horizon: Option<Timestamp>,
) -> Result<RecordBatch, BatchError> {
    let base_timestamp = horizon.unwrap_or(header.base_timestamp);
    let shift = header.base_timestamp.0.wrapping_sub(base_timestamp.0);
    let mut block = Vec::with_capacity(retained.bodies.iter().map(|body| body.len() + 5).sum());
    for (body, index) in retained.bodies.iter().zip(0..) {
        write_shifted(&mut block, body, shift)
            .ok_or(BatchError::Record { index, reason: "timestamp is truncated" })?;
    }
    let block = codec.compress(&block).map_err(|error| codec.decompress_error(&error))?;
    let flags = header.attributes.0 | if horizon.is_some() { Attributes::DELETE_HORIZON } else { 0 };
    let append_time = header.attributes.is_log_append_time();
    let max_timestamp = if append_time { header.max_timestamp } else { retained.max_timestamp };
    let count = i32::try_from(retained.bodies.len()).unwrap_or(i32::MAX);
    let attributes = Attributes(flags);
    Ok(RecordBatch::with_block(
        &BatchHeader { attributes, base_timestamp, max_timestamp, count, ..*header },
        &block,
    ))
}

/// Writes a record with `shift` added to its timestamp delta, and all other fields unchanged.
fn write_shifted(out: &mut Vec<u8>, body: &Bytes, shift: i64) -> Option<()> {
    let mut rest = body.clone();
    if rest.is_empty() {
        return None;
    }
    let attributes = rest.split_to(1);
    let delta = read_varlong(&mut rest)?.wrapping_add(shift);
    write_varlong(out, i64::try_from(1 + varlong_size(delta) + rest.len()).ok()?);
    out.extend_from_slice(&attributes);
    write_varlong(out, delta);
    out.extend_from_slice(&rest);
    Some(())
}

impl RecordBatch {
    /// Builds a batch from `header` and a new records block, and recomputes the length and the CRC.
    pub(super) fn with_block(header: &BatchHeader, block: &[u8]) -> Self {
        let length = BATCH_HEADER_BYTES - BATCH_OVERHEAD_BYTES + block.len();
        // A filtered block is at most slightly longer than the original block, whose length fitted into an `i32`.
        let batch_length = i32::try_from(length).unwrap_or(i32::MAX);
        Self::assemble(BatchHeader { batch_length, ..*header }, block)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{BatchBuilder, NewRecord};
    use super::*;
    use crate::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};

    const NEVER: DeleteHorizon = DeleteHorizon { at: Timestamp(9_000), always: false };
    const CODECS: [Compression; 5] =
        [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

    /// Five records at timestamps 1000 to 1004; the values of `tombstones` are null.
    fn mk_batch(codec: Compression, tombstones: &[i64]) -> RecordBatch {
        let mut builder =
            BatchBuilder::default().compression(codec).producer(ProducerId(7), ProducerEpoch(2), 40);
        for index in 0..5_i64 {
            builder.push(NewRecord {
                timestamp: Timestamp(1_000 + index),
                key: Some(format!("key {index}").as_bytes()),
                value: (!tombstones.contains(&index)).then_some(b"value"),
                headers: &[("trace", Some(b"1")), ("none", None)],
            });
        }
        builder.build().stamped(Offset(100), LeaderEpoch(3))
    }

    fn records(batch: &RecordBatch) -> Vec<Record> {
        batch.check_crc().unwrap();
        let mut bytes = batch.bytes().clone();
        assert_eq!(&RecordBatch::take(&mut bytes).unwrap(), batch, "the header matches the bytes");
        batch.records().unwrap().map(Result::unwrap).collect()
    }

    #[test]
    fn records_that_stay_keep_offset_timestamp_and_headers() {
        for codec in CODECS {
            let batch = mk_batch(codec, &[]);
            let retained = |record: &Record| [Offset(101), Offset(103)].contains(&record.offset);
            let Filtered::Changed(filtered) = batch.filter(NEVER, retained).unwrap() else {
                panic!("{codec:?}")
            };
            let expected: Vec<Record> = records(&batch).into_iter().filter(retained).collect();
            assert_eq!(records(&filtered), expected);
            let header = filtered.header();
            assert_eq!((header.base_offset, header.last_offset()), (Offset(100), Offset(104)));
            assert_eq!((header.last_sequence(), header.leader_epoch), (44, LeaderEpoch(3)));
            assert_eq!((header.max_timestamp, header.count), (Timestamp(1_003), 2));
            assert_eq!(header.attributes, batch.header().attributes);
        }
    }

    #[test]
    fn whole_batch_stays_the_same() {
        assert_eq!(mk_batch(Compression::Zstd, &[]).filter(NEVER, |_| true).unwrap(), Filtered::Same);
        assert_eq!(mk_batch(Compression::Zstd, &[1]).filter(NEVER, |_| false).unwrap(), Filtered::Empty);
    }

    #[test]
    fn tombstone_gets_a_horizon_once() {
        for codec in CODECS {
            let batch = mk_batch(codec, &[2]);
            let Filtered::Changed(marked) = batch.filter(NEVER, |_| true).unwrap() else {
                panic!("{codec:?}")
            };
            assert_eq!(marked.header().base_timestamp, Timestamp(9_000));
            assert!(marked.header().attributes.has_delete_horizon());
            assert_eq!(records(&marked), records(&batch), "timestamps are relative to the horizon");
            let later = DeleteHorizon { at: Timestamp(20_000), always: true };
            assert_eq!(marked.filter(later, |_| true).unwrap(), Filtered::Same);
        }
    }

    #[test]
    fn emptied_batch_keeps_offsets_and_sequences() {
        let batch = mk_batch(Compression::Lz4, &[]);
        let emptied = batch.emptied();
        assert_eq!(records(&emptied), []);
        let header = emptied.header();
        assert_eq!((header.base_offset, header.last_offset()), (Offset(100), Offset(104)));
        assert_eq!((header.producer_id, header.last_sequence()), (ProducerId(7), 44));
        assert_eq!((header.max_timestamp, header.base_timestamp), (Timestamp(1_004), Timestamp(-1)));
        assert_eq!(emptied.filter(NEVER, |_| true).unwrap(), Filtered::Empty);
    }
}
