//! Log directories in the metadata: the reserved directory ids, and checks for online directories.
//!
//! Source: KIP-858; `DirectoryId` of Apache Kafka.

use milena_protocol::{NodeId, Uuid};

use super::{BrokerImage, MetadataImage, PartitionImage};

/// The replica's directory is unknown, because its record predates KIP-858.
pub const MIGRATING: Uuid = Uuid::nil();
/// The broker has not decided yet where to put the replica.
pub const UNASSIGNED: Uuid = Uuid::from_u128(1);
/// The replica's log is lost, or is in an offline directory whose id is unknown.
pub const LOST: Uuid = Uuid::from_u128(2);
/// The replica's log exists but cannot be read or appended to. Apache Kafka treats this id and [`INCOMPLETE`] as offline
/// directories.
pub const CLOSED: Uuid = Uuid::from_u128(98);
/// The replica's log has lost committed records. The broker reports the replica's real directory again only after it has seen
/// this id in the metadata.
pub const INCOMPLETE: Uuid = Uuid::from_u128(99);

/// Ids below this value are reserved.
const RESERVED: u128 = 100;

/// Returns true if `directory` is a reserved id, which no real directory may have.
pub fn is_reserved(directory: Uuid) -> bool {
    directory.as_u128() < RESERVED
}

impl BrokerImage {
    /// Returns true if a replica in `directory` is usable. If the broker registered no directories, all real directories count as
    /// online.
    pub fn has_online(&self, directory: Uuid) -> bool {
        match directory {
            UNASSIGNED | MIGRATING => true,
            LOST | CLOSED | INCOMPLETE => false,
            _ => self.log_dirs.is_empty() || self.log_dirs.contains(&directory),
        }
    }

    /// Returns true if at least one directory of this broker accepts new replicas.
    pub fn takes_replicas(&self) -> bool {
        let cordoned = self.cordoned_log_dirs.as_deref().unwrap_or_default();
        self.log_dirs.is_empty() || self.log_dirs.iter().any(|directory| !cordoned.contains(directory))
    }

    /// Returns true if this broker may lead, which means that it is neither fenced nor in controlled shutdown.
    pub fn is_active(&self) -> bool {
        !self.fenced && !self.in_controlled_shutdown
    }
}

impl PartitionImage {
    /// Returns the directory of the replica on `node`, or `None` if the broker has no replica.
    pub fn directory(&self, node: NodeId) -> Option<Uuid> {
        let position = self.replicas.iter().position(|replica| *replica == node)?;
        Some(self.directories.get(position).copied().unwrap_or(MIGRATING))
    }

    /// Returns true if the replica on `node` has lost its log, given that the broker has only the directories `present`.
    pub fn is_lost_without(&self, node: NodeId, present: &[Uuid]) -> bool {
        let directory = self.directory(node);
        directory.is_some_and(|directory| {
            directory == LOST || !is_reserved(directory) && !present.contains(&directory)
        })
    }

    /// Returns the last leader of a partition without one. Without eligible leader replicas, it stays in the ISR.
    pub fn last_leader(&self) -> Option<NodeId> {
        match (&*self.isr, &*self.last_known_elr) {
            ([last], _) | ([], [last]) if self.leader == NodeId::NONE => Some(*last),
            _ => None,
        }
    }

    /// Returns true if a reassignment is in progress.
    pub fn is_reassigning(&self) -> bool {
        !self.adding_replicas.is_empty() || !self.removing_replicas.is_empty()
    }

    /// Iterates over the replicas that remain after the reassignment.
    pub fn target(&self) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().copied().filter(|node| !self.removing_replicas.contains(node))
    }

    /// Iterates over the replicas outside the ISR, except those that a reassignment is adding.
    pub fn lagging(&self) -> impl Iterator<Item = NodeId> {
        self.replicas
            .iter()
            .copied()
            .filter(|node| !self.isr.contains(node) && !self.adding_replicas.contains(node))
    }

    /// Returns the replicas that a reassignment is adding, and that are in neither the ISR nor the ELR.
    pub fn copying(&self) -> Vec<NodeId> {
        let is_new =
            |node: &NodeId| !self.isr.contains(node) && !self.eligible_leader_replicas.contains(node);
        self.adding_replicas.iter().copied().filter(is_new).collect()
    }

    /// Returns true if the first replica is in the ISR but is not the leader.
    pub fn is_imbalanced(&self) -> bool {
        self.replicas.first().is_some_and(|first| *first != self.leader && self.isr.contains(first))
    }

    /// Returns true if the first replica is the leader.
    pub fn has_preferred_leader(&self) -> bool {
        self.replicas.first() == Some(&self.leader)
    }
}

impl MetadataImage {
    /// Returns the directory for a new replica on `node`. If the broker has exactly one directory, that directory is used.
    /// Otherwise the result is a reserved id, and the broker chooses the directory.
    pub fn default_directory(&self, node: NodeId) -> Uuid {
        match self.broker(node).map(|broker| broker.log_dirs.as_slice()) {
            Some([]) => MIGRATING,
            Some([only]) => *only,
            _ => UNASSIGNED,
        }
    }

    /// Whether the replica of `node` is in a directory that its broker can use.
    pub fn is_in_online_directory(&self, partition: &PartitionImage, node: NodeId) -> bool {
        self.broker(node).zip(partition.directory(node)).is_some_and(|(broker, it)| broker.has_online(it))
    }

    /// Whether the broker `node` may lead.
    pub fn is_active(&self, node: NodeId) -> bool {
        self.broker(node).is_some_and(BrokerImage::is_active)
    }
}
