//! Maps environment variables to configuration keys, following the conventions of the public container images.
//!
//! | variable | key |
//! |---|---|
//! | `KAFKA_LOG_RETENTION_MS` | `log.retention.ms`: `___` is `-`, `__` is `_`, `_` is `.` (Apache, Confluent) |
//! | `KAFKA_CFG_LOG_RETENTION_MS` | `log.retention.ms`: `_` is `.` (Bitnami) |
//! | `CLUSTER_ID`, `KAFKA_CLUSTER_ID`, `KAFKA_KRAFT_CLUSTER_ID` | the cluster id |
//! | `MILENA_INITIAL_CONTROLLERS` | the initial voters of a new quorum |
//! | `MILENA_DEFAULT_LOG_DIRS` | the log directories if no other setting defines them |
//! | `MILENA_ALL_INTERFACES` | `true` makes the default listeners bind all interfaces |
//! | `KAFKA_SSL_KEYSTORE_FILENAME` and similar | `ssl.keystore.location`: see [`secrets`] |
//! | `KAFKA_CLIENT_USERS` and similar | see [`bitnami`] |
//! | `KAFKA_CREATE_TOPICS` | topics that the broker creates when it starts serving |
//! | `KAFKA_CREATE_USERS` | users that are created in a new cluster |
//!
//! Kafka's images write the variables into a properties file, so the escapes of that format apply to the values of Kafka's keys.
//!
//! Many variables have the prefix `KAFKA_` but are not meant for the broker: Kubernetes injects KAFKA_PORT, and applications use
//! KAFKA_BOOTSTRAP_SERVERS. Such variables are ignored with a warning. Java variables ([`JAVA_PREFIXES`]) get no warning. A
//! misspelled variable for a broker key, such as `KAFKA_NODEID`, `KAFKA_LOGS_DIRS` or `MILENA_LOG_DIRS`, is rejected.

use std::collections::BTreeMap;

use anyhow::Context as _;
use milena_core::config::{broker, file, unsupported};

use super::source::{CLUSTER_ID, DEFAULT_LOG_DIRS, INITIAL_CONTROLLERS, OTHER_KEYS};
use super::spelling::{intended_critical_key, is_harmless, letters};
use super::{bitnami, java_options, providers, secrets};

/// Prefixes, after `KAFKA_`, of variables for the JVM, its logging and metrics, or Confluent's extensions.
const JAVA_PREFIXES: [&str; 10] = [
    "CONFLUENT_",
    "DEBUG",
    "GC_LOG_",
    "HEAP_OPTS",
    "JMX_",
    "JVM_",
    "LOG4J_",
    "OPTS",
    "TOOLS_LOG4J_",
    "ENABLE_KRAFT",
];

/// Keys that existed in older versions of Apache Kafka. The `image` module uses some of them.
const REMOVED: [&str; 16] = [
    "advertised.host.name",
    "advertised.port",
    "broker.id.generation.enable",
    "control.plane.listener.name",
    "host.name",
    "inter.broker.protocol.version",
    "log.message.format.version",
    "password.encoder.secret",
    "reserved.broker.max.id",
    "zookeeper.connect",
    "zookeeper.connection.timeout.ms",
    "zookeeper.max.in.flight.requests",
    "zookeeper.metadata.migration.enable",
    "zookeeper.session.timeout.ms",
    "zookeeper.set.acl",
    "zookeeper.ssl.client.enable",
];

/// The meaning of an environment variable for the broker.
#[derive(Debug, PartialEq, Eq)]
enum Setting {
    /// The variable sets this key.
    Key(String),
    /// The variable is a misspelled form of this key.
    Misspelled(String),
    /// The variable is meant for a broker, but its key does not exist in current Apache Kafka.
    Removed(String),
    /// The variable has the prefix `KAFKA_` but is meant for another program.
    Foreign,
    /// The variable is unrelated to the broker.
    Other,
}

/// A value and the name of the variable that set it.
#[derive(Debug, Clone)]
pub(super) struct EnvValue {
    pub(super) variable: String,
    pub(super) value: String,
}

/// The settings from environment variables, by key.
#[derive(Debug, Default)]
pub(super) struct Environment {
    pub(super) keys: BTreeMap<String, EnvValue>,
    /// Settings that are meant for a broker but are not valid broker keys.
    pub(super) removed: BTreeMap<String, EnvValue>,
    /// The values of [`java_options::VARIABLES`].
    pub(super) jvm_options: BTreeMap<String, String>,
    /// The variables that are specific to Bitnami's images.
    pub(super) bitnami: bitnami::Variables,
    /// `MILENA_ALL_INTERFACES`, which the container images set.
    pub(super) binds_all_interfaces: bool,
    /// A message for each rejected variable, such as a misspelled key.
    pub(super) errors: Vec<String>,
}

/// # Errors
/// Fails if a file that a variable names cannot be read.
pub(super) fn read(variables: impl Iterator<Item = (String, String)>) -> anyhow::Result<Environment> {
    let mut environment = Environment::default();
    for (variable, value) in variables {
        if secrets::is_secret_variable(&variable) {
            if let Some((key, value)) = secrets::setting(&variable, &value) {
                environment.keys.entry(key.to_owned()).or_insert(EnvValue { variable, value });
            }
            continue;
        }
        if bitnami::take(&mut environment.bitnami, &variable, &value)? {
            continue;
        }
        if java_options::VARIABLES.contains(&&*variable) {
            environment.jvm_options.insert(variable.clone(), value.clone());
        }
        if variable == "MILENA_ALL_INTERFACES" {
            match value.trim().to_lowercase().as_str() {
                "true" => environment.binds_all_interfaces = true,
                "false" | "" => {}
                _ => environment.errors.push(format!("{variable} must be true or false")),
            }
        }
        match setting(&variable) {
            Setting::Key(name) => environment.add(name, variable, value),
            Setting::Misspelled(key) if is_harmless(&key, &value) => {
                tracing::warn!(variable, "ignoring a misspelled form of {key}");
            }
            Setting::Misspelled(key) => {
                let name = key.replace('.', "_").to_uppercase();
                environment.errors.push(format!(
                    "the environment variable {variable} would be ignored: write KAFKA_{name} to set {key}, or remove it"
                ));
            }
            Setting::Removed(name) => drop(environment.removed.insert(name, EnvValue { variable, value })),
            Setting::Foreign => {
                tracing::warn!(variable, "ignoring an environment variable that is not a broker key")
            }
            Setting::Other => {}
        }
    }
    Ok(environment)
}

impl Environment {
    fn add(&mut self, name: String, variable: String, mut value: String) {
        if is_kafka_key(&name) && value.contains('\\') {
            match file::unescape(&value).filter(|_| has_escapes(&value)) {
                Some(unescaped) => value = unescaped,
                None => tracing::warn!(
                    variable,
                    "keeping backslashes that are not escapes; Kafka's images need them doubled"
                ),
            }
        }
        if let Some(previous) = self.keys.get(&name).filter(|previous| previous.value != value) {
            let other = &previous.variable;
            self.errors.push(format!(
                "{other} and {variable} set the same key to different values: remove one of them"
            ));
        }
        self.keys.insert(name, EnvValue { variable, value });
    }

    pub(super) fn value(&self, key: &str) -> Option<&str> {
        self.keys.get(key).map(|setting_value| setting_value.value.as_str())
    }

    /// Returns the value of `key` with its references to config providers replaced.
    pub(super) fn resolved(&self, key: &str) -> anyhow::Result<Option<String>> {
        let Some(EnvValue { variable, value }) = self.keys.get(key) else { return Ok(None) };
        let entries = self.keys.iter().map(|(name, setting_value)| (name, &setting_value.value));
        let resolved = providers::ConfigProviders::new(entries).resolve(key, value);
        resolved.map(Some).with_context(|| format!("environment variable {variable}"))
    }

    /// Sets a key whose value is derived from other variables.
    pub(super) fn set(&mut self, key: &str, value: &str) {
        let variable = format!("{key}, derived from other variables");
        self.keys.insert(key.to_owned(), EnvValue { variable, value: value.to_owned() });
    }

    /// Logs a warning for each ignored variable.
    pub(super) fn warn(&self) {
        for (name, EnvValue { variable, .. }) in &self.removed {
            tracing::warn!("ignoring the environment variable {variable}: {name} is not a broker key");
        }
    }
}

fn setting(variable: &str) -> Setting {
    match variable {
        "CLUSTER_ID" | "KAFKA_KRAFT_CLUSTER_ID" => return Setting::Key(CLUSTER_ID.to_owned()),
        "MILENA_INITIAL_CONTROLLERS" => return Setting::Key(INITIAL_CONTROLLERS.to_owned()),
        "MILENA_DEFAULT_LOG_DIRS" => return Setting::Key(DEFAULT_LOG_DIRS.to_owned()),
        _ => {}
    }
    if let Some(name) = variable.strip_prefix("KAFKA_CFG_") {
        let name = name.to_lowercase().replace('_', ".");
        if is_key(&name) {
            return Setting::Key(name);
        }
        return intended_critical_key(&name).map_or(Setting::Removed(name), Setting::Misspelled);
    }
    if let Some(name) = variable.strip_prefix("KAFKA_") {
        let is_java_variable = JAVA_PREFIXES.iter().any(|start| name.starts_with(start));
        let name = dotted(name);
        return match () {
            () if is_key(&name) => Setting::Key(name),
            () if is_java_variable => Setting::Other,
            () if REMOVED.contains(&&*name) => Setting::Removed(name),
            () => intended_key(&name).map_or(Setting::Foreign, Setting::Misspelled),
        };
    }
    let name = variable.strip_prefix("MILENA_").map(dotted);
    let name = name.or_else(|| variable.contains('.').then(|| variable.to_owned()));
    let key = name.and_then(|name| broker::key(&name));
    key.map_or(Setting::Other, |key| Setting::Misspelled(key.name.to_owned()))
}

fn is_key(name: &str) -> bool {
    OTHER_KEYS.contains(&name) || is_kafka_key(name)
}

fn is_kafka_key(name: &str) -> bool {
    name.starts_with(providers::PREFIX)
        || broker::key(name).is_some()
        || broker::listener_key(name).is_some()
        || unsupported::is_security(name)
}

/// Returns true if `value` was written for a properties file. Other values, such as the pattern `\w+`, lose their meaning in
/// Kafka's images. Milena 0.2 reads them literally, so they keep their backslashes.
fn has_escapes(value: &str) -> bool {
    let is_escape = |pair: &[u8]| pair[0] == b'\\' && b"\\\n\r tnrfu:=#!$".contains(&pair[1]);
    value.contains("=\\\"") || value.as_bytes().windows(2).any(is_escape)
}

/// Returns the key that differs from `name` only in its separators, such as `node.id` for `nodeid`, or the critical key that
/// `name` is a misspelled form of.
fn intended_key(name: &str) -> Option<String> {
    let normalized = letters(name);
    let key = broker::keys().map(|key| key.name).find(|key| letters(key) == normalized);
    key.map(str::to_owned).or_else(|| intended_critical_key(name))
}

fn dotted(name: &str) -> String {
    // Replace the longest runs of underscores first. Use control characters as placeholders, so that the `_` that results from
    // `__` is not converted to a dot.
    let name = name.to_lowercase().replace("___", "\u{1}").replace("__", "\u{2}");
    name.replace('_', ".").replace('\u{1}', "-").replace('\u{2}', "_")
}
