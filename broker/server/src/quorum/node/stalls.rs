//! The replica's handling of a slow or stalled disk.

use milena_protocol::Timestamp;
use milena_protocol::messages::metadata_records::NoOpRecord;

use super::Node;
use crate::quorum::peer_reader::{Replayed, ReplicaState};

impl Node {
    /// Returns the state from which `peer_reader` continues if a later disk call blocks.
    pub(in crate::quorum) fn state(&self) -> ReplicaState {
        let replayed = Replayed { loader: self.loader.clone(), end: self.log.replayed_end(&self.loader) };
        ReplicaState {
            replayed,
            voters: self.raft.voters().clone(),
            log_end: self.log.end(),
            is_recovering: self.raft.is_recovering(),
        }
    }

    /// Makes an active controller write a record, even if `metadata.max.idle.interval.ms` is 0. If the write blocks for the fetch
    /// timeout, the other voters elect a new leader. That leader is then ready for the reports of the stall.
    pub(in crate::quorum) fn on_slow_disk(&mut self, now: Timestamp) -> anyhow::Result<()> {
        if self.raft.voters().voters.len() > 1 {
            self.append(&[NoOpRecord {}.into()], now)?;
        }
        self.flush(now)
    }

    /// Reports that the node could not receive messages during the last `pause_ms`.
    pub(in crate::quorum) fn on_pause(&mut self, now: Timestamp, pause_ms: i64) {
        self.raft.on_pause(now);
        if let Some(controller) = &mut self.controller {
            controller.on_pause(now, pause_ms);
        }
    }
}
