//! `--describe`: offsets and lag, members, or states of groups.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;

use milena_client::admin::{GroupDescription, MemberDescription, OffsetSpec, TopicPartition};

use super::{MISSING, java_failure, selected_groups};
use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::options::Options;

pub(super) async fn run(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    for group in selected_groups(options, cluster).await.map_err(java_failure)? {
        let description =
            cluster.retry(async || cluster.admin.describe_group(&group).await).await.map_err(java_failure)?;
        let exists = check_state(&group, &description, out)?;
        if options.has("members") {
            print_members(&group, &description, options.has("verbose"), out)?;
        } else if options.has("state") {
            if exists {
                print_state(&group, &description, options.has("verbose"), out)?;
            }
        } else {
            let rows = offsets(cluster, &group, &description).await?;
            if exists && !rows.is_empty() {
                print_offsets(&group, &rows, options.has("verbose"), out)?;
            }
        }
    }
    Ok(())
}

/// Prints a notice if the group is not stable. Returns whether the group exists.
fn check_state(group: &str, description: &GroupDescription, out: &mut Out) -> Result<bool, Failure> {
    match &*description.state {
        "Dead" => {
            write_error!(out, "\nError: Consumer group '{group}' does not exist.")?;
            return Ok(false);
        }
        "Empty" => eprintln!("\nConsumer group '{group}' has no active members."),
        "Stable" => {}
        _ => eprintln!("\nWarning: Consumer group '{group}' is rebalancing."),
    }
    Ok(true)
}

/// One output row: a partition of a group.
struct Row {
    partition: TopicPartition,
    leader_epoch: String,
    committed: String,
    end: String,
    lag: String,
    /// Id, host and client id.
    member: [String; 3],
}

/// Returns one row per partition. Assigned partitions come first, starting with the member that owns the most partitions.
/// Unassigned partitions that have a committed offset follow.
async fn offsets(
    cluster: &Cluster,
    group: &str,
    description: &GroupDescription,
) -> Result<Vec<Row>, Failure> {
    let committed =
        cluster.retry(async || cluster.admin.group_offsets(group).await).await.map_err(java_failure)?;
    let mut members: Vec<&MemberDescription> =
        description.members.iter().filter(|member| !member.partitions.is_empty()).collect();
    members.sort_by_key(|member| std::cmp::Reverse(member.partitions.len()));
    let read: BTreeSet<&TopicPartition> = members.iter().flat_map(|member| &member.partitions).collect();
    let no_member = || [MISSING, MISSING, MISSING].map(ToOwned::to_owned);
    let assigned = members.iter().flat_map(|member| {
        let names = [member.id.clone(), member.host.clone(), member.client_id.clone()];
        member.partitions.iter().map(move |partition| (partition, names.clone()))
    });
    let others = committed.keys().filter(|partition| !read.contains(partition)).map(|it| (it, no_member()));
    let partitions: Vec<_> = assigned.chain(others).collect();
    let keys = partitions.iter().map(|(partition, _)| (*partition).clone());
    let ends = cluster.known_offsets(keys, OffsetSpec::Latest).await.map_err(java_failure)?;
    let row = |(partition, member): (&TopicPartition, [String; 3])| {
        let at = committed.get(partition);
        let end = ends.get(partition).copied();
        let offset = at.map(|at| at.offset.0);
        Row {
            partition: partition.clone(),
            leader_epoch: format_optional(at.and_then(|at| Some(i64::from(at.leader_epoch?.0)))),
            committed: format_optional(offset),
            end: format_optional(end),
            lag: format_optional(end.zip(offset).map(|(end, offset)| end - offset)),
            member,
        }
    };
    Ok(partitions.into_iter().map(row).collect())
}

pub(super) fn format_optional(number: Option<impl ToString>) -> String {
    number.map_or(MISSING.to_owned(), |number| number.to_string())
}

fn widest<'a>(texts: impl Iterator<Item = &'a str>) -> usize {
    texts.map(|text| text.chars().count()).max().unwrap_or(0).max(15)
}

fn print_offsets(group: &str, rows: &[Row], is_verbose: bool, out: &mut Out) -> Result<(), Failure> {
    let widths = [
        widest([group].into_iter()),
        widest(rows.iter().map(|row| &*row.partition.0)),
        widest(rows.iter().map(|row| &*row.member[0])),
        widest(rows.iter().map(|row| &*row.member[1])),
    ];
    let mut line = |group: &str, topic: &str, index: &str, numbers: [&str; 4], member: [&str; 3]| {
        let [epoch, numbers @ ..] = numbers;
        let epoch = if is_verbose { format!("{epoch:<15} ") } else { String::new() };
        let [committed, end, lag] = numbers;
        write!(
            out,
            "\n{group:<0$} {topic:<1$} {index:<10} {epoch}{committed:<15} {end:<15} {lag:<15} {2:<3$} {4:<5$} {6}",
            widths[0], widths[1], member[0], widths[2], member[1], widths[3], member[2]
        )
    };
    let numbers = ["LEADER-EPOCH", "CURRENT-OFFSET", "LOG-END-OFFSET", "LAG"];
    line("GROUP", "TOPIC", "PARTITION", numbers, ["CONSUMER-ID", "HOST", "CLIENT-ID"])?;
    for row in rows {
        let numbers = [&*row.leader_epoch, &*row.committed, &*row.end, &*row.lag];
        let member = [&*row.member[0], &*row.member[1], &*row.member[2]];
        line(group, &row.partition.0, &row.partition.1.to_string(), numbers, member)?;
    }
    Ok(writeln!(out)?)
}

/// Formats an assignment as `topic:0,1;other:2`.
pub(super) fn assignment(partitions: &[TopicPartition]) -> String {
    let mut topics: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (topic, index) in partitions {
        topics.entry(topic).or_default().push(index.to_string());
    }
    let topics: Vec<_> =
        topics.iter().map(|(topic, indexes)| format!("{topic}:{}", indexes.join(","))).collect();
    if topics.is_empty() { MISSING.to_owned() } else { topics.join(";") }
}

fn print_members(
    group: &str,
    GroupDescription { members, epochs, .. }: &GroupDescription,
    is_verbose: bool,
    out: &mut Out,
) -> Result<(), Failure> {
    let has_instances = members.iter().any(|member| member.instance.is_some());
    let instance = |member: &MemberDescription| member.instance.clone().unwrap_or_default();
    let group_width = widest([group].into_iter());
    let id_width = widest(members.iter().map(|member| &*member.id));
    let instance_width =
        members.iter().map(|member| instance(member).chars().count()).max().unwrap_or(0).max(17);
    let host_width = widest(members.iter().map(|member| &*member.host));
    let client_width = widest(members.iter().map(|member| &*member.client_id));
    let assigned_width =
        members.iter().map(|member| assignment(&member.partitions).len()).fold(20, usize::max);
    let target = |member: &MemberDescription| assignment(member.target.as_deref().unwrap_or_default());
    let target_width = members.iter().map(|member| target(member).len()).fold(20, usize::max);
    let is_mixed = members.windows(2).any(|pair| pair[0].is_classic != pair[1].is_classic);
    writeln!(out)?;
    let mut line = |cells: [&str; 6], more: [&str; 5]| {
        let [group, id, instance, host, client, count] = cells;
        write!(out, "{group:<group_width$} {id:<id_width$} ")?;
        if has_instances {
            write!(out, "{instance:<instance_width$} ")?;
        }
        write!(out, "{host:<host_width$} {client:<client_width$} {count:<15} ")?;
        if is_verbose {
            let [epoch, current, target_epoch, target, upgraded] = more;
            write!(out, "{epoch:<15} {current:<assigned_width$} {target_epoch:<15} {target:<target_width$}")?;
            if is_mixed {
                write!(out, " {upgraded}")?;
            }
        }
        writeln!(out)
    };
    let titles = ["GROUP", "CONSUMER-ID", "GROUP-INSTANCE-ID", "HOST", "CLIENT-ID", "#PARTITIONS"];
    let more = ["CURRENT-EPOCH", "CURRENT-ASSIGNMENT", "TARGET-EPOCH", "TARGET-ASSIGNMENT", "UPGRADED"];
    line(titles, more)?;
    for member in members {
        let (instance, count) = (instance(member), member.partitions.len().to_string());
        let cells = [group, &*member.id, &*instance, &*member.host, &*member.client_id, &*count];
        let (target_epoch, upgraded) =
            (format_optional(epochs.map(|it| it.target)), (!member.is_classic).to_string());
        line(
            cells,
            [
                &format_optional(member.epoch),
                &assignment(&member.partitions),
                &target_epoch,
                &target(member),
                &upgraded,
            ],
        )?;
    }
    Ok(())
}

fn print_state(
    group: &str,
    description: &GroupDescription,
    is_verbose: bool,
    out: &mut Out,
) -> Result<(), Failure> {
    let broker = &description.coordinator;
    let coordinator = format!("{}:{}  ({})", broker.host, broker.port, broker.id);
    let (group_width, width) = (widest([group].into_iter()), coordinator.chars().count().max(25));
    let assignor = if description.protocol.is_empty() { MISSING } else { &description.protocol };
    let mut line =
        |group: &str, coordinator: &str, assignor: &str, state: &str, epochs: [&str; 2], count: &str| {
            write!(out, "\n{group:<group_width$} {coordinator:<width$} {assignor:<20} ")?;
            if is_verbose {
                return write!(out, "{state:<20} {:<15} {:<25} {count}", epochs[0], epochs[1]);
            }
            write!(out, "{state:<20} {count}")
        };
    let epochs = ["GROUP-EPOCH", "TARGET-ASSIGNMENT-EPOCH"];
    line("GROUP", "COORDINATOR (ID)", "ASSIGNMENT-STRATEGY", "STATE", epochs, "#MEMBERS")?;
    let count = description.members.len().to_string();
    let (epoch, target) = description.epochs.map(|it| (it.group, it.target)).unzip();
    line(
        group,
        &coordinator,
        assignor,
        &description.state,
        [&format_optional(epoch), &format_optional(target)],
        &count,
    )?;
    Ok(writeln!(out)?)
}
