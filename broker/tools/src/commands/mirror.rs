//! `milena mirror`: copies the topics of another cluster, and makes the copies writable.
//!
//! The commands connect only to this cluster, so the source has to be reachable only from the brokers.

use std::time::Duration;

use clap::Subcommand;
use milena_client::ClientError;
use milena_core::java_regex::Pattern;
use milena_protocol::Offset;
use milena_protocol::messages::describe_mirrors::DescribedMirror;
use serde_json::Value;

use super::table::{Format, Table};
use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;

mod create;
mod promote;
mod verify;

/// The pause between two requests of a command that waits.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Check the connection to another cluster, and start to copy its topics and group offsets
    Create(create::Arguments),
    /// Show the state and the lag of each partition
    Describe { name: String },
    /// Compare topics, keys, offsets, groups, ACLs and records with the source. Exits with 1 if a difference blocks a promotion
    Verify(verify::Arguments),
    /// Make topics writable when their source is idle and equal to them. Ctrl-C cancels the promotion
    Promote {
        name: String,
        /// Java regular expression for whole topic names [default: all topics of the mirror]
        #[arg(long, value_name = "REGEX")]
        topics: Option<String>,
        /// Seconds after which the topics follow the source again. The source must be idle for 5 seconds
        #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
        timeout: u32,
        /// Promote although `verify` finds differences. The source must still be idle and fully copied
        #[arg(long)]
        accept_differences: bool,
    },
    /// Make topics writable now, without the records that are not copied yet. This cannot be undone
    Failover {
        name: String,
        /// Java regular expression for whole topic names [default: all topics of the mirror]
        #[arg(long, value_name = "REGEX")]
        topics: Option<String>,
        /// Fail over although the source still responds and has records that are not copied yet
        #[arg(long)]
        accept_differences: bool,
    },
    /// Delete a mirror whose topics are all promoted or deleted. Promoted topics stay
    Delete {
        name: String,
        /// Delete the mirror although the source has records or topics that were not copied
        #[arg(long)]
        accept_differences: bool,
    },
}

pub(super) async fn run(
    cluster: &Cluster,
    command: Command,
    format: Format,
    out: &mut Out,
) -> Result<(), Failure> {
    match command {
        Command::Create(arguments) => create::run(cluster, &arguments).await,
        Command::Describe { name } => {
            let mirror = describe(cluster, &name).await?;
            if !promote::following(&mirror).is_empty()
                && let Some(groups) = verify::copied_groups(cluster, &name).await
            {
                eprintln!(
                    "Copied groups: {}.",
                    if groups.is_empty() { "none".to_owned() } else { groups.join(", ") }
                );
            }
            print(&mirror, format, out)
        }
        Command::Verify(arguments) => verify::run(cluster, &arguments, format, out).await,
        Command::Promote { name, topics, timeout, accept_differences } => {
            promote::promote(
                cluster,
                &name,
                topics.as_deref(),
                Duration::from_secs(timeout.into()),
                accept_differences,
            )
            .await
        }
        Command::Failover { name, topics, accept_differences } => {
            promote::fail_over(cluster, &name, topics.as_deref(), accept_differences).await
        }
        Command::Delete { name, accept_differences } => {
            let mirror = describe(cluster, &name).await?;
            if !accept_differences {
                promote::check_all_copied(cluster, mirror).await?;
            }
            cluster.retry(|| cluster.admin.delete_mirror(&name)).await?;
            eprintln!("Deleted mirror {name}.");
            Ok(())
        }
    }
}

async fn list(cluster: &Cluster, names: Option<&[&str]>) -> Result<Vec<DescribedMirror>, Failure> {
    cluster.retry(|| cluster.admin.describe_mirrors(names)).await.map_err(|error| match error {
        ClientError::Version { address, .. } => Failure::Failed(format!(
            "{address} does not support mirrors. Connect to a Milena broker of the cluster that receives the copy."
        )),
        error => error.into(),
    })
}

async fn find(cluster: &Cluster, name: &str) -> Result<Option<DescribedMirror>, Failure> {
    Ok(list(cluster, Some(std::slice::from_ref(&name))).await?.pop())
}

/// Like [`find`], but a missing mirror is an error that names the existing ones.
async fn describe(cluster: &Cluster, name: &str) -> Result<DescribedMirror, Failure> {
    if let Some(mirror) = find(cluster, name).await? {
        return Ok(mirror);
    }
    let names: Vec<String> = list(cluster, None).await?.iter().map(|it| it.name.to_string()).collect();
    let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    Err(Failure::Failed(format!("Mirror {name} does not exist. Mirrors of this cluster: {names}.")))
}

/// Returns the names of the mirror's topics that match `pattern`, or of all its topics.
fn matching(mirror: &DescribedMirror, pattern: Option<&str>) -> Result<Vec<String>, Failure> {
    matching_names(mirror.topics.iter().map(|topic| &*topic.name), pattern)
}

fn matching_names<'a>(
    all: impl Iterator<Item = &'a str>,
    pattern: Option<&str>,
) -> Result<Vec<String>, Failure> {
    let invalid = |error| Failure::Failed(format!("--topics is not a valid regular expression: {error}"));
    let pattern = Pattern::new(pattern.unwrap_or(".*").trim()).map_err(invalid)?;
    let mut names = Vec::new();
    for name in all {
        if pattern.matches(name).map_err(invalid)? {
            names.push(name.to_owned());
        }
    }
    Ok(names)
}

fn print(mirror: &DescribedMirror, format: Format, out: &mut Out) -> Result<(), Failure> {
    if let Some(error) = &mirror.error {
        eprintln!("error: {error}");
    }
    print_warnings(mirror);
    let known = |offset: Offset| Value::from((offset >= Offset::ZERO).then_some(offset.0));
    let mut table = Table::new(["topic", "partition", "state", "sourceEnd", "end", "lag", "error"]);
    for topic in &mirror.topics {
        for partition in &topic.partitions {
            table.row([
                topic.name.to_string().into(),
                partition.index.0.into(),
                partition.state.to_string().into(),
                known(partition.source_end),
                known(partition.end),
                partition.lag().into(),
                partition.error.as_deref().or(topic.error.as_deref()).into(),
            ]);
        }
    }
    table.print(format, out)
}

fn print_warnings(mirror: &DescribedMirror) {
    for warning in &mirror.warnings {
        eprintln!("warning: {warning}");
    }
}
