//! Extends the metadata history, and keeps its committed records over restarts.

use anyhow::ensure;
use milena_core::metadata::history::{Activation, MetadataHistory};
use milena_protocol::{Offset, Timestamp};

use super::{Action, Node};
use crate::quorum::history::REMEDIES;

impl Node {
    pub(super) fn append_activation(&mut self, now: Timestamp) -> anyhow::Result<()> {
        let end = self.image().records_end().or(self.log.snapshots.latest().map(|id| id.offset));
        let offset = end.filter(|_| self.has_metadata()).unwrap_or_default();
        let random = u64::try_from(self.seed >> 64).expect("the upper half has 64 bits");
        self.append(&[MetadataHistory::of(self.image()).record(Activation { offset, random })], now)
    }

    /// A log that has only leader changes belongs to no history yet, so a later run may truncate it.
    pub(super) fn store_committed(&mut self) -> anyhow::Result<()> {
        if !self.has_metadata() {
            return Ok(());
        }
        self.committed_file
            .write(self.log.replayed_end(&self.loader), MetadataHistory::of(self.image()).last())
    }

    pub(super) fn on_diverged(&mut self, offset: Offset) -> anyhow::Result<()> {
        ensure!(
            self.has_metadata(),
            "the leader has another log; this node has no metadata, so it joins after a restart"
        );
        let own = MetadataHistory::of(self.image());
        self.actions.push(Action::Blocked(format!(
            "from offset {offset}, the quorum leader has another metadata history than this node ({own}); {REMEDIES}"
        )));
        Ok(())
    }

    pub(super) fn has_metadata(&self) -> bool {
        !self.image().features().is_empty()
    }
}
