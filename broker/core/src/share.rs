//! Record delivery for share groups (KIP-932): tracks which records are available, acquired by a member, or finished
//! (acknowledged or archived).
//!
//! The partition leader delivers records and processes acknowledgements (`partition`) within share `sessions`. It stores the
//! resulting state at a share coordinator (`states`). Members and their assignments are managed in `group`.

use bytestring::ByteString;
use milena_protocol::ids::from_base64;
use milena_protocol::{PartitionIndex, TopicId};

use crate::group::TopicPartition;

pub mod dead_letter;
mod partition;
mod ranges;
mod record;
mod sessions;
mod settings;
mod states;

pub use partition::{Acknowledgement, AcquireRequest, BatchSpan, RecordCounts, SharePartition};
pub use record::{ShareRecord, StateBatch, Stored};
pub use sessions::{CLOSING_EPOCH, OPENING_EPOCH, SessionKey, Sessions};
pub use settings::{OffsetReset, ShareSettings};
pub use states::{Operation, ShareStates, Snapshots, StateReply, StateRequest, StateStep};

/// Identifies a share partition: one topic partition as consumed by one share group.
/// It is displayed as in FindCoordinator, where the hash of the text selects the share coordinator.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{group}:{}:{}", partition.0, partition.1)]
pub struct ShareKey {
    /// The group.
    pub group: ByteString,
    /// The partition.
    pub partition: TopicPartition,
}

impl ShareKey {
    /// Creates a key. The group id is copied, so that the key does not keep the request's buffer in memory.
    pub fn new(group: &str, partition: TopicPartition) -> Self {
        Self { group: group.into(), partition }
    }

    /// Parses the format that `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let (rest, index) = text.rsplit_once(':')?;
        let (group, topic) = rest.rsplit_once(':').filter(|(group, _)| !group.trim().is_empty())?;
        Some(Self::new(group, (TopicId(from_base64(topic)?), PartitionIndex(index.parse().ok()?))))
    }
}

#[cfg(test)]
mod tests;
