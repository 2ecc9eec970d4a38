//! What the cluster cannot decide from what is left: a partition whose replicas in sync are all gone, and an election in which
//! a controller without its log has a vote.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use milena_protocol::messages::ElectLeadersRequest;
use milena_protocol::messages::elect_leaders::TopicPartitions;
use milena_tests::{Flavor, Node, TestCluster, eventually, within};

use crate::PATIENCE;
use crate::cases::{Folder, Way};
use crate::damage::Damage;
use crate::fixture::{Scene, partitions, topics};

/// The type of an election that takes any replica.
const UNCLEAN: i8 = 1;
/// The partition of a topic that only two of three brokers have heard of.
const LATE: (&str, i32) = ("late", 0);
/// How long two voters may try to elect a controller that must not be.
const TEMPTATION: Duration = Duration::from_secs(3);

/// The topics whose replica a broker has in the folder of records alone.
fn in_folder_of_records(node: &Node) -> BTreeSet<String> {
    let folder = node.folder().join(Folder::OfRecords.name());
    topics().into_iter().filter(|topic| folder.join(format!("{topic}-0")).exists()).collect()
}

/// The topics that have no leader, once every broker says so of the same.
fn leaderless(cluster: &TestCluster) -> BTreeSet<String> {
    let of = |node: &Node| {
        let standings = partitions(node).ok().filter(|all| all.len() == topics().len())?.into_iter();
        let leaderless = standings.filter(|standing| standing.leader < 0).map(|standing| standing.topic);
        Some(leaderless.collect::<BTreeSet<_>>())
    };
    eventually("the same leaders at every broker", PATIENCE, || {
        let first = of(cluster.node(1))?;
        cluster.nodes().iter().all(|node| of(node).as_ref() == Some(&first)).then_some(first)
    })
}

#[test]
fn partition_without_a_replica_in_sync_is_offline_until_somebody_decides() {
    let loss = (Folder::OfRecords, Way::Replaced);
    let mut scene = Scene::start(Flavor::wanted(), false, loss);
    scene.write();
    scene.await_in_sync();
    let old = scene.acknowledged.clone();
    scene.cluster.stop(3);
    scene.write();
    let lost = &in_folder_of_records(scene.cluster.node(1)) & &in_folder_of_records(scene.cluster.node(2));
    assert!(!lost.is_empty() && lost.len() < topics().len(), "{lost:?}");
    scene.cluster.kill_all();
    for node in [1, 2] {
        Damage::new(&scene.cluster, node, loss).inflict(&mut scene.cluster);
    }
    scene.cluster.launch_all().unwrap();
    scene.cluster.await_all();
    eventually("a leader wherever a replica in sync is left", PATIENCE, || {
        (leaderless(&scene.cluster) == lost).then_some(())
    });
    for topic in &lost {
        let refused = scene.cluster.node(3).append((topic, 0), &["refused".to_owned()]).unwrap();
        assert!(refused.is_err(), "{topic} has no leader");
    }

    let topic_partitions =
        lost.iter().map(|topic| TopicPartitions { topic: topic.as_str().into(), partitions: vec![0] });
    let topic_partitions = Some(topic_partitions.collect());
    let request = ElectLeadersRequest { election_type: UNCLEAN, topic_partitions, timeout_ms: 30_000 };
    let answer = scene.cluster.node(1).ask(2, &request).unwrap();
    let results = answer.replica_election_results.iter().flat_map(|topic| &topic.partition_result);
    assert!(results.into_iter().all(|result| result.error_code == 0), "{answer:?}");
    scene.await_in_sync();
    // The replica that was behind has the older records, and the others have none.
    for topic in &lost {
        let left = scene.cluster.leader((topic, 0)).unwrap().read((topic, 0)).unwrap().unwrap();
        let left: Vec<_> = left.into_iter().map(|record| (record.offset, record.value.unwrap())).collect();
        let old = old.iter().filter(|(of, ..)| of == topic);
        assert_eq!(
            left,
            old.map(|(_, offset, value)| (*offset, value.clone())).collect::<Vec<_>>(),
            "{topic}"
        );
    }
    scene.write();
}

/// Broker 1 loses its metadata log, and can vote with broker 2 alone, which has missed a topic.
fn lose_a_vote(way: Way) {
    let loss = (Folder::WithMetadata, way);
    let mut scene = Scene::start(Flavor::wanted(), false, loss);
    scene.await_in_sync();
    let damage = Damage::new(&scene.cluster, 1, loss);
    damage.prepare();
    if damage.is_temporary() {
        // The loss comes when the volume is back: it lacks what the broker has acknowledged without it.
        scene.cluster.stop(1);
        damage.inflict(&mut scene.cluster);
        scene.cluster.format(1).unwrap();
        scene.cluster.restart(1).unwrap();
        scene.await_in_sync();
    }
    scene.cluster.kill(2);
    scene.create([(LATE.0.to_owned(), [1, 3, 2])]);
    let values: Vec<_> = (0..10).map(|number| number.to_string()).collect();
    assert_eq!(scene.cluster.append(LATE, &values), 0);
    scene.cluster.kill_all();
    match damage.is_temporary() {
        true => damage.undo(),
        false => damage.inflict(&mut scene.cluster),
    }
    scene.cluster.format(1).unwrap();
    scene.cluster.launch(1).unwrap();
    scene.cluster.launch(2).unwrap();
    within(TEMPTATION, || scene.cluster.nodes()[..2].iter().any(Node::is_active_controller).then_some(()));
    scene.cluster.launch(3).unwrap();
    let read = eventually(&format!("the topic that broker 2 has missed, {way:?}"), PATIENCE, || {
        scene.cluster.leader(LATE)?.read(LATE).ok()?.ok()
    });
    assert_eq!(read.into_iter().filter_map(|record| record.value).collect::<Vec<_>>(), values, "{way:?}");
}

#[test]
fn voter_that_lost_its_log_helps_nobody_to_forget_metadata() {
    thread::scope(|scope| {
        for way in
            [Way::TakenOut, Way::Replaced, Way::NotMounted, Way::WithoutLogs, Way::Restored, Way::RolledBack]
        {
            scope.spawn(move || lose_a_vote(way));
        }
    });
}
