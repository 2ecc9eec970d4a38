//! Registers this node as a controller, so that the metadata has its endpoints and supported features (KIP-919).
//!
//! While the registration in the metadata is missing or outdated, the node sends a new registration to the active controller,
//! which may be the node itself.

use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use milena_core::metadata::MetadataImage;
use milena_core::metadata::features::SUPPORTED;
use milena_protocol::messages::ControllerRegistrationRequest;
use milena_protocol::messages::controller_registration::{Feature, Listener};
use milena_protocol::messages::metadata_records::RegisterControllerRecord;
use milena_protocol::{ErrorCode, Uuid};
use tokio::time::{sleep, timeout};

use crate::config::Config;
use crate::quorum::QuorumHandle;
use crate::rpc::controller_channel::ControllerChannel;

/// Pause after a rejected registration. Also the maximum wait for an accepted registration to appear in the metadata.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Keeps the registration up to date. Runs until the future is dropped.
pub(crate) async fn keep_registered(
    config: Arc<Config>,
    quorum: QuorumHandle,
    controller: ControllerChannel,
) {
    let own = registration(&config);
    let is_missing = |image: &MetadataImage| {
        let known = image.controllers().find(|known| known.controller_id == own.controller_id);
        !image.features().is_empty() && known.is_none_or(|known| !is_same(known, &own))
    };
    loop {
        quorum.committed_where(is_missing).await;
        let rejection = match controller.send(&own).await {
            Ok(response) if response.error_code == 0 => {
                timeout(RETRY_PAUSE, quorum.committed_where(|image| !is_missing(image))).await.ok();
                continue;
            }
            Ok(response) => ErrorCode::from(response.error_code).to_string(),
            Err(error) => error.to_string(),
        };
        tracing::warn!(rejection, "this controller is not registered yet");
        sleep(RETRY_PAUSE).await;
    }
}

fn registration(config: &Config) -> ControllerRegistrationRequest {
    let listeners = config.listeners.iter().filter(|listener| listener.is_controller);
    let listeners = listeners.map(|listener| Listener {
        name: listener.name.as_str().into(),
        host: listener.advertised_host.as_str().into(),
        port: listener.advertised_port,
        security_protocol: listener.protocol as i16,
    });
    let features = SUPPORTED.iter().map(|feature| Feature {
        name: ByteString::from_static(feature.name),
        min_supported_version: *feature.levels.start(),
        max_supported_version: *feature.levels.end(),
    });
    ControllerRegistrationRequest {
        controller_id: config.node_id.0,
        incarnation_id: Uuid::new_v4(),
        zk_migration_ready: false,
        listeners: listeners.collect(),
        features: features.collect(),
    }
}

/// Returns true if the registration in the metadata matches this controller. The incarnation id is ignored.
fn is_same(known: &RegisterControllerRecord, own: &ControllerRegistrationRequest) -> bool {
    let known_endpoints = known.end_points.iter().map(|at| (&at.name, &at.host, at.port));
    let own_endpoints = own.listeners.iter().map(|at| (&at.name, &at.host, at.port));
    let known_levels =
        known.features.iter().map(|f| (&f.name, f.min_supported_version, f.max_supported_version));
    let own_levels = own.features.iter().map(|f| (&f.name, f.min_supported_version, f.max_supported_version));
    known_endpoints.eq(own_endpoints) && known_levels.eq(own_levels)
}
