//! `milena mirror create`: lets a broker test the source, stores the settings, and reports the result of the first sync.

use std::time::Duration;

use milena_core::config::mirror::cluster::{
    ACLS, BOOTSTRAP_SERVERS, GROUPS, OWN_RETENTION, RATE_BYTES, SOURCE_CONFIG, TOPICS,
};
use milena_protocol::STRING_BYTES_MAX;
use milena_protocol::messages::describe_mirrors::DescribedMirror;
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, describe, find, matching, print_warnings};
use crate::connect::{self, Cluster, Properties};
use crate::failure::Failure;

/// How long the command waits for the first sync. Errors during this time can be temporary.
const SYNC_WAIT_MAX: Duration = Duration::from_secs(15);

#[derive(Debug, clap::Args)]
pub(in crate::commands) struct Arguments {
    /// Up to 63 letters, digits, '_' and '-'
    name: String,
    /// Comma-separated brokers of the source, as this cluster's brokers reach them
    #[arg(long, value_name = "HOST:PORT")]
    source: String,
    /// Client properties file for TLS and SASL, in each broker's mirror.config.dir. Its bootstrap.servers must list --source
    #[arg(long, value_name = "FILE")]
    source_config: Option<String>,
    /// Java regular expression for whole topic names [default: all topics that are not internal]
    #[arg(long, value_name = "REGEX")]
    topics: Option<String>,
    /// Java regular expression for the ids of the groups whose offsets are copied [default: all groups]
    #[arg(long, value_name = "REGEX")]
    groups: Option<String>,
    /// Also copy ACLs
    #[arg(long)]
    acls: bool,
    /// Keep the records that the source deletes. It stays on until --own-retention=false, which deletes those records
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    own_retention: Option<bool>,
    /// Bytes per second that each broker may fetch [default: unlimited]
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(i64).range(1..))]
    rate: Option<i64>,
    /// If the mirror exists, replace all its settings. Omitted options return to their defaults, except --own-retention
    #[arg(long)]
    replace: bool,
}

impl Arguments {
    fn settings(&self) -> Result<Properties, Failure> {
        let options = [
            (BOOTSTRAP_SERVERS.name, Some(connect::addresses(&self.source)?.join(","))),
            (SOURCE_CONFIG.name, self.source_config.clone()),
            (TOPICS.name, self.topics.clone()),
            (GROUPS.name, self.groups.clone()),
            (ACLS.name, self.acls.then(|| "true".to_owned())),
            (OWN_RETENTION.name, self.own_retention.map(|it| it.to_string())),
            (RATE_BYTES.name, self.rate.map(|rate| rate.to_string())),
        ];
        let settings: Properties =
            options.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect();
        if let Some((key, _)) = settings.iter().find(|(_, value)| value.len() > STRING_BYTES_MAX) {
            return Err(Failure::Failed(format!(
                "The value of {key} has more than {STRING_BYTES_MAX} bytes."
            )));
        }
        Ok(settings)
    }
}

pub(super) async fn run(cluster: &Cluster, arguments: &Arguments) -> Result<(), Failure> {
    let (name, pattern, settings) =
        (arguments.name.as_str(), arguments.topics.as_deref(), arguments.settings()?);
    let exists = find(cluster, name).await?.is_some();
    if exists && !arguments.replace {
        return Err(Failure::Failed(format!(
            "Mirror {name} already exists. Add --replace to replace its settings."
        )));
    }
    cluster.retry(|| cluster.admin.check_mirror(name, &settings)).await?;
    let previous_sync_ms = find(cluster, name).await?.map_or(-1, |mirror| mirror.last_sync_ms);
    cluster.retry(|| cluster.admin.set_mirror(name, &settings)).await?;
    let done = format!("{} mirror {name}", if exists { "Changed" } else { "Created" });
    let mirror = wait_for_sync(cluster, name, previous_sync_ms)
        .await
        .map_err(|error| Failure::Failed(format!("{done}, but cannot describe it: {}", error.message())))?;
    print_warnings(&mirror);
    if let Some(error) = &mirror.error {
        return Err(Failure::Failed(format!("{done}, but its sync fails and is being retried: {error}")));
    }
    if mirror.last_sync_ms <= previous_sync_ms {
        eprintln!("{done}. Its first sync is still running: see `milena mirror describe {name}`.");
        return Ok(());
    }
    if pattern.is_none() || !matching(&mirror, pattern)?.is_empty() {
        eprintln!("{done}. Topics: {}.", mirror.topics.len());
        return Ok(());
    }
    eprintln!("--topics matches no topic that can be copied. The pattern must match whole names.");
    if exists {
        return Err(Failure::Failed(format!("{done}. Its existing topics are not affected by the pattern.")));
    }
    Err(Failure::Failed(match cluster.retry(|| cluster.admin.delete_mirror(name)).await {
        Ok(()) => format!("Mirror {name} was removed again."),
        Err(error) => format!("{done}, and cannot remove it again: {error}"),
    }))
}

/// Returns the mirror after its next complete sync, or at the time limit.
async fn wait_for_sync(
    cluster: &Cluster,
    name: &str,
    previous_sync_ms: i64,
) -> Result<DescribedMirror, Failure> {
    // A sync without topics has a warning. If both are missing, the responding broker has not seen the new topics yet.
    let is_synced = |it: &DescribedMirror| {
        it.last_sync_ms > previous_sync_ms && it.error.is_none() && it.topics.len() + it.warnings.len() > 0
    };
    let started_at = Instant::now();
    while started_at.elapsed() < SYNC_WAIT_MAX {
        sleep(POLL_INTERVAL).await;
        if let Some(mirror) = find(cluster, name).await?.filter(is_synced) {
            return Ok(mirror);
        }
    }
    describe(cluster, name).await
}
