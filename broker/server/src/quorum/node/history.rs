//! Extends the metadata history, and keeps its committed records over restarts.

use std::collections::VecDeque;

use anyhow::ensure;
use bytes::Bytes;
use milena_core::metadata::history::{Activation, MetadataHistory};
use milena_core::raft::{Input, LogEnd};
use milena_protocol::records::batches;
use milena_protocol::{Offset, Timestamp};

use super::{Action, Node};
use crate::quorum::history::REMEDIES;
use crate::quorum::new_log;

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

    /// A log of control records has no history to compare, and another quorum can have written the same epochs and offsets. The
    /// records of an earlier leader therefore continue it only if the current leader has sent all of it.
    pub(super) fn must_fetch_from_start(&self, fetched: &Bytes) -> anyhow::Result<bool> {
        let epoch = self.raft.epoch();
        Ok(!self.has_metadata()
            && self.first_fetch_epoch != Some(epoch)
            && matches!(batches(fetched.clone()).next(), Some(Ok(first)) if first.header().leader_epoch < epoch)
            && self.log.has_only_control_records()?)
    }

    pub(super) fn discard_log(&mut self, inputs: &mut VecDeque<Input>) -> anyhow::Result<()> {
        tracing::info!("the metadata log has only control records; fetching it again from the leader");
        new_log::mark(&*self.disk, &self.dir.metadata)?;
        let end = self.log.truncate(LogEnd { offset: Offset::ZERO, ..self.log.end() })?;
        (self.loader, _) = self.log.open_state()?;
        self.raft.begin_recovery();
        inputs.push_back(Input::Truncated { end });
        Ok(())
    }

    fn has_metadata(&self) -> bool {
        !self.image().features().is_empty()
    }
}
