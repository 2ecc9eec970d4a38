//! Hangs the directory of a partition leader while no other fault is active. Leadership must move in time, and a producer must
//! continue during the hang. Afterwards all replicas must return, with all acknowledged records.

use std::time::Duration;

use milena_broker::inspect::Replica;
use milena_sim_runtime::{Random, task};
use tokio_util::sync::CancellationToken;

use super::{DRAIN_TIMEOUT, Nodes, TOPIC, end, eventually};
use crate::checks;
use crate::clients::{Client, IdempotentProducer};
use crate::counters::count;
use crate::disk::{Blocked, DATA, Hang, SECOND, partition_dir};
use crate::faults::Faults;
use crate::node::Node;

/// Time limit from the first blocked call to a new leader.
const FAILOVER_MAX: Duration = Duration::from_secs(8);
/// A lane that no other producer uses.
const LANE: u32 = 900;

pub(super) async fn run(nodes: &Nodes, client: &Client, faults: &mut Faults) {
    let client = Client { stop: CancellationToken::new(), ..client.clone() };
    let partition = (TOPIC.to_owned(), 0);
    let producer = IdempotentProducer::new(client.clone(), LANE, partition.clone());
    let running = task::spawn_on(milena_sim_runtime::add_host("last-producer"), producer.run());
    if let Err(problem) = fail_over(nodes, &client, faults).await {
        client
            .history
            .violated(format!("{partition:?}: {problem}: {}", checks::describe_problems(&nodes.borrow())));
    }
    nodes.borrow().iter().for_each(|node| node.injector.end_delays());
    if end(nodes, &client, vec![running], faults).await {
        checks::at_end(&nodes.borrow(), &client.history, &[partition]);
    }
}

async fn fail_over(nodes: &Nodes, client: &Client, faults: &mut Faults) -> Result<(), String> {
    let before = client.history.acknowledgements();
    let is_ready = || client.history.acknowledgements() > before && checks::is_healthy(&nodes.borrow());
    if !eventually(DRAIN_TIMEOUT, faults, is_ready).await {
        return Err("no record is acknowledged before the hang".to_owned());
    }
    let Some(id) = hang_leader(&nodes.borrow(), &mut Random::new(client.seed)) else { return Ok(()) };
    let injector = nodes.borrow()[id - 1].injector.clone();
    let has_moved = || nodes.borrow().iter().any(|node| node.id != id && is_leader(node));
    let is_late = || injector.blocked_at().is_some_and(|at| at.elapsed() > FAILOVER_MAX);
    if !eventually(DRAIN_TIMEOUT, faults, || has_moved() || is_late()).await || is_late() {
        return Err(format!(
            "no replica replaces node {id} within {FAILOVER_MAX:?} of its first blocked disk call"
        ));
    }
    let before = client.history.acknowledgements();
    if !eventually(DRAIN_TIMEOUT, faults, || client.history.acknowledgements() > before).await {
        return Err(format!("no record is acknowledged while the disk of node {id} hangs"));
    }
    count("stalled leaders replaced", 1);
    Ok(())
}

/// Returns the id of the leader, if its directory now hangs.
fn hang_leader(nodes: &[Node], random: &mut Random) -> Option<usize> {
    let leader = nodes.iter().find(|node| is_leader(node))?;
    let dir = if partition_dir(&leader.disk, TOPIC, 0).starts_with(DATA) { DATA } else { SECOND };
    // A quorum whose voters change may have no majority without this node.
    if dir == DATA && leader.shape.is_changing {
        return None;
    }
    let choices = if leader.shape.has_synced_writes { 3 } else { 2 };
    let calls = [Blocked::All, Blocked::Writes, Blocked::Syncs][random.below(choices) as usize];
    leader.injector.hang(Hang { dir, calls, after_calls: 0 });
    Some(leader.id)
}

fn is_leader(node: &Node) -> bool {
    let leads = |replica: &Replica| replica.is_leader && (&*replica.topic, replica.index.0) == (TOPIC, 0);
    node.probe().is_some_and(|probe| probe.replicas().iter().any(leads))
}
