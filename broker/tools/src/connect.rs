//! Builds the connection to a cluster from the command-line options and the client properties file.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use milena_broker::ConfigProviders;
use milena_client::admin::BrokerDescription;
use milena_client::{Admin, ClientError, Connection, Refused, Security, patiently};
use milena_core::config::file;
use milena_protocol::messages::describe_cluster::DescribeClusterBroker;
use milena_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use milena_protocol::{ErrorCode, NodeId};

use crate::failure::Failure;
use crate::options::Options;

mod offsets;
mod pod;
mod warnings;

pub(crate) use warnings::warn;

/// The environment variable with the path of the default client properties file. The operator sets it in broker pods.
const CONFIG_PATH_VARIABLE: &str = "MILENA_CLIENT_CONFIG";

/// Properties of a client.
pub(crate) type Properties = BTreeMap<String, String>;

/// Reads a properties file.
pub(crate) fn read(path: &str) -> Result<Properties, Failure> {
    let contents = std::fs::read(path).map_err(|error| Failure::Failed(format!("{path}: {error}")))?;
    file::entries(&contents).map_err(|error| Failure::Failed(format!("{path}: {error}")))
}

/// Reads the properties file named by `MILENA_CLIENT_CONFIG`. Returns no properties if the variable is not set.
pub(crate) fn properties_from_env(bootstrap: &str) -> Result<Properties, Failure> {
    let path = std::env::var(CONFIG_PATH_VARIABLE).ok().filter(|path| !path.is_empty());
    let mut properties = path.as_deref().map(read).transpose()?.unwrap_or_default();
    let has_only_tls = properties
        .get("security.protocol")
        .is_some_and(|protocol| protocol.trim().eq_ignore_ascii_case("SSL"));
    if has_only_tls && pod::is_other_plaintext_listener(bootstrap) {
        properties.remove("security.protocol");
    }
    Ok(properties)
}

/// Returns the properties of `--command-config`, or of the environment without that option. `--command-property` overrides them.
pub(crate) fn properties(options: &Options) -> Result<Properties, Failure> {
    let bootstrap = options.value("bootstrap-server").unwrap_or_default();
    let mut properties =
        options.value("command-config").map_or_else(|| properties_from_env(bootstrap), read)?;
    properties.extend(pairs(options.values("command-property")));
    resolve(&properties)
}

/// Replaces the references to config providers. Only those in security keys must resolve, because the file may also have keys
/// for other programs.
pub(crate) fn resolve(properties: &Properties) -> Result<Properties, Failure> {
    let (providers, mut resolved) = (ConfigProviders::new(properties.iter()), properties.clone());
    for (name, value) in &mut resolved {
        match providers.resolve(name, value) {
            Ok(text) => *value = text,
            Err(error) if ["ssl.", "sasl.", "security."].iter().any(|prefix| name.starts_with(prefix)) => {
                return Err(Failure::Failed(format!("{name}: {error:#}")));
            }
            Err(_) => {}
        }
    }
    Ok(resolved)
}

/// Parses `name=value` entries. A missing value is empty.
pub(crate) fn pairs<'a>(entries: impl Iterator<Item = &'a str>) -> impl Iterator<Item = (String, String)> {
    let split = |entry: &'a str| entry.split_once('=').unwrap_or((entry, ""));
    entries.map(split).map(|(name, value)| (name.to_owned(), value.to_owned()))
}

/// Reads a property in milliseconds.
pub(crate) fn duration(properties: &Properties, name: &str, default_ms: u64) -> Result<Duration, Failure> {
    let Some(value) = properties.get(name) else { return Ok(Duration::from_millis(default_ms)) };
    let invalid =
        |_| Failure::Failed(format!("Invalid value {value} for configuration {name}: not a number"));
    value.trim().parse().map(Duration::from_millis).map_err(invalid)
}

/// An admin client and the time limit for retrying its calls.
#[derive(Debug, Clone)]
pub(crate) struct Cluster {
    pub(crate) admin: Arc<Admin>,
    retry_timeout: Duration,
    /// Whether the client connects to controllers instead of brokers.
    uses_controllers: bool,
}

impl Cluster {
    /// Creates a client for `--bootstrap-server`. It does not connect yet.
    pub(crate) fn from_options(options: &Options, client_id: &str) -> Result<Self, Failure> {
        Self::new(options.required("bootstrap-server")?, &properties(options)?, client_id)
    }

    /// Creates a client for `--bootstrap-server` or `--bootstrap-controller`. Controllers do not forward requests, so the client
    /// tries the active controller before the given ones.
    pub(crate) async fn from_server_or_controller(
        options: &Options,
        client_id: &str,
    ) -> Result<Self, Failure> {
        options.exclude("bootstrap-server", &["bootstrap-controller"])?;
        let controllers = options.value("bootstrap-controller");
        let missing = "You must specify either --bootstrap-controller or --bootstrap-server.";
        let servers = options.value("bootstrap-server").or(controllers);
        let servers = servers.ok_or_else(|| Failure::Usage(missing.to_owned()))?;
        let (properties, uses_controllers) = (properties(options)?, controllers.is_some());
        let client = |servers: &str| {
            Self::new(servers, &properties, client_id).map(|it| Self { uses_controllers, ..it })
        };
        let cluster = client(servers)?;
        // Some commands work without an active controller. The others report the error of their own request.
        if uses_controllers
            && let Ok(active) = cluster.find_active_controller().await
            && let Ok(port) = u16::try_from(active.port)
        {
            return client(&format!("{},{servers}", milena_client::address(&active.host, port)));
        }
        Ok(cluster)
    }

    pub(crate) fn new(bootstrap: &str, properties: &Properties, client_id: &str) -> Result<Self, Failure> {
        Self::for_report(bootstrap, properties, client_id, warn)
    }

    /// Creates a client that passes its failed connection attempts to `report`.
    pub(crate) fn for_report(
        bootstrap: &str,
        properties: &Properties,
        client_id: &str,
        report: fn(&ClientError),
    ) -> Result<Self, Failure> {
        // Profiles and the options of single tools add properties that are not resolved yet.
        let properties = &resolve(properties)?;
        let security = Security::read(&|key| properties.get(key).cloned());
        let security = security.map_err(|error| Failure::Failed(error.to_string()))?;
        let client_id = properties.get("client.id").map_or(client_id, String::as_str);
        let options = milena_client::Options {
            client_id: client_id.into(),
            connect_timeout: duration(properties, "socket.connection.setup.timeout.ms", 10_000)?,
            request_timeout: duration(properties, "request.timeout.ms", 30_000)?,
            security,
            ..milena_client::Options::default()
        };
        Ok(Self {
            admin: Arc::new(Admin::new(addresses(bootstrap)?, options).with_failure_report(report)),
            retry_timeout: duration(properties, "default.api.timeout.ms", 60_000)?,
            uses_controllers: false,
        })
    }

    /// Sets the time limit for retries.
    pub(crate) fn with_retry_timeout(self, retry_timeout: Duration) -> Self {
        Self { retry_timeout, ..self }
    }

    /// Describes the cluster with its brokers, or with its controllers if the client connects to controllers.
    pub(crate) async fn describe(
        &self,
        include_fenced_brokers: bool,
    ) -> Result<DescribeClusterResponse, Failure> {
        Ok(self.retry(async || self.describe_once(include_fenced_brokers).await).await?)
    }

    async fn describe_once(
        &self,
        include_fenced_brokers: bool,
    ) -> Result<DescribeClusterResponse, ClientError> {
        let endpoint_type = if self.uses_controllers { 2 } else { 1 };
        let request = DescribeClusterRequest {
            endpoint_type,
            include_fenced_brokers,
            ..DescribeClusterRequest::default()
        };
        let response = self.admin.connection().await?.send(&request).await?;
        Refused::check(response.error_code, response.error_message.as_ref())?;
        Ok(response)
    }

    /// Opens a connection to a broker or controller that [`Cluster::describe`] returned.
    pub(crate) async fn connect(&self, node: &DescribeClusterBroker) -> Result<Connection, ClientError> {
        let port = u16::try_from(node.port).map_err(|_| ClientError::Dial {
            address: format!("{}:{}", node.host, node.port),
            reason: "the port is invalid".to_owned(),
        })?;
        let (id, host) = (NodeId(node.broker_id), node.host.clone());
        self.admin.dial(&BrokerDescription { id, host, port, rack: None, fenced: false }).await
    }

    /// Returns a connection for requests to the active controller. Brokers forward them, but other controllers do not.
    pub(crate) async fn active_controller(&self) -> Result<Connection, ClientError> {
        if !self.uses_controllers {
            return self.admin.connection().await;
        }
        self.connect(&self.find_active_controller().await?).await
    }

    async fn find_active_controller(&self) -> Result<DescribeClusterBroker, ClientError> {
        let DescribeClusterResponse { brokers, controller_id, .. } = self.describe_once(false).await?;
        let active = brokers.into_iter().find(|node| node.broker_id == controller_id);
        Ok(active.ok_or(Refused { code: ErrorCode::NotController, message: None })?)
    }

    /// Returns a connection to the node `id`, or to any node. The id names a controller if the client connects to controllers.
    pub(crate) async fn node(&self, id: Option<NodeId>) -> Result<Connection, ClientError> {
        let Some(id) = id else { return self.admin.connection().await };
        if !self.uses_controllers {
            return self.admin.broker(id).await;
        }
        let node = self.describe_once(false).await?.brokers.into_iter().find(|node| node.broker_id == id.0);
        let message = Some(format!("Controller {id} is not registered."));
        self.connect(&node.ok_or(Refused { code: ErrorCode::UnknownControllerId, message })?).await
    }

    /// Runs a call and retries it after retriable errors, because brokers may still be starting.
    pub(crate) async fn retry<T, F>(&self, call: impl FnMut() -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        patiently(self.retry_timeout, call).await
    }
}

/// Parses comma-separated `HOST:PORT` entries. An empty host means `localhost`.
pub(crate) fn addresses(bootstrap: &str) -> Result<Vec<String>, Failure> {
    let address = |entry: &str| {
        let (host, port) = entry.rsplit_once(':')?;
        // Spring and other frameworks put a protocol prefix before the host.
        let host = host.rsplit_once("://").map_or(host, |(_, host)| host);
        port.parse::<u16>().ok()?;
        Some(format!("{}:{port}", if host.is_empty() { "localhost" } else { host }))
    };
    let addresses: Option<Vec<String>> = bootstrap.split(',').map(|entry| address(entry.trim())).collect();
    let invalid = || format!("Invalid url in bootstrap.servers: {bootstrap}. Write HOST:PORT,HOST:PORT");
    addresses.ok_or_else(|| Failure::Usage(invalid()))
}

/// Returns whether all comma-separated `HOST` or `HOST:PORT` entries name this machine. It does not resolve names.
pub(crate) fn is_local(entries: &str) -> bool {
    let is_local_host = |host: &str| match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => ip.is_loopback() || ip.is_unspecified(),
        Err(_) => host.is_empty() || host.eq_ignore_ascii_case("localhost"),
    };
    entries.split(',').map(str::trim).all(|entry| {
        is_local_host(entry) || entry.rsplit_once(':').is_some_and(|(host, _)| is_local_host(host))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bootstrap_addresses_are_parsed() {
        let written = addresses("a:1, :9092,PLAINTEXT://b:2,[::1]:3").unwrap();
        assert_eq!(written, ["a:1", "localhost:9092", "b:2", "[::1]:3"]);
        assert!(addresses("a").is_err() && addresses("a:1,").is_err() && addresses("a:x").is_err());
    }
}
