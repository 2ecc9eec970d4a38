//! Tests clients outside the pod network, which reach each broker through its load balancer or a node port. The test assigns the
//! load balancer addresses, as a cloud provider would.

use std::time::Duration;

use anyhow::Result;

use crate::fixture::{CLUSTER, Fixture, LIMIT};
use crate::kubernetes::eventually;
use crate::load::under_load;
use crate::replicated::roll;

const TOPIC: &str = "orders";
/// Prefix of IP addresses that are unused in the test cluster.
const ADDRESSES: &str = "10.99.1.10";

#[test]
fn external_clients_keep_working_during_a_roll() -> Result<()> {
    Fixture::without_client("outside")?.check(|fixture| {
        fixture.start_client_on_node()?;
        let spec =
            "brokers: 3, deleteClaims: true, listeners: [{name: outer, port: 9094, type: LoadBalancer}]";
        fixture.apply_cluster_with(spec)?;
        for id in 0..3 {
            let status =
                format!(r#"{{"status":{{"loadBalancer":{{"ingress":[{{"ip":"{ADDRESSES}{id}"}}]}}}}}}"#);
            let service = format!("service/demo-broker-{id}-outer");
            let patch = ["patch", &service, "--subresource=status", "--type=merge", "--patch", &status];
            eventually(Duration::from_secs(30), &format!("{service} has its address"), || {
                fixture.namespace.kubectl(&patch).map(Some)
            })?;
        }
        through_a_roll(fixture, spec)
    })
}

#[test]
fn clients_reach_brokers_at_ports_of_their_nodes() -> Result<()> {
    Fixture::without_client("ports")?.check(|fixture| {
        fixture.start_client_on_node()?;
        let spec = "brokers: 3, deleteClaims: true, listeners: [{name: outer, port: 9094, type: NodePort}]";
        fixture.apply_cluster_with(spec)?;
        through_a_roll(fixture, spec)
    })
}

/// Connects to the bootstrap servers in the status, and checks that no client fails while all brokers restart.
fn through_a_roll(fixture: &Fixture, spec: &str) -> Result<()> {
    fixture.namespace.wait(CLUSTER, "Ready", LIMIT)?;
    fixture.topic(TOPIC, 6)?;
    let kafka = fixture.kafka()?;
    under_load(&kafka, TOPIC, || roll(fixture, &format!("{spec}, config: {{num.partitions: 2}}")))
}
