//! The messages of VerifyMirror, which the broker, the console and `milena mirror` share. Kafka does not have this API.
//!
//! They are not flexible, because the header of a request outside the protocol's catalogue is not.

use milena_protocol::{ByteString, Message, Offset, PartitionIndex};

/// Lists the copied groups. It does not use the source.
pub const GROUPS: i8 = 0;
/// Compares both clusters, with a sample of their records.
pub const QUICK: i8 = 1;
/// Compares the records of the given ranges, for a limited time.
pub const RECORDS: i8 = 2;
/// Looks for records that the source has got after the promotion.
pub const LATE_WRITES: i8 = 3;

/// A difference that stays until a user removes or accepts it.
pub const BLOCKER: &str = "blocker";
/// A difference that the mirror removes by itself, or data that cannot be read now. A promotion waits for it.
pub const PENDING: &str = "pending";
/// A difference in data that the mirror does not copy, or one that retention or compaction causes.
pub const INFO: &str = "info";

/// Compares the topics that follow with their source.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(key = 20004, response = VerifyMirrorResponse, versions = "0")]
pub struct VerifyMirrorRequest {
    /// The name of the mirror.
    pub name: ByteString,
    /// [`GROUPS`], [`QUICK`], [`RECORDS`] or [`LATE_WRITES`].
    pub mode: i8,
    /// For [`QUICK`], the selected topics. Null selects all.
    #[field(nullable, default = null)]
    pub topics: Option<Vec<ByteString>>,
    /// For [`RECORDS`], ranges from an earlier response.
    pub ranges: Vec<OffsetRange>,
}

/// The result of a comparison.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(versions = "0")]
pub struct VerifyMirrorResponse {
    /// The error of the whole request.
    pub error_code: i16,
    /// Its cause.
    #[field(nullable, default = null)]
    pub error_message: Option<ByteString>,
    /// The differences, most severe first.
    pub differences: Vec<Difference>,
    /// The offsets that both clusters have and that are not compared yet.
    pub ranges: Vec<OffsetRange>,
    /// For [`GROUPS`], the groups that have offsets of a topic that follows.
    pub groups: Vec<ByteString>,
}

/// One difference between the clusters.
#[derive(Debug, Clone, PartialEq, Message)]
pub struct Difference {
    /// [`BLOCKER`], [`PENDING`] or [`INFO`].
    pub severity: ByteString,
    /// A sentence that names the subject and both values.
    pub text: ByteString,
}

/// Offsets of a partition.
#[derive(Debug, Clone, PartialEq, Message)]
pub struct OffsetRange {
    /// The name in both clusters.
    pub topic: ByteString,
    /// The partition.
    pub index: PartitionIndex,
    /// The first offset.
    pub start: Offset,
    /// The offset after the last one.
    pub end: Offset,
    /// Whether either cluster compacts the topic.
    pub is_compacted: bool,
}

impl Difference {
    /// Returns true if a promotion must not complete.
    pub fn blocks(&self) -> bool {
        self.severity != INFO
    }
}
