//! The content of a broker's registration.

use bytestring::ByteString;
use milena_core::acl::NO_AUTHORIZER_FEATURE;
use milena_core::config::min_isr;
use milena_core::metadata::MetadataImage;
use milena_core::metadata::features::{SUPPORTED, is_acceptable, is_supported};
use milena_protocol::Uuid;
use milena_protocol::messages::broker_registration::{BrokerRegistrationRequest, Feature, Listener};
use milena_storage::BrokerRun;

use crate::config::Config;
use crate::quorum::QuorumHandle;

/// The identity and log directories that a broker process registers with.
pub(crate) struct Incarnation {
    pub(crate) id: Uuid,
    /// The broker epoch of the previous run if none of its writes were lost; otherwise -1.
    pub(crate) previous_epoch: i64,
    pub(crate) dirs: Vec<Uuid>,
}

impl Incarnation {
    /// Creates the identity of this process from `last`, the saved state of the broker's previous process. If the last process
    /// was killed before it saw the result of its registration, only the controller knows whether the registration succeeded. The
    /// new process then reuses the same incarnation id.
    pub(super) fn after(last: Option<BrokerRun>, dirs: Vec<Uuid>) -> Self {
        Self {
            id: last.and_then(|run| run.registers_as).unwrap_or_else(Uuid::new_v4),
            previous_epoch: last.map_or(-1, |run| run.broker_epoch),
            dirs,
        }
    }
}

/// Builds the registration request of this broker.
pub(crate) fn registration(
    config: &Config,
    quorum: &QuorumHandle,
    incarnation: Incarnation,
) -> BrokerRegistrationRequest {
    let listeners = config.listeners.iter().filter(|listener| !listener.is_controller);
    let listeners = listeners.map(|listener| Listener {
        name: listener.name.as_str().into(),
        host: listener.advertised_host.as_str().into(),
        port: listener.advertised_port,
        security_protocol: listener.protocol as i16,
    });
    let identity = quorum.identity();
    BrokerRegistrationRequest {
        broker_id: config.node_id.0,
        cluster_id: identity.cluster_id.clone(),
        incarnation_id: incarnation.id,
        listeners: listeners.collect(),
        features: features(&quorum.committed(), &config_features(config)),
        rack: config.rack.clone(),
        log_dirs: incarnation.dirs,
        previous_broker_epoch: incarnation.previous_epoch,
        ..BrokerRegistrationRequest::default()
    }
}

/// Returns the features to list in the registration. Besides the implemented features, the list has finalized features that this
/// broker does not implement but can run with.
pub(super) fn features(image: &MetadataImage, of_config: &[Feature]) -> Vec<Feature> {
    let built = SUPPORTED.iter().map(|feature| {
        range(ByteString::from_static(feature.name), *feature.levels.start(), *feature.levels.end())
    });
    let is_tolerated = |name: &str, level| !is_supported(name, level) && is_acceptable(name, level);
    let tolerated = image.features().iter().filter(|(name, level)| is_tolerated(name, **level));
    built
        .chain(tolerated.map(|(name, level)| range(name.clone(), 0, *level)))
        .chain(of_config.to_vec())
        .collect()
}

/// Returns the features through which the controller learns settings of this broker's file.
pub(super) fn config_features(config: &Config) -> Vec<Feature> {
    let min_isr = range(min_isr::FILE_FEATURE.into(), 0, min_isr::file_level(&config.properties));
    let no_authorizer = config.rejects_acls().then(|| range(NO_AUTHORIZER_FEATURE.into(), 0, 1));
    [min_isr].into_iter().chain(no_authorizer).collect()
}

pub(super) fn range(name: ByteString, min: i16, max: i16) -> Feature {
    Feature { name, min_supported_version: min, max_supported_version: max }
}
