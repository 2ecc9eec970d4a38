//! A replica whose storage fails gives up leadership to an intact replica, and rejoins automatically.
//!
//! Node 1 is the controller and serves Metadata. The partition has its replicas on brokers 2 and 3, and broker 2 leads first.
//! The tests use only the wire protocol, `/metrics` and files, so `MILENA_BROKER` can name any release.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::time::Instant;

use milena_tests::{Flavor, Role, SmallDisk, TestCluster, eventually, request};

use crate::TIMEOUT;

const TOPIC: &str = "orders";
const PARTITION: (&str, i32) = (TOPIC, 0);
const NO_LEADER: i32 = -1;
/// The size of the header of a record batch. The CRC covers the bytes after it.
const BATCH_HEADER_BYTES: usize = 61;

fn prepare() -> TestCluster {
    let nodes = [Role::Combined, Role::Broker, Role::Broker].map(|role| (role, Flavor::Milena));
    TestCluster::prepare(&nodes, &[("replica.high.watermark.checkpoint.interval.ms", "100")]).unwrap()
}

fn launch(cluster: &mut TestCluster) {
    cluster.start_all().unwrap();
}

fn create_topic(cluster: &TestCluster, min_isr: &'static str) {
    let configs = [("min.insync.replicas", min_isr), ("retention.ms", "-1")];
    let request = request::create_topics([request::assigned_topic(TOPIC, &[&[2, 3]], &configs)], 60_000);
    let response = cluster.node(1).send(7, &request).unwrap();
    assert_eq!(response.topics[0].error_code, 0, "{response:?}");
}

/// Returns the path of a file or directory in the log directory of broker 2.
fn path(cluster: &TestCluster, name: &str) -> PathBuf {
    cluster.node(2).dir().join("data").join(name)
}

/// Returns the leader and the sorted ISR.
fn state(cluster: &TestCluster) -> Option<(i32, Vec<i32>)> {
    let mut partition = cluster.node(1).metadata(&[TOPIC]).ok()?.topics.pop()?.partitions.pop()?;
    partition.isr_nodes.sort_unstable();
    Some((partition.leader_id, partition.isr_nodes))
}

fn await_leader(cluster: &TestCluster, leader: i32) {
    eventually(&format!("leader {leader}"), TIMEOUT, || (state(cluster)?.0 == leader).then_some(()));
}

fn await_isr(cluster: &TestCluster, isr: &[i32]) {
    eventually(&format!("ISR {isr:?}"), TIMEOUT, || (state(cluster)?.1 == isr).then_some(()));
}

/// Waits until the metrics of broker 2 name the partition with `reason`, or name no partition.
fn await_metric(cluster: &TestCluster, reason: Option<&str>) {
    let expected = match reason {
        Some(reason) => {
            format!(r#"milena_replica_unavailable{{topic="{TOPIC}",partition="0",reason="{reason}"}} 1"#)
        }
        None => "milena_unavailable_replicas 0".to_owned(),
    };
    eventually(&expected, TIMEOUT, || {
        let (_, page) = cluster.node(2).page("/metrics").ok()?;
        page.lines().any(|line| line == expected).then_some(())
    });
}

/// Appends three batches of one record each, and returns the values.
fn append_records(cluster: &TestCluster) -> Vec<String> {
    let values: Vec<_> = (0..3).map(|number| format!("record {number}")).collect();
    for value in &values {
        cluster.append(PARTITION, std::slice::from_ref(value));
    }
    values
}

/// Waits until both replicas are in sync, and checks that they hold `values` and accept another record.
fn assert_recovered(cluster: &TestCluster, mut values: Vec<String>) {
    await_isr(cluster, &[2, 3]);
    let last = "after the recovery".to_owned();
    cluster.append(PARTITION, std::slice::from_ref(&last));
    values.push(last);
    let records = eventually("a read", TIMEOUT, || cluster.leader(PARTITION)?.read(PARTITION).ok()?.ok());
    let read: Vec<_> = records.into_iter().map(|record| record.value.unwrap()).collect();
    assert_eq!(read, values);
    for id in [2, 3] {
        assert_eq!(cluster.node(id).log_end(PARTITION).unwrap(), Ok(values.len() as i64), "broker {id}");
    }
    await_metric(cluster, None);
}

#[test]
fn leader_that_cannot_create_its_log_gives_up_leadership_and_returns() {
    let mut cluster = prepare();
    launch(&mut cluster);
    let obstacle = path(&cluster, "orders-0");
    fs::write(&obstacle, "not a directory").unwrap();
    let started = Instant::now();
    create_topic(&cluster, "1");
    await_leader(&cluster, 3);
    eprintln!("log cannot be created: leadership moved {:?} after CreateTopics", started.elapsed());
    await_metric(&cluster, Some("cannot_open"));
    let values = append_records(&cluster);

    fs::remove_file(&obstacle).unwrap();
    assert_recovered(&cluster, values);
}

#[test]
fn last_leader_that_cannot_open_its_log_gives_up_leadership_and_returns() {
    let mut cluster = prepare();
    launch(&mut cluster);
    create_topic(&cluster, "2");
    let values = append_records(&cluster);
    cluster.stop(3);
    await_isr(&cluster, &[2]);
    cluster.stop(2);
    await_leader(&cluster, NO_LEADER);
    // A link to itself cannot be opened, even by root, and one rename repairs it while the broker retries.
    let (file, original) =
        (path(&cluster, "orders-0/partition.metadata"), cluster.node(2).dir().join("original"));
    fs::rename(&file, &original).unwrap();
    symlink(&file, &file).unwrap();
    cluster.restart(2).unwrap();
    let started = Instant::now();
    cluster.restart(3).unwrap();
    await_leader(&cluster, 3);
    eprintln!(
        "log cannot be opened: leadership moved {:?} after the intact broker was launched",
        started.elapsed()
    );
    await_metric(&cluster, Some("cannot_open"));

    fs::rename(&original, &file).unwrap();
    assert_recovered(&cluster, values);
}

#[test]
fn leader_on_a_full_disk_gives_up_leadership_and_returns() {
    let mut cluster = prepare();
    let mount_point = cluster.node(2).dir().join("disk");
    fs::create_dir(&mount_point).unwrap();
    let disk = SmallDisk::mount(&mount_point, 16 << 20);
    let settings = [("log.dirs", "{directory}/disk/data"), ("metadata.log.dir", "{directory}/metadata")];
    cluster.configure(2, &settings).unwrap();
    launch(&mut cluster);
    create_topic(&cluster, "1");
    let mut values = append_records(&cluster);
    await_leader(&cluster, 2);
    disk.fill();
    let started = Instant::now();
    assert!(cluster.node(2).append(PARTITION, &["x".repeat(100_000)]).unwrap().is_err());
    await_leader(&cluster, 3);
    eprintln!("full disk: leadership moved {:?} after the rejected append", started.elapsed());
    await_isr(&cluster, &[3]);
    await_metric(&cluster, Some("directory_full"));
    values.extend(append_records(&cluster));

    disk.free();
    assert_recovered(&cluster, values);
}

#[test]
fn replica_that_lost_committed_records_does_not_truncate_the_intact_one() {
    let mut cluster = prepare();
    launch(&mut cluster);
    create_topic(&cluster, "2");
    let values = append_records(&cluster);
    let expected = format!("{TOPIC} 0 {}", values.len());
    eventually("the high watermark in the checkpoint file", TIMEOUT, || {
        let checkpoint = fs::read_to_string(path(&cluster, "replication-offset-checkpoint")).ok()?;
        checkpoint.lines().any(|line| line == expected).then_some(())
    });
    cluster.stop(3);
    await_isr(&cluster, &[2]);
    cluster.kill(2);
    await_leader(&cluster, NO_LEADER);
    let segment = path(&cluster, "orders-0/00000000000000000000.log");
    let mut bytes = fs::read(&segment).unwrap();
    bytes[BATCH_HEADER_BYTES + 8] ^= 1;
    fs::write(&segment, bytes).unwrap();

    cluster.restart(2).unwrap();
    cluster.restart(3).unwrap();
    assert_recovered(&cluster, values);
}
