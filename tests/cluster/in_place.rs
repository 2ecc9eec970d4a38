//! Three Apache Kafka nodes become Milena one by one and Kafka again, on the same properties and directories, under load.
//!
//! With `MILENA_IN_PLACE_BENCH`, each test instead compares the clients' gaps with those of a rolling restart of Kafka.

use std::collections::BTreeMap;

use milena_protocol::messages::ApiVersionsRequest;
use milena_tests::cluster::Quorum;
use milena_tests::java::Release;
use milena_tests::{Flavor, Node, TestCluster, eventually};

use self::driver::{Driver, NODES, Stop};
use self::resources::Resources;
use crate::TIMEOUT;
use crate::retried::retry;
use crate::tools::snapshot;

pub(crate) mod driver;
pub(crate) mod history;
pub(crate) mod load;
pub(crate) mod resources;

struct Scenario {
    release: Release,
    /// The `metadata.version` with which the release formats a node.
    level: i16,
    quorum: Quorum,
    stop: Stop,
    /// Whether two nodes move to Milena and back before the whole cluster does.
    turns_half_way: bool,
}

#[test]
fn moves_apache_kafka_3_9_with_static_voters() {
    run(&Scenario {
        release: Release::V3_9,
        level: 21,
        quorum: Quorum::Static,
        stop: Stop::Terminate,
        turns_half_way: false,
    });
}

#[test]
fn moves_apache_kafka_4_1_with_dynamic_voters_and_sigkill() {
    run(&Scenario {
        release: Release::V4_1,
        level: 27,
        quorum: Quorum::Dynamic,
        stop: Stop::Kill,
        turns_half_way: false,
    });
}

#[test]
fn moves_apache_kafka_4_4_after_a_turn_half_way() {
    run(&Scenario {
        release: Release::V4_4,
        level: 33,
        quorum: Quorum::Dynamic,
        stop: Stop::Terminate,
        turns_half_way: true,
    });
}

fn run(scenario: &Scenario) {
    let mut driver = Driver::start(scenario.release, scenario.quorum);
    match std::env::var_os("MILENA_IN_PLACE_BENCH") {
        Some(_) => compare_gaps(&mut driver, scenario),
        None => move_and_return(&mut driver, scenario),
    }
    driver.finish();
}

fn move_and_return(driver: &mut Driver, scenario: &Scenario) {
    let levels = feature_levels(driver.cluster.node(1));
    assert_eq!(levels["metadata.version"], scenario.level);
    assert_eq!(levels.contains_key("kraft.version"), scenario.quorum == Quorum::Dynamic, "{levels:?}");
    let from_kafka = Resources::create(&driver.cluster, &driver.scram_addresses, "from-kafka");
    let roll = |driver: &mut Driver, nodes: &[i32], flavor: Flavor| {
        driver.roll(nodes, flavor, scenario.stop);
        for node in driver.cluster.nodes() {
            assert_eq!(feature_levels(node), levels, "node {} ({:?})", node.id(), node.flavor());
        }
        from_kafka.check(&driver.cluster, &driver.scram_addresses);
    };
    if scenario.turns_half_way {
        // The active controller is one of the two, so that a mixed quorum elects a leader.
        let controller = driver.cluster.controller(&[]);
        let majority = [controller, controller % 3 + 1];
        roll(driver, &majority, Flavor::Milena);
        roll(driver, &majority, Flavor::Kafka);
    }

    roll(driver, &NODES, Flavor::Milena);
    from_kafka.commit_transaction(&driver.cluster);
    let from_milena = Resources::create(&driver.cluster, &driver.scram_addresses, "from-milena");
    await_snapshots(&driver.cluster);

    roll(driver, &NODES, Flavor::Kafka);
    from_milena.check(&driver.cluster, &driver.scram_addresses);
    from_milena.commit_transaction(&driver.cluster);
}

#[allow(clippy::print_stdout, reason = "the table is the result of the benchmark")]
fn compare_gaps(driver: &mut Driver, scenario: &Scenario) {
    let passes = [
        ("Kafka's rolling restart", Flavor::Kafka),
        ("move to Milena", Flavor::Milena),
        ("return to Kafka", Flavor::Kafka),
    ];
    let gaps = passes.map(|(name, flavor)| (name, driver.roll(&NODES, flavor, Stop::Terminate)));
    println!("\nKafka {:?}, metadata.version {}: longest client gap", scenario.release, scenario.level);
    for (name, gap) in &gaps {
        let ratio = gap.length_ms as f64 / gaps[0].1.length_ms as f64;
        println!("  {name:<24} {:>6} ms {ratio:>6.2}x  {}", gap.length_ms, gap.series);
    }
}

/// Returns the finalized levels above 0.
pub(crate) fn feature_levels(node: &Node) -> BTreeMap<String, i16> {
    let request = ApiVersionsRequest {
        client_software_name: "harness".into(),
        client_software_version: "1".into(),
        ..Default::default()
    };
    let features = node.send(4, &request).unwrap().finalized_features.into_iter();
    let levels = features.map(|feature| (feature.name.to_string(), feature.max_version_level));
    levels.filter(|(_, level)| *level > 0).collect()
}

/// Waits until every node has a snapshot of all metadata so far. Kafka loads the newest snapshot when it starts.
fn await_snapshots(cluster: &TestCluster) {
    let end =
        retry("describe the quorum", async || Ok(cluster.admin().describe_quorum().await?.high_watermark));
    for node in cluster.nodes() {
        eventually(&format!("a snapshot up to offset {end} on node {}", node.id()), TIMEOUT, || {
            let offset: i64 = snapshot(node)?.file_name()?.to_str()?.split('-').next()?.parse().ok()?;
            (offset >= end).then_some(())
        });
    }
}
