//! Writes the first records of a cluster, which is either new or restored from a backup.

use std::collections::BTreeSet;

use bytestring::ByteString;
use milena_core::config::broker::log::MIN_INSYNC_REPLICAS;
use milena_protocol::{LeaderEpoch, MetadataRecord, Timestamp};

use super::{Action, Node};
use crate::quorum::format;

impl Node {
    /// Activates the controller, unless a backup may have to be restored first. All records of earlier epochs are committed.
    pub(super) fn on_epoch_committed(&mut self, now: Timestamp) -> anyhow::Result<()> {
        self.on_current_image()?;
        if self.image().features().is_empty() && self.config.restores() {
            self.set_restore_epoch(Some(self.raft.epoch()));
            return Ok(());
        }
        self.activate_controller(now, None)
    }

    /// Activates the controller after the search for a backup, if this node still leads in `epoch`.
    pub(in crate::quorum) fn bootstrap(
        &mut self,
        now: Timestamp,
        epoch: LeaderEpoch,
        restored: Option<Vec<MetadataRecord>>,
    ) -> anyhow::Result<()> {
        if self.restore_epoch != Some(epoch) {
            return Ok(());
        }
        self.set_restore_epoch(None);
        self.activate_controller(now, restored)
    }

    pub(super) fn set_restore_epoch(&mut self, epoch: Option<LeaderEpoch>) {
        self.restore_epoch = epoch;
        self.actions.push(Action::Restore(epoch));
    }

    pub(super) fn append_first_records(
        &mut self,
        now: Timestamp,
        restored: Option<Vec<MetadataRecord>>,
    ) -> anyhow::Result<()> {
        let new =
            format::first_records(&*self.disk, &self.dir, self.config.properties.int(&MIN_INSYNC_REPLICAS))?;
        let Some(restored) = restored else { return self.append(&new, now) };
        let is_clone = self.config.restore_settings()?.from.is_some();
        // One at a time, because the restored `metadata.version` selects the format of the later records.
        with_initial_users(restored, new, is_clone).chunks(1).try_for_each(|record| self.append(record, now))
    }
}

/// For a clone, adds the users of `new` to the transaction `restored`. A restored user keeps its password, which may be the newer
/// one. A cluster that restores its own backup has created its initial users before, so the missing ones were deleted.
fn with_initial_users(
    mut restored: Vec<MetadataRecord>,
    new: Vec<MetadataRecord>,
    is_clone: bool,
) -> Vec<MetadataRecord> {
    let user = |record: &MetadataRecord| match record {
        MetadataRecord::UserScramCredentialRecord(credential) => Some(credential.name.clone()),
        _ => None,
    };
    let known: BTreeSet<ByteString> = restored.iter().filter_map(user).collect();
    let users: BTreeSet<ByteString> =
        new.iter().filter_map(user).filter(|name| !known.contains(name)).collect();
    if users.is_empty() {
        return restored;
    }
    if !is_clone {
        tracing::warn!(
            ?users,
            "not creating the initial users that the backup lacks; create those that you need with kafka-configs"
        );
        return restored;
    }
    tracing::warn!(?users, "creating the initial users that the backup lacks");
    let end = restored.pop();
    restored.extend(new.into_iter().filter(|record| user(record).is_some_and(|name| users.contains(&name))));
    restored.extend(end);
    restored
}
