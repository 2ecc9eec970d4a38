//! Milena's own commands, such as `milena topic list`, for interactive use and for scripts.
//!
//! Every command with output builds a table, which `-o` prints as text, JSON or YAML with the same fields. Nothing else is
//! written to standard output. Exit codes: 0 for success, 1 if the command or any of its items failed, 2 for a usage error.

use clap::{Parser, Subcommand};

use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::ready;

mod acl;
mod backup;
mod balance;
mod check;
mod cluster;
mod confirm;
mod consume;
mod group;
mod help;
mod kubernetes;
mod migrate;
mod mirror;
mod password;
mod produce;
mod profile;
mod recover;
mod table;
mod topic;
mod user;

use profile::Target;
use table::Format;

/// A Kafka broker, Kafka's tools without the JVM, and Milena's own commands.
///
/// The kafka-* tools have the options of Apache Kafka's tools. Under the name kubectl-milena, this program is a kubectl plugin.
#[derive(Debug, Parser)]
#[command(name = "milena", version = env!("MILENA_VERSION"))]
struct Arguments {
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value = "text")]
    output: Format,
    /// Brokers to connect to: HOST:PORT,HOST:PORT [default: localhost:9092, or the brokers of the profile]
    #[arg(short, long, global = true, env = "MILENA_BROKERS", alias = "bootstrap-server")]
    brokers: Option<String>,
    /// A profile created with `milena profile set`
    #[arg(short, long, global = true, env = "MILENA_PROFILE")]
    profile: Option<String>,
    /// Client properties file, for TLS and SASL [default: the settings of the profile, or the file in MILENA_CLIENT_CONFIG]
    #[arg(long, global = true, value_name = "FILE", alias = "command-config")]
    client_config: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a broker
    #[command(visible_alias = "kafka-server-start")]
    Broker,
    /// Manage topics and their partitions
    #[command(subcommand)]
    Topic(topic::Command),
    /// Manage groups, and show their members and lag
    #[command(subcommand)]
    Group(group::Command),
    /// Manage users and their SCRAM passwords
    #[command(subcommand)]
    User(user::Command),
    /// Manage ACLs, which allow or deny operations
    #[command(subcommand)]
    Acl(acl::Command),
    /// List the brokers and the current problems
    Cluster,
    /// Show how even the brokers are, and move replicas
    Balance(balance::Arguments),
    /// Show the replicas of the metadata quorum
    Quorum,
    /// Read logs to find damage, and wait for its repair
    Check(check::Arguments),
    /// Show why a stopped node counts as restored, and change that
    Recover(recover::Arguments),
    /// Check a move between Apache Kafka and Milena, or convert Strimzi's resources
    #[command(subcommand)]
    Migrate(migrate::Command),
    /// Copy the topics of another cluster with their offsets
    #[command(subcommand)]
    Mirror(mirror::Command),
    /// List, verify and delete the backups in object storage
    #[command(subcommand)]
    Backup(backup::Command),
    /// Write records, one from each line of standard input
    Produce(produce::Arguments),
    /// Read records
    Consume(consume::Arguments),
    /// Exit with success if a broker is ready
    Ready {
        /// Seconds to wait for a broker
        #[arg(long, default_value_t = 0)]
        wait: u64,
    },
    /// Manage profiles, which save the addresses and logins of clusters
    #[command(subcommand)]
    Profile(profile::Command),
    /// Print a shell completion script: source <(milena completion bash)
    Completion { shell: clap_complete::Shell },
}

pub(crate) async fn run(program: &str, arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    if program == kubernetes::NAME {
        return kubernetes::run(arguments, out).await;
    }
    let words: Vec<String> = [program.to_owned()].into_iter().chain(arguments).collect();
    let Ok(arguments) = Arguments::try_parse_from(&words) else {
        return Err(help::explain(&words, out).await);
    };
    let Arguments { output, brokers, profile, client_config, command } = arguments;
    let client_config = client_config.as_deref();
    let target = || Target::select(brokers.as_deref(), profile.as_deref());
    let cluster = || {
        let target = target()?;
        Cluster::new(&target.brokers, &target.properties(client_config)?, "milena")
    };
    match command {
        Command::Broker => Err(Failure::Usage("broker must be the first argument of milena".to_owned())),
        Command::Topic(command) => topic::run(&cluster()?, command, output, out).await,
        Command::Group(command) => group::run(&cluster()?, command, output, out).await,
        Command::User(command) => user::run(&cluster()?, command, output, out).await,
        Command::Acl(command) => acl::run(&cluster()?, command, output, out).await,
        Command::Cluster => cluster::brokers(&cluster()?, output, out).await,
        Command::Balance(arguments) => balance::run(&cluster()?, arguments, output, out).await,
        Command::Quorum => cluster::quorum(&cluster()?, output, out).await,
        Command::Check(arguments) => check::run(&cluster()?, arguments, output, out).await,
        Command::Recover(arguments) => recover::run(arguments, output, out),
        Command::Migrate(command) => {
            let target = target()?;
            migrate::run(&target.brokers, target.properties(client_config)?, command, output, out).await
        }
        Command::Mirror(command) => mirror::run(&cluster()?, command, output, out).await,
        Command::Backup(command) => Box::pin(backup::run(command, output, out)).await,
        Command::Produce(arguments) => produce::run(&cluster()?, arguments, out).await,
        Command::Consume(arguments) => consume::run(&cluster()?, arguments, output, out).await,
        Command::Ready { wait } => {
            let (target, wait) = (target()?, std::time::Duration::from_secs(wait.min(u32::MAX.into())));
            ready::wait_for(&target.brokers, &target.properties(client_config)?, 1, wait).await
        }
        Command::Profile(command) => profile::run(command, client_config, output, out),
        Command::Completion { shell } => help::completion(shell, out).await,
    }
}
