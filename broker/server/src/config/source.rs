//! The three sources of keys and how they are laid over each other: file, environment, overrides.
//!
//! Keys that no broker key has are ignored with a warning, as by Apache Kafka: files name keys of older versions and of
//! plug-ins. What looks like a key of security and is none stops the start.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use bytestring::ByteString;
use milena_client::security::jaas::{self, Sections};
use milena_core::config::broker::security;
use milena_core::config::file::{entries, line};
use milena_core::config::{Properties, broker, unsupported};
use milena_core::controller::TopicNames;

use super::environment::{self, Environment};
use super::{
    AccessSettings, FirstTopic, FirstUser, InitialController, authorizer, bitnami, image, initial_topics,
    initial_users, voters,
};

/// The key, in files and overrides, of what containers call `CLUSTER_ID`.
pub(super) const CLUSTER_ID: &str = "cluster.id";
/// The key, in files and overrides, of what containers call `MILENA_INITIAL_CONTROLLERS`.
pub(super) const INITIAL_CONTROLLERS: &str = "initial.controllers";
/// The key of log directories that any other value replaces.
pub(super) const DEFAULT_LOG_DIRS: &str = "default.log.dirs";
/// The key of topics to create.
pub(super) const CREATE_TOPICS: &str = "create.topics";
/// The key of users whose passwords a new cluster begins with.
pub(super) const CREATE_USERS: &str = "create.users";
/// The key of the file with the addresses that clients are told.
pub(super) const ADDRESSES: &str = "advertised.listeners.file";
/// The key of listeners that accept TLS and plain text alike.
const TLS_OPTIONAL: &str = "tls.optional.listeners";
/// The key of the regular expression that the names of new topics match.
pub(super) const TOPIC_NAMES: &str = "topic.names";
/// The key of its meaning in words.
pub(super) const TOPIC_NAMES_WORDS: &str = "topic.names.words";
/// The key that makes a start rebuild the aborted index of every log.
const REBUILD_ABORTED_INDEXES: &str = "log.txnindex.rebuild";
/// Keys of access control that belong to the authorizer, and that Apache Kafka's brokers do not know themselves.
const SUPER_USERS: &str = "super.users";
const OPEN_WITHOUT_RULES: &str = "allow.everyone.if.no.acl.found";
/// What a broker is that others do not belong to, as Kafka's own sample file has it.
const SAMPLE: [(&str, &str); 10] = [
    ("process.roles", "broker,controller"),
    ("node.id", "1"),
    ("listeners", "PLAINTEXT://:9092,CONTROLLER://:9093"),
    ("controller.listener.names", "CONTROLLER"),
    // The weaker of the two names, so that either of them replaces it.
    ("log.dir", "./data"),
    ("offsets.topic.replication.factor", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
    ("share.coordinator.state.topic.replication.factor", "1"),
    ("share.coordinator.state.topic.min.isr", "1"),
];

/// The rule for the names of new topics, as it was given.
#[derive(Debug, Default)]
pub(super) struct NamesGiven {
    pattern: Option<String>,
    words: Option<String>,
}

impl NamesGiven {
    pub(super) fn parse(&self) -> anyhow::Result<Option<TopicNames>> {
        let parse = |pattern: &String| TopicNames::new(pattern, self.words.as_deref());
        let rule = self.pattern.as_ref().map(parse).transpose();
        rule.with_context(|| format!("{TOPIC_NAMES} is no regular expression"))
    }
}

/// What was given.
#[derive(Debug)]
pub(super) struct Given {
    pub(super) properties: Properties,
    pub(super) cluster_id: Option<ByteString>,
    pub(super) initial_controllers: Vec<InitialController>,
    pub(super) addresses: Option<PathBuf>,
    /// Names of listeners, in upper case.
    pub(super) tls_optional: Vec<String>,
    pub(super) topic_names: NamesGiven,
    pub(super) rebuilds_aborted_indexes: bool,
    /// Topics to create.
    pub(super) create_topics: Vec<FirstTopic>,
    /// Users of a new cluster.
    pub(super) create_users: Vec<FirstUser>,
    /// The logins of the file that a variable for Java names.
    pub(super) logins: Sections,
    /// Absent where everybody may do everything.
    pub(super) access: Option<Arc<AccessSettings>>,
    rules: AccessSettings,
    /// Whether nothing says who this broker is.
    pub(super) is_sample: bool,
}

impl Given {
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
            SUPER_USERS => self.rules.super_users = authorizer::super_users(value)?,
            OPEN_WITHOUT_RULES => {
                self.rules.is_open_without_rules = value.trim().eq_ignore_ascii_case("true")
            }
            CREATE_TOPICS => self.create_topics = initial_topics::parse(value)?,
            CREATE_USERS => self.create_users = initial_users::parse(value)?,
            ADDRESSES => self.addresses = text.map(PathBuf::from),
            TLS_OPTIONAL => {
                let names = value.split(',').map(|name| name.trim().to_uppercase());
                self.tls_optional = names.filter(|name| !name.is_empty()).collect();
            }
            REBUILD_ABORTED_INDEXES => {
                let value = text.map_or(Ok(false), |text| text.to_lowercase().parse());
                self.rebuilds_aborted_indexes =
                    value.with_context(|| format!("{name} must be true or false"))?;
            }
            TOPIC_NAMES => self.topic_names.pattern = text,
            TOPIC_NAMES_WORDS => self.topic_names.words = text,
            _ => return self.set_key(name, value),
        }
        Ok(())
    }

    /// Whether there is access control, once everything is read.
    fn settle_access(&mut self) -> anyhow::Result<()> {
        let class = self.properties.text(&security::AUTHORIZER_CLASS_NAME).unwrap_or_default().to_owned();
        if authorizer::is_enabled(&class, self.rules.is_open_without_rules)? {
            self.access = Some(Arc::new(std::mem::take(&mut self.rules)));
        } else if self.rules != AccessSettings::default() {
            tracing::warn!(
                "{SUPER_USERS} and {OPEN_WITHOUT_RULES} have no effect without authorizer.class.name"
            );
        }
        Ok(())
    }

    /// A key of Kafka's.
    fn set_key(&mut self, name: &str, value: &str) -> anyhow::Result<()> {
        if broker::key(name).is_some() || broker::listener_key(name).is_some() {
            return Ok(self.properties.set(name, value)?);
        }
        ensure!(
            !unsupported::is_security(name),
            "no listener has this key, and what it protects would stay open"
        );
        tracing::warn!("ignoring {name}, which is no broker key");
        Ok(())
    }
}

pub(super) fn read(
    file: Option<&Path>,
    overrides: &[String],
    environment: impl Iterator<Item = (String, String)>,
) -> anyhow::Result<Given> {
    let mut environment = environment::read(environment)?;
    let is_alone = file.is_none() && image::complete(&mut environment)?;
    bitnami::complete(&mut environment)?;
    let names_itself = ["broker.id", "node.id"].iter().any(|key| environment.keys.contains_key(*key));
    environment.warn();
    let mut given = Given {
        properties: Properties::default(),
        cluster_id: None,
        initial_controllers: Vec::new(),
        addresses: None,
        tls_optional: Vec::new(),
        topic_names: NamesGiven::default(),
        rebuilds_aborted_indexes: false,
        create_topics: Vec::new(),
        create_users: Vec::new(),
        logins: environment.logins.as_deref().map(logins_of).transpose()?.unwrap_or_default(),
        access: None,
        rules: AccessSettings::default(),
        is_sample: is_alone && !names_itself,
    };
    for (name, value) in beneath(&mut environment, is_alone) {
        given.set(name, &value)?;
    }
    if let Some(file) = file {
        let path = file.display();
        for (name, value) in properties_of(file)? {
            given.set(&name, &value).with_context(|| format!("{path}: {name}"))?;
        }
    }
    for (name, environment::Given { variable, value }) in &environment.keys {
        given.set(name, value).with_context(|| format!("environment variable {variable}"))?;
    }
    for entry in overrides {
        let (name, value) =
            entry.split_once('=').with_context(|| format!("--override {entry} is not key=value"))?;
        let name = name.trim();
        given.set(name, value).with_context(|| format!("--override {name}"))?;
    }
    given.settle_access()?;
    Ok(given)
}

fn logins_of(path: &str) -> anyhow::Result<Sections> {
    let text = std::fs::read_to_string(path).with_context(|| format!("KAFKA_OPTS: open {path}"))?;
    jaas::sections(&text).map_err(anyhow::Error::msg).with_context(|| format!("KAFKA_OPTS: {path}"))
}

/// The values that any other source replaces.
fn beneath(environment: &mut Environment, is_alone: bool) -> Vec<(&'static str, String)> {
    let sample = SAMPLE.iter().filter(|_| is_alone).map(|(name, value)| (*name, (*value).to_owned()));
    // The weaker of the two names.
    let directories = environment.keys.remove(DEFAULT_LOG_DIRS).map(|given| ("log.dir", given.value));
    sample.chain(directories).collect()
}

/// The text of a properties file with everything that [`read`] finds in an environment, but for the cluster id.
pub(super) fn file_of(variables: impl Iterator<Item = (String, String)>) -> anyhow::Result<String> {
    let mut environment = environment::read(variables)?;
    let is_alone = image::complete(&mut environment)?;
    bitnami::complete(&mut environment)?;
    let mut entries: BTreeMap<_, _> = beneath(&mut environment, is_alone).into_iter().collect();
    environment.keys.remove(CLUSTER_ID);
    entries.extend(environment.keys.iter().map(|(name, given)| (&**name, given.value.clone())));
    Ok(entries.iter().map(|(name, value)| line(name, value)).collect())
}

fn properties_of(file: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let path = file.display();
    let contents = std::fs::read(file).with_context(|| format!("open {path}"))?;
    let entries = entries(&contents).with_context(|| format!("read {path}"))?;
    let is_plain_utf_8 = !contents.starts_with(b"\xef\xbb\xbf") && std::str::from_utf8(&contents).is_ok();
    for (name, _) in entries.iter().filter(|(_, value)| is_plain_utf_8 && !value.is_ascii()) {
        tracing::warn!(
            "{path}: {name} has letters beyond ASCII, and is read in ISO 8859-1 as by Apache Kafka. Write them as \\u00e4, \
             or save the file with a byte-order mark"
        );
    }
    Ok(entries)
}
