//! The application moves from Apache Kafka to three Milena brokers with a mirror, by the steps of the manual.

use std::process::Command;

use milena_tests::cluster::Quorum;
use milena_tests::java::{self, Release};
use milena_tests::{TestCluster, paths};

use super::in_place::KAFKA_SETTINGS;
use super::{COORDINATOR_SETTINGS, await_commits};
use crate::word_count::{BROKER_SETTINGS, CLASSIC_PROTOCOL, Fixture};

#[test]
fn application_moves_from_apache_kafka_with_a_mirror_and_counts_exactly() {
    let settings =
        [BROKER_SETTINGS, COORDINATOR_SETTINGS, KAFKA_SETTINGS, &[("default.replication.factor", "3")]]
            .concat();
    let mut source = TestCluster::prepare_kafka(Release::V4_4, Quorum::Dynamic, &settings).unwrap();
    source.start_all().unwrap();
    let (mut fixture, target) = (Fixture::new(source), TestCluster::start(3, &settings).unwrap());
    let mirror = |arguments: &[&str]| {
        let mut command = Command::new(paths::binary("milena"));
        command.arg("mirror").args(arguments).args(["old", "-b", &target.bootstrap()]);
        java::run(command, "").unwrap();
    };
    fixture.start_instance(1, CLASSIC_PROTOCOL);
    await_commits(&mut fixture);
    mirror(&["create", "--source", &fixture.cluster.bootstrap()]);
    await_commits(&mut fixture);
    fixture.await_open_transaction();
    fixture.stop_instance(1);
    fixture.feed_until("input that only the new cluster counts", |_| true);
    mirror(&["promote"]);

    // The new instance restores its state from the copied changelog.
    fixture.cluster = target;
    fixture.start_instance(2, CLASSIC_PROTOCOL);
    await_commits(&mut fixture);
    fixture.finish();
}
