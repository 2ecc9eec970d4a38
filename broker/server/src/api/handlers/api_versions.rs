//! ApiVersions (key 18, versions 0-5): returns the APIs of this listener and the feature levels of the cluster.
//!
//! - A version above the supported range gets a version 0 response with UNSUPPORTED_VERSION and the version range of this API, so
//!   that a newer client can retry with a lower version (KIP-511).
//! - From version 3, the client sends its software name and version. A malformed value gets INVALID_REQUEST.
//! - From version 5, the client can name the cluster and the node that it expects (KIP-1242). One without the other gets
//!   INVALID_REQUEST, and a mismatch gets REBOOTSTRAP_REQUIRED. As in Kafka, only broker listeners compare the ids, and only after
//!   authentication.
//! - Produce is advertised from version 0, although versions 0 to 2 were removed. Otherwise old versions of librdkafka disable
//!   features (KAFKA-18659).
//! - A cluster that ran Apache Kafka can have a finalized feature level that Milena does not implement. That level stays in the
//!   metadata, but the response omits it so that clients do not rely on it. For example, transactional producers choose their
//!   protocol by `transaction.version`. Only `milena migrate check` gets all levels, because Kafka must support them.
//! - Versions below 4 omit features whose minimum level is 0, because older clients cannot read them (KAFKA-17492).
//! - The keys from 20000 are listed only for Milena's own client, so that other clients see only the APIs of Apache Kafka.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::metadata::features::{KRAFT_VERSION, SUPPORTED, is_supported};
use milena_core::migrate::CHECK_SOFTWARE_NAME;
use milena_protocol::messages::DescribeMirrorsRequest;
use milena_protocol::messages::api_versions::{
    ApiVersion, ApiVersionsRequest, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use milena_protocol::{ErrorCode, NodeId, Request};

use crate::api::dispatch;
use crate::broker::Broker;
use crate::request::RequestContext;
use crate::request::session::AuthState;

/// Maximum length of the client software name and version.
const SOFTWARE_NAME_CHARS_MAX: usize = 1024;
/// The client software name that `milena_client` sends.
const OWN_SOFTWARE_NAME: &str = "milena";

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: ApiVersionsRequest,
) -> ApiVersionsResponse {
    if let Err(error) = check(broker, context, &request) {
        return ApiVersionsResponse { error_code: error.code(), ..Default::default() };
    }
    context.refreshes.set_software(&request.client_software_name, &request.client_software_version);
    if context.version >= 5 && !broker.config.bootstrap_services.is_empty() {
        broker.rebootstraps.connections.introduce(context, request.cluster_id.is_some());
    }
    let image = broker.image_at(&context.listener);
    let features = image.features();
    let is_migration_check = request.client_software_name == CHECK_SOFTWARE_NAME;
    ApiVersionsResponse {
        api_keys: dispatch::advertised()
            .into_iter()
            .filter(|api| api.scope.includes(&context.listener))
            .filter(|api| {
                api.key < DescribeMirrorsRequest::KEY || request.client_software_name == OWN_SOFTWARE_NAME
            })
            .map(|api| ApiVersion {
                api_key: api.key,
                min_version: *api.versions.start(),
                max_version: *api.versions.end(),
            })
            .collect(),
        supported_features: SUPPORTED
            .iter()
            .filter(|feature| context.version >= 4 || *feature.levels.start() > 0)
            .map(|feature| SupportedFeatureKey {
                name: ByteString::from_static(feature.name),
                min_version: *feature.levels.start(),
                max_version: *feature.levels.end(),
            })
            .collect(),
        finalized_features_epoch: image.features_epoch(),
        finalized_features: features
            .iter()
            .map(|(name, level)| (name.clone(), *level))
            .chain([(ByteString::from_static(KRAFT_VERSION), broker.quorum.leader().borrow().kraft_version)])
            .filter(|(name, level)| *level > 0 && (is_migration_check || is_supported(name, *level)))
            .map(|(name, level)| FinalizedFeatureKey {
                name,
                max_version_level: level,
                min_version_level: level,
            })
            .collect(),
        ..Default::default()
    }
}

fn check(broker: &Broker, context: &RequestContext, request: &ApiVersionsRequest) -> Result<(), ErrorCode> {
    let has_software = is_token(&request.client_software_name) && is_token(&request.client_software_version);
    let names_node = NodeId(request.node_id) != NodeId::NONE;
    if (context.version >= 3 && !has_software) || names_node != request.cluster_id.is_some() {
        return Err(ErrorCode::InvalidRequest);
    }
    let is_compared =
        names_node && !context.listener.is_controller && context.session.auth_state() == AuthState::Ready;
    let is_this_node = NodeId(request.node_id) == broker.config.node_id
        && broker.is_this_cluster(request.cluster_id.as_deref());
    if is_compared && !is_this_node { Err(ErrorCode::RebootstrapRequired) } else { Ok(()) }
}

/// Returns the response to an unsupported version. The caller must encode it as version 0.
pub(crate) fn unknown_version() -> ApiVersionsResponse {
    let api_versions = dispatch::advertised().into_iter().find(|api| api.key == ApiVersionsRequest::KEY);
    ApiVersionsResponse {
        error_code: ErrorCode::UnsupportedVersion.code(),
        api_keys: api_versions
            .into_iter()
            .map(|api| ApiVersion {
                api_key: api.key,
                min_version: *api.versions.start(),
                max_version: *api.versions.end(),
            })
            .collect(),
        ..Default::default()
    }
}

/// Returns true if `text` has only letters, digits, dots and hyphens, and starts and ends with a letter or digit (KIP-511).
fn is_token(text: &str) -> bool {
    let alphanumeric = |byte: Option<u8>| byte.is_some_and(|byte| byte.is_ascii_alphanumeric());
    text.len() <= SOFTWARE_NAME_CHARS_MAX
        && alphanumeric(text.bytes().next())
        && alphanumeric(text.bytes().next_back())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'.')
}

#[cfg(test)]
mod tests {
    use super::is_token;

    #[test]
    fn software_names_are_tokens_with_alphanumeric_ends() {
        for good in ["a", "librdkafka", "apache-kafka-java", "2.3.0-rc1"] {
            assert!(is_token(good), "{good}");
        }
        for bad in ["", "-a", "a-", ".1", "a b", "é"] {
            assert!(!is_token(bad), "{bad}");
        }
    }
}
