//! UpdateFeatures (key 57, versions 0-2): changes the cluster's finalized feature levels.
//!
//! - The changes of a request are applied atomically. The error message describes the first rejected change.
//! - The controller and every registered broker must support the level; otherwise the error is INVALID_UPDATE_VERSION. Lowering a
//!   level needs an upgrade type that allows a downgrade.
//! - `validate_only` (from version 1) returns the same response but changes nothing. Version 0 has no upgrade type and always
//!   means an upgrade.
//! - On success, versions 0 and 1 have a result for each feature. Version 2 has only the top-level result.
//! - REQUEST_TIMED_OUT after `timeout_ms`.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::controller::{Rejection, UpdateFeatures};
use milena_protocol::messages::update_features::{
    UpdatableFeatureResult, UpdateFeaturesRequest, UpdateFeaturesResponse,
};

use crate::broker::Broker;
use crate::request::RequestContext;

/// The message that Kafka returns for a successfully updated feature.
const SUCCESS: &str = "NONE";

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: UpdateFeaturesRequest,
) -> UpdateFeaturesResponse {
    let UpdateFeaturesRequest { timeout_ms, feature_updates, validate_only } = request;
    let names: Vec<ByteString> = feature_updates.iter().map(|update| update.feature.clone()).collect();
    let update = UpdateFeatures { updates: feature_updates, validate_only };
    match broker.quorum.submit_within(update, timeout_ms).await.flatten() {
        Ok(()) => {
            let message = Some(ByteString::from_static(SUCCESS));
            let result =
                |feature| UpdatableFeatureResult { feature, error_code: 0, error_message: message.clone() };
            let results = names.into_iter().filter(|_| context.version < 2).map(result).collect();
            UpdateFeaturesResponse { results, error_message: None, ..Default::default() }
        }
        Err(rejection) => error_response(rejection),
    }
}

fn error_response(Rejection { code, message }: Rejection) -> UpdateFeaturesResponse {
    let reason = message.unwrap_or_else(|| code.to_string());
    let message =
        format!("The update failed for all features since the following feature had an error: {reason}");
    UpdateFeaturesResponse {
        error_code: code.code(),
        error_message: Some(message.into()),
        ..Default::default()
    }
}
