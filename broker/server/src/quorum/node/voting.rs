//! Appends voter sets on the leader: a changed set, or the first set when `kraft.version` is raised. From that upgrade on, the
//! log stores the voter set (KIP-853).

use std::collections::VecDeque;

use milena_core::metadata::features::KRAFT_VERSION;
use milena_core::raft::{Input, VoterSet};
use milena_protocol::Timestamp;
use milena_protocol::messages::metadata_records::{MetadataRecord, NoOpRecord};

use super::Node;

impl Node {
    /// Raises `kraft.version` by appending the voter set to the log. The feature level record is replaced by a no-op record,
    /// which provides the offset that the caller waits for.
    pub(super) fn raise_kraft_version(
        &mut self,
        raised: i16,
        records: &[MetadataRecord],
        now: Timestamp,
    ) -> anyhow::Result<()> {
        if let Some((_, introduced)) = self.raft.next_kraft_version() {
            let voters = VoterSet { kraft_version: raised, ..introduced.clone() };
            tracing::info!(level = raised, "raised kraft.version; the metadata log now stores the voter set");
            let mut inputs = VecDeque::new();
            self.append_voters(voters, now, &mut inputs)?;
            self.step_through(now, inputs)?;
        }
        let is_level = |record: &MetadataRecord| level(std::slice::from_ref(record)).is_some();
        let stand_in =
            |record: &MetadataRecord| if is_level(record) { NoOpRecord {}.into() } else { record.clone() };
        self.append(&records.iter().map(stand_in).collect::<Vec<_>>(), now)
    }

    pub(super) fn append_voters(
        &mut self,
        voters: VoterSet,
        now: Timestamp,
        inputs: &mut VecDeque<Input>,
    ) -> anyhow::Result<()> {
        let ids = |set: &VoterSet| set.keys().map(|key| key.id.0).collect::<Vec<_>>();
        let (before, after) = (ids(self.raft.voters()), ids(&voters));
        if before == after {
            tracing::info!(voters = ?after, "updating the endpoints of a metadata quorum voter");
        } else {
            tracing::info!(?before, ?after, "changing the voters of the metadata quorum");
        }
        let offset =
            self.log.append_voters(&voters, self.raft.voters().kraft_version, self.raft.epoch(), now)?;
        if let Some(controller) = &mut self.controller {
            controller.skip_to(self.log.end().offset);
            controller.set_quorum(voters.keys().map(|key| key.id).collect(), voters.kraft_version);
        }
        self.log.flush(now)?;
        inputs.push_back(Input::Voters { offset, voters });
        inputs.push_back(Input::Flushed(self.log.end()));
        Ok(())
    }
}

/// Returns the `kraft.version` level that these records set, if any.
pub(super) fn level(records: &[MetadataRecord]) -> Option<i16> {
    records.iter().find_map(|record| match record {
        MetadataRecord::FeatureLevelRecord(record) if *record.name == *KRAFT_VERSION => {
            Some(record.feature_level)
        }
        _ => None,
    })
}
