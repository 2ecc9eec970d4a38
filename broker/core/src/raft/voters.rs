//! Voter sets and their history in the log. A voter set takes effect as soon as it is appended (KIP-853).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytestring::ByteString;
use milena_protocol::{NodeId, Offset};

use super::ReplicaKey;

/// A host and port to connect to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    /// A host name or IP address.
    pub host: ByteString,
    /// The port.
    pub port: u16,
}

/// A listener name with its address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The listener's name.
    pub name: ByteString,
    /// The listener's address.
    pub address: Address,
}

/// Returns the address of the listener called `listener`.
pub(super) fn address(endpoints: &[Endpoint], listener: &str) -> Option<Address> {
    endpoints.iter().find(|endpoint| endpoint.name == listener).map(|endpoint| endpoint.address.clone())
}

/// A voter of the quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Voter {
    /// The replica. Its directory id is nil for a static voter.
    pub key: ReplicaKey,
    /// The addresses of the voter's controller listeners.
    pub endpoints: Vec<Endpoint>,
    /// The supported levels of `kraft.version`.
    pub kraft_versions: RangeInclusive<i16>,
}

/// The voters of the quorum.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VoterSet {
    /// The level of `kraft.version`: 0 if the voters come from the configuration, 1 if they come from the log.
    pub kraft_version: i16,
    /// The voters, sorted by id.
    pub voters: Vec<Voter>,
}

impl VoterSet {
    /// Returns true if `key` is a voter.
    pub fn contains(&self, key: &ReplicaKey) -> bool {
        self.voters.iter().any(|voter| voter.key.matches(key))
    }

    /// Returns the voter with node id `id`.
    pub fn by_id(&self, id: NodeId) -> Option<&Voter> {
        self.voters.iter().find(|voter| voter.key.id == id)
    }

    /// Iterates over the keys of all voters.
    pub fn keys(&self) -> impl Iterator<Item = ReplicaKey> {
        self.voters.iter().map(|voter| voter.key)
    }

    /// Returns the highest level of `kraft.version` that all voters support. A voter without a directory id counts as level 0.
    pub(super) fn kraft_version_max(&self) -> i16 {
        let level =
            |voter: &Voter| if voter.key.directory_id.is_nil() { 0 } else { *voter.kraft_versions.end() };
        self.voters.iter().map(level).min().unwrap_or(self.kraft_version)
    }

    /// Returns the size of a majority.
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Returns this set without the node `id`.
    #[must_use]
    pub fn without(&self, id: NodeId) -> Self {
        let voters = self.voters.iter().filter(|voter| voter.key.id != id).cloned().collect();
        Self { voters, ..*self }
    }

    /// Returns this set with `voter` added. It replaces any voter with the same id.
    #[must_use]
    pub fn with(&self, voter: Voter) -> Self {
        let mut set = self.without(voter.key.id);
        set.voters.push(voter);
        set.voters.sort_by_key(|voter| voter.key);
        set
    }
}

/// The voter sets in the log. The latest one is in effect.
#[derive(Debug, Clone)]
pub struct VoterHistory {
    /// The set from the configuration or the initial snapshot, or the last committed set.
    base: VoterSet,
    /// The later sets, by the offset of their records.
    recorded: BTreeMap<Offset, VoterSet>,
}

impl VoterHistory {
    /// Creates a history from the set in the configuration or snapshot, and the sets in the log after it.
    pub fn new(base: VoterSet, recorded: impl IntoIterator<Item = (Offset, VoterSet)>) -> Self {
        Self { base, recorded: recorded.into_iter().collect() }
    }

    /// Returns true if `key` is in the last committed set or in a later one.
    pub(super) fn any_contains(&self, key: &ReplicaKey) -> bool {
        self.base.contains(key) || self.recorded.values().any(|voters| voters.contains(key))
    }

    pub(super) fn current(&self) -> &VoterSet {
        self.recorded.values().next_back().unwrap_or(&self.base)
    }

    /// Returns the voters of a log that ends at `offset`.
    pub(super) fn at(&self, offset: Offset) -> &VoterSet {
        self.recorded.range(..offset).next_back().map_or(&self.base, |(_, voters)| voters)
    }

    /// Returns the offset of the latest set if it is not committed yet.
    pub(super) fn uncommitted(&self, committed: Offset) -> Option<Offset> {
        self.recorded.keys().next_back().copied().filter(|offset| *offset >= committed)
    }

    pub(super) fn record(&mut self, offset: Offset, voters: VoterSet) {
        self.recorded.insert(offset, voters);
    }

    pub(super) fn truncate(&mut self, end: Offset) {
        self.recorded.split_off(&end);
    }

    /// Keeps the newest committed voter set and drops all older sets. Truncation never removes committed records, so an older set
    /// cannot take effect again.
    pub(super) fn prune_before(&mut self, committed: Offset) {
        let uncommitted = self.recorded.split_off(&committed);
        if let Some((_, last)) = std::mem::replace(&mut self.recorded, uncommitted).pop_last() {
            self.base = last;
        }
    }
}
