//! `kafka-share-groups`: lists, describes and deletes share groups, and sets their start offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;

use milena_client::ClientError;
use milena_client::admin::GroupDescription;
use milena_protocol::ErrorCode;

use super::describe::{assignment, format_optional};
use super::listing::{GroupType, table};
use super::reset::Offsets;
use super::{
    ACTIONS, DeleteError, check, cluster, java_failure, partitions, print_deleted, report_failure, reset,
};
use crate::connect::Cluster;
use crate::failure::{Failure, set_incomplete};
use crate::options::Options;
use crate::{Out, java};

const ABOUT: &str = "List, describe and delete share groups, or reset their offsets.";
/// The options of `kafka-consumer-groups` that this tool lacks.
const EXCLUDED_OPTIONS: [&str; 4] = ["validate-regex", "type", "shift-by", "by-duration"];
const TARGETS: [&str; 6] =
    ["to-offset", "to-earliest", "to-latest", "to-datetime", "to-current", "from-file"];
const SHARE: GroupType = GroupType { name: "share", states: &["Stable", "Empty", "Dead"] };

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let specs: Vec<_> =
        super::SPECS.iter().copied().filter(|spec| !EXCLUDED_OPTIONS.contains(&spec.0)).collect();
    let options = Options::parse(arguments, ABOUT, &specs)?;
    let action = options
        .one_of(&Vec::from_iter(ACTIONS.into_iter().filter(|action| !EXCLUDED_OPTIONS.contains(action))))?;
    let cluster = cluster(&options, "kafka-share-groups")?;
    check(&options, action)?;
    let done = match action {
        "list" => SHARE.list(&options, &cluster, out).await,
        "describe" => describe(&options, &cluster, out).await,
        "delete" => delete(&options, &cluster, out).await,
        "reset-offsets" => reset_offsets(&options, &cluster, out).await,
        _ => delete_offsets(&options, &cluster, out).await,
    };
    report_failure("share", done, out)
}

async fn describe(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    for id in SHARE.selected_groups(options, cluster).await? {
        let group = cluster
            .retry(async || cluster.admin.describe_share_group(&id).await)
            .await
            .map_err(java_failure)?;
        if group.members.is_empty() {
            eprintln!("\nShare group '{id}' has no active members.");
        }
        let text = match () {
            () if options.has("members") && group.members.is_empty() => continue,
            () if options.has("members") => members(options, &id, group),
            () if options.has("state") => state(options, id, group),
            () => offsets(options, cluster, &id).await?,
        };
        write!(out, "\n{text}")?;
    }
    Ok(())
}

fn members(options: &Options, id: &str, mut group: GroupDescription) -> String {
    let columns = [
        ("GROUP", 15),
        ("CONSUMER-ID", 15),
        ("HOST", 15),
        ("CLIENT-ID", 15),
        ("#PARTITIONS", 12),
        ("MEMBER-EPOCH", 13),
        ("ASSIGNMENT", 0),
    ];
    group.members.sort_by(|one, other| one.id.cmp(&other.id));
    let rows = group.members.into_iter().map(|it| {
        let assigned = if it.partitions.is_empty() { String::new() } else { assignment(&it.partitions) };
        [
            id.to_owned(),
            it.id,
            it.host,
            it.client_id,
            it.partitions.len().to_string(),
            format_optional(it.epoch),
            assigned,
        ]
    });
    table(options, columns, rows)
}

fn state(options: &Options, id: String, group: GroupDescription) -> String {
    let columns = [
        ("GROUP", 15),
        ("COORDINATOR (ID)", 25),
        ("STATE", 15),
        ("GROUP-EPOCH", 12),
        ("ASSIGNMENT-EPOCH", 17),
        ("#MEMBERS", 0),
    ];
    let GroupDescription { coordinator: broker, state, epochs, members, .. } = group;
    let coordinator = format!("{}:{}  ({})", broker.host, broker.port, broker.id);
    let (epoch, target) =
        (format_optional(epochs.map(|it| it.group)), format_optional(epochs.map(|it| it.target)));
    table(options, columns, [[id, coordinator, state, epoch, target, members.len().to_string()]])
}

async fn offsets(options: &Options, cluster: &Cluster, id: &str) -> Result<String, Failure> {
    let starts =
        cluster.retry(async || cluster.admin.share_group_offsets(id).await).await.map_err(java_failure)?;
    if starts.is_empty() {
        return Ok(format!("Share group '{id}' has no offset information.\n"));
    }
    let columns = [
        ("GROUP", 15),
        ("TOPIC", 15),
        ("PARTITION", 10),
        ("LEADER-EPOCH", 13),
        ("START-OFFSET", 13),
        ("LAG", 0),
    ];
    let rows = starts.into_iter().map(|((topic, index), at)| {
        let start = format_optional(Some(at.offset.0).filter(|start| *start >= 0));
        [
            id.to_owned(),
            topic,
            index.to_string(),
            format_optional(at.leader_epoch),
            start,
            format_optional(at.unfinished),
        ]
    });
    Ok(table(options, columns, rows))
}

async fn delete(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let (states, mut results) = (SHARE.group_states(cluster).await?, Vec::new());
    for group in SHARE.selected_groups(options, cluster).await? {
        let result = match states.get(&group).map(String::as_str) {
            None => Err(DeleteError::NotShareGroup(group.clone())),
            Some("Empty") => cluster
                .retry(async || cluster.admin.delete_group(&group).await)
                .await
                .map_err(DeleteError::Client),
            Some(_) => Err(DeleteError::ShareGroupNotEmpty(group.clone())),
        };
        results.push((group, result));
    }
    print_deleted("share", results, out)
}

async fn reset_offsets(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let (group, admin) = (options.required("group")?, &cluster.admin);
    let mode = options.one_of(&["execute", "dry-run"])?;
    options.one_of(&["topic", "all-topics", "from-file"])?;
    let target = options.one_of(&TARGETS)?;
    match cluster.retry(async || admin.describe_share_group(group).await).await {
        Ok(found) if found.members.is_empty() => {}
        Ok(_) => return Err(Failure::Usage(format!("Share group '{group}' is not empty."))),
        Err(ClientError::Refused(rejection)) if rejection.code == ErrorCode::GroupIdNotFound => {}
        Err(error) => return Err(java_failure(error)),
    }
    let offsets = new_offsets(options, cluster, group, target, out).await?;
    if offsets.is_empty() {
        set_incomplete();
    } else if mode == "execute" {
        cluster
            .retry(async || admin.alter_share_group_offsets(group, &offsets).await)
            .await?
            .into_values()
            .try_for_each(|it| it)?;
    }
    let resets = BTreeMap::from_iter((!offsets.is_empty()).then_some((group, offsets)));
    if options.has("export") { reset::export(options, &resets, out) } else { reset::print(&resets, out) }
}

async fn new_offsets(
    options: &Options,
    cluster: &Cluster,
    group: &str,
    target: &str,
    out: &mut Out,
) -> Result<Offsets, Failure> {
    if let Some(path) = options.value("from-file") {
        let plan = reset::read_plan(path, &BTreeSet::from([group.to_owned()]))?;
        return reset::planned_offsets(cluster, &plan, group, out).await;
    }
    let admin = &cluster.admin;
    let selected = if options.has("topic") {
        partitions(options, cluster).await?
    } else {
        let starts = cluster.retry(async || admin.describe_share_group_offsets(group).await).await;
        let mut starts = starts.map_err(java_failure)?;
        starts.retain(|(topic, index), start| {
            if let Err(rejection) = start {
                let reason = java::message(rejection);
                print_error!("WARN: Skipping {topic}-{index}: cannot read its start offset: {reason}");
            }
            start.is_ok()
        });
        starts.into_keys().collect()
    };
    let mut current = Offsets::new();
    if target == "to-current" {
        let starts = cluster.retry(async || admin.describe_share_group_offsets(group).await).await?;
        // An unreadable start offset must not count as missing, because the reset would then skip to the end of the log.
        for (partition, start) in starts.into_iter().filter(|(it, _)| selected.contains(it)) {
            current.insert(partition, start?.offset.0);
        }
    }
    let mut offsets = reset::target_offsets(options, cluster, target, selected, current, out).await?;
    // A partition that no member has fetched has no current offset, and stays unchanged.
    offsets.retain(|_, offset| *offset >= 0);
    Ok(offsets)
}

async fn delete_offsets(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let (group, topics) = (options.required("group")?, Vec::from_iter(options.values("topic")));
    let results =
        match cluster.retry(async || cluster.admin.delete_share_group_offsets(group, &topics).await).await {
            Err(ClientError::Refused(rejection)) => {
                write_error!(out, "\nError: {}", java::message(&rejection))?;
                topics.iter().map(|topic| ((*topic).to_owned(), Err(rejection.clone()))).collect()
            }
            results => results.map_err(java_failure)?,
        };
    let rows = results.into_iter().map(|(topic, result)| match result {
        Ok(()) => [topic, "Successful".to_owned()],
        Err(rejection) => {
            set_incomplete();
            [topic, format!("Error: {}", java::message(&rejection))]
        }
    });
    Ok(write!(out, "\n{}", table(options, [("TOPIC", 15), ("STATUS", 0)], rows))?)
}
