//! `milena mirror verify`: lets a broker compare both clusters, and prints the differences.

use std::time::Duration;

use milena_client::{ClientError, Refused};
use milena_core::mirror::verify::{
    BLOCKER, Difference, GROUPS, LATE_WRITES, OffsetRange, PENDING, QUICK, RECORDS, VerifyMirrorRequest,
    VerifyMirrorResponse,
};
use milena_protocol::ByteString;
use tokio::time::{sleep, timeout};

use super::promote::following;
use super::{Format, Table, describe, matching_names};
use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;

/// The maximum number of ranges in one request.
const RANGES_MAX: usize = 1_000;
/// The number of consecutive requests without progress after which the remaining records count as unreadable.
const STALLS_MAX: u32 = 10;
const STALL_PAUSE: Duration = Duration::from_secs(1);
/// `describe` waits this long for the sync broker, because it must work during an outage.
const GROUPS_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(in crate::commands) struct Arguments {
    name: String,
    /// Java regular expression for whole topic names [default: all topics that follow]
    #[arg(long, value_name = "REGEX")]
    topics: Option<String>,
    /// Read and compare all records instead of a sample
    #[arg(long)]
    all_records: bool,
}

pub(super) async fn run(
    cluster: &Cluster,
    arguments: &Arguments,
    format: Format,
    out: &mut Out,
) -> Result<(), Failure> {
    let (name, pattern) = (arguments.name.as_str(), arguments.topics.as_deref());
    let mirror = describe(cluster, name).await?;
    let topics = matching_names(
        following(&mirror).into_iter().chain(mirror.skipped_topics.iter().map(|it| &**it)),
        pattern,
    )?;
    if topics.is_empty() {
        return Err(Failure::Failed(format!("Mirror {name} has no selected topic that follows the source.")));
    }
    let selected = pattern.map(|_| topics.iter().map(|it| it.as_str().into()).collect());
    let VerifyMirrorResponse { mut differences, ranges, .. } = quick(cluster, name, selected).await?;
    if arguments.all_records {
        let mut found = compare_records(cluster, name, ranges).await?;
        found.retain(|it| !differences.contains(it));
        differences.splice(..0, found);
    }
    let mut table = Table::new(["severity", "difference"]);
    for it in &differences {
        table.row([it.severity.to_string().into(), it.text.to_string().into()]);
    }
    let printed =
        if differences.is_empty() && format == Format::Text { Ok(()) } else { table.print(format, out) };
    // A closed pipe must not hide the differences from a script.
    match differences.iter().filter(|it| it.blocks()).count() {
        0 => printed.inspect(|()| eprintln!("No difference blocks a promotion. Topics: {}.", topics.len())),
        count => Err(Failure::Failed(format!("Differences that block a promotion: {count}."))),
    }
}

pub(super) async fn quick(
    cluster: &Cluster,
    name: &str,
    topics: Option<Vec<ByteString>>,
) -> Result<VerifyMirrorResponse, ClientError> {
    send(cluster, &VerifyMirrorRequest { name: name.into(), mode: QUICK, topics, ranges: Vec::new() }).await
}

/// Reads the source now, because the description of a mirror is some seconds old.
pub(super) async fn late_writes(cluster: &Cluster, name: &str) -> Vec<String> {
    let request = VerifyMirrorRequest { name: name.into(), mode: LATE_WRITES, ..Default::default() };
    let response = send(cluster, &request).await;
    let response =
        response.inspect_err(|error| eprintln!("warning: late writes at the source are unknown: {error}"));
    let differences = response.unwrap_or_default().differences.into_iter();
    differences.filter(|it| it.severity == BLOCKER).map(|it| it.text.to_string()).collect()
}

/// Returns `None` if the sync broker does not respond, or has an earlier version.
pub(super) async fn copied_groups(cluster: &Cluster, name: &str) -> Option<Vec<ByteString>> {
    let read = async {
        let brokers = cluster.admin.describe_cluster().await.ok()?.brokers;
        let syncing = brokers.iter().filter(|it| !it.fenced).map(|it| it.id).min()?;
        let request = VerifyMirrorRequest { name: name.into(), mode: GROUPS, ..Default::default() };
        let response = cluster.admin.broker(syncing).await.ok()?.send(&request).await.ok()?;
        (response.error_code == 0).then_some(response.groups)
    };
    timeout(GROUPS_TIMEOUT, read).await.ok()?
}

async fn send(cluster: &Cluster, request: &VerifyMirrorRequest) -> Result<VerifyMirrorResponse, ClientError> {
    let response = cluster.retry(async || cluster.admin.connection().await?.send(request).await).await?;
    Refused::check(response.error_code, response.error_message.as_ref())?;
    Ok(response)
}

async fn compare_records(
    cluster: &Cluster,
    name: &str,
    mut ranges: Vec<OffsetRange>,
) -> Result<Vec<Difference>, Failure> {
    let count = |ranges: &[OffsetRange]| ranges.iter().map(|it| i128::from(it.end - it.start)).sum::<i128>();
    let (total, mut stalls, mut differences) = (count(&ranges), 0, Vec::new());
    while !ranges.is_empty() && stalls < STALLS_MAX {
        let (before, part) = (count(&ranges), ranges.drain(..ranges.len().min(RANGES_MAX)).collect());
        let response = send(
            cluster,
            &VerifyMirrorRequest { name: name.into(), mode: RECORDS, topics: None, ranges: part },
        )
        .await?;
        ranges.extend(response.ranges);
        stalls = if count(&ranges) < before { 0 } else { stalls + 1 };
        differences.extend(
            response.differences.into_iter().filter(|it| it.severity == BLOCKER || stalls == STALLS_MAX),
        );
        if stalls == 0 {
            eprintln!("Compared {} of {total} offsets.", total - count(&ranges));
        } else {
            sleep(STALL_PAUSE).await;
        }
    }
    differences.extend(ranges.into_iter().map(|it| {
        Difference {
            severity: PENDING.into(),
            text: format!(
                "{}-{} is not compared from offset {}: a cluster returns no records",
                it.topic, it.index, it.start
            )
            .into(),
        }
    }));
    Ok(differences)
}
