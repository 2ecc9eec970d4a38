//! The leader side of a partition: follower fetch progress, ISR changes, and candidates for the preferred read replica.

use milena_core::partition::{FollowerFetch, IsrProposal, IsrResponse, Leadership, LiveBroker};
use milena_protocol::{ErrorCode, NodeId, Offset};

use super::{Partition, Read, ReadRequest, now};

/// Identifies a fetching follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FollowerId {
    pub(crate) node: NodeId,
    /// -1 if the request does not include it.
    pub(crate) broker_epoch: i64,
}

/// A follower that has the offset that a consumer requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) node: NodeId,
    pub(crate) log_end: Offset,
}

/// The ISR status of a partition. All fields are false if this replica is not the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InSync {
    /// At least one replica is not in the ISR.
    pub(crate) is_under_replicated: bool,
    /// The ISR is smaller than `min.insync.replicas`.
    pub(crate) is_under_min: bool,
    /// The ISR size equals `min.insync.replicas`, so losing one more replica stops writes.
    pub(crate) is_at_min: bool,
}

impl Partition {
    /// Becomes the leader or applies an ISR change. `brokers` looks up the live brokers in the metadata image. Blocks.
    pub(crate) fn lead(&self, leadership: Leadership, brokers: &dyn Fn(NodeId) -> Option<LiveBroker>) {
        let _writes = self.lock_writes();
        let mut state = self.lock();
        state.lead(leadership, brokers, now());
        self.publish(&state);
    }

    /// Updates the set of live brokers.
    pub(crate) fn update_live_brokers(&self, brokers: &dyn Fn(NodeId) -> Option<LiveBroker>) {
        let mut state = self.lock();
        if state.has_followers() {
            state.update_live_brokers(brokers, now());
            self.publish(&state);
        }
    }

    /// Whether this replica is throttled as leader.
    pub(crate) fn is_throttled_leader(&self) -> bool {
        self.config.load().leader_replication_throttled_replicas.includes(self.index, self.node_id)
    }

    /// Reads for a follower whose log spans from `log_start` to the fetch offset. If the follower can now join the ISR, also
    /// returns the proposal to send to the controller.
    pub(crate) fn read_for_follower(
        &self,
        request: &ReadRequest,
        follower: FollowerId,
        log_start: Offset,
    ) -> Result<(Read, Option<IsrProposal>), ErrorCode> {
        let leader_epoch = self.progress().leader_epoch;
        let read = self.read(request)?;
        if read.diverged.is_some() {
            return Ok((read, None));
        }
        let FollowerId { node, broker_epoch } = follower;
        let (offset, leader_end) = (request.offset, read.log_end);
        let fetch = FollowerFetch { node, broker_epoch, offset, log_start, leader_end, leader_epoch };
        let mut state = self.lock();
        let proposal = state.on_follower_fetch(&fetch, now())?;
        self.publish(&state);
        let high_watermark = state.high_watermark();
        Ok((Read { high_watermark, last_stable_offset: self.last_stable_offset(&state), ..read }, proposal))
    }

    /// Returns an ISR proposal for the controller if followers have lagged for too long.
    pub(crate) fn shrink_isr(&self) -> Option<IsrProposal> {
        let mut state = self.lock();
        if state.has_followers() { state.shrink(now()) } else { None }
    }

    /// Applies the controller's response to an ISR proposal. Returns true if the proposal must be sent again.
    pub(crate) fn on_isr_response(
        &self,
        proposal: &IsrProposal,
        response: Result<IsrResponse, ErrorCode>,
    ) -> bool {
        let mut state = self.lock();
        let before = state.isr().to_vec();
        let should_retry = state.on_isr_response(proposal, response, now());
        if state.isr() != before {
            let (from, to) = (format_node_ids(&before), format_node_ids(state.isr()));
            tracing::info!(topic = %self.topic, partition = self.index.0, epoch = state.leader_epoch().0, from, to, "in-sync replicas changed");
        }
        self.publish(&state);
        should_retry
    }

    /// Returns the in-sync followers that have the record at `offset`.
    pub(crate) fn candidates(&self, offset: Offset) -> Vec<Candidate> {
        let state = self.lock();
        let logs =
            state.follower_logs().filter(|(node, log)| log.contains(&offset) && state.isr().contains(node));
        logs.map(|(node, log)| Candidate { node, log_end: *log.end() }).collect()
    }

    /// Whether this replica leads and `node` is in sync with it.
    pub(crate) fn is_in_sync(&self, node: NodeId) -> bool {
        self.lock().isr().contains(&node)
    }

    /// Returns the ISR status of a partition that this replica leads.
    pub(crate) fn in_sync(&self) -> InSync {
        let state = self.lock();
        InSync {
            is_under_replicated: state.is_under_replicated(),
            is_under_min: state.is_under_min_isr(),
            is_at_min: state.is_at_min_isr(),
        }
    }

    /// Waits until all replicas have deleted their records below `offset`. Returns the lowest log start offset.
    pub(crate) async fn deleted_below(&self, offset: Offset) -> Result<Offset, ErrorCode> {
        let mut progress = self.progress.subscribe();
        let low = |followers: Option<Offset>| {
            let own = self.log().start_offset();
            followers.map_or(own, |start| start.min(own))
        };
        let settled = progress.wait_for(|now| !now.is_leader || low(now.followers_start) >= offset).await;
        match settled {
            Ok(now) if now.is_leader => Ok(low(now.followers_start)),
            _ => Err(ErrorCode::NotLeaderOrFollower),
        }
    }
}

fn format_node_ids(nodes: &[NodeId]) -> String {
    nodes.iter().map(|node| node.0.to_string()).collect::<Vec<_>>().join(",")
}
