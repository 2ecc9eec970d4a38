//! The records of share groups (KIP-932): which of them are available, held by a member, or finished.
//!
//! The leader of a partition hands out records and takes acknowledgements (`partition`) within `sessions`. It stores the result at a
//! share coordinator (`states`). Members and their assignments belong to `group`.

use std::fmt;

use bytestring::ByteString;
use milena_protocol::ids::from_base64;
use milena_protocol::{PartitionIndex, TopicId};

use crate::group::TopicPartition;

mod partition;
mod ranges;
mod record;
mod sessions;
mod settings;
mod states;

pub use partition::{Acknowledgement, BatchSpan, Demand, SharePartition, Tally};
pub use record::{ShareRecord, StateBatch, Stored};
pub use sessions::{CLOSING_EPOCH, OPENING_EPOCH, SessionKey, Sessions};
pub use settings::{OffsetReset, ShareSettings};
pub use states::{Operation, ShareStates, Snapshots, StateReply, StateRequest, StateStep};

/// A share partition: a partition as one share group reads it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShareKey {
    /// The group.
    pub group: ByteString,
    /// The partition.
    pub partition: TopicPartition,
}

impl ShareKey {
    /// With a copy of the name: a key outlives the request that it came with.
    pub fn new(group: &str, partition: TopicPartition) -> Self {
        Self { group: group.into(), partition }
    }

    /// Reads the form that `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let (rest, index) = text.rsplit_once(':')?;
        let (group, topic) = rest.rsplit_once(':').filter(|(group, _)| !group.trim().is_empty())?;
        Some(Self::new(group, (TopicId(from_base64(topic)?), PartitionIndex(index.parse().ok()?))))
    }
}

/// The key of FindCoordinator, whose hash names the share coordinator.
impl fmt::Display for ShareKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.group, self.partition.0, self.partition.1)
    }
}

#[cfg(test)]
mod tests;
