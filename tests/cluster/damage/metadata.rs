//! Damage to the metadata log.

use super::*;

/// Damages the first batch, which is a leader change.
fn damage_log(node: &Node) -> PathBuf {
    let path = node.dir().join(format!("data/__cluster_metadata-0/{:020}.log", 0));
    damage(&path, |_| 70);
    path
}

fn stray_count(node: &Node) -> usize {
    fs::read_dir(node.dir().join("data"))
        .unwrap()
        .filter(|it| it.as_ref().unwrap().file_name().to_string_lossy().ends_with("-stray"))
        .count()
}

#[test]
fn node_with_a_damaged_log_copies_it_from_the_others() {
    let mut cluster = stopped(3);
    damage_log(cluster.node(1));
    cluster.start_all().unwrap();
    assert_reads(&cluster, 0..END);
    assert_eq!(cluster.nodes().iter().map(stray_count).collect::<Vec<_>>(), [1, 0, 0]);
}

#[test]
fn nodes_keep_their_logs_if_all_are_damaged() {
    let mut cluster = stopped(2);
    let paths: Vec<_> = cluster.nodes().iter().map(damage_log).collect();
    let contents = || paths.iter().map(|it| fs::read(it).unwrap()).collect::<Vec<_>>();
    let before = contents();
    cluster.launch_all().unwrap();
    eventually("the errors", TIMEOUT, || {
        cluster
            .nodes()
            .iter()
            .all(|node| node.lines().iter().any(|it| it.contains("no running controller has its records")))
            .then_some(())
    });
    assert!(contents() == before);
}

#[test]
fn check_repairs_the_log_of_the_only_node_from_its_memory() {
    let mut cluster = stopped(1);
    cluster.start_all().unwrap();
    damage_log(cluster.node(1));
    let output = run(cluster.node(1), r#"milena check -b "$server""#, &[]).unwrap();
    assert!(output.contains("__cluster_metadata-0"), "{output}");
    cluster.kill_all();
    cluster.start_all().unwrap();
    assert_reads(&cluster, 0..END);
}

#[test]
fn empty_node_gets_a_snapshot_instead_of_the_damaged_records_of_the_leader() {
    let mut cluster = stopped(3);
    fs::remove_dir_all(cluster.node(3).dir().join("data/__cluster_metadata-0")).unwrap();
    [1, 2].into_iter().for_each(|id| cluster.launch(id).unwrap());
    [1, 2].into_iter().for_each(|id| cluster.await_brokers(id, &[1, 2]));
    [1, 2].into_iter().for_each(|id| _ = damage_log(cluster.node(id)));
    cluster.launch(3).unwrap();
    cluster.await_all();
    assert_reads(&cluster, 0..END);
}

fn metadata_segments(node: &Node) -> Vec<PathBuf> {
    let paths =
        fs::read_dir(node.dir().join("data/__cluster_metadata-0")).unwrap().map(|it| it.unwrap().path());
    Vec::from_iter(paths.filter(|it| it.extension().is_some_and(|it| it == "log")).collect::<BTreeSet<_>>())
}

#[test]
fn first_leader_after_a_start_sends_a_snapshot_instead_of_its_damaged_records() {
    let mut cluster =
        TestCluster::start(3, &[("metadata.log.max.record.bytes.between.snapshots", "1")]).unwrap();
    cluster.stop(3);
    for topic in ["a", "b", "c"] {
        let create = format!(r#"milena topic create {topic} --replicas 2 -b "$server""#);
        crate::recovery::await_output(cluster.node(1), &create, |_| Some(()));
    }
    [2, 1].into_iter().for_each(|id| cluster.stop(id));
    let latest = "ls data/__cluster_metadata-0 | grep 'checkpoint$' | grep ^0 | tail -1 | cut -d- -f1";
    let latest = run(cluster.node(1), latest, &[]).unwrap();
    for pair in metadata_segments(cluster.node(1)).windows(2) {
        if pair[1].file_stem().unwrap() <= latest.trim() {
            damage(&pair[0], |size| size - 2);
        }
    }
    [1, 3].into_iter().for_each(|id| cluster.launch(id).unwrap());
    cluster.await_brokers(3, &[1, 3]);
    append(&cluster, ("c", 0), 0..1);
}

#[test]
fn only_node_does_not_start_without_its_last_committed_batch() {
    let mut cluster = TestCluster::start(1, &[]).unwrap();
    create_topic(&cluster, PARTITION.0, &[]);
    cluster.kill_all();
    damage(&metadata_segments(cluster.node(1))[0], |size| size - 2);
    for removes_segment in [false, false, true] {
        if removes_segment {
            fs::remove_file(&metadata_segments(cluster.node(1))[0]).unwrap();
        }
        cluster.launch(1).unwrap();
        eventually("the error", TIMEOUT, || {
            cluster.node(1).lines().into_iter().find(|it| it.contains("lacks the committed offsets"))
        });
        eventually("the exit", TIMEOUT, || cluster.has_ended(1).then_some(()));
    }
}

#[test]
fn only_node_recovers_from_missing_segments_and_an_empty_quorum_state() {
    let mut cluster =
        TestCluster::start(1, &[("metadata.log.max.record.bytes.between.snapshots", "1")]).unwrap();
    ["a", "b", "c"].into_iter().for_each(|topic| create_topic(&cluster, topic, &[]));
    cluster.stop_all();
    fs::remove_file(&metadata_segments(cluster.node(1))[1]).unwrap();
    cluster.start_all().unwrap();
    let check = || run(cluster.node(1), r#"milena check -b "$server""#, &[]).unwrap();
    assert!(check().contains("__cluster_metadata-0"));
    fs::remove_file(metadata_segments(cluster.node(1)).last().unwrap()).unwrap();
    check();
    create_topic(&cluster, PARTITION.0, &[]);
    append(&cluster, PARTITION, 0..END);
    cluster.stop_all();
    fs::write(cluster.node(1).dir().join("data/__cluster_metadata-0/quorum-state"), []).unwrap();
    cluster.start_all().unwrap();
    assert_reads(&cluster, 0..END);
}
