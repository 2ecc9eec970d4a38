//! Parses and validates the settings of mirrors: the cluster-wide broker keys `mirror.NAME.*`.
//!
//! Brokers run the same checks as the controller, because a controller of Apache Kafka stores any broker key. No error
//! contains a credential.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;
use std::sync::Arc;

use bytestring::ByteString;

use super::keys;
use crate::config::effective::Values;
use crate::config::mirror::{client, cluster};
use crate::config::{ConfigError, Key, Value, list};
use crate::java_regex::Pattern;

/// Maximum number of mirrors in a cluster. Each has its own connections on every broker.
pub const MIRRORS_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 63;
const BOOTSTRAP_SERVERS_MAX: usize = 100;

/// The valid settings of one mirror.
#[derive(Clone, PartialEq, derive_more::Debug)]
#[debug("MirrorSettings({name}, {bootstrap_servers:?})")] // Omits the credentials.
pub struct MirrorSettings {
    /// The name of the mirror.
    pub name: ByteString,
    /// Addresses of the source, as `host:port`.
    pub bootstrap_servers: Vec<String>,
    /// Whether ACLs are copied.
    pub acls: bool,
    /// Whether the copies keep the records that the source deletes.
    pub has_own_retention: bool,
    /// Bytes per second that each broker may fetch. `None` is unlimited.
    pub rate_bytes: Option<u64>,
    /// The file from which each broker reads the TLS and SASL keys. `client` is empty then.
    pub source_config: Option<String>,
    /// The TLS and SASL keys, without the mirror's prefix. The values can include credentials.
    pub client: BTreeMap<String, String>,
    topics: NameFilter,
    groups: NameFilter,
    /// The keys of the promoted topics that were deleted.
    deleted: BTreeSet<ByteString>,
}

impl MirrorSettings {
    /// Reads the mirror `name` from the cluster-wide broker values.
    pub fn parse(name: &str, cluster_wide: &Values) -> Result<Self, ConfigError> {
        check_name(name)?;
        Self::read(name, cluster_wide).map_err(|error| ConfigError(format!("Mirror {name}: {error}")))
    }

    fn read(name: &str, cluster_wide: &Values) -> Result<Self, ConfigError> {
        let mut own: BTreeMap<&str, &str> = BTreeMap::new();
        for (key, value) in cluster_wide {
            let Some((_, setting)) = keys::split(key).filter(|(mirror, _)| *mirror == name) else { continue };
            keys::broker_key(key).ok_or_else(|| unknown(setting))?.parse(value)?;
            own.insert(setting, value.trim());
        }
        let text = |key: &Key| {
            let value = own.get(key.name).copied().or(key.default);
            value.ok_or_else(|| ConfigError(format!("{} is required", key.name)))
        };
        let source_config = own.get(cluster::SOURCE_CONFIG.name).map(|file| (*file).to_owned());
        // Such a key could turn off TLS, or trust another server with the credentials of the file.
        if let Some(key) = own.keys().find(|key| source_config.is_some() && keys::is_client_key(key)) {
            return Err(ConfigError(format!("{key} belongs in the file that source.config names")));
        }
        if text(&client::SECURITY_PROTOCOL)?.to_ascii_uppercase().starts_with("SASL_") {
            text(&client::SASL_MECHANISM)?;
            // Without this key, the client would send the credentials in the broker's JAAS file.
            text(&client::SASL_JAAS_CONFIG)?;
        }
        let client_values = own.iter().filter(|(key, _)| keys::is_client_key(key));
        let deleted = keys::deleted(name, "");
        Ok(Self {
            deleted: cluster_wide.keys().filter(|key| key.starts_with(&deleted)).cloned().collect(),
            name: name.into(),
            bootstrap_servers: addresses(text(&cluster::BOOTSTRAP_SERVERS)?)?,
            acls: copies_acls(cluster_wide, name),
            has_own_retention: is_true(cluster_wide, name, &cluster::OWN_RETENTION),
            rate_bytes: own.get(cluster::RATE_BYTES.name).and_then(|rate| rate.parse().ok()),
            source_config,
            client: client_values.map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
            topics: NameFilter::new(&cluster::TOPICS, text(&cluster::TOPICS)?)?,
            groups: NameFilter::new(&cluster::GROUPS, text(&cluster::GROUPS)?)?,
        })
    }

    /// Returns true if the mirror copies this topic.
    pub fn includes_topic(&self, name: &str) -> bool {
        can_be_mirrored(name)
            && self.topics.includes(name)
            && !self.deleted.contains(&*keys::deleted(&self.name, name))
    }

    /// Returns true if the mirror copies the offsets of this group.
    pub fn includes_group(&self, id: &str) -> bool {
        self.groups.includes(id)
    }

    /// Returns the regular expression that selects topics.
    pub fn topics_pattern(&self) -> &str {
        &self.topics.text
    }

    /// Returns the regular expression that selects groups.
    pub fn groups_pattern(&self) -> &str {
        &self.groups.text
    }
}

/// Returns the settings of all mirrors by name, or the reason why a mirror must not read its source.
pub fn mirrors(cluster_wide: &Values) -> BTreeMap<ByteString, Result<MirrorSettings, ConfigError>> {
    let settings = |name: &str| {
        if is_true(cluster_wide, name, &cluster::PAUSED) {
            return Err(ConfigError(format!(
                "Mirror {name} is paused. To follow the source, including its deletions, run kafka-configs --alter \
                 --entity-type brokers --entity-default --delete-config mirror.{name}.paused"
            )));
        }
        MirrorSettings::parse(name, cluster_wide)
    };
    mirror_names(cluster_wide).into_iter().map(|name| (name.into(), settings(name))).collect()
}

/// Returns the names of all mirrors. A mirror exists while it has at least one key.
pub fn mirror_names(cluster_wide: &Values) -> BTreeSet<&str> {
    cluster_wide.keys().filter_map(|key| Some(keys::split(key)?.0)).collect()
}

/// Returns true if the mirror `name` is set to copy ACLs, even if its other settings are invalid.
pub fn copies_acls(cluster_wide: &Values, name: &str) -> bool {
    is_true(cluster_wide, name, &cluster::ACLS)
}

fn is_true(cluster_wide: &Values, name: &str, key: &Key) -> bool {
    let value = cluster_wide.get(keys::setting(name, key.name).as_str());
    value.is_some_and(|value| key.parse(value) == Ok(Value::Boolean(true)))
}

/// Returns false for the names of internal topics.
pub fn can_be_mirrored(topic: &str) -> bool {
    !topic.starts_with("__")
}

/// A regular expression that selects names. Filters with the same text are equal.
#[derive(Clone)]
struct NameFilter {
    text: String,
    pattern: Arc<Pattern>,
}

impl PartialEq for NameFilter {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl NameFilter {
    fn new(key: &Key, text: &str) -> Result<Self, ConfigError> {
        let pattern = Pattern::new(text).map_err(|error| {
            ConfigError(format!("{} is not a valid regular expression: {error}", key.name))
        })?;
        Ok(Self { text: text.to_owned(), pattern: Arc::new(pattern) })
    }

    /// A name that exceeds the matcher's step limit is included, because a missing copy would lose data in a failover.
    fn includes(&self, name: &str) -> bool {
        self.pattern.matches(name).unwrap_or(true)
    }
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-')
}

fn check_name(name: &str) -> Result<(), ConfigError> {
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_name_byte) {
        return Ok(());
    }
    Err(ConfigError(format!(
        "The name of a mirror must have 1 to {NAME_BYTES_MAX} ASCII letters, digits, '_' or '-'"
    )))
}

fn unknown(setting: &str) -> ConfigError {
    let is_client_key = setting.starts_with("ssl.") || setting.starts_with("sasl.");
    let advice = if is_client_key { "; put it in the file that source.config names" } else { "" };
    ConfigError(format!("{setting} is not a setting of mirrors{advice}"))
}

/// The error omits the invalid entry, because it may be a URL with a password.
fn addresses(text: &str) -> Result<Vec<String>, ConfigError> {
    if list(text).count() > BOOTSTRAP_SERVERS_MAX {
        return Err(ConfigError(format!("bootstrap.servers has more than {BOOTSTRAP_SERVERS_MAX} entries")));
    }
    match list(text).position(|entry| !is_address(entry)) {
        Some(index) => Err(ConfigError(format!("entry {} of bootstrap.servers is not host:port", index + 1))),
        None => Ok(list(text).map(str::to_owned).collect()),
    }
}

fn is_address(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let is_host = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => {
            address.contains(':')
                && address.bytes().all(|byte| byte.is_ascii_hexdigit() || b":.".contains(&byte))
        }
        None => !host.is_empty() && host.bytes().all(|byte| is_name_byte(byte) || byte == b'.'),
    };
    is_host && port.parse::<NonZeroU16>().is_ok()
}

#[cfg(test)]
mod tests;
