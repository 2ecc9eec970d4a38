//! The commands of our own: `milena topic list` and so on, for people and for scripts.
//!
//! Every command that shows something makes a table, which `-o` prints as text, JSON or YAML with the same fields; nothing else is
//! on standard output. Exit codes: 0 done, 1 failed, also where one of several things failed, 2 called in a wrong way.

use clap::{CommandFactory as _, Parser, Subcommand};

use crate::Out;
use crate::connect::{self, Cluster};
use crate::failure::Failure;
use crate::ready;

mod cluster;
mod confirm;
mod consume;
mod group;
mod kubernetes;
mod produce;
mod profile;
mod table;
mod topic;

use table::Format;

/// Kafka's tools without the JVM, a broker, and commands of its own.
///
/// The tools of Apache Kafka are there under their names: milena kafka-topics --help
#[derive(Debug, Parser)]
#[command(name = "milena", version = env!("MILENA_VERSION"))]
struct Arguments {
    /// How results are printed
    #[arg(short, long, global = true, value_enum, default_value = "text")]
    output: Format,
    /// Brokers to ask: HOST:PORT,HOST:PORT [default: localhost:9092, or those of the profile]
    #[arg(short, long, global = true, env = "MILENA_BROKERS", alias = "bootstrap-server")]
    brokers: Option<String>,
    /// A cluster that `milena profile set` named
    #[arg(short, long, global = true, env = "MILENA_PROFILE")]
    profile: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a broker: milena broker --help
    Broker,
    /// Topics and their partitions
    #[command(subcommand)]
    Topic(topic::Command),
    /// Groups, their members and how far they have read
    #[command(subcommand)]
    Group(group::Command),
    /// The brokers
    Cluster,
    /// The replicas of the metadata
    Quorum,
    /// Write records, one from each line of standard input
    Produce(produce::Arguments),
    /// Read records
    Consume(consume::Arguments),
    /// Succeed when a broker serves
    Ready {
        /// Seconds to wait for one
        #[arg(long, default_value_t = 0)]
        wait: u64,
    },
    /// Names for clusters
    #[command(subcommand)]
    Profile(profile::Command),
    /// Print a script that completes commands: source <(milena completion bash)
    Completion { shell: clap_complete::Shell },
}

pub(crate) async fn run(called: &str, arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    if called == kubernetes::NAME {
        return kubernetes::run(arguments, out).await;
    }
    let arguments = match Arguments::try_parse_from([called.to_owned()].into_iter().chain(arguments)) {
        Ok(arguments) => arguments,
        Err(error) => return Err(Failure::Clap(error)),
    };
    let Arguments { output, brokers, profile, command } = arguments;
    let cluster = || {
        let brokers = match (&brokers, &profile) {
            (Some(brokers), _) => brokers.clone(),
            (None, profile) => profile::brokers(profile.as_deref())?,
        };
        Cluster::at(&brokers, &connect::of_environment()?, "milena")
    };
    match command {
        Command::Broker => Err(Failure::Usage("milena broker comes first".to_owned())),
        Command::Topic(command) => topic::run(&cluster()?, command, output, out).await,
        Command::Group(command) => group::run(&cluster()?, command, output, out).await,
        Command::Cluster => cluster::brokers(&cluster()?, output, out).await,
        Command::Quorum => cluster::quorum(&cluster()?, output, out).await,
        Command::Produce(arguments) => produce::run(&cluster()?, arguments).await,
        Command::Consume(arguments) => consume::run(&cluster()?, arguments, output, out).await,
        Command::Ready { wait } => {
            let brokers = brokers.map_or_else(|| profile::brokers(profile.as_deref()), Ok)?;
            ready::wait_for(
                &brokers,
                &std::collections::BTreeMap::new(),
                (1, std::time::Duration::from_secs(wait)),
            )
            .await
        }
        Command::Profile(command) => profile::run(command, output, out),
        Command::Completion { shell } => {
            clap_complete::generate(shell, &mut Arguments::command(), "milena", out);
            Ok(())
        }
    }
}
