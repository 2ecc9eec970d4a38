//! Broker sessions: the last heartbeat and the metadata offset of each broker.
//!
//! This state exists only in the active controller's memory. A new controller starts a new session for every unfenced broker,
//! because it does not know the time of their last heartbeats.
//!
//! | event | session |
//! |---|---|
//! | activation | starts for every unfenced broker |
//! | heartbeat | starts or is extended |
//! | no heartbeat for `broker.session.timeout.ms` | expires, and the broker is fenced |
//! | the process is known to have exited, or shuts down cleanly | ends |
//! | a new incarnation registers | the session of the old broker epoch ends |
//!
//! Source: `BrokerHeartbeatManager` and `BrokerHeartbeatTracker` of Apache Kafka.

use std::collections::BTreeMap;

use milena_protocol::messages::metadata_records::MetadataRecord;
use milena_protocol::{NodeId, Offset, Timestamp};

use crate::metadata::MetadataImage;

/// The session state of all registered brokers.
#[derive(Debug, Clone)]
pub(super) struct Sessions {
    timeout_ms: i64,
    brokers: BTreeMap<NodeId, Session>,
}

/// The session state of one broker registration.
#[derive(Debug, Clone)]
struct Session {
    epoch: i64,
    /// The offset of the broker's latest registration record, or a lower bound for it.
    registered_at: Offset,
    /// The time of the last heartbeat, or of the session start. `None` while there is no session.
    last_contact: Option<Timestamp>,
    /// Whether this controller has received a heartbeat from the broker.
    has_sent_heartbeat: bool,
    /// The last metadata offset that the broker reported.
    metadata_offset: Offset,
    /// A controlled shutdown begins with records that move leadership away from the broker. This is the offset of the last one.
    shutdown_offset: Option<Offset>,
}

impl Session {
    fn new(epoch: i64, registered_at: Offset, last_contact: Option<Timestamp>) -> Self {
        Self {
            epoch,
            registered_at,
            last_contact,
            has_sent_heartbeat: false,
            metadata_offset: Offset::NONE,
            shutdown_offset: None,
        }
    }
}

impl Sessions {
    /// Starts a session for every unfenced broker.
    pub(super) fn new(timeout_ms: i64, image: &MetadataImage, now: Timestamp) -> Self {
        let session = |broker: &crate::metadata::BrokerImage| {
            let last_contact = (!broker.fenced).then_some(now);
            (broker.id, Session::new(broker.epoch, Offset(broker.epoch), last_contact))
        };
        Self { timeout_ms, brokers: image.brokers().map(session).collect() }
    }

    /// Updates the sessions from a metadata record.
    pub(super) fn replay(&mut self, offset: Offset, record: &MetadataRecord) {
        match record {
            MetadataRecord::RegisterBrokerRecord(record) => {
                let session = self.brokers.entry(NodeId(record.broker_id));
                let session = session.or_insert_with(|| Session::new(record.broker_epoch, offset, None));
                if session.epoch != record.broker_epoch {
                    *session = Session::new(record.broker_epoch, offset, None);
                }
                session.registered_at = offset;
            }
            MetadataRecord::UnregisterBrokerRecord(record) => {
                self.brokers.remove(&NodeId(record.broker_id));
            }
            MetadataRecord::BrokerRegistrationChangeRecord(record) if record.fenced > 0 => {
                self.clear_shutdown(NodeId(record.broker_id));
            }
            MetadataRecord::FenceBrokerRecord(record) => self.clear_shutdown(NodeId(record.id)),
            _ => {}
        }
    }

    /// Whether this registration of a broker has a session.
    pub(super) fn is_live(&self, id: NodeId, epoch: i64, now: Timestamp) -> bool {
        let session = self.brokers.get(&id).filter(|session| session.epoch == epoch);
        session
            .and_then(|session| session.last_contact)
            .is_some_and(|last_contact| now < self.expiry(last_contact))
    }

    /// Returns true if the broker has a session and has sent a heartbeat to this controller. A session alone is not enough,
    /// because the process may have exited before this controller became active.
    pub(super) fn is_known_alive(&self, id: NodeId) -> bool {
        self.brokers
            .get(&id)
            .is_some_and(|session| session.has_sent_heartbeat && session.last_contact.is_some())
    }

    /// Records a heartbeat from the broker's current registration.
    pub(super) fn record_heartbeat(&mut self, id: NodeId, now: Timestamp, metadata_offset: Offset) {
        if let Some(session) = self.brokers.get_mut(&id) {
            session.last_contact = Some(now);
            session.has_sent_heartbeat = true;
            session.metadata_offset = metadata_offset;
        }
    }

    /// Ends the broker's session.
    pub(super) fn end(&mut self, id: NodeId) {
        if let Some(session) = self.brokers.get_mut(&id) {
            session.last_contact = None;
        }
    }

    /// Returns the offset of the broker's latest registration record, or a lower bound for it.
    pub(super) fn registered_at(&self, id: NodeId) -> Offset {
        self.brokers.get(&id).map_or(Offset(i64::MAX), |session| session.registered_at)
    }

    /// Records the start of the broker's controlled shutdown. `end` is the offset of the last record that moves leadership away
    /// from the broker. Does nothing if the shutdown is already in progress.
    pub(super) fn begin_shutdown(&mut self, id: NodeId, end: Offset) {
        if let Some(session) = self.brokers.get_mut(&id) {
            session.shutdown_offset.get_or_insert(end);
        }
    }

    /// Returns the offset that all other active brokers must reach before this broker may shut down.
    pub(super) fn shutdown_offset(&self, id: NodeId) -> Option<Offset> {
        self.brokers.get(&id).and_then(|session| session.shutdown_offset)
    }

    fn clear_shutdown(&mut self, id: NodeId) {
        if let Some(session) = self.brokers.get_mut(&id) {
            session.shutdown_offset = None;
        }
    }

    /// Returns the lowest metadata offset of all active brokers, or `i64::MAX` if no broker is active.
    pub(super) fn lowest_active_offset(&self, image: &MetadataImage) -> Offset {
        let active = self.brokers.iter().filter(|(id, session)| {
            session.shutdown_offset.is_none() && image.broker(**id).is_some_and(|broker| !broker.fenced)
        });
        active.map(|(_, session)| session.metadata_offset).min().unwrap_or(Offset(i64::MAX))
    }

    /// Returns the time at which the next session expires.
    pub(super) fn next_expiry(&self) -> Option<Timestamp> {
        self.brokers
            .values()
            .filter_map(|session| session.last_contact)
            .min()
            .map(|last_contact| self.expiry(last_contact))
    }

    /// Returns a broker whose session has expired.
    pub(super) fn expired(&self, now: Timestamp) -> Option<NodeId> {
        let is_over = |session: &Session| {
            session.last_contact.is_some_and(|last_contact| now >= self.expiry(last_contact))
        };
        self.brokers.iter().find(|(_, session)| is_over(session)).map(|(id, _)| *id)
    }

    /// Restarts the timeout of all sessions. Used after the controller itself was paused, because it could not receive heartbeats
    /// during that time.
    pub(super) fn renew(&mut self, now: Timestamp) {
        for session in self.brokers.values_mut() {
            session.last_contact = session.last_contact.map(|_| now);
        }
    }

    fn expiry(&self, last_contact: Timestamp) -> Timestamp {
        Timestamp(last_contact.0.saturating_add(self.timeout_ms).saturating_add(1))
    }
}
