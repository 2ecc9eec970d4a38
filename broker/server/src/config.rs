//! What this process was told to be: node id, roles, listeners, data directories, voters, and every broker key.
//!
//! Read once at the start from a `server.properties`, the `KAFKA_*` environment and `--override`s, weakest first;
//! without any of them the process is a broker on localhost:9092 with its data in `./data`. Nothing is ignored in
//! silence: a value that Apache Kafka refuses, and every key that promises what is not built, stops the start with one
//! line; a key that no broker key has brings a warning.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytestring::ByteString;
use milena_client::security::jaas::Sections;
use milena_core::config::broker::{quorum, server};
use milena_core::config::{Properties, constraints, unsupported};
use milena_core::controller::TopicNames;
use milena_protocol::NodeId;

use crate::logging::AuditLog;
use crate::security::{Security, Wanted};

mod authorizer;
mod bitnami;
mod console;
pub(crate) mod dialer;
mod directories;
mod dynamic;
mod environment;
mod image;
mod initial_topics;
mod initial_users;
mod limits;
mod listeners;
mod roles;
mod secrets;
mod source;
mod voters;

pub(crate) use authorizer::AccessSettings;
pub use console::ConsoleSettings;
pub(crate) use dynamic::LiveProperties;
pub(crate) use initial_topics::FirstTopic;
pub(crate) use initial_users::FirstUser;
pub(crate) use listeners::Listener;
pub(crate) use roles::Roles;
pub(crate) use voters::{InitialController, Voters};

/// A validated configuration. Listener ports are final once the server has bound them.
#[derive(Debug, Clone)]
pub struct Config {
    pub(crate) node_id: NodeId,
    pub(crate) roles: Roles,
    /// Every listener, client and controller ones alike, in the order of `listeners`.
    pub(crate) listeners: Vec<Listener>,
    /// The directories of the partitions, at least one, each once.
    pub(crate) log_dirs: Vec<PathBuf>,
    /// The directory of the metadata log, often one of them.
    pub(crate) metadata_dir: PathBuf,
    /// The cluster this process should belong to: formats an empty directory, is checked against a formatted one.
    pub(crate) cluster_id: Option<ByteString>,
    pub(crate) rack: Option<ByteString>,
    pub(crate) voters: Voters,
    /// Who votes first in a quorum that is recorded in its log. Read when a directory is formatted.
    pub(crate) initial_controllers: Vec<InitialController>,
    /// Topics that are created when the broker serves, unless they are there.
    pub(crate) create_topics: Vec<FirstTopic>,
    /// Users whose passwords a new cluster begins with. Read when a directory is formatted.
    pub(crate) create_users: Vec<FirstUser>,
    /// Where the addresses are that clients are told, if they may change.
    pub(crate) addresses: Option<PathBuf>,
    /// Listeners that accept TLS and plain text alike, while a cluster moves from one to the other.
    tls_optional: Vec<String>,
    /// The rule for the names of new topics.
    pub(crate) topic_names: Option<TopicNames>,
    /// The start rebuilds the aborted index of every log from its transaction markers.
    pub(crate) rebuilds_aborted_indexes: bool,
    /// Every key that was set; unset ones answer their defaults. What may change while the broker runs is read from
    /// [`LiveProperties`] instead.
    pub(crate) properties: Properties,
    /// Absent where everybody may do everything.
    pub(crate) access: Option<Arc<AccessSettings>>,
    /// The logins of the file that a variable for Java names.
    logins: Sections,
    /// Where it is written who does what.
    pub audit: AuditLog,
    /// Without an address no console is served.
    pub console: ConsoleSettings,
    /// Whether the node has the roles and the id of Kafka's sample file because nobody gave it any.
    pub(crate) is_sample: bool,
    /// Keys and certificates, once [`Config::secure`] has read them.
    pub(crate) security: Security,
}

impl Config {
    /// The text of a properties file that says what the variables of a container say, but for the cluster id.
    ///
    /// # Errors
    /// One line for a variable that cannot be obeyed.
    pub fn file_of_environment(variables: impl Iterator<Item = (String, String)>) -> anyhow::Result<String> {
        source::file_of(variables)
    }

    /// Reads the configuration from its three sources.
    ///
    /// # Errors
    /// One line for a key that is unknown, wrong, or promises what is not built.
    pub fn load(
        file: Option<&Path>,
        overrides: &[String],
        environment: impl Iterator<Item = (String, String)>,
    ) -> anyhow::Result<Self> {
        let given = source::read(file, overrides, environment)?;
        unsupported::refuse(&given.properties)?;
        constraints::check(&given.properties)?;
        let mut properties = given.properties;
        let roles = roles::parse(&properties)?;
        let node_id = node_id(&properties)?;
        // Either name stands for both.
        for key in [&quorum::NODE_ID, &quorum::BROKER_ID] {
            properties.set(key.name, &node_id.to_string())?;
        }
        let voters = voters::parse(&properties)?;
        let parsed = listeners::parse(&properties, voters.address_of(node_id), given.is_sample)?;
        roles::check(roles, &properties, node_id, &voters, &parsed)?;
        let log_dirs = directories::of_logs(&properties)?;
        let metadata_dir = directories::of_metadata(&properties, &log_dirs);
        Ok(Self {
            node_id,
            roles,
            voters,
            initial_controllers: given.initial_controllers,
            create_topics: given.create_topics,
            create_users: given.create_users,
            addresses: given.addresses,
            tls_optional: given.tls_optional,
            topic_names: given.topic_names.parse()?,
            rebuilds_aborted_indexes: given.rebuilds_aborted_indexes,
            listeners: parsed,
            metadata_dir,
            log_dirs,
            cluster_id: given.cluster_id,
            // Kubernetes sets the variable to nothing where a node is in no zone.
            rack: properties.text(&quorum::BROKER_RACK).filter(|it| !it.is_empty()).map(ByteString::from),
            properties,
            access: given.access,
            logins: given.logins,
            audit: AuditLog::default(),
            console: ConsoleSettings::default(),
            is_sample: given.is_sample,
            security: Security::default(),
        })
    }

    /// Reads the keys and certificates of every listener that this process serves or dials.
    pub(crate) fn secure(&mut self) -> anyhow::Result<()> {
        let (brokers, controllers) =
            (self.inter_broker_listener(), listeners::controller_names(&self.properties));
        let dialled = |name: &str| name == brokers || controllers.first().is_some_and(|first| first == name);
        let mut wanted: Vec<Wanted> = Vec::new();
        for listener in &self.listeners {
            let (name, protocol) = (listener.name.clone(), listener.protocol);
            let (is_dialled, is_of_controllers) = (dialled(&name), listener.is_controller);
            let takes_both = self.tls_optional.contains(&name);
            wanted.push(Wanted {
                name,
                protocol,
                is_served: true,
                is_dialled,
                is_of_controllers,
                takes_both,
            });
        }
        // Those of the controllers, where this process is none.
        if let Some(name) = controllers.first().filter(|name| wanted.iter().all(|known| known.name != **name))
        {
            let protocol = listeners::protocol(&self.properties, name, &controllers)?;
            let name = name.clone();
            wanted.push(Wanted {
                name,
                protocol,
                is_served: false,
                is_dialled: true,
                is_of_controllers: true,
                takes_both: false,
            });
        }
        self.security = Security::load(&self.properties, wanted, self.logins.clone())?;
        Ok(())
    }

    /// `connections.max.idle.ms`; `None` for never.
    pub(crate) fn connections_max_idle(&self) -> Option<Duration> {
        u64::try_from(self.properties.long(&server::CONNECTIONS_MAX_IDLE_MS)).ok().map(Duration::from_millis)
    }

    /// `socket.request.max.bytes`.
    pub(crate) fn socket_request_max_bytes(&self) -> usize {
        usize::try_from(self.properties.int(&server::SOCKET_REQUEST_MAX_BYTES)).unwrap_or_default()
    }

    /// `auto.create.topics.enable`.
    pub(crate) fn auto_create_topics_enable(&self) -> bool {
        self.properties.boolean(&server::AUTO_CREATE_TOPICS_ENABLE)
    }

    /// The name of the listener that brokers use among themselves.
    pub(crate) fn inter_broker_listener(&self) -> String {
        listeners::inter_broker(&self.properties)
    }

    /// The listener by which controllers are reached, this one's or others'.
    pub(crate) fn controller_listener_name(&self) -> ByteString {
        let named = self.properties.list(&quorum::CONTROLLER_LISTENER_NAMES);
        named.first().map(|name| ByteString::from(*name)).unwrap_or_default()
    }

    /// The listener of the controller's traffic.
    pub(crate) fn controller_listener(&self) -> Option<&Listener> {
        self.listeners.iter().find(|listener| listener.is_controller)
    }
}

fn node_id(properties: &Properties) -> anyhow::Result<NodeId> {
    let node = properties.integer(&quorum::NODE_ID);
    let broker = properties.explicit(&quorum::BROKER_ID).and_then(|_| properties.integer(&quorum::BROKER_ID));
    if let (Some(node), Some(broker)) = (node, broker) {
        ensure!(
            node == broker,
            "You must set `node.id` to the same value as `broker.id`, not {node} and {broker}: remove one of them"
        );
    }
    let id = node.or(broker.filter(|id| *id >= 0));
    let id = id.context("Missing required configuration \"node.id\" which has no default value.")?;
    Ok(NodeId(i32::try_from(id)?))
}

#[cfg(test)]
mod tests;
