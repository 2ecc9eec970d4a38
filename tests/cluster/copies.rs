//! An old copy overrides no newer data, and a copy of the current data causes no false alarm.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Context as _, ensure};
use milena_protocol::records::BatchBuilder;
use milena_tests::{Node, Role, TestCluster, eventually};

use crate::TIMEOUT;
use crate::backup::fixture::{self as backup, directory, produce_request};
use crate::damage::{remove_segment, segment};
use crate::histories::await_isr;
use crate::mirror::data::{append, await_committed, commit, create_topic, read};
use crate::recovery::{await_output, run};
use crate::retried::retry;
use crate::tiered::fixture::recent;
use crate::volumes::{CP, await_not_ready, put_back, save, wipe};

mod overwritten;
mod voters;

const PARTITION: (&str, i32) = ("orders", 0);
/// An index of this size is always full, so each append rolls a segment.
const COMPACTED: [(&str, &str); 4] = [
    ("segment.index.bytes", "12"),
    ("cleanup.policy", "compact"),
    ("delete.retention.ms", "0"),
    ("min.cleanable.dirty.ratio", "0"),
];
const REPLICATED: [(&str, &str); 4] = [
    ("default.replication.factor", "3"),
    ("offsets.topic.replication.factor", "3"),
    ("offsets.topic.num.partitions", "1"),
    ("log.retention.ms", "-1"),
];
const ELECT: &str = r#"kafka-leader-election --bootstrap-server "$server" --election-type unclean --topic orders --partition 0"#;
/// Commands that leave the current data in `data`.
const MOVES: [&str; 9] = [
    "mv data old; mkdir data; mv old/* old/.[!.]* data",
    "mv data old; mkdir data; mv old/* data",
    "mv data old; cp -a old data",
    "mv data old; cp -r old data",
    "tar -cf old data; rm -r data; tar -xf old",
    "mv data old; rsync -a old/ data/",
    "mv data old; rsync -aX old/ data/",
    r#"chown -R "$(id -u):$(id -g)" data"#,
    r#"chown -R "$(id -u):$(id -g)" data/*/"#,
];

fn produce(cluster: &TestCluster, key: &str, value: Option<&str>) {
    retry("produce", async || {
        let request = produce_request(PARTITION, BatchBuilder::default(), key, value);
        let response = cluster.leader(PARTITION).context("no leader")?.send(9, &request)?;
        ensure!(response.responses[0].partition_responses[0].error_code == 0, "{response:?}");
        Ok(())
    });
}

/// Returns the keys that have a value.
fn keys(cluster: &TestCluster) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for record in read(cluster, PARTITION) {
        let key = record.key.unwrap();
        _ = if record.value.is_some() { keys.insert(key) } else { keys.remove(&key) };
    }
    keys
}

fn has_text(node: &Node, text: &str) -> bool {
    let found = Command::new("grep")
        .args(["-rqs", "--include=*.log", text])
        .arg(node.dir().join("data/orders-0"))
        .status();
    found.unwrap().success()
}

fn shell(node: &Node, command: &str) {
    let status = Command::new("bash")
        .args(["-euc", &format!("{command}; rm -rf old")])
        .current_dir(node.dir())
        .status();
    assert!(status.unwrap().success(), "{command}");
}

fn warnings(node: &Node) -> Vec<String> {
    node.lines().into_iter().filter(|it| it.contains(" WARN ") || it.contains(" ERROR ")).collect()
}

fn start_brokers(settings: &[(&str, &str)]) -> TestCluster {
    let roles = [Role::Broker, Role::Broker, Role::Broker, Role::Controller];
    let mut cluster = TestCluster::prepare_dynamic(&roles, &[&REPLICATED, settings].concat()).unwrap();
    cluster.start_all().unwrap();
    cluster
}

fn end(cluster: &mut TestCluster, id: i32, is_killed: bool) {
    if is_killed { cluster.kill(id) } else { cluster.stop(id) }
}

/// Makes broker 3 the leader, once all replicas are in sync.
fn leave_third(cluster: &mut TestCluster) {
    await_isr(cluster, 3);
    [1, 2].into_iter().for_each(|id| cluster.stop(id));
}

#[test]
fn new_permissions_after_a_kill_during_compaction_are_no_restore() {
    let mut cluster = TestCluster::start(1, &[("log.cleaner.backoff.ms", "50")]).unwrap();
    create_topic(&cluster, PARTITION.0, &COMPACTED);
    produce(&cluster, "same", Some("replaced"));
    eventually("a compaction", TIMEOUT, || {
        produce(&cluster, "same", Some("value"));
        (!has_text(cluster.node(1), "replaced")).then_some(())
    });
    cluster.kill(1);
    let shown = run(cluster.node(1), r#"chmod g+w data/*/; milena recover --config "$config""#, &[]).unwrap();
    assert!(shown.contains("data: killed"), "{shown}");
}

#[test]
fn last_leader_from_an_old_copy_waits_for_the_longer_logs() {
    restore_last_leader("rsync -a --delete copy/ data/");
}

#[test]
fn old_copy_that_is_declared_current_waits_for_the_longer_logs() {
    restore_last_leader(r#"rsync -a --delete copy/ data/; milena recover current --config "$config" --yes"#);
}

#[test]
fn old_copy_beside_the_current_hidden_files_waits_for_the_longer_logs() {
    restore_last_leader("rm -r data/*; cp -a copy/* data");
    restore_last_leader("cp -a copy/* data");
}

#[test]
fn old_copy_of_one_log_waits_for_the_longer_logs() {
    restore_last_leader("rm -r data/orders-0; cp -a copy/orders-0 data");
}

fn restore_last_leader(command: &str) {
    let mut cluster = start_brokers(&[("min.insync.replicas", "1")]);
    create_topic(&cluster, PARTITION.0, &[]);
    append(&cluster, PARTITION, 0..10);
    commit(&cluster, 10);
    save(cluster.node(3));
    append(&cluster, PARTITION, 10..100);
    commit(&cluster, 100);
    leave_third(&mut cluster);
    cluster.stop(3);
    run(cluster.node(3), command, &[]).unwrap();
    cluster.restart(3).unwrap();
    eventually("a leader or a reason", TIMEOUT, || {
        let is_explained = warnings(cluster.node(3)).iter().any(|it| it.contains("kafka-leader-election"));
        (is_explained || cluster.leader(PARTITION).is_some()).then_some(())
    });
    cluster.start_all().unwrap();
    await_isr(&cluster, 3);
    assert_eq!(read(&cluster, PARTITION).len(), 100);
    await_committed(&cluster, 100);
}

#[test]
fn forced_election_takes_the_longest_log_and_followers_keep_what_they_truncate() {
    let mut cluster = start_brokers(&[("min.insync.replicas", "1")]);
    create_topic(&cluster, PARTITION.0, &[]);
    for id in 1..=3 {
        cluster.append(PARTITION, &[format!("written-before-{id}")]);
        cluster.stop(id);
    }
    [1, 2].into_iter().for_each(|id| cluster.restart(id).unwrap());
    await_output(cluster.node(1), ELECT, |_| cluster.leader(PARTITION));
    assert_eq!(read(&cluster, PARTITION).len(), 2);
    cluster.restart(3).unwrap();
    await_isr(&cluster, 3);
    run(cluster.node(3), "grep -q written-before-3 data/orders-0/*.truncated", &[]).unwrap();
    eventually("an error", TIMEOUT, || {
        warnings(cluster.node(3)).into_iter().find(|it| it.contains("truncated committed records"))
    });
}

/// Writes five keys in five segments, and restores a copy of the running node that has no seals and lacks one segment.
fn restore_without_a_segment(cluster: &mut TestCluster, id: i32, command: &str) {
    create_topic(cluster, PARTITION.0, &COMPACTED);
    (0..5).for_each(|key| produce(cluster, &key.to_string(), Some("value")));
    // The recovery point is then above the missing segment.
    cluster.stop(id);
    cluster.start_all().unwrap();
    cluster.kill(id);
    shell(cluster.node(id), command);
    remove_segment(&segment(cluster.node(id), 2));
    cluster.start_all().unwrap();
}

#[test]
fn copy_without_seals_gets_its_missing_segment() {
    for command in [MOVES[5], "mv data old; mkdir data; cp -r old/* data"] {
        let mut cluster =
            start_brokers(&[("log.cleaner.backoff.ms", "3600000"), ("min.insync.replicas", "1")]);
        restore_without_a_segment(&mut cluster, 3, command);
        leave_third(&mut cluster);
        assert_eq!(keys(&cluster).len(), 5, "{command}");
    }
}

#[test]
fn last_leader_whose_incomplete_copy_cannot_be_opened_follows_another_replica() {
    restore_last_leader_without_a_segment(&format!("{}; rm data/orders-0/*.snapshot", MOVES[5]));
}

#[test]
fn copy_without_hidden_files_and_a_compacted_segment_does_not_lead() {
    restore_last_leader_without_a_segment("mv data old; mkdir data; cp -r old/* data");
}

fn restore_last_leader_without_a_segment(command: &str) {
    let mut cluster = start_brokers(&[("log.cleaner.backoff.ms", "3600000"), ("min.insync.replicas", "1")]);
    create_topic(&cluster, PARTITION.0, &COMPACTED);
    (0..5).for_each(|key| produce(&cluster, &key.to_string(), Some("value")));
    leave_third(&mut cluster);
    // The recovery point is then above the missing segment.
    cluster.stop(3);
    cluster.restart(3).unwrap();
    cluster.kill(3);
    shell(cluster.node(3), command);
    remove_segment(&segment(cluster.node(3), 2));
    cluster.start_all().unwrap();
    leave_third(&mut cluster);
    assert_eq!(keys(&cluster).len(), 5);
}

#[test]
fn second_start_of_a_copy_still_suspects_a_gap_below_the_cleaner_offset() {
    let mut cluster = start_brokers(&[("log.cleaner.backoff.ms", "50"), ("min.insync.replicas", "1")]);
    create_topic(&cluster, PARTITION.0, &COMPACTED);
    (0..5).for_each(|key| produce(&cluster, &key.to_string(), Some("value")));
    leave_third(&mut cluster);
    await_output(cluster.node(3), "cat data/cleaner-offset-checkpoint", |it| {
        it.contains("orders 0 4").then_some(())
    });
    cluster.stop(3);
    shell(cluster.node(3), "mv data old; mkdir data; cp -r old/* data");
    remove_segment(&segment(cluster.node(3), 2));
    cluster.restart(3).unwrap();
    cluster.stop(3);
    cluster.restart(3).unwrap();
    cluster.start_all().unwrap();
    leave_third(&mut cluster);
    assert_eq!(keys(&cluster).len(), 5);
}

#[test]
fn only_replica_without_seals_names_its_missing_segment() {
    let mut cluster = TestCluster::start(1, &[("log.cleaner.backoff.ms", "3600000")]).unwrap();
    restore_without_a_segment(&mut cluster, 1, MOVES[5]);
    let error = run(cluster.node(1), r#"milena check -b "$server""#, &[]).unwrap_err().to_string();
    assert!(error.contains("offsets 2 have no usable copy") || error.contains("offsets 2-2 have"), "{error}");
}

#[test]
fn declaring_all_nodes_restored_keeps_the_records_that_were_just_compacted() {
    let mut cluster = start_brokers(&[("log.cleaner.backoff.ms", "50")]);
    create_topic(&cluster, PARTITION.0, &COMPACTED);
    produce(&cluster, "first", Some("value"));
    cluster.stop(1);
    produce(&cluster, "same", Some("replaced"));
    eventually("a compaction", TIMEOUT, || {
        produce(&cluster, "same", Some("value"));
        [2, 3].into_iter().all(|id| !has_text(cluster.node(id), "replaced")).then_some(())
    });
    produce(&cluster, "last", Some("value"));
    cluster.kill_all();
    for id in 1..=3 {
        run(cluster.node(id), r#"milena recover restored --config "$config" --yes"#, &[]).unwrap();
    }
    cluster.start_all().unwrap();
    assert_eq!(keys(&cluster).len(), 3);
}

#[test]
fn copy_is_checked_although_it_was_declared_current() {
    let mut cluster = TestCluster::start(1, &[]).unwrap();
    create_topic(&cluster, PARTITION.0, &COMPACTED[..1]);
    (0..5).for_each(|key| produce(&cluster, &key.to_string(), Some("value")));
    cluster.stop(1);
    shell(cluster.node(1), MOVES[5]);
    remove_segment(&segment(cluster.node(1), 2));
    run(cluster.node(1), r#"milena recover current --config "$config" --yes"#, &[]).unwrap();
    cluster.restart(1).unwrap();
    let error = run(cluster.node(1), r#"milena check -b "$server""#, &[]).unwrap_err().to_string();
    assert!(error.contains("no usable copy"), "{error}");
}

#[test]
fn only_node_starts_without_a_warning_after_each_tool() {
    let mut cluster = TestCluster::start(1, &[("log.cleaner.backoff.ms", "50")]).unwrap();
    create_topic(&cluster, PARTITION.0, &COMPACTED);
    let known = warnings(cluster.node(1)).len();
    for (round, (command, is_killed)) in
        MOVES.into_iter().flat_map(|it| [(it, false), (it, true)]).enumerate()
    {
        ["same", "same", &round.to_string()]
            .into_iter()
            .for_each(|key| produce(&cluster, key, Some("value")));
        end(&mut cluster, 1, is_killed);
        shell(cluster.node(1), command);
        cluster.restart(1).unwrap();
        assert_eq!(keys(&cluster).len(), round + 2, "{command}, killed: {is_killed}");
        assert_eq!(warnings(cluster.node(1))[known..], [""; 0], "{command}, killed: {is_killed}");
    }
}

#[test]
fn whole_cluster_keeps_its_records_after_each_tool() {
    let mut cluster = TestCluster::start(3, &REPLICATED).unwrap();
    create_topic(&cluster, PARTITION.0, &[]);
    for (round, (command, is_killed)) in (0..).zip(MOVES.into_iter().flat_map(|it| [(it, false), (it, true)]))
    {
        await_isr(&cluster, 3);
        assert_eq!(
            append(&cluster, PARTITION, round..round + 1),
            i64::from(round),
            "before {command}, killed: {is_killed}"
        );
        if is_killed {
            cluster.kill_all()
        } else {
            cluster.stop_all()
        }
        cluster.nodes().iter().for_each(|node| shell(node, command));
        cluster.start_all().unwrap();
    }
    assert_eq!(read(&cluster, PARTITION).len(), 2 * MOVES.len());
}

#[test]
fn restored_cluster_keeps_its_logs_without_the_hidden_files() {
    let mut tiered = backup::start(directory(), 1, &[]);
    tiered.create_with(PARTITION.0, 1, &[]);
    tiered.append(PARTITION, 0..10, recent);
    tiered.await_backup();
    tiered.lose_disks();
    tiered.start_all();
    tiered.await_imported();
    tiered.cluster.stop_all();
    shell(tiered.cluster.node(1), MOVES[1]);
    tiered.start_all();
    tiered.assert_reads(PARTITION, 0..10);
}

#[test]
fn journals_without_their_timeline_name_the_remedy() {
    let mut tiered = backup::start(directory(), 1, &[]);
    tiered.create_with(PARTITION.0, 1, &[]);
    tiered.await_backup();
    tiered.lose_disks();
    let status = Command::new("find")
        .arg(tiered.storage.path())
        .args(["-type", "f", "-not", "-path", "*/journal/*", "-delete"])
        .status();
    assert!(status.unwrap().success());
    tiered.cluster.launch(1).unwrap();
    let reason = eventually("a reason", TIMEOUT, || {
        warnings(tiered.cluster.node(1)).into_iter().find(|it| it.contains("cannot restore"))
    });
    assert!(reason.contains("restore.enable=false"), "{reason}");
    tiered.cluster.kill(1);
    tiered.cluster.configure(1, &[("restore.enable", "false")]).unwrap();
    tiered.start_all();
    create_topic(&tiered.cluster, PARTITION.0, &[]);
}

#[test]
fn messages_of_an_ordinary_restart_name_its_real_causes() {
    let mut cluster = start_brokers(&[]);
    cluster.kill(1);
    cluster.kill(4);
    shell(cluster.node(1), MOVES[2]);
    cluster.launch(1).unwrap();
    await_not_ready(cluster.node(1), "check that a majority of the voters runs");
    cluster.start_all().unwrap();
    for misleading in
        ["may require a login", "within 50 ms", "DUPLICATE_BROKER", "DuplicateBroker", "other voters"]
    {
        let lines = cluster.nodes().iter().flat_map(Node::lines);
        assert_eq!(lines.filter(|it| it.contains(misleading)).collect::<Vec<_>>(), [""; 0]);
    }
}
