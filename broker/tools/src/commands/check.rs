//! `milena check`: makes brokers read their logs, waits for the repairs, and lists the damage.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milena_core::check_logs::{CheckLogsRequest, CheckLogsResponse, ReplicaDamage};
use milena_protocol::{ErrorCode, NodeId};

use super::confirm::ConfirmArgs;
use super::table::{Format, Table};
use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// Check only this topic
    #[arg(long)]
    topic: Option<String>,
    /// Check only the replicas on this broker
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    /// Give up the offsets of the topic that have no usable copy, so that consumers can pass them
    #[arg(long, requires = "topic")]
    accept_loss: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// The last response of each broker, or the reason why its check has failed.
type States = BTreeMap<NodeId, Result<CheckLogsResponse, Failure>>;

pub(super) async fn run(
    cluster: &Cluster,
    arguments: Arguments,
    format: Format,
    out: &mut Out,
) -> Result<(), Failure> {
    let status = CheckLogsRequest { topic: arguments.topic.clone().map(Into::into), ..Default::default() };
    let mut states = States::new();
    for node in brokers(cluster, &arguments).await? {
        states.insert(
            node,
            send(cluster, node, &CheckLogsRequest { begins_check: true, ..status.clone() }).await,
        );
    }
    let before: Vec<_> = states.values().flatten().flat_map(|it| it.repaired.clone()).collect();
    wait(cluster, &status, &mut states).await;
    let damaged = states.values().flatten().flat_map(|it| &it.damaged);
    let losses: BTreeSet<_> = damaged
        .filter_map(|it| Some(format!("offsets {} of {}-{}", it.lost_text()?, it.topic, it.partition)))
        .collect();
    if arguments.accept_loss
        && !losses.is_empty()
        && arguments.confirm.confirm(&format!("give up {}", Vec::from_iter(losses).join(" and ")))?
    {
        for (node, state) in &mut states {
            if let Ok(last) = state {
                *state = send(
                    cluster,
                    *node,
                    &CheckLogsRequest { accepted_losses: last.damaged.clone(), ..status.clone() },
                )
                .await;
            }
        }
        wait(cluster, &status, &mut states).await;
    }
    report(&before, states, format, out)
}

async fn brokers(cluster: &Cluster, arguments: &Arguments) -> Result<BTreeSet<NodeId>, Failure> {
    // The replicas also name the brokers that are down.
    let topics = cluster.retry(async || match &arguments.topic {
        Some(topic) => cluster.admin.describe_topics(std::slice::from_ref(topic)).await,
        None => cluster.admin.list_topics().await,
    });
    let mut nodes = BTreeSet::new();
    for (name, topic) in topics.await? {
        let topic = topic.map_err(|it| Failure::Failed(format!("{name}: {}", Failure::from(it).message())));
        nodes.extend(topic?.partitions.into_iter().flat_map(|it| it.replicas));
    }
    if arguments.topic.is_none() {
        nodes.extend(
            cluster
                .retry(async || cluster.admin.describe_cluster().await)
                .await?
                .brokers
                .iter()
                .map(|it| it.id),
        );
    }
    match arguments.broker.map(NodeId) {
        Some(node) if nodes.contains(&node) => Ok([node].into()),
        Some(node) => Err(Failure::Failed(format!("broker {node} has no such replicas"))),
        None => Ok(nodes),
    }
}

async fn send(
    cluster: &Cluster,
    node: NodeId,
    request: &CheckLogsRequest,
) -> Result<CheckLogsResponse, Failure> {
    let response = cluster.admin.broker(node).await?.send(request).await?;
    match ErrorCode::from(response.error_code) {
        ErrorCode::None => Ok(response),
        code => Err(Failure::Failed(code.to_string())),
    }
}

/// Waits until all logs are read, and each repair has ended or keeps failing.
async fn wait(cluster: &Cluster, status: &CheckLogsRequest, states: &mut States) {
    let mut shown = (0, 0, 0);
    loop {
        let running = || states.values().flatten();
        let (logs, mebibytes) = (
            running().map(|it| it.pending_logs).sum(),
            running().map(|it| it.pending_bytes >> 20).sum::<i64>(),
        );
        let repairs = running().flat_map(|it| &it.damaged).filter(|it| it.error.is_none()).count();
        if (logs, repairs) == (0_i64, 0) {
            return;
        }
        if std::mem::replace(&mut shown, (logs, mebibytes, repairs)) != shown {
            eprintln!("Logs to read: {logs} ({mebibytes} MiB). Repairs in progress: {repairs}.");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        for (node, state) in states.iter_mut() {
            let Ok(last) = state else { continue };
            *state = match send(cluster, *node, status).await {
                Ok(it) if it.broker_epoch != last.broker_epoch => {
                    Err(Failure::Failed("it has restarted".to_owned()))
                }
                response => response,
            };
        }
    }
}

fn report(
    earlier_repairs: &[ReplicaDamage],
    states: States,
    format: Format,
    out: &mut Out,
) -> Result<(), Failure> {
    let (mut table, mut problems) =
        (Table::new(["broker", "topic", "partition", "state", "lost", "reason"]), Vec::new());
    for (node, state) in states {
        let Ok(mut state) = state
            .map_err(|error| problems.push(format!("broker {node} was not checked: {}", error.message())))
        else {
            continue;
        };
        state.repaired.retain(|it| !earlier_repairs.contains(it));
        for ReplicaDamage { topic, partition, reason, error, .. } in
            state.damaged.iter().chain(&state.unavailable)
        {
            problems
                .push(format!("{topic}-{partition} on broker {node}: {}", error.as_ref().unwrap_or(reason)));
        }
        for (name, replicas) in
            [("repaired", state.repaired), ("damaged", state.damaged), ("unavailable", state.unavailable)]
        {
            for it in replicas {
                table.row([
                    node.0.into(),
                    it.topic.to_string().into(),
                    it.partition.0.into(),
                    name.into(),
                    it.lost_text().into(),
                    it.reason.to_string().into(),
                ]);
            }
        }
    }
    table.print(format, out)?;
    if !problems.is_empty() {
        return Err(Failure::Failed(problems.join("\n")));
    }
    eprintln!("No damage remains. Records that are only in a bucket were not read.");
    Ok(())
}
