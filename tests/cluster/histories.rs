//! Nodes start on empty or old volumes, and must not replace the committed data of the others.

use milena_protocol::ErrorCode;
use milena_tests::{Role, TestCluster, eventually};

use crate::TIMEOUT;
use crate::mirror::data::{append, create_topic, read};
use crate::recovery::run;
use crate::requests::create;
use crate::volumes::{CP, RSYNC, await_not_ready, copy, put_back, save, wipe};

const OTHER_HISTORY: &str = "another metadata history";
const PARTITION: (&str, i32) = ("orders", 0);

fn start_controller_and_broker() -> TestCluster {
    let mut cluster = TestCluster::prepare_dynamic(&[Role::Controller, Role::Broker], &[]).unwrap();
    cluster.start_all().unwrap();
    cluster
}

fn write_three_records(cluster: &TestCluster) {
    create_topic(cluster, PARTITION.0, &[]);
    append(cluster, PARTITION, 0..3);
}

#[test]
fn broker_keeps_its_metadata_while_the_controller_runs_on_an_empty_mount_point() {
    let mut cluster = start_controller_and_broker();
    write_three_records(&cluster);
    cluster.stop(1);
    save(cluster.node(1));
    wipe(cluster.node(1));
    cluster.launch(1).unwrap();
    await_not_ready(cluster.node(2), OTHER_HISTORY);
    cluster.kill(2);
    cluster.launch(2).unwrap();
    await_not_ready(cluster.node(2), OTHER_HISTORY);

    cluster.stop(1);
    put_back(RSYNC, cluster.node(1));
    cluster.launch(1).unwrap();
    assert_eq!(read(&cluster, PARTITION).len(), 3);
}

#[test]
fn broker_discards_the_control_records_of_a_controller_that_ran_on_an_empty_mount_point() {
    let mut cluster = TestCluster::prepare_dynamic(&[Role::Controller, Role::Broker], &[]).unwrap();
    let await_leader = |cluster: &TestCluster, earlier_runs| {
        let leads = |line: &String| line.contains("this node leads");
        eventually("a leader", TIMEOUT, || {
            cluster.node(1).lines().into_iter().filter(leads).nth(earlier_runs)
        });
    };
    for earlier_runs in 0..2 {
        cluster.launch(1).unwrap();
        // A kill can lose the last lines of the output.
        await_leader(&cluster, earlier_runs);
        eventually("a ready controller", TIMEOUT, || {
            cluster.node(1).page("/readyz").ok().filter(|it| it.0 == 200)
        });
        cluster.kill(1);
    }
    save(cluster.node(1));
    wipe(cluster.node(1));
    // The controller cannot search this bucket for a backup, so it writes only one control batch in each epoch.
    for earlier_runs in 2..4 {
        cluster.kill(1);
        cluster.launch_with(1, &[("KAFKA_OBJECT_STORAGE_URL", "file:///dev/null/bucket")]).unwrap();
        await_leader(&cluster, earlier_runs);
    }
    cluster.launch(2).unwrap();
    let segment = "data/__cluster_metadata-0/00000000000000000000.log";
    let log =
        |cluster: &TestCluster, id| std::fs::read(cluster.node(id).dir().join(segment)).unwrap_or_default();
    eventually("the control records", TIMEOUT, || (log(&cluster, 2) == log(&cluster, 1)).then_some(()));

    cluster.kill(1);
    put_back(RSYNC, cluster.node(1));
    cluster.start_all().unwrap();
    let fetched = log(&cluster, 2);
    assert!(!fetched.is_empty() && log(&cluster, 1).starts_with(&fetched));
}

#[test]
fn only_voter_from_an_old_copy_continues_with_the_metadata_log_of_a_broker() {
    for tool in [CP, RSYNC] {
        let mut cluster = start_controller_and_broker();
        save(cluster.node(1));
        write_three_records(&cluster);
        cluster.stop_all();
        put_back(tool, cluster.node(1));
        cluster.launch_all().unwrap();
        await_not_ready(cluster.node(2), OTHER_HISTORY);

        cluster.stop_all();
        let log = |id| cluster.node(id).dir().join("data/__cluster_metadata-0");
        copy(RSYNC, &log(2), &log(1));
        cluster.start_all().unwrap();
        assert_eq!(read(&cluster, PARTITION).len(), 3);
    }
}

#[test]
fn running_follower_does_not_truncate_for_a_voter_that_was_rolled_back() {
    let mut cluster =
        TestCluster::prepare_dynamic(&[Role::Combined, Role::Broker], &[("default.replication.factor", "2")])
            .unwrap();
    cluster.start_all().unwrap();
    write_three_records(&cluster);
    [2, 1].into_iter().for_each(|id| cluster.stop(id));
    save(cluster.node(1));
    cluster.start_all().unwrap();
    await_isr(&cluster, 2);
    append(&cluster, PARTITION, 3..6);
    cluster.kill(1);
    put_back(RSYNC, cluster.node(1));
    cluster.launch(1).unwrap();
    let is_rejection =
        |line: &String| line.contains("cannot fetch from a leader") && line.contains(OTHER_HISTORY);
    eventually("a rejected leader", TIMEOUT, || cluster.node(2).lines().into_iter().find(is_rejection));
    assert_eq!(cluster.node(2).log_end(PARTITION).unwrap(), Ok(6));
}

#[test]
fn first_voter_waits_for_the_later_ones_if_its_volume_is_empty_or_old() {
    let settings = [("default.replication.factor", "3")];
    let mut cluster = TestCluster::prepare_growing(1, &[Role::Combined; 3], &settings).unwrap();
    cluster.start_all().unwrap();
    save(cluster.node(1));
    [2, 3].into_iter().for_each(|id| crate::voters::add(&cluster, id));
    write_three_records(&cluster);
    for lose_data in [wipe, |node: &_| put_back(RSYNC, node)] {
        await_isr(&cluster, 3);
        cluster.kill_all();
        lose_data(cluster.node(1));
        cluster.launch(1).unwrap();
        await_not_ready(cluster.node(1), "may have newer metadata");
        cluster.launch(2).unwrap();
        await_not_ready(cluster.node(1), "node 2 has newer metadata");
        cluster.start_all().unwrap();
        assert_eq!(read(&cluster, PARTITION).len(), 3);
    }
}

#[test]
fn broker_that_was_restored_in_place_does_not_lead() {
    for (tool, is_killed) in [(CP, false), (CP, true), (RSYNC, false), (RSYNC, true)] {
        let roles = [Role::Controller, Role::Broker, Role::Broker, Role::Broker];
        let mut cluster = TestCluster::prepare_dynamic(&roles, &[("min.insync.replicas", "2")]).unwrap();
        cluster.start_all().unwrap();
        assert_eq!(create(cluster.node(2), PARTITION.0, 1, 3), ErrorCode::None);
        append(&cluster, PARTITION, 0..3);
        let id = cluster.leader(PARTITION).unwrap().id();
        save(cluster.node(id));
        append(&cluster, PARTITION, 3..6);
        (2..=4).filter(|other| *other != id).for_each(|other| cluster.stop(other));
        if is_killed {
            cluster.kill(id)
        } else {
            cluster.stop(id)
        }
        put_back(tool, cluster.node(id));
        cluster.restart(id).unwrap();
        cluster.start_all().unwrap();
        await_isr(&cluster, 3);
        assert_eq!(append(&cluster, PARTITION, 6..9), 6, "{tool:?}, killed: {is_killed}");
    }
}

#[test]
fn cold_copy_over_later_segments_leaves_no_gap() {
    ["delete", "compact"].into_iter().for_each(copy_over_later_segments);
}

fn copy_over_later_segments(policy: &str) {
    let mut cluster = TestCluster::start(1, &[]).unwrap();
    write_three_records(&cluster);
    cluster.stop(1);
    save(cluster.node(1));
    cluster.restart(1).unwrap();
    append(&cluster, PARTITION, 3..6);
    cluster.stop(1);
    // An index of this size is always full, so each append rolls a segment.
    cluster.configure(1, &[("log.index.size.max.bytes", "12")]).unwrap();
    cluster.restart(1).unwrap();
    append(&cluster, PARTITION, 6..9);
    cluster.stop(1);
    put_back(CP, cluster.node(1));
    cluster.configure(1, &[("log.cleanup.policy", policy)]).unwrap();
    cluster.restart(1).unwrap();
    assert_eq!(
        eventually("the log end", TIMEOUT, || cluster.node(1).log_end(PARTITION).ok()?.ok()),
        3,
        "{policy}"
    );
}

#[test]
fn logs_stay_in_place_while_the_metadata_is_older_than_they_are() {
    let mut cluster = TestCluster::start(1, &[]).unwrap();
    let root = cluster.node(1).dir().to_owned();
    let [log, old, current] = ["data/__cluster_metadata-0", "old", "current"].map(|it| root.join(it));
    copy(RSYNC, &log, &old);
    write_three_records(&cluster);
    cluster.stop(1);
    copy(RSYNC, &log, &current);
    copy(RSYNC, &old, &log);
    // More starts than a history has activations.
    for _ in 0..66 {
        cluster.launch(1).unwrap();
        eventually("an exit", TIMEOUT, || cluster.has_ended(1).then_some(()));
    }
    eventually("a rejected directory", TIMEOUT, || {
        cluster.node(1).lines().into_iter().find(|it| it.contains(OTHER_HISTORY))
    });
    cluster.kill(1);
    copy(RSYNC, &current, &log);
    cluster.restart(1).unwrap();
    assert_eq!(read(&cluster, PARTITION).len(), 3);
}

#[test]
fn directory_of_an_earlier_version_gets_the_cleaner_checkpoint_that_its_copies_need() {
    let mut cluster = TestCluster::start(1, &[]).unwrap();
    cluster.stop(1);
    let path = cluster.node(1).dir().join("data/cleaner-offset-checkpoint");
    std::fs::remove_file(&path).unwrap();
    cluster.restart(1).unwrap();
    assert!(path.exists());
}

#[test]
fn copy_over_segments_with_other_base_offsets_is_rejected() {
    let mut cluster = TestCluster::start(1, &[("log.index.size.max.bytes", "12")]).unwrap();
    write_three_records(&cluster);
    append(&cluster, PARTITION, 3..6);
    cluster.stop(1);
    save(cluster.node(1));
    wipe(cluster.node(1));
    cluster.restart(1).unwrap();
    create_topic(&cluster, PARTITION.0, &[]);
    append(&cluster, PARTITION, 10..11);
    append(&cluster, PARTITION, 11..20);
    cluster.stop(1);
    put_back(CP, cluster.node(1));
    restore_after_rejection(&mut cluster, "orders-0/00000000000000000001.log");
    assert_eq!(read(&cluster, PARTITION).len(), 6);
}

#[test]
fn later_segment_that_continues_a_copy_is_not_served() {
    for is_hot in [false, true] {
        let mut cluster = TestCluster::start(1, &[("log.index.size.max.bytes", "12")]).unwrap();
        write_three_records(&cluster);
        if is_hot {
            cluster.kill(1)
        } else {
            cluster.stop(1)
        }
        save(cluster.node(1));
        cluster.restart(1).unwrap();
        append(&cluster, PARTITION, 3..6);
        cluster.stop(1);
        put_back(CP, cluster.node(1));
        restore_after_rejection(&mut cluster, "orders-0/00000000000000000003.log");
        assert_eq!(read(&cluster, PARTITION).len(), 3);
    }
}

#[test]
fn newer_log_in_a_cold_copy_is_kept_or_set_aside_as_declared() {
    for (verdict, count) in [("current", 6), ("restored", 3)] {
        let mut cluster = TestCluster::start(1, &[("log.index.size.max.bytes", "12")]).unwrap();
        write_three_records(&cluster);
        cluster.stop(1);
        save(cluster.node(1));
        cluster.restart(1).unwrap();
        append(&cluster, PARTITION, 3..6);
        cluster.stop(1);
        let dir = cluster.node(1).dir();
        copy(RSYNC, &dir.join("data/orders-0"), &dir.join("copy/orders-0"));
        put_back(RSYNC, cluster.node(1));
        let recover = |words: &str| {
            run(cluster.node(1), &format!(r#"milena recover --config "$config" {words}"#), &[]).unwrap()
        };
        assert!(recover("").contains("data: mixed\n"));
        recover(&format!("{verdict} --yes"));
        cluster.restart(1).unwrap();
        assert_eq!(read(&cluster, PARTITION).len(), count, "{verdict}");
    }
}

fn restore_after_rejection(cluster: &mut TestCluster, segment: &str) {
    for _ in 0..2 {
        cluster.launch(1).unwrap();
        eventually("the exit", TIMEOUT, || cluster.has_ended(1).then_some(()));
        eventually("the reason", TIMEOUT, || {
            cluster.node(1).lines().into_iter().find(|line| line.contains(segment))
        });
    }
    put_back(RSYNC, cluster.node(1));
    cluster.restart(1).unwrap();
}

pub(crate) fn await_isr(cluster: &TestCluster, count: usize) {
    let is_full = || cluster.node(2).reports_all(PARTITION.0, |it| it.isr_nodes.len() == count);
    eventually("all replicas in sync", TIMEOUT, || is_full().then_some(()));
}
