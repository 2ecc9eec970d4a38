//! Checks the coordinator's assignment, and compares it with the reports that the instances of `WordCount.java` print.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use milena_protocol::messages::StreamsGroupDescribeRequest;
use milena_protocol::messages::streams_group_describe::{DescribedGroup, Member, TaskIds};
use milena_tests::{Flavor, Node, Process, TestCluster};

use crate::word_count::{Fixture, GROUP, PARTITIONS, REPARTITION};

/// The input topic of each subtopology.
pub(super) const INPUT_TOPICS: [&str; 2] = ["text", REPARTITION];
const STATELESS: usize = 0;
const STATEFUL: usize = 1;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Task {
    subtopology: usize,
    partition: i32,
}

/// Returns the coordinator's implementation and its description of the group. Panics if a task has two active owners.
pub(super) fn describe(cluster: &TestCluster) -> anyhow::Result<(Flavor, DescribedGroup)> {
    let request = StreamsGroupDescribeRequest { group_ids: vec![GROUP.into()], ..Default::default() };
    let describe_at = |node: &Node| {
        let group = node.send(0, &request).ok()?.groups.pop().filter(|group| group.error_code == 0)?;
        Some((node.flavor(), group))
    };
    let (flavor, group) =
        cluster.nodes().iter().find_map(describe_at).context("no broker describes the group")?;
    let active = sorted(group.members.iter().flat_map(|member| &member.assignment.active_tasks));
    assert!(active.windows(2).all(|pair| pair[0] != pair[1]), "a task has two active owners: {group:?}");
    Ok((flavor, group))
}

/// Waits until the group is stable, has one member for each instance, and all instances run their tasks. Returns the group epoch.
pub(super) fn await_assignment(fixture: &mut Fixture) -> i32 {
    fixture.feed_until_ok("a complete assignment", |it| {
        let (coordinator, group) = describe(&it.cluster)?;
        let mut ports: Vec<_> = group.members.iter().map(port).collect();
        ports.sort_unstable();
        ensure!(ports.iter().eq(it.instances.keys()), "the members are the instances {ports:?}");
        check_tasks(&group).with_context(|| format!("{group:?}"))?;
        for member in &group.members {
            let (mut expected, mut reported) =
                (task_entries(member), last_report(&it.instances[&port(member)]));
            match coordinator {
                Flavor::Milena => expected.extend(group.members.iter().flat_map(endpoint_entries)),
                // Kafka does not raise the endpoint epoch for every change, so members can have outdated endpoints.
                Flavor::Kafka => reported.retain(|entry| !entry.contains('@')),
            }
            ensure!(reported == expected, "instance {} reports {reported:?}, not {expected:?}", port(member));
        }
        Ok(group.group_epoch)
    })
}

fn check_tasks(group: &DescribedGroup) -> anyhow::Result<()> {
    let assignments = || group.members.iter().map(|member| &member.assignment);
    ensure!(&*group.group_state == "Stable", "the group is not stable");
    let active = sorted(assignments().flat_map(|it| &it.active_tasks));
    ensure!(active == all_tasks(&[STATELESS, STATEFUL]), "the active tasks are {active:?}");
    let standby = sorted(assignments().flat_map(|it| &it.standby_tasks));
    let expected = if group.members.len() > 1 { all_tasks(&[STATEFUL]) } else { Vec::new() };
    ensure!(standby == expected, "the standby tasks are {standby:?}");
    for assignment in assignments() {
        let (active, standby) = (sorted(&assignment.active_tasks), sorted(&assignment.standby_tasks));
        ensure!(!active.is_empty(), "a member has no active task");
        ensure!(!standby.iter().any(|task| active.contains(task)), "a member has a task in both roles");
    }
    Ok(())
}

fn all_tasks(subtopologies: &[usize]) -> Vec<Task> {
    let tasks = |subtopology: usize| (0..PARTITIONS).map(move |partition| Task { subtopology, partition });
    subtopologies.iter().copied().flat_map(tasks).collect()
}

/// Lists the tasks in order, including duplicates.
fn sorted<'a>(lists: impl IntoIterator<Item = &'a TaskIds>) -> Vec<Task> {
    let mut tasks = Vec::new();
    for list in lists {
        let subtopology: usize = list.subtopology_id.parse().unwrap();
        tasks.extend(list.partitions.iter().map(|&partition| Task { subtopology, partition }));
    }
    tasks.sort_unstable();
    tasks
}

fn port(member: &Member) -> u16 {
    member.user_endpoint.as_ref().expect("every instance has an endpoint").port
}

fn last_report(instance: &Process) -> BTreeSet<String> {
    let lines = instance.lines();
    let report = lines.iter().rev().find_map(|line| line.strip_prefix("report:")).unwrap_or_default();
    report.split_whitespace().map(str::to_owned).collect()
}

fn task_entries(member: &Member) -> BTreeSet<String> {
    roles(member).map(|(role, task)| format!("{role}={}_{}", task.subtopology, task.partition)).collect()
}

fn endpoint_entries(member: &Member) -> BTreeSet<String> {
    let port = port(member);
    roles(member)
        .map(|(role, task)| format!("{role}@{port}={}-{}", INPUT_TOPICS[task.subtopology], task.partition))
        .collect()
}

fn roles(member: &Member) -> impl Iterator<Item = (&'static str, Task)> {
    let active = sorted(&member.assignment.active_tasks).into_iter().map(|task| ("active", task));
    active.chain(sorted(&member.assignment.standby_tasks).into_iter().map(|task| ("standby", task)))
}
