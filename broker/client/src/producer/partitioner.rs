//! Chooses the partition of a record.
//!
//! | client | with a key | without a key |
//! |---|---|---|
//! | Java | murmur2 of the key | one partition for a batch, then another |
//! | librdkafka | CRC-32 of the key, if it is not empty | as in Java |

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use milena_protocol::{NodeId, PartitionIndex};

use super::ProducerRecord;

/// The algorithm that maps keys to partitions. All producers of a topic should use the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Partitioner {
    /// The algorithm of Kafka's Java client and most other clients.
    Java,
    /// The default of librdkafka.
    Librdkafka,
}

impl Partitioner {
    /// Returns the partition for the record's key, or `None` if any partition may be used.
    pub fn partition(self, record: &ProducerRecord, partitions: usize) -> Option<PartitionIndex> {
        let key = record.key.as_deref()?;
        let hash = match self {
            Self::Java => murmur2(key) & 0x7fff_ffff,
            Self::Librdkafka if key.is_empty() => return None,
            Self::Librdkafka => crc32(key),
        };
        let index = (hash as usize).checked_rem(partitions)?;
        i32::try_from(index).ok().map(PartitionIndex)
    }
}

/// For records without a key: the current partition of each topic, and the bytes sent to it so far.
#[derive(Debug, Default)]
pub(super) struct Sticky(HashMap<String, (PartitionIndex, usize)>);

impl Sticky {
    pub(super) fn partition(
        &mut self,
        topic: &str,
        leaders: &[Option<NodeId>],
        size_bytes: usize,
        batch_bytes: usize,
    ) -> PartitionIndex {
        if let Some((partition, used_bytes)) = self.0.get_mut(topic)
            && *used_bytes + size_bytes <= batch_bytes
        {
            *used_bytes += size_bytes;
            return *partition;
        }
        let chosen = PartitionIndex(random_partition(leaders));
        self.0.insert(topic.to_owned(), (chosen, size_bytes));
        chosen
    }
}

/// Returns a random partition that has a leader, or any random partition if none has a leader.
fn random_partition(leaders: &[Option<NodeId>]) -> i32 {
    let available: Vec<_> =
        (0..).zip(leaders).filter(|(_, leader)| leader.is_some()).map(|(index, _)| index).collect();
    let random = (RandomState::new().hash_one(()) >> 33) as usize;
    match available.as_slice() {
        [] => i32::try_from(random % leaders.len().max(1)).expect("the random number has 31 bits"),
        available => available[random % available.len()],
    }
}

/// MurmurHash 2 of 32 bits, with the seed of Kafka's `Utils.murmur2`.
fn murmur2(bytes: &[u8]) -> u32 {
    const M: u32 = 0x5bd1_e995;
    let mut hash = 0x9747_b28c_u32 ^ bytes.len() as u32;
    let (words, rest) = bytes.as_chunks::<4>();
    for word in words {
        let mut word = u32::from_le_bytes(*word).wrapping_mul(M);
        word ^= word >> 24;
        hash = hash.wrapping_mul(M) ^ word.wrapping_mul(M);
    }
    if !rest.is_empty() {
        for (index, byte) in rest.iter().enumerate() {
            hash ^= u32::from(*byte) << (8 * index);
        }
        hash = hash.wrapping_mul(M);
    }
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(M);
    hash ^ (hash >> 15)
}

/// CRC-32, as in zlib.
fn crc32(bytes: &[u8]) -> u32 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, bytes) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values of Apache Kafka's `UtilsTest.testMurmur2`.
    #[test]
    fn hashes_are_those_of_kafka_and_zlib() {
        let murmur = [
            ("21", -973_932_308),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
            ("a-little-bit-longer-string", -1_486_304_829),
            ("lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
            ("abc", 479_470_107),
        ];
        for (key, hash) in murmur {
            assert_eq!(murmur2(key.as_bytes()).cast_signed(), hash, "{key}");
        }
        assert_eq!(crc32(b"123456789"), 0xcbf4_3926);
    }

    #[test]
    fn records_without_a_key_share_a_partition_for_a_batch() {
        let mut sticky = Sticky::default();
        let leaders = [None, Some(NodeId(1)), Some(NodeId(2)), None];
        let chosen: Vec<_> = (0..400).map(|_| sticky.partition("t", &leaders, 10, 40).0).collect();
        assert!(chosen.chunks(4).all(|batch| batch.iter().all(|index| *index == batch[0])), "{chosen:?}");
        assert!(
            chosen.contains(&1) && chosen.contains(&2) && chosen.iter().all(|index| [1, 2].contains(index))
        );
        assert!((0..3).contains(&sticky.partition("u", &[None; 3], 10, 40).0));
    }

    #[test]
    fn key_determines_the_partition() {
        let record = |key: Option<&'static str>| ProducerRecord {
            key: key.map(|key| key.as_bytes().into()),
            ..ProducerRecord::default()
        };
        assert_eq!(Partitioner::Java.partition(&record(Some("abc")), 10), Some(PartitionIndex(7)));
        assert_eq!(
            Partitioner::Librdkafka.partition(&record(Some("123456789")), 10),
            Some(PartitionIndex(2))
        );
        assert!(Partitioner::Java.partition(&record(Some("")), 10).is_some());
        assert_eq!(Partitioner::Librdkafka.partition(&record(Some("")), 10), None);
        assert_eq!(Partitioner::Java.partition(&record(None), 10), None);
    }
}
