//! Tests losses that the cluster cannot resolve from the remaining data: a partition that lost all its in-sync replicas, and an
//! election in which a voter has lost its log.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use milena_protocol::messages::ElectLeadersRequest;
use milena_protocol::messages::elect_leaders::TopicPartitions;
use milena_tests::{Flavor, Node, TestCluster, eventually, within};

use crate::TIMEOUT;
use crate::cases::{LogDir, Loss};
use crate::damage::Damage;
use crate::fixture::{Fixture, partitions, topics};

/// The election type for an unclean election.
const UNCLEAN: i8 = 1;
/// The partition of a topic that is created while one of the three brokers is down.
const LATE: (&str, i32) = ("late", 0);
/// How long two voters get to hold an election that must not succeed.
const ELECTION_WINDOW: Duration = Duration::from_secs(3);

/// Returns the topics whose replica on this broker is in the records-only directory.
fn topics_in_records_dir(node: &Node) -> BTreeSet<String> {
    let dir = node.dir().join(LogDir::RecordsOnly.name());
    topics().into_iter().filter(|topic| dir.join(format!("{topic}-0")).exists()).collect()
}

/// Returns the topics without a leader, once all brokers agree on them.
fn leaderless(cluster: &TestCluster) -> BTreeSet<String> {
    let leaderless_at = |node: &Node| {
        let states = partitions(node).ok().filter(|all| all.len() == topics().len())?.into_iter();
        let leaderless = states.filter(|state| state.leader < 0).map(|state| state.topic);
        Some(leaderless.collect::<BTreeSet<_>>())
    };
    eventually("the same leaders at every broker", TIMEOUT, || {
        let first = leaderless_at(cluster.node(1))?;
        cluster.nodes().iter().all(|node| leaderless_at(node).as_ref() == Some(&first)).then_some(first)
    })
}

#[test]
fn partition_without_an_in_sync_replica_is_offline_until_an_unclean_election() {
    let case = (LogDir::RecordsOnly, Loss::Replaced);
    let mut fixture = Fixture::start(Flavor::from_env(), false, case);
    fixture.write();
    fixture.await_in_sync();
    let old = fixture.acknowledged.clone();
    fixture.cluster.stop(3);
    fixture.write();
    let lost =
        &topics_in_records_dir(fixture.cluster.node(1)) & &topics_in_records_dir(fixture.cluster.node(2));
    assert!(!lost.is_empty() && lost.len() < topics().len(), "{lost:?}");
    fixture.cluster.kill_all();
    for node in [1, 2] {
        Damage::new(&fixture.cluster, node, case.0, case.1).inflict(&mut fixture.cluster);
    }
    fixture.cluster.start_all().unwrap();
    eventually("a leader wherever a replica in sync is left", TIMEOUT, || {
        (leaderless(&fixture.cluster) == lost).then_some(())
    });
    for topic in &lost {
        let rejected = fixture.cluster.node(3).append((topic, 0), &["refused".to_owned()]).unwrap();
        assert!(rejected.is_err(), "{topic} has no leader");
    }

    let topic_partitions =
        lost.iter().map(|topic| TopicPartitions { topic: topic.as_str().into(), partitions: vec![0] });
    let topic_partitions = Some(topic_partitions.collect());
    let request = ElectLeadersRequest { election_type: UNCLEAN, topic_partitions, timeout_ms: 30_000 };
    let response = fixture.cluster.node(1).send(2, &request).unwrap();
    let results = response.replica_election_results.iter().flat_map(|topic| &topic.partition_result);
    assert!(results.into_iter().all(|result| result.error_code == 0), "{response:?}");
    fixture.await_in_sync();
    // The replica that was behind has the older records, and the others have none.
    for topic in &lost {
        let left = fixture.cluster.leader((topic, 0)).unwrap().read((topic, 0)).unwrap().unwrap();
        let left: Vec<_> = left.into_iter().map(|record| (record.offset, record.value.unwrap())).collect();
        let old = old.iter().filter(|(name, ..)| name == topic);
        assert_eq!(
            left,
            old.map(|(_, offset, value)| (*offset, value.clone())).collect::<Vec<_>>(),
            "{topic}"
        );
    }
    fixture.write();
}

/// Broker 1 loses its metadata log. It can then form a majority only with broker 2, which has missed a topic.
fn lose_a_vote(kind: Loss) {
    let case = (LogDir::WithMetadata, kind);
    let mut fixture = Fixture::start(Flavor::from_env(), false, case);
    fixture.await_in_sync();
    let damage = Damage::new(&fixture.cluster, 1, case.0, case.1);
    damage.prepare();
    if damage.is_temporary() {
        // The loss happens when the volume returns, because it lacks what the broker acknowledged in the meantime.
        fixture.cluster.stop(1);
        damage.inflict(&mut fixture.cluster);
        fixture.cluster.format(1).unwrap();
        fixture.cluster.restart(1).unwrap();
        fixture.await_in_sync();
    }
    fixture.cluster.kill(2);
    fixture.create([(LATE.0.to_owned(), [1, 3, 2])]);
    let values: Vec<_> = (0..10).map(|number| number.to_string()).collect();
    assert_eq!(fixture.cluster.append(LATE, &values), 0);
    fixture.cluster.kill_all();
    match damage.is_temporary() {
        true => damage.undo(),
        false => damage.inflict(&mut fixture.cluster),
    }
    fixture.cluster.format(1).unwrap();
    fixture.cluster.launch(1).unwrap();
    fixture.cluster.launch(2).unwrap();
    within(ELECTION_WINDOW, || {
        fixture.cluster.nodes()[..2].iter().any(Node::is_active_controller).then_some(())
    });
    fixture.cluster.launch(3).unwrap();
    let read = eventually(&format!("the topic that broker 2 has missed, {kind:?}"), TIMEOUT, || {
        fixture.cluster.leader(LATE)?.read(LATE).ok()?.ok()
    });
    assert_eq!(read.into_iter().filter_map(|record| record.value).collect::<Vec<_>>(), values, "{kind:?}");
}

#[test]
fn voter_that_lost_its_log_does_not_cause_metadata_loss() {
    thread::scope(|scope| {
        for loss in [
            Loss::Unconfigured,
            Loss::Replaced,
            Loss::NotMounted,
            Loss::WithoutLogs,
            Loss::Restored,
            Loss::RolledBack,
        ] {
            scope.spawn(move || lose_a_vote(loss));
        }
    });
}
