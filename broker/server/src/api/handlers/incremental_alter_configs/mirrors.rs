//! Tests the connection to the source of each mirror that a `validate_only` request sets keys of.
//!
//! The test runs after the controller has accepted the change, so only valid settings of an authorized client are used.
//! It never sends a password that 0.3.0 has stored, because this broker's image can be older than the controller's. Such a
//! mirror is not tested.

use std::path::Path;

use futures::future::try_join_all;
use milena_core::config::effective::Values;
use milena_core::config::mirror::client::SASL_JAAS_CONFIG;
use milena_core::controller::altered_values;
use milena_core::metadata::{ConfigResource, ResourceType};
use milena_core::mirror::sync::cluster_values;
use milena_core::mirror::{MIRRORS_MAX, MirrorSettings, keys, mirrors};
use milena_protocol::ErrorCode;
use milena_protocol::messages::incremental_alter_configs::{
    AlterableConfig, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};

use super::DELETE;
use crate::broker::Broker;
use crate::mirror::{MirrorError, source};
use crate::request::RequestContext;

/// Maximum length of the cause, which can contain text from the source.
const CAUSE_CHARS_MAX: usize = 2_000;

/// Returns the changes to mirrors that this node must test. A controller may have no route to the source.
pub(super) fn changes(
    context: &RequestContext,
    request: &IncrementalAlterConfigsRequest,
) -> Vec<AlterableConfig> {
    if !request.validate_only || context.listener.is_controller {
        return Vec::new();
    }
    let resource = request.resources.iter().find(|it| is_cluster_wide(it.resource_type, &it.resource_name));
    resource
        .into_iter()
        .flat_map(|it| &it.configs)
        .filter(|it| keys::is_mirror_key(&it.name))
        .cloned()
        .collect()
}

/// Replaces the successful result of `changes` with INVALID_CONFIG if a source cannot be used, or with RESOURCE_NOT_FOUND if
/// this broker lacks the file of `source.config`.
pub(super) async fn probe(
    broker: &Broker,
    changes: &[AlterableConfig],
    response: &mut IncrementalAlterConfigsResponse,
) {
    let result =
        response.responses.iter_mut().find(|it| is_cluster_wide(it.resource_type, &it.resource_name));
    let Some(result) = result.filter(|it| it.error_code == 0 && !changes.is_empty()) else { return };
    let (mirrors, dir) =
        (changed_mirrors(cluster_values(&broker.image()), changes), &broker.config.mirror_config_dir);
    let probes: Vec<_> = mirrors.into_iter().map(|settings| probe_one(settings, dir)).collect();
    let Err((code, message)) = try_join_all(probes).await else { return };
    (result.error_code, result.error_message) = (code.code(), Some(message.into()));
}

async fn probe_one(settings: MirrorSettings, dir: &Path) -> Result<(), (ErrorCode, String)> {
    let Err(error) = source::probe(&settings, dir).await else { return Ok(()) };
    let is_missing = matches!(error, MirrorError::MissingConfigFile { .. });
    let code = if is_missing { ErrorCode::ResourceNotFound } else { ErrorCode::InvalidConfig };
    // The `Display` of an error ignores the precision.
    let cause = error.to_string();
    Err((code, format!("Mirror {} cannot use its source: {cause:.CAUSE_CHARS_MAX$}", settings.name)))
}

fn changed_mirrors(stored: Values, changes: &[AlterableConfig]) -> Vec<MirrorSettings> {
    let resource = ConfigResource::new(ResourceType::Broker, "");
    let is_password =
        |name: &str| keys::split(name).is_some_and(|(_, setting)| setting == SASL_JAAS_CONFIG.name);
    let before: Values = stored.into_iter().filter(|(name, _)| !is_password(name)).collect();
    let after = altered_values(&resource, &before, changes).unwrap_or_default();
    let set = changes.iter().filter(|it| it.config_operation != DELETE);
    let mut all = mirrors(&after);
    set.filter_map(|it| all.remove(keys::split(&it.name)?.0)?.ok()).take(MIRRORS_MAX).collect()
}

fn is_cluster_wide(resource_type: i8, name: &str) -> bool {
    resource_type == ResourceType::Broker as i8 && name.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(setting: &str, value: &str) -> AlterableConfig {
        AlterableConfig {
            name: keys::setting("m", setting).into(),
            config_operation: 0,
            value: Some(value.into()),
        }
    }

    #[test]
    fn probe_uses_only_the_password_of_its_request() {
        let stored = [
            set("bootstrap.servers", "localhost:1"),
            set("security.protocol", "SASL_PLAINTEXT"),
            set("sasl.mechanism", "PLAIN"),
            set("sasl.jaas.config", "stored"),
        ];
        let stored: Values = stored.into_iter().map(|it| (it.name, it.value.unwrap())).collect();
        let changes = [set("bootstrap.servers", "localhost:2"), set("sasl.jaas.config", "new")];
        assert!(changed_mirrors(stored.clone(), &changes[..1]).is_empty());
        assert_eq!(changed_mirrors(stored, &changes)[0].client["sasl.jaas.config"], "new");
    }
}
