//! DescribeMirrors: the request of key 20000 and its response. Kafka does not have this API, so this file is not generated.

use crate::{ByteString, Message, Offset, PartitionIndex};

/// Describe mirrors request, key 20000, version 0.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(key = 20000, response = DescribeMirrorsResponse, versions = "0", flexible = "0+")]
pub struct DescribeMirrorsRequest {
    /// The mirrors to describe, or null for all.
    #[field(nullable, default = null)]
    pub names: Option<Vec<ByteString>>,
    /// Whether the broker reports only its own state, without asking the other brokers.
    pub local_only: bool,
    /// If set, the broker describes nothing. It returns POLICY_VIOLATION if its replicas of this topic need the mirror keys.
    #[field(nullable, tag = 0, default = null)]
    pub topic_to_detach: Option<ByteString>,
}

/// Describe mirrors response, key 20000, version 0.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(versions = "0", flexible = "0+")]
pub struct DescribeMirrorsResponse {
    pub throttle_time_ms: i32,
    pub error_code: i16,
    #[field(nullable, default = null)]
    pub error_message: Option<ByteString>,
    pub mirrors: Vec<DescribedMirror>,
}

/// The settings and the progress of a mirror.
#[derive(Debug, Clone, PartialEq, Message)]
pub struct DescribedMirror {
    pub name: ByteString,
    /// The addresses of the source, separated by commas.
    pub bootstrap_servers: ByteString,
    pub topics_pattern: ByteString,
    pub groups_pattern: ByteString,
    /// Whether the mirror copies ACLs.
    pub acls: bool,
    /// Why the settings are invalid, or why the last sync failed.
    #[field(nullable, default = null)]
    pub error: Option<ByteString>,
    /// The topics, groups and keys that were skipped, with the reasons.
    pub warnings: Vec<ByteString>,
    /// The source topics that match the pattern and have no copy.
    pub skipped_topics: Vec<ByteString>,
    /// The time of the last complete sync in milliseconds since 1970, or -1 if there was none.
    #[field(default = -1)]
    pub last_sync_ms: i64,
    pub topics: Vec<DescribedTopic>,
}

/// A topic of a mirror.
#[derive(Debug, Clone, PartialEq, Message)]
pub struct DescribedTopic {
    pub name: ByteString,
    /// `following`, `promoting`, `stopped` or `promoted`.
    pub state: ByteString,
    /// The reason why a promotion is waiting or has timed out.
    #[field(nullable, default = null)]
    pub error: Option<ByteString>,
    pub partitions: Vec<DescribedPartition>,
}

/// A partition of a mirrored topic.
#[derive(Debug, Clone, PartialEq, Message)]
pub struct DescribedPartition {
    pub index: PartitionIndex,
    /// The state of the topic, or `failed` if the partition has diverged from its source.
    pub state: ByteString,
    /// The high watermark of the source, or -1 if it is unknown.
    #[field(default = Offset::NONE)]
    pub source_end: Offset,
    /// The high watermark of the copy, or -1 if it is unknown.
    #[field(default = Offset::NONE)]
    pub end: Offset,
    pub open_transactions: i32,
    /// Whether the partition has stopped, and `end` cannot change before the promotion.
    pub is_final: bool,
    /// Why the partition does not copy records.
    #[field(nullable, default = null)]
    pub error: Option<ByteString>,
}

impl DescribedPartition {
    /// Returns the number of offsets by which the copy is behind its source, or `None` if either end is unknown or the
    /// partition has failed.
    pub fn lag(&self) -> Option<i64> {
        (self.state != "failed" && self.source_end.min(self.end) >= Offset::ZERO)
            .then(|| (self.source_end - self.end).max(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Bytes, frames};

    #[test]
    fn request_has_a_flexible_header_and_stable_bytes() {
        let request =
            DescribeMirrorsRequest { names: Some(vec!["m".into()]), local_only: true, topic_to_detach: None };
        let bytes = frames::request_frame(7, None, 0, &request).into_bytes().unwrap();
        let frame = frames::parse_request(bytes.slice(4..)).unwrap();
        assert_eq!((frame.key, frame.body), (20000, Bytes::from_static(b"\x02\x02m\x01\0")));
    }

    #[test]
    fn response_has_stable_bytes() {
        let partition = DescribedPartition { index: PartitionIndex(3), end: Offset(5), ..Default::default() };
        let topic = DescribedTopic { name: "t".into(), partitions: vec![partition], ..Default::default() };
        let mirror = DescribedMirror { name: "m".into(), topics: vec![topic], ..Default::default() };
        let response = DescribeMirrorsResponse { mirrors: vec![mirror], ..Default::default() };
        let parts: [&[u8]; 6] = [
            b"\0\0\0\0\0\0\0\x02",
            b"\x02m\x01\x01\x01\0\0\x01\x01\xff\xff\xff\xff\xff\xff\xff\xff\x02",
            b"\x02t\x01\0\x02",
            b"\0\0\0\x03\x01\xff\xff\xff\xff\xff\xff\xff\xff",
            b"\0\0\0\0\0\0\0\x05\0\0\0\0\0\0",
            b"\0\0\0\0",
        ];
        let bytes = Bytes::from(parts.concat());
        assert_eq!(response.to_bytes(0), bytes);
        for length in 0..bytes.len() {
            assert!(DescribeMirrorsResponse::from_bytes(bytes.slice(..length), 0).is_err());
        }
        assert_eq!(DescribeMirrorsResponse::from_bytes(bytes, 0), Ok(response));
    }

    #[test]
    fn lag_needs_both_ends_and_is_never_negative() {
        for (source_end, end, lag) in [(9, 4, Some(5)), (4, 9, Some(0)), (-1, 4, None), (9, -1, None)] {
            let (source_end, end) = (Offset(source_end), Offset(end));
            assert_eq!(DescribedPartition { source_end, end, ..Default::default() }.lag(), lag);
        }
    }
}
