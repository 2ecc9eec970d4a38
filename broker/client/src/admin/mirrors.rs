//! Mirrors, which copy the topics of another cluster. Only Milena's brokers have them.
//!
//! A change returns when it is stored, and the brokers then execute it. [`Admin::describe_mirrors`] shows the progress.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_protocol::messages::describe_mirrors::{DescribeMirrorsRequest, DescribedMirror};
use milena_protocol::{ErrorCode, Message as _, Request as _};

use super::{Admin, CHANGES_PER_REQUEST_MAX, ConfigChange, ConfigResource, text};
use crate::{ClientError, Refused};

const STATE: &str = "mirror.state";
const PROMOTE_TIMEOUT_MS: &str = "mirror.promote.timeout.ms";
const ACCEPT_DIFFERENCES: &str = "mirror.promote.accept.differences";

type Changes = BTreeMap<String, ConfigChange>;

impl Admin {
    /// Describes the mirrors with these names, or all mirrors if `names` is `None`.
    pub async fn describe_mirrors(
        &self,
        names: Option<&[&str]>,
    ) -> Result<Vec<DescribedMirror>, ClientError> {
        let names = names.map(|names| names.iter().copied().map(text).collect());
        let request = DescribeMirrorsRequest { names, local_only: false, topic_to_detach: None };
        let response = self.connection().await?.send(&request).await?;
        Refused::check(response.error_code, response.error_message.as_ref())?;
        Ok(response.mirrors)
    }

    /// Checks that all unfenced brokers support mirrors, that `settings` are valid, and that a broker can connect to the source
    /// with them. Changes nothing. Call it before [`Admin::set_mirror`], with the same arguments.
    pub async fn check_mirror(
        &self,
        name: &str,
        settings: &BTreeMap<String, String>,
    ) -> Result<(), ClientError> {
        let mut brokers = self.describe_cluster().await?.brokers;
        brokers.retain(|broker| !broker.fenced);
        for broker in brokers {
            let connection = self.broker(broker.id).await?;
            if connection
                .versions()
                .highest(DescribeMirrorsRequest::KEY, DescribeMirrorsRequest::VERSIONS)
                .is_none()
            {
                let message = format!("Broker {} does not support mirrors.", broker.id);
                return Err(rejected(ErrorCode::UnsupportedVersion, message));
            }
        }
        self.replace_mirror(name, with_source(settings)?, true).await
    }

    /// Creates a mirror, or replaces all its settings. The keys have no prefix: `bootstrap.servers`, `sasl.mechanism`.
    /// A paused mirror stays paused, unless `settings` has `paused=false`. The same holds for `own.retention`.
    pub async fn set_mirror(
        &self,
        name: &str,
        settings: &BTreeMap<String, String>,
    ) -> Result<(), ClientError> {
        self.replace_mirror(name, with_source(settings)?, false).await
    }

    /// Deletes a mirror if it exists. Its topics stay. Fails with POLICY_VIOLATION if one of them is not promoted.
    pub async fn delete_mirror(&self, name: &str) -> Result<(), ClientError> {
        self.replace_mirror(name, &BTreeMap::new(), false).await
    }

    /// Starts to promote topics. Each becomes writable when it equals its source, or follows its source again after `timeout`.
    /// If topics are rejected, the others are still changed, and the first rejection is returned.
    pub async fn promote_topics(&self, topics: &[&str], timeout: Duration) -> Result<(), ClientError> {
        self.promote_topics_with(topics, timeout, false).await
    }

    /// Like [`Admin::promote_topics`]. With `accepts_differences`, the brokers wait for a complete copy, but do not compare the
    /// clusters.
    pub async fn promote_topics_with(
        &self,
        topics: &[&str],
        timeout: Duration,
        accepts_differences: bool,
    ) -> Result<(), ClientError> {
        let timeout_ms = i64::try_from(timeout.as_millis()).unwrap_or(i64::MAX);
        let mut changes = state_change("promoting");
        changes.insert(PROMOTE_TIMEOUT_MS.to_owned(), ConfigChange::Set(timeout_ms.to_string()));
        let accept =
            if accepts_differences { ConfigChange::Set("true".to_owned()) } else { ConfigChange::Delete };
        changes.insert(ACCEPT_DIFFERENCES.to_owned(), accept);
        self.change_mirrored_topics(topics, changes).await
    }

    /// Cancels the promotion of topics that have not stopped yet. Rejections are handled as in [`Admin::promote_topics`].
    pub async fn cancel_promotion(&self, topics: &[&str]) -> Result<(), ClientError> {
        self.change_mirrored_topics(topics, state_change("following")).await
    }

    /// Starts to make topics writable without the records that are not copied yet. This cannot be undone. Rejections are handled
    /// as in [`Admin::promote_topics`].
    pub async fn fail_over_topics(&self, topics: &[&str]) -> Result<(), ClientError> {
        self.change_mirrored_topics(topics, state_change("stopped")).await
    }

    async fn replace_mirror(
        &self,
        name: &str,
        settings: &BTreeMap<String, String>,
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let resource = ConfigResource::all_brokers();
        let mut described = self.describe_configs(std::slice::from_ref(&resource)).await?;
        let stored = described.remove(&resource).ok_or_else(missing_result)??;
        let changes = [(resource, replacement(name, stored.into_keys(), settings)?)];
        let altered = self.incremental_alter_configs(&changes, validate_only).await?;
        Ok(altered.into_values().next().ok_or_else(missing_result)??)
    }

    async fn change_mirrored_topics(&self, topics: &[&str], changes: Changes) -> Result<(), ClientError> {
        let all: Vec<_> =
            topics.iter().map(|topic| (ConfigResource::topic(*topic), changes.clone())).collect();
        let mut results = BTreeMap::new();
        for chunk in all.chunks(CHANGES_PER_REQUEST_MAX) {
            results.extend(self.incremental_alter_configs(chunk, false).await?);
        }
        for (resource, _) in &all {
            results.get(resource).cloned().ok_or_else(missing_result)??;
        }
        Ok(())
    }
}

/// Rejects empty settings, which would delete the mirror.
fn with_source(settings: &BTreeMap<String, String>) -> Result<&BTreeMap<String, String>, ClientError> {
    if settings.is_empty() {
        return Err(rejected(ErrorCode::InvalidConfig, "A mirror needs bootstrap.servers."));
    }
    Ok(settings)
}

/// Returns the changes after which the mirror has exactly `settings`. `stored` has the names of all cluster-wide keys.
fn replacement(
    name: &str,
    stored: impl Iterator<Item = String>,
    settings: &BTreeMap<String, String>,
) -> Result<Changes, ClientError> {
    // With a dot in the name, the prefix would select keys of another mirror.
    if name.contains('.') {
        return Err(rejected(ErrorCode::InvalidConfig, "The name of a mirror must not contain a dot."));
    }
    let prefix = format!("mirror.{name}.");
    let mut changes: Changes =
        stored.filter(|key| key.starts_with(&prefix)).map(|key| (key, ConfigChange::Delete)).collect();
    if !settings.is_empty() {
        changes.remove(&format!("{prefix}paused"));
        changes.remove(&format!("{prefix}own.retention"));
    }
    changes.extend(
        settings.iter().map(|(key, value)| (format!("{prefix}{key}"), ConfigChange::Set(value.clone()))),
    );
    Ok(changes)
}

fn state_change(state: &str) -> Changes {
    [(STATE.to_owned(), ConfigChange::Set(state.to_owned()))].into()
}

fn missing_result() -> ClientError {
    rejected(ErrorCode::UnknownServerError, "The response omits a requested resource.")
}

fn rejected(code: ErrorCode, message: impl Into<String>) -> ClientError {
    Refused { code, message: Some(message.into()) }.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replacement_changes_only_the_keys_of_its_mirror() {
        let stored =
            ["mirror.a.acls", "mirror.a.paused", "mirror.a.topics", "mirror.ab.acls", "log.retention.ms"]
                .map(str::to_owned);
        let settings = BTreeMap::from([("topics".to_owned(), "x".to_owned())]);
        let expected = Changes::from([
            ("mirror.a.acls".to_owned(), ConfigChange::Delete),
            ("mirror.a.topics".to_owned(), ConfigChange::Set("x".to_owned())),
        ]);
        assert_eq!(replacement("a", stored.into_iter(), &settings).unwrap(), expected);
    }

    #[test]
    fn dotted_names_and_empty_settings_are_rejected() {
        assert!(replacement("a.ssl", std::iter::empty(), &BTreeMap::new()).is_err());
        assert!(with_source(&BTreeMap::new()).is_err());
    }
}
