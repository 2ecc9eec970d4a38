//! `--describe`: the lag, the members or the state of streams groups.

use std::collections::BTreeSet;
use std::io::Write as _;

use milena_client::admin::{OffsetSpec, StreamsGroupDescription, StreamsTasks};

use super::{STREAMS, description};
use crate::Out;
use crate::connect::Cluster;
use crate::consumer_groups::describe::format_optional;
use crate::consumer_groups::java_failure;
use crate::consumer_groups::listing::table;
use crate::consumer_groups::reset::offsets_at;
use crate::failure::Failure;
use crate::options::Options;

pub(super) async fn run(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    for id in STREAMS.selected_groups(options, cluster).await? {
        let group = description(cluster, &id).await.map_err(java_failure)?;
        if group.members.is_empty() {
            let note = format!("Streams group '{id}' has no active members.");
            if !options.has("state") {
                eprintln!("{note} `milena group describe` shows its offsets.");
                continue;
            }
            writeln!(out, "\nError: {note}")?;
        }
        let text = match () {
            () if options.has("members") => members(options, &id, &group),
            () if options.has("state") => state(options, id, group),
            () => offsets(options, cluster, &id).await?,
        };
        write!(out, "{text}")?;
    }
    Ok(())
}

fn members(options: &Options, id: &str, group: &StreamsGroupDescription) -> String {
    let columns = [
        ("GROUP", 15),
        ("TARGET-ASSIGNMENT-EPOCH", 25),
        ("TOPOLOGY-EPOCH", 14),
        ("MEMBER", 15),
        ("MEMBER-PROTOCOL", 15),
        ("MEMBER-EPOCH", 15),
        ("PROCESS", 15),
        ("CLIENT-ID", 15),
        ("ASSIGNMENTS", 0),
    ];
    let rows = group.members.iter().map(|member| {
        let protocol = if member.is_classic { "classic" } else { "streams" };
        let target =
            if options.has("verbose") { assignment("TARGET-", &member.target) } else { String::new() };
        [
            id.to_owned(),
            group.epochs.target.to_string(),
            group.topology_epoch.to_string(),
            member.id.clone(),
            protocol.to_owned(),
            member.epoch.to_string(),
            member.process_id.clone(),
            member.client_id.clone(),
            assignment("", &member.tasks) + target.as_str(),
        ]
    });
    table(options, columns, rows)
}

/// Formats tasks as `ACTIVE: 0:[0,1]; 1:[0]; STANDBY: 1:[1]; `, with `prefix` before each role.
fn assignment(prefix: &str, tasks: &StreamsTasks) -> String {
    let roles = [("ACTIVE", &tasks.active), ("STANDBY", &tasks.standby), ("WARMUP", &tasks.warmup)];
    let mut parts = Vec::new();
    for (role, ids) in roles.into_iter().filter(|(_, ids)| !ids.is_empty()) {
        parts.push(format!("{prefix}{role}: "));
        for chunk in ids.chunk_by(|one, other| one.subtopology == other.subtopology) {
            let partitions: Vec<_> = chunk.iter().map(|task| task.partition.to_string()).collect();
            parts.push(format!("{}:[{}]; ", chunk[0].subtopology, partitions.join(",")));
        }
    }
    parts.concat()
}

fn state(options: &Options, id: String, group: StreamsGroupDescription) -> String {
    let columns = [
        ("GROUP", 15),
        ("COORDINATOR (ID)", 25),
        ("ASSIGNOR", 15),
        ("STATE", 25),
        ("GROUP-EPOCH", 15),
        ("TARGET-ASSIGNMENT-EPOCH", 25),
        ("#MEMBERS", 0),
    ];
    let StreamsGroupDescription { coordinator: broker, assignor, state, epochs, members, .. } = group;
    let coordinator = format!("{}:{} ({})", broker.host, broker.port, broker.id);
    let (epoch, target) = (epochs.group.to_string(), epochs.target.to_string());
    table(options, columns, [[id, coordinator, assignor, state, epoch, target, members.len().to_string()]])
}

/// Formats the lag of the partitions that active tasks read. Without a committed offset, the whole log counts as lag.
async fn offsets(options: &Options, cluster: &Cluster, id: &str) -> Result<String, Failure> {
    let admin = &cluster.admin;
    let group = cluster.retry(async || admin.describe_any_group(id).await).await.map_err(java_failure)?;
    let partitions: BTreeSet<_> = group.members.into_iter().flat_map(|member| member.partitions).collect();
    let committed = cluster.retry(async || admin.group_offsets(id).await).await.map_err(java_failure)?;
    let starts = offsets_at(cluster, &partitions, OffsetSpec::Earliest).await?;
    let ends = offsets_at(cluster, &partitions, OffsetSpec::Latest).await?;
    let columns = [
        ("GROUP", 15),
        ("TOPIC", 15),
        ("PARTITION", 10),
        ("CURRENT-OFFSET", 15),
        ("LEADER-EPOCH", 15),
        ("LOG-END-OFFSET", 15),
        ("OFFSET-LAG", if options.has("verbose") { 15 } else { 0 }),
    ];
    let rows = ends.into_iter().map(|(partition, end)| {
        let at = committed.get(&partition);
        let offset = at.map(|at| at.offset.0);
        let position = offset.or(starts.get(&partition).copied());
        [
            id.to_owned(),
            partition.0,
            partition.1.to_string(),
            format_optional(offset),
            format_optional(at.and_then(|at| at.leader_epoch)),
            end.to_string(),
            format_optional(position.map(|position| end.saturating_sub(position))),
        ]
    });
    Ok(table(options, columns, rows))
}
