//! Registers and unregisters brokers and controllers.
//!
//! - Each run of a broker process (an incarnation) registers with a new incarnation id. The broker epoch is the offset of the
//!   registration record. The broker starts fenced.
//! - Registering the same incarnation again updates the registration and keeps the epoch.
//! - While the previous incarnation has a session, registration fails with DUPLICATE_BROKER_REGISTRATION. There are two
//!   exceptions, in which the previous incarnation has certainly exited:
//!   - The new incarnation runs in this controller's process.
//!   - The new incarnation has locked a log directory of the previous incarnation, and only one process can hold that lock. As
//!     proof, it must report both the directory id and the broker epoch that is stored in the directory. The id alone is not
//!     enough, because it may be derived from the node id.
//! - A new incarnation leaves all ISRs. The exception is a clean shutdown: the broker then stays in a partition's ISR if no other
//!   in-sync replica is known to be alive (see `clean_restart.rs`).
//! - The shutdown counts as unclean if the new incarnation cannot report the previous broker epoch. The broker then also leaves
//!   the eligible leader replicas (KIP-966).
//! - If the new registration does not list a replica's directory, the replica's log is lost, and the broker is not eligible to
//!   lead that partition. Apache Kafka does not detect this loss after a clean shutdown.
//! - A new process loses [`FAST_FENCING_FEATURE`] if its predecessor did not have it.
//! - The broker must support the finalized level of every feature that Milena implements. Otherwise registration fails with
//!   UNSUPPORTED_VERSION.
//!
//! Source: KIP-631, KIP-858, KIP-919, KIP-966; `ClusterControlManager` of Apache Kafka.

use bytestring::ByteString;
use milena_protocol::ids::base64;
use milena_protocol::messages::broker_registration::{BrokerRegistrationRequest, Feature};
use milena_protocol::messages::metadata_records::register_broker_record::{BrokerEndpoint, BrokerFeature};
use milena_protocol::messages::metadata_records::{RegisterBrokerRecord, UnregisterControllerRecord};
use milena_protocol::{ErrorCode, NodeId, Timestamp};

use super::{Controller, ControllerReply, Decision, Rejection};
use crate::metadata::directory::is_reserved;
use crate::metadata::features::{KRAFT_VERSION, METADATA_VERSION, UNREGISTER_CONTROLLER_LEVEL, is_supported};
use crate::metadata::{BrokerImage, PartitionImage};

/// A broker with this feature may be fenced after a short silence. It sends frequent heartbeats, and takes only `acks=all`.
pub const FAST_FENCING_FEATURE: &str = "milena.fast.fencing";

/// Returns true if the broker has registered with [`FAST_FENCING_FEATURE`].
pub fn has_fast_fencing(broker: &BrokerImage) -> bool {
    broker.features.iter().any(|(name, ..)| *name == FAST_FENCING_FEATURE)
}

impl Controller {
    pub(super) fn register(
        &mut self,
        now: Timestamp,
        request: &BrokerRegistrationRequest,
        has_previous_epoch: bool,
    ) -> Decision {
        let id = NodeId(request.broker_id);
        let before = self.image.broker(id);
        let knows_epoch =
            has_previous_epoch && before.is_some_and(|before| before.epoch == request.previous_broker_epoch);
        if let Err(rejection) = self.check_registration(now, request, knows_epoch) {
            return (Vec::new(), ControllerReply::Registration(Err(rejection)));
        }
        let amended = before.filter(|before| before.incarnation_id == request.incarnation_id);
        let mut record = registration_record(request);
        // The producers of the previous process will return. The new one may not have read its registration yet.
        if !(amended.is_some() && knows_epoch) && before.is_some_and(|it| !has_fast_fencing(it)) {
            record.features.retain(|it| it.name != FAST_FENCING_FEATURE);
        }
        let mut records = Vec::new();
        if let Some(amended) = amended {
            record.fenced = amended.fenced;
            record.in_controlled_shutdown = amended.in_controlled_shutdown;
            record.broker_epoch = amended.epoch;
            record.cordoned_log_dirs.clone_from(&amended.cordoned_log_dirs);
        } else {
            let stays = |partition: &PartitionImage| !self.has_other_live_replica(partition, id);
            records = self.view().end_incarnation(id, knows_epoch, &request.log_dirs, stays);
            records.extend(crate::remote::timeline_records(&self.image));
            self.returning.insert(id);
            record.broker_epoch = self.offset_after(&records, &record.clone().into());
        }
        let epoch = record.broker_epoch;
        records.push(record.into());
        (records, ControllerReply::Registration(Ok(epoch)))
    }

    pub(super) fn unregister(&mut self, id: NodeId) -> Decision {
        let Some(broker) = self.image.broker(id) else {
            let message = format!("Broker ID {id} is not currently registered");
            let rejection = Rejection::new(ErrorCode::BrokerIdNotRegistered, message);
            return (Vec::new(), ControllerReply::Done(Err(rejection)));
        };
        (self.view().unregister(id, broker.epoch), ControllerReply::Done(Ok(())))
    }

    pub(super) fn unregister_controller(&self, id: NodeId) -> Decision {
        let rejection = if id == self.settings.node_id {
            let message = "Controller cannot unregister itself while it is active.";
            Rejection::new(ErrorCode::InvalidRequest, message)
        } else if self.image.metadata_version() < UNREGISTER_CONTROLLER_LEVEL {
            let message = "The current MetadataVersion is too old to support controller unregistration.";
            Rejection::new(ErrorCode::UnsupportedVersion, message)
        } else if self.image.controllers().all(|known| known.controller_id != id.0) {
            let message = format!("Controller ID {id} is not currently registered.");
            Rejection::new(ErrorCode::ControllerIdNotRegistered, message)
        } else {
            let record = UnregisterControllerRecord { controller_id: id.0 };
            return (vec![record.into()], ControllerReply::Done(Ok(())));
        };
        (Vec::new(), ControllerReply::Done(Err(rejection)))
    }

    fn check_registration(
        &self,
        now: Timestamp,
        request: &BrokerRegistrationRequest,
        knows_epoch: bool,
    ) -> Result<(), Rejection> {
        let expected = &self.settings.cluster_id;
        if request.cluster_id != *expected {
            let message =
                format!("Expected cluster ID {expected}, but got cluster ID {}", request.cluster_id);
            return Err(Rejection::new(ErrorCode::InconsistentClusterId, message));
        }
        self.check_incarnation(now, request, knows_epoch)?;
        if request.is_migrating_zk_broker {
            let message = "Controller does not support registering ZK brokers.";
            return Err(Rejection::new(ErrorCode::BrokerIdNotRegistered, message));
        }
        self.check_directories(request)?;
        self.check_features(request)
    }

    fn check_incarnation(
        &self,
        now: Timestamp,
        request: &BrokerRegistrationRequest,
        knows_epoch: bool,
    ) -> Result<(), Rejection> {
        let id = NodeId(request.broker_id);
        let is_other = |before: &&BrokerImage| before.incarnation_id != request.incarnation_id;
        let has_ended = |before: &BrokerImage| {
            let holds = before.log_dirs.iter().any(|directory| request.log_dirs.contains(directory));
            holds && knows_epoch || id == self.settings.node_id
        };
        match self.image.broker(id).filter(is_other) {
            Some(other) if self.sessions.is_live(id, other.epoch, now) && !has_ended(other) => {
                let message = "Another broker is registered with that broker id. If the broker was recently restarted \
                               this should self-resolve once the heartbeat manager expires the broker's session.";
                Err(Rejection::new(ErrorCode::DuplicateBrokerRegistration, message))
            }
            _ => Ok(()),
        }
    }

    fn check_directories(&self, request: &BrokerRegistrationRequest) -> Result<(), Rejection> {
        let invalid = |message: String| Err(Rejection::new(ErrorCode::InvalidRegistration, message));
        let directories = &request.log_dirs;
        if directories.is_empty() {
            return invalid("No directories specified in request".to_owned());
        }
        if directories.iter().any(|directory| is_reserved(*directory)) {
            return invalid("Reserved directory ID in request".to_owned());
        }
        let is_twice = |(place, directory)| directories[..place].contains(directory);
        if directories.iter().enumerate().any(is_twice) {
            return invalid("Duplicate directory ID in request".to_owned());
        }
        let others = self.image.brokers().filter(|broker| broker.id.0 != request.broker_id);
        let taken =
            others.flat_map(|other| other.log_dirs.iter().map(move |directory| (other.id, *directory)));
        match taken.into_iter().find(|(_, directory)| directories.contains(directory)) {
            Some((other, directory)) => {
                let directory = base64(directory);
                invalid(format!("Broker {other} is already registered with directory {directory}"))
            }
            None => Ok(()),
        }
    }

    /// Checks that the broker supports every finalized feature level. Levels that Milena stores but does not implement are not
    /// checked.
    fn check_features(&self, request: &BrokerRegistrationRequest) -> Result<(), Rejection> {
        let kraft_version = (ByteString::from_static(KRAFT_VERSION), self.settings.kraft_version);
        let levels = self.image.features().iter().map(|(name, level)| (name.clone(), *level));
        let finalized: Vec<(ByteString, i16)> = levels.chain([kraft_version]).collect();
        for feature in &request.features {
            let level =
                finalized.iter().find(|(name, _)| *name == feature.name).map_or(0, |(_, level)| *level);
            if is_supported(&feature.name, level) || level == 0 {
                check_range(feature, level)?;
            }
        }
        if !request.features.iter().any(|feature| *feature.name == *METADATA_VERSION) {
            let message = format!("Request features do not contain '{METADATA_VERSION}'");
            return Err(Rejection::new(ErrorCode::InvalidRegistration, message));
        }
        let is_named = |name: &ByteString| request.features.iter().any(|feature| feature.name == *name);
        for (name, level) in finalized.into_iter().filter(|(name, level)| !is_named(name) && *level != 0) {
            if is_supported(&name, level) {
                check_range(&Feature { name, min_supported_version: 0, max_supported_version: 0 }, level)?;
            }
        }
        Ok(())
    }
}

fn check_range(feature: &Feature, level: i16) -> Result<(), Rejection> {
    let Feature { name, min_supported_version: min, max_supported_version: max } = feature;
    if (*min..=*max).contains(&level) {
        return Ok(());
    }
    let message = format!(
        "Unable to register because the broker does not support finalized version {level} of {name}. The broker wants a \
         version between {min} and {max}, inclusive."
    );
    Err(Rejection::new(ErrorCode::UnsupportedVersion, message))
}

fn registration_record(request: &BrokerRegistrationRequest) -> RegisterBrokerRecord {
    let end_points = request.listeners.iter().map(|listener| BrokerEndpoint {
        name: listener.name.clone(),
        host: listener.host.clone(),
        port: listener.port,
        security_protocol: listener.security_protocol,
    });
    let features = request.features.iter().map(|feature| BrokerFeature {
        name: feature.name.clone(),
        min_supported_version: feature.min_supported_version,
        max_supported_version: feature.max_supported_version,
    });
    RegisterBrokerRecord {
        broker_id: request.broker_id,
        incarnation_id: request.incarnation_id,
        end_points: end_points.collect(),
        features: features.collect(),
        rack: request.rack.clone(),
        log_dirs: request.log_dirs.clone(),
        fenced: true,
        ..RegisterBrokerRecord::default()
    }
}
