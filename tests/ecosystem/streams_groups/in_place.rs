//! The application keeps running while three Apache Kafka nodes become Milena one by one, and Kafka again.

use std::process::Command;

use milena_tests::cluster::Quorum;
use milena_tests::java::{self, Release};
use milena_tests::{Flavor, TestCluster, paths};

use super::assignment::await_assignment;
use super::{COORDINATOR_SETTINGS, await_commits, await_running_tasks, configure_group};
use crate::word_count::{BROKER_SETTINGS, BROKERS, Fixture, GROUP, is_healthy};

const RELEASE: Release = Release::V4_4;
/// These only make Kafka cheaper to start.
pub(super) const KAFKA_SETTINGS: &[(&str, &str)] =
    &[("log.cleaner.dedupe.buffer.size", "2097152"), ("num.network.threads", "1"), ("num.io.threads", "4")];
/// An instance rejoins after a transaction timeout, which raises the group epoch. Streams' default is only 10 s.
const INSTANCE_SETTINGS: &[&str] = &["group.protocol=streams", "producer.transaction.timeout.ms=60000"];

/// Instances 1 and 2 never restart.
#[test]
fn application_keeps_running_through_a_move_from_apache_kafka_and_back() {
    let settings = [BROKER_SETTINGS, COORDINATOR_SETTINGS, KAFKA_SETTINGS].concat();
    let mut cluster = TestCluster::prepare_kafka(RELEASE, Quorum::Dynamic, &settings).unwrap();
    cluster.start_all().unwrap();
    configure_group(&cluster, "streams.num.standby.replicas", "1");
    let mut fixture = Fixture::new(cluster);
    add_instances(&mut fixture, [1, 2]);

    roll(&mut fixture, Flavor::Milena);
    // Kafka must load the members, assignments and tombstones that Milena writes here.
    add_instances(&mut fixture, [3, 4]);
    fixture.stop_instance(4);
    await_running_tasks(&mut fixture);

    roll(&mut fixture, Flavor::Kafka);
    fixture.stop_instance(3);
    await_running_tasks(&mut fixture);
    fixture.finish();
}

fn add_instances(fixture: &mut Fixture, numbers: [u16; 2]) {
    for number in numbers {
        fixture.start_instance(number, INSTANCE_SETTINGS);
    }
    await_running_tasks(fixture);
}

/// Restarts all nodes as `flavor`, the active controller last. Members would rejoin a group that a coordinator failed to load, so
/// the group epoch must stay the same.
fn roll(fixture: &mut Fixture, flavor: Flavor) {
    let (group_epoch, controller) = (await_assignment(fixture), fixture.cluster.controller(&[]));
    for id in (1..=BROKERS).filter(|id| *id != controller).chain([controller]) {
        eprintln!("node {id} becomes {flavor:?}");
        migrate_check(fixture, id, flavor);
        fixture.await_open_transaction();
        fixture.cluster.stop(id);
        fixture.cluster.set_flavor(id, flavor);
        fixture.cluster.launch(id).unwrap();
        fixture.feed_until(&format!("full ISRs after the restart of node {id}"), is_healthy);
        await_commits(fixture);
        assert_eq!(
            await_assignment(fixture),
            group_epoch,
            "the group epoch after node {id} became {flavor:?}"
        );
    }
}

/// Repeats the check while it has blockers or cannot describe a group, because a replica can lag and a coordinator can be loading.
fn migrate_check(fixture: &mut Fixture, id: i32, flavor: Flavor) {
    let target = if flavor == Flavor::Kafka { "kafka" } else { "milena" };
    let findings = fixture.feed_until_ok("`migrate check` without blockers", |it| {
        let mut command = Command::new(paths::binary("milena"));
        command.args(["migrate", "check", "--to", target, "--bootstrap-server"]).arg(it.cluster.bootstrap());
        command.arg("--config").arg(it.cluster.node(id).dir().join("server.properties"));
        let findings = java::run(command, "")?;
        anyhow::ensure!(!findings.contains("not-checked: limits of group"), "{findings}");
        Ok(findings)
    });
    assert!(findings.contains("point-of-no-return"), "{findings}");
    assert!(
        !findings.contains(&format!("group {GROUP}")) && !findings.contains("group.streams."),
        "{findings}"
    );
}
