//! Which key an environment variable sets, by the rules of the public container images.
//!
//! | variable | key |
//! |---|---|
//! | `KAFKA_LOG_RETENTION_MS` | `log.retention.ms`: `___` is `-`, `__` is `_`, `_` is `.` (Apache, Confluent) |
//! | `KAFKA_CFG_LOG_RETENTION_MS` | `log.retention.ms`: `_` is `.` (Bitnami) |
//! | `CLUSTER_ID`, `KAFKA_CLUSTER_ID`, `KAFKA_KRAFT_CLUSTER_ID` | the cluster id |
//! | `MILENA_INITIAL_CONTROLLERS` | the first voters of a new quorum |
//! | `MILENA_DEFAULT_LOG_DIRS` | the log directories where nothing else names any |
//! | `KAFKA_SSL_KEYSTORE_FILENAME` and its like | `ssl.keystore.location`: see [`secrets`] |
//! | `KAFKA_CLIENT_USERS` and its like | see [`bitnami`] |
//! | `KAFKA_CREATE_TOPICS` | topics that the broker creates when it serves |
//! | `KAFKA_CREATE_USERS` | users whose passwords a new cluster begins with |
//!
//! Other variables that begin with `KAFKA_` are common: Kubernetes injects KAFKA_PORT, applications have their
//! KAFKA_BOOTSTRAP_SERVERS. They are ignored with a warning, and those of Java ([`OF_JAVA`]) without one. A name that means a
//! key and misses it, such as `KAFKA_NODEID` or `MILENA_LOG_DIRS`, is refused.

use std::collections::BTreeMap;

use anyhow::bail;
use milena_core::config::{broker, unsupported};

use super::source::{
    ADDRESSES, CLUSTER_ID, CREATE_TOPICS, CREATE_USERS, DEFAULT_LOG_DIRS, INITIAL_CONTROLLERS, TOPIC_NAMES,
    TOPIC_NAMES_WORDS,
};
use super::{bitnami, secrets};

/// How variables begin that are meant for a JVM, for its logging and metrics, or for what Confluent adds; `KAFKA_` left out.
const OF_JAVA: [&str; 10] = [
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

/// Keys of older versions of Apache Kafka. `image` looks at some of them.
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

/// What a variable is to a broker.
#[derive(Debug, PartialEq, Eq)]
enum Setting {
    /// It sets this key.
    Key(String),
    /// It means this key, and is not how the key is set.
    Misspelled(&'static str),
    /// It is meant for a broker, and sets what Apache Kafka does not have, or no longer has.
    Removed(String),
    /// It has a name of ours and is for something else.
    Foreign,
    /// It has another name.
    Other,
}

/// A value and the variable that has it.
#[derive(Debug, Clone)]
pub(super) struct Given {
    pub(super) variable: String,
    pub(super) value: String,
}

/// What an environment says, by key.
#[derive(Debug, Default)]
pub(super) struct Environment {
    pub(super) keys: BTreeMap<String, Given>,
    /// What is meant for a broker and no key of one.
    pub(super) removed: BTreeMap<String, Given>,
    /// The file with logins that Java would read.
    pub(super) logins: Option<String>,
    /// What Bitnami's images have variables of their own for.
    pub(super) bitnami: bitnami::Variables,
}

/// What names that file among the options of a JVM.
const LOGINS: &str = "-Djava.security.auth.login.config=";

/// # Errors
/// Two variables that set one key to different values, and names that miss a key.
pub(super) fn read(variables: impl Iterator<Item = (String, String)>) -> anyhow::Result<Environment> {
    let mut environment = Environment::default();
    for (variable, value) in variables {
        if secrets::is_one(&variable) {
            if let Some((key, value)) = secrets::setting(&variable, &value) {
                environment.keys.entry(key.to_owned()).or_insert(Given { variable, value });
            }
            continue;
        }
        if bitnami::take(&mut environment.bitnami, &variable, &value)? {
            continue;
        }
        if variable == "KAFKA_OPTS" {
            let mut options = value.split_whitespace().filter_map(|option| option.strip_prefix(LOGINS));
            environment.logins =
                options.next_back().map(|path| path.trim_matches(['"', '\'', '=']).to_owned());
        }
        match setting(&variable) {
            Setting::Key(name) => {
                let given = Given { variable: variable.clone(), value: value.clone() };
                if let Some(former) =
                    environment.keys.insert(name, given).filter(|former| former.value != value)
                {
                    let other = former.variable;
                    bail!("{other} and {variable} set the same key to different values: remove one of them");
                }
            }
            Setting::Misspelled(key) => {
                let name = key.replace('.', "_").to_uppercase();
                bail!(
                    "the environment variable {variable} would be ignored: write KAFKA_{name} to set {key}"
                );
            }
            Setting::Removed(name) => drop(environment.removed.insert(name, Given { variable, value })),
            Setting::Foreign => {
                tracing::warn!(variable, "ignoring an environment variable that is no broker key")
            }
            Setting::Other => {}
        }
    }
    Ok(environment)
}

impl Environment {
    pub(super) fn value(&self, key: &str) -> Option<&str> {
        self.keys.get(key).map(|given| given.value.as_str())
    }

    /// Sets what follows from other variables.
    pub(super) fn set(&mut self, key: &str, value: &str) {
        let variable = format!("{key}, as the other variables have it");
        self.keys.insert(key.to_owned(), Given { variable, value: value.to_owned() });
    }

    /// Names what is ignored.
    pub(super) fn warn(&self) {
        for (name, Given { variable, .. }) in &self.removed {
            tracing::warn!("ignoring the environment variable {variable}: {name} is no broker key");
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
        return if is_key(&name) { Setting::Key(name) } else { Setting::Removed(name) };
    }
    if let Some(name) = variable.strip_prefix("KAFKA_") {
        let is_of_java = OF_JAVA.iter().any(|start| name.starts_with(start));
        let name = dotted(name);
        return match () {
            () if is_key(&name) => Setting::Key(name),
            () if is_of_java => Setting::Other,
            () if REMOVED.contains(&&*name) => Setting::Removed(name),
            () => meant(&name).map_or(Setting::Foreign, Setting::Misspelled),
        };
    }
    let name = variable.strip_prefix("MILENA_").map(dotted);
    let name = name.or_else(|| variable.contains('.').then(|| variable.to_owned()));
    let key = name.and_then(|name| broker::key(&name));
    key.map_or(Setting::Other, |key| Setting::Misspelled(key.name))
}

fn is_key(name: &str) -> bool {
    [CLUSTER_ID, INITIAL_CONTROLLERS, CREATE_TOPICS, CREATE_USERS, ADDRESSES, TOPIC_NAMES, TOPIC_NAMES_WORDS]
        .contains(&name)
        || broker::key(name).is_some()
        || broker::listener_key(name).is_some()
        || unsupported::is_security(name)
}

/// The key that has the same letters with other separators: `nodeid` for `node.id`.
fn meant(name: &str) -> Option<&'static str> {
    let letters = |name: &str| name.replace(['.', '-', '_'], "");
    let wanted = letters(name);
    broker::keys().map(|key| key.name).find(|key| letters(key) == wanted)
}

fn dotted(name: &str) -> String {
    // The longest runs first; control characters stand in for what is replaced already.
    let name = name.to_lowercase().replace("___", "\u{1}").replace("__", "\u{2}");
    name.replace('_', ".").replace('\u{1}', "-").replace('\u{2}', "_")
}
