//! Object storage: the cluster's timeline, the state of a restore, and the rules for a tiered topic (KIP-405, KIP-950).
//!
//! Source: `LogConfig.validateTopicLogConfigValues` of Apache Kafka for the order of checks and the messages.
//!
//! Deliberate differences: an internal topic cannot be tiered. The rules apply only if one of their keys changes, so that a new
//! broker default cannot block a throttle or the promotion of a mirror.

use milena_protocol::ErrorCode;
use milena_protocol::messages::metadata_records::MetadataRecord;

use super::{Controller, ControllerReply, Decision, Rejection, ReplaceTimeline};
use crate::config::broker::tier::REMOTE_LOG_STORAGE_SYSTEM_ENABLE;
use crate::config::effective::{Layers, TopicConfig, Values};
use crate::config::{Key, topic};
use crate::metadata::{ConfigResource, ResourceType, topic_name};
use crate::remote::{IMPORTING_KEY, PREDECESSORS_KEY, RESTORED_KEY, TIMELINE_KEY, Timeline, state_record};

/// Above this number, the second oldest predecessor is forgotten.
const PREDECESSORS_MAX: usize = 64;

/// The topic keys that the rules read.
static CHECKED_KEYS: [&Key; 9] = [
    &topic::CLEANUP_POLICY,
    &topic::LOCAL_RETENTION_BYTES,
    &topic::LOCAL_RETENTION_MS,
    &topic::REMOTE_COPY_LAG_BYTES,
    &topic::REMOTE_COPY_LAG_MS,
    &topic::REMOTE_LOG_COPY_DISABLE,
    &topic::REMOTE_STORAGE_ENABLE,
    &topic::RETENTION_BYTES,
    &topic::RETENTION_MS,
];

const SYSTEM_DISABLED: &str = "Tiered Storage functionality is disabled in the broker. Topic cannot be configured with \
    remote log storage. remote.storage.enable=true needs remote.log.storage.system.enable=true and object.storage.url on \
    all brokers and controllers.";
const COMPACTED: &str = "Remote log storage only supports topics with cleanup.policy=delete or \
    cleanup.policy being an empty list.";
const DISABLED_WITHOUT_DELETION: &str = "It is invalid to disable remote storage without deleting remote data. If you want \
    to keep the remote data and turn to read only, please set `remote.storage.enable=true,remote.log.copy.disable=true`. If \
    you want to disable remote storage and delete all remote data, please set \
    `remote.storage.enable=false,remote.log.delete.on.disable=true`.";

impl Controller {
    pub(super) fn record_timeline(&self, proposed: Timeline) -> Decision {
        let timeline = Timeline::of(&self.image).unwrap_or(proposed).to_string();
        let record =
            state_record(&ConfigResource::new(ResourceType::Broker, ""), TIMELINE_KEY, Some(timeline));
        (vec![record], ControllerReply::TimelineRecorded(()))
    }

    pub(super) fn replace_timeline(&self, ReplaceTimeline { parent, proposed }: ReplaceTimeline) -> Decision {
        if Timeline::of(&self.image).as_ref() != Some(&parent) {
            return self.record_timeline(proposed);
        }
        let mut predecessors: Vec<_> =
            [parent].iter().chain(&Timeline::predecessors(&self.image)).map(Timeline::to_string).collect();
        if predecessors.len() > PREDECESSORS_MAX {
            predecessors.remove(predecessors.len() - 2);
        }
        let cluster = ConfigResource::new(ResourceType::Broker, "");
        let records = vec![
            // The replay rejects a direct change, which marks a log from before a restore.
            state_record(&cluster, TIMELINE_KEY, None),
            state_record(&cluster, TIMELINE_KEY, Some(proposed.to_string())),
            state_record(&cluster, PREDECESSORS_KEY, Some(predecessors.join(","))),
        ];
        (records, ControllerReply::TimelineRecorded(()))
    }

    /// If `values` turn off the tier of a restored topic, returns the record that lets its replicas discard their remote records.
    pub(super) fn release_restored(
        &self,
        resource: &ConfigResource,
        values: &Values,
    ) -> Option<MetadataRecord> {
        let before = self.image.layers(self.settings.node_id, Some(resource), &self.settings.properties);
        let after = Layers { own: Some(values), ..before };
        let is_released = before.own?.contains_key(RESTORED_KEY)
            && before.boolean(&topic::REMOTE_STORAGE_ENABLE)
            && !after.boolean(&topic::REMOTE_STORAGE_ENABLE);
        is_released.then(|| state_record(resource, RESTORED_KEY, None))
    }

    /// Checks the values that a topic would have after a request, if it is or would become tiered.
    pub(super) fn check_tier(&self, resource: &ConfigResource, values: &Values) -> Result<(), Rejection> {
        // Per-broker values would make the result depend on which controller is active.
        let before = Layers {
            broker: None,
            ..self.image.layers(self.settings.node_id, Some(resource), &self.settings.properties)
        };
        let after = Layers { own: Some(values), ..before };
        if CHECKED_KEYS.iter().all(|key| before.own.and_then(|own| own.get(key.name)) == values.get(key.name))
        {
            Ok(())
        } else if after.boolean(&topic::REMOTE_STORAGE_ENABLE) {
            check_tiered(&resource.name, &after)
        } else if before.boolean(&topic::REMOTE_STORAGE_ENABLE)
            && !after.boolean(&topic::REMOTE_LOG_DELETE_ON_DISABLE)
        {
            invalid(DISABLED_WITHOUT_DELETION)
        } else {
            Ok(())
        }
    }
}

pub(super) fn finish_import() -> Decision {
    let record = state_record(&ConfigResource::new(ResourceType::Broker, ""), IMPORTING_KEY, None);
    (vec![record], ControllerReply::ImportFinished)
}

fn check_tiered(name: &str, layers: &Layers<'_>) -> Result<(), Rejection> {
    if !layers.file.boolean(&REMOTE_LOG_STORAGE_SYSTEM_ENABLE) {
        return invalid(SYSTEM_DISABLED);
    }
    let config = TopicConfig::resolve(layers);
    if config.cleanup_compact {
        return invalid(COMPACTED);
    }
    // Coordinators load their state only from the local log.
    if topic_name::is_internal(name) {
        return invalid(format!("The internal topic {name} cannot have remote.storage.enable=true."));
    }
    let limits = [
        (topic::RETENTION_BYTES.name, config.local_retention_bytes, config.retention_bytes),
        (topic::RETENTION_MS.name, config.local_retention_ms, config.retention_ms),
    ];
    limits.into_iter().try_for_each(|(key, local, total)| check_local_retention(key, local, total))?;
    check_copy_lag("bytes", config.remote_copy_lag_bytes, config.local_retention_bytes)?;
    check_copy_lag("ms", config.remote_copy_lag_ms, config.local_retention_ms)?;
    match limits.into_iter().find(|(_, local, total)| local != total) {
        Some((key, ..)) if config.remote_log_copy_disable => invalid(format!(
            "When `remote.log.copy.disable` is set to true, the `local.{key}` and `{key}` must be set to the identical value \
             because there will be no more logs copied to the remote storage."
        )),
        _ => Ok(()),
    }
}

/// `key` is the name of the total limit. A negative limit is unlimited.
fn check_local_retention(key: &str, local: i64, total: i64) -> Result<(), Rejection> {
    let reason = match local {
        _ if total < 0 || (0..=total).contains(&local) => return Ok(()),
        -1 => format!("Value must not be -1 as {key} value is set as {total}."),
        _ => format!("Value must not be more than {key} property value: {total}"),
    };
    invalid(format!("Invalid value {local} for configuration local.{key}: {reason}"))
}

/// `unit` is the suffix of both keys. A negative retention is unlimited.
fn check_copy_lag(unit: &str, lag: i64, local_retention: i64) -> Result<(), Rejection> {
    if local_retention < 0 || lag <= local_retention {
        return Ok(());
    }
    invalid(format!(
        "Invalid value {lag} for configuration remote.copy.lag.{unit}: Value must not exceed local.retention.{unit} \
         (effective value: {local_retention})"
    ))
}

fn invalid(message: impl Into<String>) -> Result<(), Rejection> {
    Err(Rejection::new(ErrorCode::InvalidConfig, message))
}
