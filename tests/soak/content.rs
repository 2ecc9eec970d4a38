//! Generates varied records: with and without keys, values and headers, and with random timestamps and sizes.

use crc_fast::{CrcAlgorithm, checksum};
use milena_protocol::Timestamp;
use milena_protocol::records::{BatchBuilder, NewRecord, Record};
use milena_tests::Random;

use crate::ledger::{LogPolicy, SentRecord};

/// Number of distinct keys in compacted topics. It is small, so that compaction has records to remove.
const KEYS: i64 = 60;
/// Approximate maximum size of a value.
const VALUE_BYTES_MAX: usize = 30_000;
/// Maximum size of a typical value in a large batch.
const HEAVY_BYTES_MAX: usize = 3_000;
/// Maximum size of a batch before compression.
const BATCH_BYTES_MAX: usize = 500_000;
/// Maximum age of a record's timestamp.
const AGE_MS_MAX: i64 = 90_000;

type Bytes = Option<Vec<u8>>;

/// A record to send.
#[derive(Debug)]
pub(crate) struct Content {
    key: Bytes,
    value: Bytes,
    headers: Vec<(String, Bytes)>,
    timestamp: i64,
}

/// Returns a fingerprint of key, value and headers: CRC-64/XZ over their lengths and bytes, with length -1 for null.
pub(crate) fn fingerprint<'a>(
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
) -> u64 {
    let mut bytes = Vec::new();
    let mut add = |part: Option<&[u8]>| {
        bytes.extend_from_slice(&part.map_or(-1, |part| part.len() as i64).to_be_bytes());
        bytes.extend_from_slice(part.unwrap_or_default());
    };
    add(key);
    add(value);
    for (name, value) in headers {
        add(Some(name));
        add(value);
    }
    checksum(CrcAlgorithm::Crc64Xz, &bytes)
}

/// Returns the fingerprint of a key.
pub(crate) fn key_fingerprint(key: Option<&[u8]>) -> Option<u64> {
    key.map(|key| checksum(CrcAlgorithm::Crc64Xz, key))
}

/// Returns the fingerprint of a record that was read.
pub(crate) fn record_fingerprint(record: &Record) -> u64 {
    let headers =
        record.headers.iter().map(|header| (header.key.as_bytes().as_ref(), header.value.as_deref()));
    fingerprint(record.key.as_deref(), record.value.as_deref(), headers)
}

impl Content {
    /// Generates record `number` of `writer`. `is_heavy` selects larger values, which make large batches.
    pub(crate) fn new(
        random: &mut Random,
        policy: &LogPolicy,
        writer: u32,
        number: u64,
        (is_heavy, now_ms): (bool, i64),
    ) -> Self {
        let mark = format!("{writer} {number} ");
        let key = if policy.compacts {
            Some(format!("key {}", random.below(KEYS as usize)).into_bytes())
        } else {
            random.percent(60).then(|| vec![b'k'; random.below(30)])
        };
        let value = random.percent(85).then(|| random_value(random, &mark, is_heavy));
        let mut headers = random.several(3, |random| {
            ("h".repeat(random.below(9)), random.percent(70).then(|| vec![7; random.below(40)]))
        });
        if value.is_none() && (policy.stamps || random.percent(80)) {
            headers.push(("mark".to_owned(), Some(mark.into_bytes())));
        }
        Self { key, value, headers, timestamp: now_ms - random.between(0, AGE_MS_MAX) }
    }

    pub(crate) fn sent(&self, writer: u32, number: u64) -> SentRecord {
        let headers = self.headers.iter().map(|(name, value)| (name.as_bytes(), value.as_deref()));
        SentRecord {
            content: fingerprint(self.key.as_deref(), self.value.as_deref(), headers),
            timestamp: self.timestamp,
            key: key_fingerprint(self.key.as_deref()),
            is_tombstone: self.value.is_none(),
            writer,
            number,
        }
    }

    pub(crate) fn push_to(&self, builder: &mut BatchBuilder) {
        let headers: Vec<_> =
            self.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect();
        builder.push(NewRecord {
            timestamp: Timestamp(self.timestamp),
            key: self.key.as_deref(),
            value: self.value.as_deref(),
            headers: &headers,
        });
    }
}

/// Returns a random number of records for a batch.
pub(crate) fn batch_size(random: &mut Random) -> usize {
    random.choose(&[1, 1, 2, 5, 20, 60, 300])
}

/// Returns true if one more record could make the batch too large for a segment.
pub(crate) fn is_full(builder: &BatchBuilder, policy: &LogPolicy) -> bool {
    builder.size_bytes() + VALUE_BYTES_MAX + 1000 > policy.segment_bytes.min(BATCH_BYTES_MAX)
}

/// Returns a value that starts with `mark`. Most values are short and some are long. The padding compresses well.
fn random_value(random: &mut Random, mark: &str, is_heavy: bool) -> Vec<u8> {
    let mut value = mark.as_bytes().to_vec();
    let is_long = random.percent(1);
    let below = if is_long { VALUE_BYTES_MAX } else { [250, HEAVY_BYTES_MAX][usize::from(is_heavy)] };
    let length = value.len() + random.below(below);
    let chunk: Vec<u8> = (0..random.between(1, 60)).map(|_| random.below(256) as u8).collect();
    while value.len() < length {
        value.extend_from_slice(&chunk);
    }
    value
}
