//! `milena migrate`: the checks before and after a node changes between Apache Kafka and Milena, and the converter for Strimzi.
//!
//! The checks only read. They never send FindCoordinator or name a topic in Metadata, because both can create topics.
//! The rules are in `milena_core::migrate`.

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use milena_core::migrate::{Finding, KafkaRelease, Target};

use super::table::{Format, Table};
use crate::Out;
use crate::connect::{Cluster, Properties};
use crate::failure::Failure;

mod check;
mod first_batches;
mod group_limits;
mod local_starts;
mod requests;
mod strimzi;
mod wait;

/// Defaults that keep one unresponsive node from delaying a command for long.
const TIMEOUTS_MS: [(&str, &str); 3] = [
    ("socket.connection.setup.timeout.ms", "3000"),
    ("request.timeout.ms", "15000"),
    ("default.api.timeout.ms", "5000"),
];

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// List the problems that a move in place would have. Exits with 1 if one is a blocker
    Check {
        /// Compare this server.properties with its running node, and check its log directories
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        /// A setting that the node will get on its command line after the move
        #[arg(long = "override", value_name = "KEY=VALUE", requires = "config")]
        overrides: Vec<String>,
        /// The broker that the nodes will run
        #[arg(long, value_parser = ["milena", "kafka"], default_value = "milena")]
        to: String,
        /// With --to kafka: the release that must support the feature levels, such as 4.1
        #[arg(long, value_name = "RELEASE")]
        kafka_version: Option<KafkaRelease>,
    },
    /// Wait until a node serves clients, is in all its ISRs, and has caught up with the metadata quorum
    Wait {
        /// The node.id of a broker or a voter
        #[arg(long, value_name = "ID", value_parser = clap::value_parser!(i32).range(0..))]
        node: i32,
        /// Seconds after which to exit with 1
        #[arg(long, value_name = "SECONDS", default_value_t = 600, value_parser = clap::value_parser!(u32).range(1..))]
        timeout: u32,
    },
    /// Convert Strimzi's resources, and list what changes. Exits with 1 if security or durability would be weaker
    Strimzi(strimzi::Arguments),
}

pub(super) async fn run(
    bootstrap: &str,
    mut properties: Properties,
    command: Command,
    format: Format,
    out: &mut Out,
) -> Result<(), Failure> {
    for (name, value) in TIMEOUTS_MS {
        properties.entry(name.to_owned()).or_insert_with(|| value.to_owned());
    }
    match command {
        Command::Strimzi(arguments) => strimzi::run(&arguments, format, out),
        Command::Check { config, overrides, to, kafka_version } => {
            let cluster = Cluster::new(bootstrap, &properties, "milena")?;
            let target = if to == "kafka" { Target::Kafka } else { Target::Milena };
            if kafka_version.is_some() && target != Target::Kafka {
                return Err(Failure::Failed("--kafka-version requires --to kafka.".to_owned()));
            }
            let findings = check::run(&cluster, target, kafka_version, config.as_deref(), &overrides)
                .await?
                .into_findings();
            let blockers = findings.iter().filter(|finding| finding.code.is_blocker()).count();
            let printed = print(findings, format, out);
            // A closed pipe must not hide the blockers from a script.
            if blockers > 0 && matches!(printed, Ok(()) | Err(Failure::Closed)) {
                return Err(Failure::Failed(format!(
                    "Blockers: {blockers}. Resolve them before you stop a node."
                )));
            }
            printed
        }
        Command::Wait { node, timeout } => {
            // Failed connections are expected here, and are printed as the reason for waiting.
            let cluster = Cluster::for_report(bootstrap, &properties, "milena", |_| {})?;
            wait::run(&cluster.admin, node, Duration::from_secs(timeout.into())).await
        }
    }
}

/// Text has two lines for each finding, because subjects and remedies are too long for columns.
fn print(findings: Vec<Finding>, format: Format, out: &mut Out) -> Result<(), Failure> {
    if format == Format::Text {
        for Finding { code, subject, remedy } in findings {
            writeln!(out, "{} {}: {subject}\n    {remedy}", code.severity(), code.name())?;
        }
        return Ok(());
    }
    let mut table = Table::new(["severity", "code", "subject", "remedy"]);
    for Finding { code, subject, remedy } in findings {
        table.row([code.severity().into(), code.name().into(), subject.into(), remedy.into()]);
    }
    table.print(format, out)
}
