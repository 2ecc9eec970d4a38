//! The process configuration: node id, roles, listeners, data directories, voters and all broker keys.
//!
//! It is read once at startup from `server.properties`, `KAFKA_*` environment variables and `--override` flags, in increasing
//! order of priority. Without any of them, the process is a broker on localhost:9092 with its data in `./data`. No setting is
//! ignored silently. A value that Apache Kafka rejects, or a key that enables an unimplemented feature, stops the startup with a
//! one-line error that lists all such keys. So does a misspelled key that decides on data or access. Any other unknown key causes
//! a warning.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytestring::ByteString;
use milena_client::security::jaas::Sections;
use milena_core::clamp;
use milena_core::config::broker::{quorum, server};
use milena_core::config::role::Role;
use milena_core::config::{ConfigError, Properties, mirror, stall_timeout, unsupported};
use milena_core::controller::TopicNames;
use milena_core::metadata::MetadataImage;
use milena_protocol::NodeId;

use crate::logging::AuditLog;
use crate::security::{ListenerSpec, Security};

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
mod java_options;
mod limits;
mod listeners;
mod migrate;
pub(crate) mod object_storage;
mod providers;
mod roles;
mod secrets;
mod source;
mod spelling;
mod voters;

pub(crate) use authorizer::AccessSettings;
pub use console::ConsoleSettings;
pub(crate) use dynamic::LiveProperties;
pub(crate) use initial_topics::InitialTopic;
pub(crate) use initial_users::InitialUser;
pub(crate) use listeners::{Listener, widest_host};
pub use migrate::CheckedNode;
pub use providers::ConfigProviders;
pub(crate) use roles::Roles;
pub(crate) use voters::{InitialController, Voters};

/// A validated configuration. Listener ports are final once the server has bound them.
#[derive(Debug, Clone)]
pub struct Config {
    pub(crate) node_id: NodeId,
    pub(crate) roles: Roles,
    /// All broker and controller listeners, in the order of `listeners`.
    pub(crate) listeners: Vec<Listener>,
    /// The log directories. The list is not empty and has no duplicates.
    pub(crate) log_dirs: Vec<PathBuf>,
    /// The directory of the metadata log, often one of `log_dirs`.
    pub(crate) metadata_dir: PathBuf,
    /// The expected cluster id. An empty directory is formatted with this id. A directory that is already formatted must have
    /// this id.
    pub(crate) cluster_id: Option<ByteString>,
    /// If true, a formatted directory may have another id than `cluster_id`, and keeps it.
    allows_other_cluster_id: bool,
    pub(crate) rack: Option<ByteString>,
    pub(crate) voters: Voters,
    /// The initial voters of a dynamic quorum. Used only when a directory is formatted.
    pub(crate) initial_controllers: Vec<InitialController>,
    /// Topics to create, if they do not exist, when the broker starts serving.
    pub(crate) create_topics: Vec<InitialTopic>,
    /// Users to create in a new cluster. Used only when a directory is formatted.
    pub(crate) create_users: Vec<InitialUser>,
    /// The path from which advertised addresses are read, if they can change at runtime.
    pub(crate) addresses: Option<PathBuf>,
    /// The same for the rack.
    pub(crate) rack_file: Option<PathBuf>,
    /// The hosts and ports that spread the first connections of clients over the brokers.
    pub(crate) bootstrap_services: Vec<(String, u16)>,
    /// The only directory from which mirrors read their client properties.
    pub(crate) mirror_config_dir: PathBuf,
    /// Listeners that accept both TLS and plaintext while a cluster migrates between the two.
    tls_optional: Vec<String>,
    /// The naming policy for new topics.
    pub(crate) topic_names: Option<TopicNames>,
    /// If true, the aborted transaction index of every log is rebuilt from its transaction markers at startup.
    pub(crate) rebuilds_aborted_indexes: bool,
    /// The level of `initial.release.version`.
    pub(crate) initial_metadata_version: Option<i16>,
    /// `log.dir.stall.timeout.ms`.
    pub(crate) stall_timeout: Duration,
    /// All keys that were set. Unset keys return their defaults. Read dynamic keys from [`LiveProperties`] instead.
    pub(crate) properties: Properties,
    /// Authorization settings. `None` if no authorizer is configured, so that all operations are allowed.
    pub(crate) access: Option<Arc<AccessSettings>>,
    /// If true, the node starts without an authorizer although the cluster has ACLs.
    allows_unenforced_acls: bool,
    /// The sections of the JAAS file that `KAFKA_OPTS` refers to.
    jaas_sections: Sections,
    /// The audit log.
    pub audit: AuditLog,
    /// Console settings. The console is disabled if it has no address.
    pub console: ConsoleSettings,
    /// True if no file, roles, node id or quorum were configured. The node then serves the console unless the user disables it.
    pub(crate) has_default_console: bool,
    pub(crate) ignores_invalid_listener_configs: bool,
    /// Keys and certificates. Empty until [`Config::load_security`] has read them.
    pub(crate) security: Security,
    #[cfg(feature = "simulation")]
    buckets: object_storage::SimulatedBuckets,
}

impl Config {
    /// Converts a container's environment variables to the text of an equivalent properties file. The cluster id is omitted.
    ///
    /// # Errors
    /// Returns a one-line error for an invalid or unsupported variable.
    pub fn properties_from_environment(
        variables: impl Iterator<Item = (String, String)>,
    ) -> anyhow::Result<String> {
        source::properties_from_environment(variables)
    }

    /// Reads the configuration from `file`, `environment` and `overrides`, in increasing order of priority.
    ///
    /// # Errors
    /// Returns a one-line error for an unknown security key, an invalid value, or a key that enables an unimplemented feature.
    pub fn load(
        file: Option<&Path>,
        overrides: &[String],
        environment: impl Iterator<Item = (String, String)>,
    ) -> anyhow::Result<Self> {
        let mut merged = source::read(file, overrides, environment)?;
        let provided = std::mem::take(&mut merged.provided);
        Self::from_merged(merged)
            .map_err(|errors| providers::hide(&provided, &ConfigError::joined(&errors).into()))
    }

    /// Returns the log directories and the directory of the metadata log, sorted.
    pub(crate) fn all_dirs(&self) -> Vec<PathBuf> {
        let all: std::collections::BTreeSet<_> =
            self.log_dirs.iter().chain([&self.metadata_dir]).cloned().collect();
        all.into_iter().collect()
    }

    /// Fails with one message for each rejected setting.
    fn from_merged(source_config: source::MergedSettings) -> Result<Self, Vec<String>> {
        let (mut properties, mut errors) = (source_config.properties, source_config.errors);
        errors.extend(object_storage::errors(&properties));
        let voters = voters::parse(&properties);
        let log_dirs = directories::parse_log_dirs(&properties);
        let topic_names = source_config.topic_names.parse();
        let failed = [voters.as_ref().err(), log_dirs.as_ref().err(), topic_names.as_ref().err()];
        errors.extend(failed.into_iter().flatten().map(|error| format!("{error:#}")));
        let (Ok(voters), false) = (voters, source_config.has_rejected_node_key) else { return Err(errors) };
        let node = parse_node(&mut properties, &voters, source_config.is_sample);
        errors.extend(node.as_ref().err().map(|error| format!("{error:#}")));
        let (Ok((roles, node_id, parsed)), Ok(log_dirs)) = (node, log_dirs) else { return Err(errors) };
        errors.extend(spelling::unknown_listeners(&properties, &parsed));
        let metadata_dir = directories::parse_metadata_dir(&properties, &log_dirs);
        let config = Self {
            node_id,
            roles,
            voters,
            initial_controllers: source_config.initial_controllers,
            create_topics: source_config.create_topics,
            create_users: source_config.create_users,
            addresses: source_config.addresses,
            rack_file: source_config.rack_file,
            bootstrap_services: source_config.bootstrap_services,
            mirror_config_dir: source_config
                .mirror_config_dir
                .unwrap_or_else(|| mirror::CONFIG_DIR_DEFAULT.into()),
            tls_optional: source_config.tls_optional,
            topic_names: topic_names.unwrap_or_default(),
            initial_metadata_version: source_config.initial_metadata_version,
            rebuilds_aborted_indexes: source_config.rebuilds_aborted_indexes,
            stall_timeout: source_config.stall_timeout.unwrap_or(stall_timeout::DEFAULT),
            listeners: parsed,
            metadata_dir,
            log_dirs,
            cluster_id: source_config.cluster_id,
            allows_other_cluster_id: source_config.allows_other_cluster_id,
            // Kubernetes sets the variable to an empty string if a node has no zone.
            rack: properties.text(&quorum::BROKER_RACK).filter(|it| !it.is_empty()).map(ByteString::from),
            properties,
            access: source_config.access,
            allows_unenforced_acls: source_config.allows_unenforced_acls,
            jaas_sections: source_config.jaas_sections,
            audit: AuditLog::default(),
            console: ConsoleSettings::default(),
            has_default_console: source_config.has_default_console,
            ignores_invalid_listener_configs: false,
            security: Security::default(),
            #[cfg(feature = "simulation")]
            buckets: object_storage::SimulatedBuckets::default(),
        };
        // The startup ends before `load_security`, so the errors of that step are added here.
        if !errors.is_empty() && !source_config.lacks_security_value {
            errors.extend(config.security_errors());
        }
        if errors.is_empty() { Ok(config) } else { Err(errors) }
    }

    /// Fails if the log directory `dir`, which has the cluster id `stored`, belongs to another cluster than the configured one.
    pub(crate) fn check_cluster_id(&self, dir: &Path, stored: &str) -> anyhow::Result<()> {
        let configured = self.cluster_id.as_deref().unwrap_or(stored);
        ensure!(
            configured == stored || self.allows_other_cluster_id,
            "log directory {} belongs to cluster {stored}, but the configured cluster id is {configured}: correct log.dirs or \
             the mount. If this is the right directory, configure the cluster id {stored}, or set {}=true",
            dir.display(),
            source::ALLOW_OTHER_CLUSTER_ID
        );
        Ok(())
    }

    /// Fails if the logs would be in Kafka's default directory.
    pub(crate) fn check_log_dirs_are_set(&self) -> anyhow::Result<()> {
        ensure!(
            self.properties.explicit(self.properties.log_dirs_key()).is_some(),
            "log.dirs is not set, and the system can delete Kafka's default /tmp/kafka-logs: set log.dirs, and move any existing data there"
        );
        Ok(())
    }

    /// Returns true if this node has no authorizer, and no user has allowed it to ignore ACLs.
    pub(crate) fn rejects_acls(&self) -> bool {
        self.access.is_none() && !self.allows_unenforced_acls
    }

    /// Fails if `image` has ACLs that this node would ignore.
    pub(crate) fn check_acls_are_enforced(&self, image: &MetadataImage) -> anyhow::Result<()> {
        ensure!(
            !self.rejects_acls() || image.acl_records().next().is_none(),
            "the cluster has ACLs, but this node has no authorizer: set authorizer.class.name={} and super.users. To allow \
             every client every operation, set {}=true",
            unsupported::STANDARD_AUTHORIZER,
            source::ALLOW_UNENFORCED_ACLS
        );
        Ok(())
    }

    /// Warns of each key that only another role reads.
    pub(crate) fn warn_of_other_roles(&self) {
        let lacks = |role: &Role| {
            !if *role == Role::Broker { self.roles.is_broker } else { self.roles.is_controller }
        };
        for (name, key, _) in unsupported::changed(&self.properties) {
            if let Some(role) = Role::reading(key).filter(lacks) {
                tracing::warn!("{name} has no effect on this node: only {}s read it", role.name());
            }
        }
    }

    /// Reads the keys and certificates of every listener that this process serves or connects to.
    pub(crate) fn load_security(&mut self) -> anyhow::Result<()> {
        self.security = Security::load(&self.properties, self.listener_specs()?, self.jaas_sections.clone())?;
        Ok(())
    }

    /// Returns a message for each listener that [`Config::load_security`] would reject.
    fn security_errors(&self) -> Vec<String> {
        let load = |spec| Security::load(&self.properties, vec![spec], self.jaas_sections.clone()).err();
        match self.listener_specs() {
            Ok(specs) => specs.into_iter().filter_map(load).map(|error| format!("{error:#}")).collect(),
            Err(error) => vec![format!("{error:#}")],
        }
    }

    fn listener_specs(&self) -> anyhow::Result<Vec<ListenerSpec>> {
        let (brokers, controllers) =
            (self.inter_broker_listener(), listeners::controller_names(&self.properties));
        let connects_to =
            |name: &str| name == brokers || controllers.first().is_some_and(|first| first == name);
        let mut specs: Vec<ListenerSpec> = Vec::new();
        for listener in &self.listeners {
            let (name, protocol) = (listener.name.clone(), listener.protocol);
            let (is_outbound, is_controller) = (connects_to(&name), listener.is_controller);
            let is_tls_optional = self.tls_optional.contains(&name);
            specs.push(ListenerSpec {
                name,
                protocol,
                is_served: true,
                is_outbound,
                is_controller,
                is_tls_optional,
            });
        }
        // A broker-only process does not serve the controller listener, but needs that listener's security settings to connect to
        // the controllers.
        if let Some(name) = controllers.first().filter(|name| specs.iter().all(|known| known.name != **name))
        {
            let protocol = listeners::protocol(&self.properties, name, &controllers)?;
            let name = name.clone();
            specs.push(ListenerSpec {
                name,
                protocol,
                is_served: false,
                is_outbound: true,
                is_controller: true,
                is_tls_optional: false,
            });
        }
        Ok(specs)
    }

    /// Returns `connections.max.idle.ms`, or `None` if idle connections are never closed.
    pub(crate) fn connections_max_idle(&self) -> Option<Duration> {
        u64::try_from(self.properties.long(&server::CONNECTIONS_MAX_IDLE_MS)).ok().map(Duration::from_millis)
    }

    /// `socket.request.max.bytes`.
    pub(crate) fn socket_request_max_bytes(&self) -> usize {
        clamp::count(self.properties.int(&server::SOCKET_REQUEST_MAX_BYTES))
    }

    /// `auto.create.topics.enable`.
    pub(crate) fn auto_create_topics_enable(&self) -> bool {
        self.properties.boolean(&server::AUTO_CREATE_TOPICS_ENABLE)
    }

    /// Returns the name of the inter-broker listener.
    pub(crate) fn inter_broker_listener(&self) -> String {
        listeners::inter_broker(&self.properties)
    }

    /// Returns the name of the listener that is used to connect to controllers.
    pub(crate) fn controller_listener_name(&self) -> ByteString {
        let named = self.properties.list(&quorum::CONTROLLER_LISTENER_NAMES);
        named.first().map(|name| ByteString::from(*name)).unwrap_or_default()
    }

    /// Returns this node's controller listener, if it has one.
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

/// Parses the roles, the id and the listeners of this node, which depend on each other.
fn parse_node(
    properties: &mut Properties,
    voters: &Voters,
    is_sample: bool,
) -> anyhow::Result<(Roles, NodeId, Vec<Listener>)> {
    let roles = roles::parse(properties)?;
    let node_id = node_id(properties)?;
    // `node.id` and `broker.id` are synonyms, so set both.
    for key in [&quorum::NODE_ID, &quorum::BROKER_ID] {
        properties.set(key.name, &node_id.to_string())?;
    }
    let parsed = listeners::parse(properties, voters.address_of(node_id), is_sample)?;
    roles::check(roles, properties, node_id, voters, &parsed)?;
    Ok((roles, node_id, parsed))
}

#[cfg(test)]
mod tests;
