//! Broker heartbeats and the state transitions that they cause.
//!
//! | state | heartbeat | next |
//! |---|---|---|
//! | fenced | requests shutdown | may stop |
//! | fenced | requests unfencing, has replayed its registration | unfenced |
//! | unfenced | requests fencing | fenced; may stop if it also requests shutdown |
//! | unfenced | requests shutdown, leads partitions | controlled shutdown |
//! | unfenced | requests shutdown, leads no partitions | fenced, may stop |
//! | controlled shutdown | leads no partitions, and all other brokers have replayed the leader changes | fenced, may stop |
//! | any but fenced | no heartbeat for `broker.session.timeout.ms`, or the process is known to have exited | fenced |
//!
//! A heartbeat also lists offline and cordoned log directories. It fails with STALE_BROKER_EPOCH if its broker epoch differs from
//! the registered epoch.
//!
//! Source: KIP-631, KIP-841, KIP-858, KIP-1066; `BrokerHeartbeatManager` and `ReplicationControlManager` of Apache Kafka.

use milena_protocol::messages::broker_heartbeat::BrokerHeartbeatRequest;
use milena_protocol::messages::metadata_records::MetadataRecord;
use milena_protocol::metadata_record::CORDONING_LEVEL;
use milena_protocol::{ErrorCode, NodeId, Offset, Timestamp};

use super::{Controller, ControllerReply, Decision, Heartbeat, Rejection};

/// The state of a broker as tracked by the controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BrokerControlState {
    Fenced,
    Unfenced,
    ControlledShutdown,
    MayStop,
}

impl Controller {
    pub(super) fn heartbeat(&mut self, now: Timestamp, request: &BrokerHeartbeatRequest) -> Decision {
        let id = NodeId(request.broker_id);
        if let Err(rejection) = self.check_epoch(id, request.broker_epoch) {
            return (Vec::new(), ControllerReply::Heartbeat(Err(rejection)));
        }
        let before = self.control_state(id);
        let next = self.next_state(before, request);
        let mut records = if before == next { Vec::new() } else { self.transition_records(id, next) };
        self.report_directories(request, &mut records);
        let is_changed = before != next || !self.sessions.is_known_alive(id);
        self.sessions.record_heartbeat(id, now, Offset(request.current_metadata_offset));
        if is_changed {
            self.remove_restarted_from_isrs(&mut records);
        }
        match next {
            BrokerControlState::MayStop => self.sessions.end(id),
            BrokerControlState::ControlledShutdown => {
                self.sessions.begin_shutdown(id, self.last_offset(&records))
            }
            BrokerControlState::Fenced | BrokerControlState::Unfenced => {}
        }
        let heartbeat = Heartbeat {
            is_caught_up: self.is_caught_up(request),
            is_fenced: matches!(next, BrokerControlState::Fenced | BrokerControlState::MayStop),
            should_shut_down: next == BrokerControlState::MayStop,
        };
        (records, ControllerReply::Heartbeat(Ok(heartbeat)))
    }

    /// Fences a broker whose process is known to have exited, without waiting for its session to expire.
    pub(super) fn process_gone(&mut self, id: NodeId, epoch: i64) -> Decision {
        if let Err(rejection) = self.check_epoch(id, epoch) {
            return (Vec::new(), ControllerReply::Done(Err(rejection)));
        }
        self.sessions.end(id);
        let mut records = self.fence(id);
        self.remove_restarted_from_isrs(&mut records);
        (records, ControllerReply::Done(Ok(())))
    }

    /// Fences one broker whose session has expired. Brokers are fenced one at a time, so that each decision sees the result of
    /// the previous one.
    pub(super) fn fence_expired(&mut self, now: Timestamp) -> Vec<MetadataRecord> {
        let Some(id) = self.sessions.expired(now) else { return Vec::new() };
        self.sessions.end(id);
        self.fence(id)
    }

    fn fence(&self, id: NodeId) -> Vec<MetadataRecord> {
        let is_unfenced = self.image.broker(id).is_some_and(|broker| !broker.fenced);
        if is_unfenced { self.view().fence(id) } else { Vec::new() }
    }

    fn control_state(&self, id: NodeId) -> BrokerControlState {
        match self.image.broker(id) {
            Some(broker) if !broker.fenced => match self.sessions.shutdown_offset(id) {
                Some(_) => BrokerControlState::ControlledShutdown,
                None => BrokerControlState::Unfenced,
            },
            _ => BrokerControlState::Fenced,
        }
    }

    fn next_state(&self, state: BrokerControlState, request: &BrokerHeartbeatRequest) -> BrokerControlState {
        let id = NodeId(request.broker_id);
        let leads = self.image.partition_counts().has_leader(id);
        match state {
            BrokerControlState::Fenced if request.want_shut_down => BrokerControlState::MayStop,
            BrokerControlState::Fenced if !request.want_fence && self.is_caught_up(request) => {
                BrokerControlState::Unfenced
            }
            BrokerControlState::Unfenced if request.want_fence && request.want_shut_down => {
                BrokerControlState::MayStop
            }
            BrokerControlState::Unfenced if request.want_fence => BrokerControlState::Fenced,
            BrokerControlState::Unfenced if request.want_shut_down && leads => {
                BrokerControlState::ControlledShutdown
            }
            BrokerControlState::Unfenced if request.want_shut_down => BrokerControlState::MayStop,
            BrokerControlState::ControlledShutdown if !leads && self.shutdown_is_propagated(id) => {
                BrokerControlState::MayStop
            }
            _ => state,
        }
    }

    fn shutdown_is_propagated(&self, id: NodeId) -> bool {
        self.sessions.shutdown_offset(id) <= Some(self.sessions.lowest_active_offset(&self.image))
    }

    fn transition_records(&self, id: NodeId, next: BrokerControlState) -> Vec<MetadataRecord> {
        match next {
            BrokerControlState::Fenced | BrokerControlState::MayStop => self.fence(id),
            BrokerControlState::Unfenced => self.view().unfence(id),
            BrokerControlState::ControlledShutdown => self.view().begin_shutdown(id),
        }
    }

    fn report_directories(&self, request: &BrokerHeartbeatRequest, records: &mut Vec<MetadataRecord>) {
        let id = NodeId(request.broker_id);
        if !request.offline_log_dirs.is_empty() {
            let image = self.image_after(records);
            records.extend(self.view_of(&image).directories_offline(id, &request.offline_log_dirs));
        }
        if let Some(cordoned) = &request.cordoned_log_dirs
            && self.image.metadata_version() >= CORDONING_LEVEL
        {
            records.extend(self.view().directories_cordoned(id, cordoned));
        }
    }

    fn is_caught_up(&self, request: &BrokerHeartbeatRequest) -> bool {
        Offset(request.current_metadata_offset) >= self.sessions.registered_at(NodeId(request.broker_id))
    }

    pub(super) fn check_epoch(&self, id: NodeId, epoch: i64) -> Result<(), Rejection> {
        let stale = |message: String| Err(Rejection::new(ErrorCode::StaleBrokerEpoch, message));
        match self.image.broker(id) {
            None => stale(format!("No broker registration found for broker id {id}")),
            Some(broker) if broker.epoch != epoch => {
                stale(format!("Expected broker epoch {}, but got broker epoch {epoch}", broker.epoch))
            }
            Some(_) => Ok(()),
        }
    }
}
