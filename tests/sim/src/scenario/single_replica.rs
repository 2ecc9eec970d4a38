//! Cuts the power of the only replica of a partition while a producer writes to it, and while no other fault is active. With
//! default settings, no acknowledged record may be lost.

use std::time::Duration;

use milena_client::admin::NewTopic;
use milena_sim_runtime::task;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{DRAIN_TIMEOUT, Nodes, end, eventually};
use crate::checks;
use crate::clients::{Client, IdempotentProducer};
use crate::counters::count;
use crate::faults::Faults;
use crate::node::Node;

const TOPIC: &str = "alone";
/// A lane that no other producer uses.
const LANE: u32 = 901;

pub(super) async fn run(nodes: &Nodes, client: &Client, faults: &mut Faults) {
    let client = Client { stop: CancellationToken::new(), ..client.clone() };
    let partition = (TOPIC.to_owned(), 0);
    let before = client.history.acknowledgements();
    let running = task::spawn_on(milena_sim_runtime::add_host("single-producer"), produce(client.clone()));
    let is_ready = || client.history.acknowledgements() > before && checks::is_healthy(&nodes.borrow());
    let is_ready = eventually(DRAIN_TIMEOUT, faults, is_ready).await;
    let leader = nodes.borrow().iter().position(has_replica);
    match leader.filter(|_| is_ready) {
        Some(at) => faults.lose_power_during_hang(&[at]).await,
        None => client.history.violated(format!("{partition:?}: no record is acknowledged")),
    }
    count("single replicas without power", 1);
    faults.heal().await;
    if end(nodes, &client, vec![running], faults).await {
        checks::at_end(&nodes.borrow(), &client.history, &[partition]);
    }
}

async fn produce(client: Client) {
    let topic = [NewTopic {
        name: TOPIC.to_owned(),
        partitions: Some(1),
        replication_factor: Some(1),
        configs: [("min.insync.replicas".to_owned(), "1".to_owned())].into(),
    }];
    let (admin, names) = (client.admin("creator"), [TOPIC.to_owned()]);
    while !admin.describe_topics(&names).await.is_ok_and(|found| found.get(TOPIC).is_some_and(Result::is_ok))
    {
        admin.create_topics(&topic, false).await.ok();
        sleep(Duration::from_millis(200)).await;
    }
    IdempotentProducer::new(client, LANE, (TOPIC.to_owned(), 0)).run().await;
}

fn has_replica(node: &Node) -> bool {
    node.probe().is_some_and(|probe| probe.replicas().iter().any(|replica| &*replica.topic == TOPIC))
}
