//! The kubectl plugin `kubectl milena`, which is this program under the name `kubectl-milena`. Commands run inside a broker pod,
//! because the advertised addresses may be unreachable from outside Kubernetes.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use clap::Parser;

use crate::Out;
use crate::failure::Failure;

mod console;

/// The executable name that kubectl looks up for `kubectl milena`.
pub(super) const NAME: &str = "kubectl-milena";

/// Manage Milena clusters in Kubernetes.
#[derive(Debug, Parser)]
#[command(name = "kubectl milena", bin_name = "kubectl milena", version = env!("MILENA_VERSION"))]
struct Arguments {
    /// Namespace of the cluster [default: kubectl's current namespace]
    #[arg(short, long)]
    namespace: Option<String>,
    /// Name of the KafkaCluster [default: the only one in the namespace]
    #[arg(short, long)]
    cluster: Option<String>,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// List clusters, topics and pods
    Status,
    /// Show partitions with their leaders and offsets
    Topics {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Show the offsets and lag of a group
    Lag { group: String },
    /// Open the cluster's web console in a browser
    Console {
        /// Local port [default: a free port]
        #[arg(long)]
        port: Option<u16>,
        /// Only print the address
        #[arg(long)]
        no_browser: bool,
    },
    /// Run any milena command or Kafka tool: kubectl milena run -- kafka-topics --list
    Run {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
        arguments: Vec<String>,
    },
}

pub(super) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let arguments =
        Arguments::try_parse_from([NAME.to_owned()].into_iter().chain(arguments)).map_err(Failure::Clap)?;
    let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
    if matches!(arguments.action, Action::Status) {
        let mut kubectl = kubectl(&arguments);
        kubectl.args(["get", "kafkaclusters,kafkatopics,pods"]);
        return Err(kubectl.exec().into());
    }
    let Pod { name, cluster, brokers } = pod(&arguments)?;
    let inside = match &arguments.action {
        Action::Status => Vec::new(),
        Action::Console { port, no_browser } => {
            return console::open(kubectl(&arguments), &cluster, *port, !no_browser, out).await;
        }
        Action::Topics { arguments } => [words(&["milena", "topic", "describe"]), arguments.clone()].concat(),
        Action::Lag { group } => words(&["milena", "group", "describe", group]),
        Action::Run { arguments } if arguments[0].starts_with("kafka-") => {
            let (tool, rest) = (arguments[0].clone(), arguments[1..].to_vec());
            [vec![tool], words(&["--bootstrap-server", &brokers]), rest].concat()
        }
        Action::Run { arguments } => [words(&["milena"]), arguments.clone()].concat(),
    };
    let mut kubectl = kubectl(&arguments);
    kubectl.args(["exec", "-i", &name, "--"]).args(inside);
    Err(kubectl.exec().into())
}

fn kubectl(arguments: &Arguments) -> Command {
    let mut command = Command::new("kubectl");
    if let Some(namespace) = &arguments.namespace {
        command.args(["--namespace", namespace]);
    }
    command
}

struct Pod {
    name: String,
    cluster: String,
    /// The bootstrap address that tools use inside the pod.
    brokers: String,
}

/// Finds a ready broker pod.
fn pod(arguments: &Arguments) -> Result<Pod, Failure> {
    let label = "kafka.milena.dev/cluster";
    let cluster = arguments.cluster.as_ref().map_or(label.to_owned(), |cluster| format!("{label}={cluster}"));
    let selector = format!("{cluster},app.kubernetes.io/component=broker");
    let columns = format!(
        "custom-columns=NAME:.metadata.name,CLUSTER:.metadata.labels.{},READY:.status.conditions[?(@.type=='Ready')].status,\
         BROKERS:.spec.containers[?(@.name=='broker')].env[?(@.name=='MILENA_BROKERS')].value",
        label.replace('.', "\\.")
    );
    let mut command = kubectl(arguments);
    let output = command.args(["get", "pods", "--no-headers", "-l", &selector, "-o", &columns]).output()?;
    if !output.status.success() {
        return Err(Failure::Failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let rows: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
    let clusters: std::collections::BTreeSet<&str> =
        rows.iter().filter_map(|row| row.get(1).copied()).collect();
    if clusters.len() > 1 {
        let names: Vec<&str> = clusters.into_iter().collect();
        return Err(Failure::Usage(format!(
            "several clusters exist; choose one with --cluster: {}",
            names.join(", ")
        )));
    }
    let ready = rows.iter().find(|row| row.get(2) == Some(&"True"));
    let ready = ready.ok_or_else(|| Failure::Failed("no broker pod is ready".to_owned()))?;
    let brokers = ready.get(3).filter(|brokers| **brokers != "<none>").unwrap_or(&"localhost:9092");
    Ok(Pod { name: ready[0].to_owned(), cluster: ready[1].to_owned(), brokers: (*brokers).to_owned() })
}
