//! Collects the records that one request or timer writes for a streams group, and applies them to a copy of the group.

use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::ErrorCode;

use super::configure::{ConfiguredTopology, configure};
use super::record::Change;
use super::{StreamsGroup, TransientState};
use crate::controller::Rejection;
use crate::group::StepContext;
use crate::group::classic::State;
use crate::group::modern::topics::Topics;
use crate::group::record::GroupRecord;
use crate::group::settings::GROUPS_MAX;
use crate::group::table::Groups;

/// A group with pending changes and their records. Dropping it without calling `finish` changes nothing.
pub(super) struct PendingChanges {
    pub(super) group: StreamsGroup,
    pub(super) transient: TransientState,
    pub(super) records: Vec<GroupRecord>,
}

impl PendingChanges {
    pub(super) fn new(group: StreamsGroup) -> Self {
        Self { group, transient: TransientState::default(), records: Vec::new() }
    }

    /// Opens an existing streams group.
    pub(super) fn open(groups: &Groups, id: &ByteString) -> Result<Self, Rejection> {
        let message = match groups.streams(id) {
            Some(group) => {
                // An entry of an empty group comes from a join whose records could not be appended.
                let transient = groups.streams_transient.get(id).filter(|_| !group.is_empty());
                let transient = transient.cloned().unwrap_or_default();
                return Ok(Self { transient, ..Self::new(group.clone()) });
            }
            None if groups.contains(id) => format!("Group {id} is not a streams group."),
            None => format!("Streams group {id} not found."),
        };
        Err(Rejection::new(ErrorCode::GroupIdNotFound, message))
    }

    /// Opens the group that a member joins. Creates the group, or replaces an empty classic group, if necessary.
    pub(super) fn open_or_create(groups: &Groups, id: &ByteString) -> Result<Self, Rejection> {
        match groups.classic(id) {
            Some(classic) if classic.is(State::Empty) => {
                Ok(Self { records: classic.tombstones(), ..Self::new(StreamsGroup::new(id)) })
            }
            _ if groups.contains(id) => Self::open(groups, id),
            _ if groups.len() >= GROUPS_MAX => Err(ErrorCode::GroupMaxSizeReached.into()),
            _ => Ok(Self::new(StreamsGroup::new(id))),
        }
    }

    /// Adds the records to the step's outcome and stores the in-memory state.
    pub(super) fn finish(self, groups: &mut Groups, context: &mut StepContext<'_>) {
        if self.group.is_empty() {
            groups.streams_transient.remove(&self.group.id);
        } else {
            groups.streams_transient.insert(self.group.id, self.transient);
        }
        context.out.records.extend(self.records);
    }

    pub(super) fn write(&mut self, change: Change) {
        if matches!(change, Change::Topology(_)) {
            self.transient.configured = None;
        }
        self.group.apply(&change);
        self.records.push(self.group.record(change));
    }

    pub(super) fn remove(&mut self, id: &ByteString) {
        self.write(Change::Current(id.clone(), None));
        self.write(Change::Target(id.clone(), None));
        self.write(Change::Member(id.clone(), None));
        self.transient.sessions.remove(id);
        self.transient.task_offsets.remove(id);
    }

    /// Returns the metadata hash of the topology's topics, and the topology configured for them. Both are cached. Fails if the
    /// topology is missing or invalid.
    pub(super) fn configured(
        &mut self,
        topics: &mut Topics,
    ) -> Result<(i64, Arc<ConfiguredTopology>), Rejection> {
        let Some(topology) = &self.group.topology else {
            let message = format!("Group {} has no topology.", self.group.id);
            return Err(Rejection::new(ErrorCode::StreamsInvalidTopology, message));
        };
        let hash = match &self.transient.configured {
            Some((version, hash, _)) if *version == topics.version => *hash,
            _ => topics.hash(&topology.required_topics()),
        };
        let configured = match &self.transient.configured {
            Some((_, cached_hash, configured)) if *cached_hash == hash => configured.clone(),
            _ => Arc::new(configure(topology, &topics.image)?),
        };
        self.transient.configured = Some((topics.version, hash, configured.clone()));
        Ok((hash, configured))
    }
}
