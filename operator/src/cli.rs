//! Command line options. Every flag of `run` has an environment variable, which the Helm chart sets.

use std::net::SocketAddr;
use std::num::ParseFloatError;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};

/// Runs Kafka clusters of Milena brokers on Kubernetes.
#[derive(Debug, Parser)]
#[command(name = "milena-operator", version = env!("MILENA_VERSION"), about)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Reconcile clusters and topics until stopped.
    Run(Box<RunOptions>),
    /// Print the custom resource definitions.
    Crds {
        /// Write them to this directory instead, one file per definition.
        #[arg(long, value_name = "DIR")]
        write: Option<PathBuf>,
    },
    /// Fail if the operator would reject a KafkaCluster or KafkaTopic on standard input, and say why.
    Validate,
    /// Fail if there are topics whose deletion needs a running operator, and list them.
    UninstallCheck(Scope),
    /// Fail if this version would close ports of existing clusters, and print the lines that keep them open.
    UpgradeCheck(Scope),
    /// Run uninstall-check, scale the operator's Deployment to zero, and remove the operator's finalizers.
    PrepareUninstall {
        #[command(flatten)]
        options: Box<RunOptions>,
    },
}

/// The namespaces that the operator watches.
#[derive(Debug, Clone, Args)]
pub(crate) struct Scope {
    /// Comma-separated namespaces to watch. Empty means all namespaces.
    #[arg(long, env = "MILENA_WATCH_NAMESPACES", value_delimiter = ',', default_value = "")]
    watch_namespaces: Vec<String>,
}

impl Scope {
    /// Returns the namespaces to watch. An empty list means all namespaces.
    pub(crate) fn namespaces(&self) -> Vec<String> {
        self.watch_namespaces
            .iter()
            .map(|name| name.trim().to_owned())
            .filter(|name| !name.is_empty())
            .collect()
    }
}

#[derive(Debug, Clone, Args)]
pub(crate) struct RunOptions {
    #[command(flatten)]
    pub(crate) scope: Scope,
    /// The operator's namespace, which contains its Lease.
    #[arg(long, env = "MILENA_NAMESPACE", default_value = "default")]
    pub(crate) namespace: String,
    /// Name of the leader election Lease. Of the operators that share a Lease, only one is active.
    #[arg(long, env = "MILENA_LEASE", default_value = "milena-operator")]
    pub(crate) lease: String,
    /// The operator's Deployment. When it is to have no more pods, the operator removes its finalizers, which would block
    /// deletions.
    #[arg(long, env = "MILENA_DEPLOYMENT")]
    pub(crate) deployment: Option<String>,
    /// Holder identity for the Lease: the name of the pod.
    #[arg(long, env = "POD_NAME", default_value = "milena-operator")]
    pub(crate) identity: String,
    /// Broker image for clusters that do not specify one.
    #[arg(long, env = "MILENA_BROKER_IMAGE", default_value = "localhost/milena-broker:dev")]
    pub(crate) broker_image: String,
    /// Comma-separated Secrets for pulling the image of clusters that specify none. They must be in the cluster's namespace.
    #[arg(long, env = "MILENA_IMAGE_PULL_SECRETS", value_delimiter = ',')]
    pub(crate) image_pull_secrets: Vec<String>,
    /// Listen address for /metrics, /livez and /readyz.
    #[arg(long, env = "MILENA_HTTP_LISTEN", default_value = "[::]:8080")]
    pub(crate) http_listen: SocketAddr,
    /// Connect to every broker at this host:port. Use it when cluster DNS cannot resolve the pods.
    #[arg(long, env = "MILENA_BROKER_ADDRESS_OVERRIDE")]
    pub(crate) broker_address_override: Option<String>,
    /// Whether to label pods with the zone of their node, if Kubernetes has not.
    #[arg(long, env = "MILENA_COPY_ZONES", default_value_t = true, action = clap::ArgAction::Set)]
    pub(crate) copy_zones: bool,
    /// Seconds between checks of a cluster's topics for changes made directly in Kafka.
    #[arg(long, env = "MILENA_DRIFT_INTERVAL", default_value = "30", value_parser = seconds)]
    pub(crate) drift_interval: Duration,
    /// Seconds for which the Lease stays valid without renewal.
    #[arg(long, env = "MILENA_LEASE_DURATION", default_value = "15", value_parser = seconds)]
    pub(crate) lease_duration: Duration,
    /// Format of the log.
    #[arg(long, env = "MILENA_LOG_FORMAT", default_value = "text")]
    pub(crate) log_format: LogFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    Text,
    Json,
}

/// Why a value is not a valid number of seconds.
#[derive(Debug, thiserror::Error)]
enum SecondsError {
    #[error(transparent)]
    NotANumber(#[from] ParseFloatError),
    #[error("must be between 0.1 and 86400 seconds")]
    OutOfRange,
}

fn seconds(text: &str) -> Result<Duration, SecondsError> {
    let seconds: f64 = text.parse()?;
    let limits = 0.1..=86_400.0;
    if limits.contains(&seconds) {
        return Ok(Duration::from_secs_f64(seconds));
    }
    Err(SecondsError::OutOfRange)
}
