//! Merges the three configuration sources. In increasing priority they are the file, the environment and the overrides.
//!
//! As in Apache Kafka, unknown keys are ignored with a warning, because files contain keys of older versions and of plugins. An
//! unknown key stops the startup if it looks like a security key, or like a misspelled key that decides on data or access.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};
use bytestring::ByteString;
use milena_client::security::jaas::{self, Sections};
use milena_core::config::broker::security;
use milena_core::config::file::{entries, line};
use milena_core::config::{ConfigError, Properties, broker, constraints, mirror, stall_timeout, unsupported};
use milena_core::controller::TopicNames;
use milena_core::metadata::releases;

use super::environment::{self, Environment};
use super::providers::{self, ConfigProviders};
use super::{
    AccessSettings, InitialController, InitialTopic, InitialUser, authorizer, bitnami, image, initial_topics,
    initial_users, java_options, listeners, spelling, voters,
};

/// The configuration key for the environment variable `CLUSTER_ID`, used in files and overrides.
pub(super) const CLUSTER_ID: &str = "cluster.id";
/// The key in files and overrides that corresponds to the variable `MILENA_INITIAL_CONTROLLERS`.
pub(super) const INITIAL_CONTROLLERS: &str = "initial.controllers";
/// The key for the default log directories. Any other log directory setting overrides it.
pub(super) const DEFAULT_LOG_DIRS: &str = "default.log.dirs";
/// The key for topics to create at startup.
const CREATE_TOPICS: &str = "create.topics";
/// The key for users to create in a new cluster.
pub(super) const CREATE_USERS: &str = "create.users";
/// The key for the file that contains the advertised addresses.
const ADDRESSES: &str = "advertised.listeners.file";
/// The key for the file that contains the racks.
const RACKS: &str = "broker.rack.file";
/// The key for the addresses of the bootstrap Service.
const BOOTSTRAP_SERVICES: &str = "bootstrap.services";
/// The key for listeners that accept both TLS and plaintext.
const TLS_OPTIONAL: &str = "tls.optional.listeners";
/// The key for the regular expression that the names of new topics must match.
const TOPIC_NAMES: &str = "topic.names";
/// The key for a human-readable description of the regular expression in `topic.names`.
const TOPIC_NAMES_WORDS: &str = "topic.names.words";
/// The key for a boolean. If it is true, the aborted transaction index of every log is rebuilt at startup.
const REBUILD_ABORTED_INDEXES: &str = "log.txnindex.rebuild";
/// The key for a boolean. If it is true, a formatted directory may have another cluster id than the configured one.
pub(super) const ALLOW_OTHER_CLUSTER_ID: &str = "allow.other.cluster.id";
/// The key for a boolean. If it is true, a node without an authorizer starts although the cluster has ACLs.
pub(super) const ALLOW_UNENFORCED_ACLS: &str = "allow.unenforced.acls";
/// Keys of the authorizer. In Apache Kafka they are not broker keys.
const SUPER_USERS: &str = "super.users";
const ALLOW_IF_NO_ACL: &str = "allow.everyone.if.no.acl.found";
/// The keys that are not in the table of broker keys.
pub(super) const OTHER_KEYS: [&str; 18] = [
    releases::INITIAL_KEY,
    CLUSTER_ID,
    INITIAL_CONTROLLERS,
    CREATE_TOPICS,
    CREATE_USERS,
    ADDRESSES,
    RACKS,
    BOOTSTRAP_SERVICES,
    TLS_OPTIONAL,
    TOPIC_NAMES,
    TOPIC_NAMES_WORDS,
    REBUILD_ABORTED_INDEXES,
    mirror::CONFIG_DIR_KEY,
    stall_timeout::KEY,
    ALLOW_OTHER_CLUSTER_ID,
    ALLOW_UNENFORCED_ACLS,
    SUPER_USERS,
    ALLOW_IF_NO_ACL,
];
/// Defaults for a standalone broker, as in Kafka's sample file.
const SAMPLE: [(&str, &str); 5] = [
    ("process.roles", "broker,controller"),
    ("node.id", "1"),
    ("listeners", "PLAINTEXT://:9092,CONTROLLER://:9093"),
    ("controller.listener.names", "CONTROLLER"),
    // `log.dir` has lower priority than `log.dirs`, so the user can override it with either key.
    ("log.dir", "./data"),
];
/// The listeners of a standalone broker that no other machine needs to reach.
const LOCAL_LISTENERS: &str = "PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093";
/// The listeners of a standalone broker whose clients are on other machines.
const PUBLIC_LISTENERS: &str = "PLAINTEXT://:9092,CONTROLLER://localhost:9093";
/// Keys that name the addresses of this node.
const ADDRESS_KEYS: [&str; 3] = ["listeners", "advertised.listeners", ADDRESSES];
/// Keys that name the controllers of a cluster.
const QUORUM_KEYS: [&str; 3] =
    ["controller.quorum.voters", "controller.quorum.bootstrap.servers", INITIAL_CONTROLLERS];
/// Keys that give a node its place in a cluster.
const IDENTITY_KEYS: [&str; 3] = ["process.roles", "node.id", "broker.id"];
/// Keys that assign protocols and purposes to the listeners.
const LISTENER_KEYS: [&str; 4] = [
    "listener.security.protocol.map",
    "controller.listener.names",
    "inter.broker.listener.name",
    "security.inter.broker.protocol",
];

/// The unparsed naming policy for new topics.
#[derive(Debug, Default)]
pub(super) struct RawTopicNames {
    pattern: Option<String>,
    words: Option<String>,
}

impl RawTopicNames {
    pub(super) fn parse(&self) -> anyhow::Result<Option<TopicNames>> {
        let parse = |pattern: &String| TopicNames::new(pattern, self.words.as_deref());
        let policy = self.pattern.as_ref().map(parse).transpose();
        policy.with_context(|| format!("{TOPIC_NAMES} is not a valid regular expression"))
    }
}

/// A key and its unparsed value.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) value: String,
    /// The file, variable or option that sets the key, for error messages.
    pub(super) origin: String,
}

/// The merged settings from all sources.
#[derive(Debug, Default)]
pub(super) struct MergedSettings {
    pub(super) properties: Properties,
    pub(super) cluster_id: Option<ByteString>,
    pub(super) allows_other_cluster_id: bool,
    pub(super) initial_controllers: Vec<InitialController>,
    pub(super) addresses: Option<PathBuf>,
    pub(super) rack_file: Option<PathBuf>,
    pub(super) bootstrap_services: Vec<(String, u16)>,
    pub(super) mirror_config_dir: Option<PathBuf>,
    /// Names of listeners, in upper case.
    pub(super) tls_optional: Vec<String>,
    pub(super) topic_names: RawTopicNames,
    pub(super) rebuilds_aborted_indexes: bool,
    pub(super) initial_metadata_version: Option<i16>,
    pub(super) stall_timeout: Option<std::time::Duration>,
    /// Topics to create.
    pub(super) create_topics: Vec<InitialTopic>,
    /// Users of a new cluster.
    pub(super) create_users: Vec<InitialUser>,
    /// The sections of the JAAS file that `KAFKA_OPTS` refers to.
    pub(super) jaas_sections: Sections,
    /// Authorization settings. `None` if no authorizer is configured, so that all operations are allowed.
    pub(super) access: Option<Arc<AccessSettings>>,
    pending_access: AccessSettings,
    pub(super) allows_unenforced_acls: bool,
    /// True if no roles or node id were configured.
    pub(super) is_sample: bool,
    pub(super) has_default_console: bool,
    /// The values that contain text from a config provider.
    pub(super) provided: Vec<String>,
    /// The entry that applies for each key.
    pub(super) entries: Vec<Entry>,
    /// A message for each rejected setting. The node must not start if there are any.
    pub(super) errors: Vec<String>,
    /// True if a key that the roles or listeners depend on was rejected. Further errors about them would be misleading.
    pub(super) has_rejected_node_key: bool,
    /// True if a TLS or SASL setting has no valid value. Errors of the listeners that need it would be misleading.
    pub(super) lacks_security_value: bool,
}

impl MergedSettings {
    /// Sets and validates all entries. The last entry of a key replaces the earlier ones.
    fn set_all(&mut self, entries: &[Entry]) {
        let last: BTreeMap<&str, usize> = entries.iter().map(|entry| &*entry.name).zip(0..).collect();
        let providers = ConfigProviders::new(entries.iter().map(|entry| (&entry.name, &entry.value)));
        let mut rejected = Vec::new();
        for (_, entry) in entries.iter().enumerate().filter(|(at, entry)| last[&*entry.name] == *at) {
            self.entries.push(entry.clone());
            if let Err(error) = self.resolve_and_set(&providers, &entry.name, &entry.value) {
                self.errors.push(format!("{}: {error:#}", entry.origin));
                rejected.push(&*entry.name);
            }
        }
        if let Err(error) = self.resolve_access() {
            self.errors.push(format!("{error:#}"));
        }
        self.errors.extend(unsupported::errors(&self.properties));
        // A rejected key has its default value here, so a conflict with it would be misleading.
        let conflicts: Vec<_> = constraints::conflicts(&self.properties)
            .filter(|conflict| !conflict.keys.iter().any(|key| rejected.contains(&key.name)))
            .collect();
        for conflict in conflicts {
            for key in conflict.keys {
                rejected.push(key.name);
            }
            self.errors.push(conflict.error.0);
        }
        let mut node_keys =
            IDENTITY_KEYS.iter().chain(&LISTENER_KEYS).chain(&ADDRESS_KEYS).chain(&QUORUM_KEYS);
        self.has_rejected_node_key = node_keys.any(|key| rejected.contains(key));
        self.lacks_security_value |=
            rejected.iter().any(|name| broker::is_security(name) || broker::listener_key(name).is_some());
    }

    fn resolve_and_set(
        &mut self,
        providers: &ConfigProviders,
        name: &str,
        value: &str,
    ) -> anyhow::Result<()> {
        if name.starts_with(providers::PREFIX) {
            return Ok(());
        }
        // The key of a plugin is ignored, so its references do not need to resolve.
        let is_known =
            broker::key(name).is_some() || broker::listener_key(name).is_some() || OTHER_KEYS.contains(&name);
        let resolved = if is_known { providers.resolve(name, value)? } else { value.to_owned() };
        if resolved == value {
            return self.set(name, value);
        }
        self.provided.push(resolved.trim().to_owned());
        self.set(name, &resolved).map_err(|error| without_value(&error))
    }

    fn set(&mut self, name: &str, value: &str) -> anyhow::Result<()> {
        if name == CLUSTER_ID {
            self.cluster_id = Some(ByteString::from(value.trim())).filter(|id| !id.is_empty());
            return Ok(());
        }
        if name == INITIAL_CONTROLLERS {
            let entries = value.split(',').map(str::trim).filter(|entry| !entry.is_empty());
            self.initial_controllers = entries
                .map(|entry| voters::initial_controller(name, entry))
                .collect::<anyhow::Result<_>>()?;
            return Ok(());
        }
        let text = Some(value.trim().to_owned()).filter(|text| !text.is_empty());
        match name {
            SUPER_USERS => self.pending_access.super_users = authorizer::super_users(value)?,
            ALLOW_IF_NO_ACL => {
                self.pending_access.allow_if_no_acl = value.trim().eq_ignore_ascii_case("true")
            }
            CREATE_TOPICS => self.create_topics = initial_topics::parse(value)?,
            CREATE_USERS => self.create_users = initial_users::parse(value)?,
            ADDRESSES => self.addresses = text.map(PathBuf::from),
            RACKS => self.rack_file = text.map(PathBuf::from),
            BOOTSTRAP_SERVICES => {
                let parse = |it: &str| {
                    it.trim()
                        .rsplit_once(':')
                        .and_then(|(host, port)| Some((host.to_owned(), port.parse().ok()?)))
                };
                let addresses = text.iter().flat_map(|it| it.split(',')).map(parse).collect::<Option<_>>();
                self.bootstrap_services =
                    addresses.with_context(|| format!("{name}: expected host:port, separated by commas"))?;
            }
            mirror::CONFIG_DIR_KEY => self.mirror_config_dir = text.map(PathBuf::from),
            TLS_OPTIONAL => {
                let names = value.split(',').map(|name| name.trim().to_uppercase());
                self.tls_optional = names.filter(|name| !name.is_empty()).collect();
            }
            REBUILD_ABORTED_INDEXES => self.rebuilds_aborted_indexes = boolean(name, text)?,
            ALLOW_OTHER_CLUSTER_ID => self.allows_other_cluster_id = boolean(name, text)?,
            ALLOW_UNENFORCED_ACLS => self.allows_unenforced_acls = boolean(name, text)?,
            stall_timeout::KEY => {
                self.stall_timeout = text.as_deref().map(stall_timeout::parse).transpose()?;
            }
            releases::INITIAL_KEY => {
                self.initial_metadata_version = text.as_deref().map(releases::supported_level).transpose()?;
            }
            TOPIC_NAMES => self.topic_names.pattern = text,
            TOPIC_NAMES_WORDS => self.topic_names.words = text,
            _ => return self.set_key(name, value),
        }
        Ok(())
    }

    /// Enables authorization if an authorizer is configured. Call it after all sources are read.
    fn resolve_access(&mut self) -> anyhow::Result<()> {
        let class = self.properties.text(&security::AUTHORIZER_CLASS_NAME).unwrap_or_default().to_owned();
        if authorizer::is_enabled(&class)? {
            self.access = Some(Arc::new(std::mem::take(&mut self.pending_access)));
        } else if self.pending_access != AccessSettings::default() {
            tracing::warn!(
                "{SUPER_USERS} and {ALLOW_IF_NO_ACL} have no effect without authorizer.class.name"
            );
        }
        Ok(())
    }

    /// Sets a Kafka broker key.
    fn set_key(&mut self, name: &str, value: &str) -> anyhow::Result<()> {
        if broker::key(name).is_some() || broker::listener_key(name).is_some() {
            self.properties.set(name, value)?;
            for class in unsupported::foreign_reporters(name, value) {
                tracing::warn!(
                    "ignoring {class} in {name}, because Milena cannot load Java classes: scrape /metrics instead"
                );
            }
            return Ok(());
        }
        ensure!(
            !unsupported::is_security(name),
            "unknown security key; ignoring it could leave a listener unprotected"
        );
        if let Some(key) =
            spelling::intended_critical_key(name).filter(|key| !spelling::is_harmless(key, value))
        {
            bail!("unknown key, which would be ignored: write {key}, or remove it");
        }
        let advice =
            unsupported::replacement(name).map(|keys| format!(": set {keys} instead")).unwrap_or_default();
        tracing::warn!("ignoring {name}, which is not a broker key{advice}");
        Ok(())
    }
}

/// Parses the value of a boolean key whose default is false.
fn boolean(name: &str, text: Option<String>) -> anyhow::Result<bool> {
    let value = text.map_or(Ok(false), |text| text.to_lowercase().parse::<bool>());
    value.with_context(|| format!("{name} must be true or false"))
}

/// Describes an invalid value without quoting it, because a provided value may be a secret.
fn without_value(error: &anyhow::Error) -> anyhow::Error {
    match error.downcast_ref::<ConfigError>().and_then(|error| error.0.rsplit_once(" for configuration ")) {
        Some((_, reason)) => anyhow!("Invalid value [hidden] for configuration {reason}"),
        None => anyhow!("the value from the config provider does not have the format of this key"),
    }
}

pub(super) fn read(
    file: Option<&Path>,
    overrides: &[String],
    environment: impl Iterator<Item = (String, String)>,
) -> anyhow::Result<MergedSettings> {
    let mut environment = environment::read(environment)?;
    let is_standalone = file.is_none() && image::complete(&mut environment)?;
    bitnami::complete(&mut environment)?;
    let has_node_id = ["broker.id", "node.id"].iter().any(|key| environment.keys.contains_key(*key));
    environment.warn();
    let mut merged = MergedSettings {
        is_sample: is_standalone && !has_node_id,
        errors: std::mem::take(&mut environment.errors),
        ..MergedSettings::default()
    };
    match jaas::load(environment.jvm_options.get(java_options::APPLIED).map_or("", String::as_str)) {
        Ok(sections) => merged.jaas_sections = sections,
        Err(error) => {
            merged.errors.push(error.to_string());
            merged.lacks_security_value = true;
        }
    }
    let default = |(name, value): (&str, String)| Entry {
        name: name.to_owned(),
        value,
        origin: format!("the default of {name}"),
    };
    let mut entries: Vec<Entry> =
        defaults(&mut environment, is_standalone).into_iter().map(default).collect();
    let default_count = entries.len();
    if let Some(file) = file {
        for (name, value) in read_properties_file(file)? {
            entries.push(Entry { origin: format!("{}: {name}", file.display()), name, value });
        }
    }
    for (name, environment::EnvValue { variable, value }) in environment.keys {
        entries.push(Entry { name, value, origin: format!("environment variable {variable}") });
    }
    for entry in overrides {
        let Some((name, value)) = entry.split_once('=') else {
            merged.errors.push(format!("--override {entry}: expected key=value"));
            continue;
        };
        let (name, value) = (name.trim().to_owned(), value.to_owned());
        entries.push(Entry { origin: format!("--override {name}"), name, value });
    }
    let sets_any = |keys: &[&str]| entries[default_count..].iter().any(|entry| keys.contains(&&*entry.name));
    let is_alone = is_standalone && !sets_any(&QUORUM_KEYS);
    merged.has_default_console = is_alone && merged.is_sample && !sets_any(&IDENTITY_KEYS);
    if is_alone
        && let Some(value) = standalone_listeners(&entries[default_count..], environment.binds_all_interfaces)
    {
        entries.push(default(("listeners", value.to_owned())));
    }
    merged.set_all(&entries);
    for (variable, value) in &environment.jvm_options {
        merged.errors.extend(java_options::errors(variable, value, &merged.properties));
    }
    Ok(merged)
}

/// Returns the narrowest listeners that serve the advertised addresses of a standalone broker. Returns `None` if `entries` set the
/// listeners, or advertise the controller to other machines.
fn standalone_listeners(entries: &[Entry], binds_all_interfaces: bool) -> Option<&'static str> {
    let value = |key: &str| entries.iter().rfind(|entry| entry.name == key).map(|entry| entry.value.as_str());
    let advertised = value("advertised.listeners").unwrap_or_default();
    if value("listeners").is_some() {
        None
    } else if !binds_all_interfaces && value(ADDRESSES).is_none() && listeners::are_local(advertised) {
        Some(LOCAL_LISTENERS)
    } else {
        (!advertised.to_uppercase().contains("CONTROLLER://")).then_some(PUBLIC_LISTENERS)
    }
}

/// Returns the default values, which any other source overrides.
fn defaults(environment: &mut Environment, is_standalone: bool) -> Vec<(&'static str, String)> {
    let sample = SAMPLE.iter().filter(|_| is_standalone).map(|(name, value)| (*name, (*value).to_owned()));
    // Store the default in `log.dir`, which has lower priority than `log.dirs`. The user can then override it with either key.
    let directories =
        environment.keys.remove(DEFAULT_LOG_DIRS).map(|setting_value| ("log.dir", setting_value.value));
    sample.chain(directories).collect()
}

/// Returns the text of a properties file with all settings that [`read`] finds in the environment, except for the cluster id.
pub(super) fn properties_from_environment(
    variables: impl Iterator<Item = (String, String)>,
) -> anyhow::Result<String> {
    let mut environment = environment::read(variables)?;
    ConfigError::check_all(&environment.errors)?;
    let is_standalone = image::complete(&mut environment)?;
    bitnami::complete(&mut environment)?;
    let mut entries: BTreeMap<_, _> = defaults(&mut environment, is_standalone).into_iter().collect();
    environment.keys.remove(CLUSTER_ID);
    entries
        .extend(environment.keys.iter().map(|(name, setting_value)| (&**name, setting_value.value.clone())));
    Ok(entries.iter().map(|(name, value)| line(name, value)).collect())
}

pub(super) fn read_properties_file(file: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let path = file.display();
    let contents = std::fs::read(file).with_context(|| format!("open {path}"))?;
    let entries = entries(&contents).with_context(|| format!("read {path}"))?;
    let is_plain_utf_8 = !contents.starts_with(b"\xef\xbb\xbf") && std::str::from_utf8(&contents).is_ok();
    for (name, _) in entries.iter().filter(|(_, value)| is_plain_utf_8 && !value.is_ascii()) {
        tracing::warn!(
            "{path}: {name} contains non-ASCII characters, which are read as ISO 8859-1 like in Apache Kafka. Escape them like \\u00e4, \
             or save the file with a byte-order mark"
        );
    }
    Ok(entries)
}
