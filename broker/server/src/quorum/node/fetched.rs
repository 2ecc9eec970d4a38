//! Appends the batches that a follower has fetched.

use std::collections::VecDeque;

use anyhow::Context as _;
use bytes::Bytes;
use milena_core::raft::{Input, LogEnd};
use milena_protocol::records::batches;
use milena_protocol::{Offset, Timestamp};

use super::{Action, Node};
use crate::quorum::new_log;

impl Node {
    pub(super) fn append_fetched(
        &mut self,
        bytes: Bytes,
        now: Timestamp,
        inputs: &mut VecDeque<Input>,
    ) -> anyhow::Result<()> {
        if self.must_fetch_from_start(&bytes)? {
            return self.discard_log(inputs);
        }
        if self.log.end().offset == Offset::ZERO {
            self.first_fetch_epoch = Some(self.raft.epoch());
        }
        let Some(voter_sets) = self.log.append_fetched(bytes.clone(), self.raft.epoch(), now)? else {
            inputs.push_back(Input::Rejected);
            return Ok(());
        };
        if let Some(clock) = &mut self.leader_clock {
            self.actions.extend(clock.observe(bytes, self.raft.epoch(), now).map(Action::Clock));
        }
        inputs.extend(voter_sets.into_iter().map(|(offset, voters)| Input::Voters { offset, voters }));
        inputs.push_back(Input::Flushed(self.log.end()));
        Ok(())
    }

    /// A log of control records has no history to compare, and another quorum can have written the same epochs and offsets. The
    /// records of an earlier leader therefore continue it only if the current leader has sent all of it.
    fn must_fetch_from_start(&self, fetched: &Bytes) -> anyhow::Result<bool> {
        let epoch = self.raft.epoch();
        Ok(!self.has_metadata()
            && self.first_fetch_epoch != Some(epoch)
            && matches!(batches(fetched.clone()).next(), Some(Ok(first)) if first.header().leader_epoch < epoch)
            && self.has_only_control_records()?)
    }

    fn discard_log(&mut self, inputs: &mut VecDeque<Input>) -> anyhow::Result<()> {
        tracing::info!("the metadata log has only control records; fetching it again from the leader");
        new_log::mark(&*self.disk, &self.dir.metadata)?;
        let end = self.log.truncate(LogEnd { offset: Offset::ZERO, ..self.log.end() })?;
        (self.loader, _) = self.log.open_state()?;
        self.raft.begin_recovery();
        inputs.push_back(Input::Truncated { end });
        Ok(())
    }

    /// Returns true if the log has control records, but no other records and no snapshot of them.
    fn has_only_control_records(&self) -> anyhow::Result<bool> {
        if self.log.snapshots.latest().is_some_and(|id| id.offset > Offset::ZERO) {
            return Ok(false);
        }
        let mut next = Offset::ZERO;
        while let Some(bytes) = self.log.read_committed(next, self.log.end().offset)? {
            for batch in batches(bytes) {
                let batch = batch.context("the metadata log is damaged")?;
                if !batch.header().attributes.is_control() {
                    return Ok(false);
                }
                next = batch.header().next_offset();
            }
        }
        Ok(next > Offset::ZERO)
    }
}
