//! A log directory fails during writes. Its replicas give up leadership, the other replicas keep serving, and no acknowledged
//! record is lost.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use milena_protocol::Timestamp;
use milena_tests::{Flavor, Role, TestCluster, eventually, frame, request};

use crate::TIMEOUT;
use crate::dirs::{FailingDisk, PARTITIONS, TOPIC, await_isr, create};

/// Number of records per partition before the disk fails, and again afterwards.
const ROUNDS: usize = 10;

#[test]
fn records_written_while_a_directory_fails_stay_readable() {
    let nodes = [(Role::Combined, Flavor::Milena); 3];
    let settings = [("log.dirs", "{directory}/data,{directory}/b"), ("min.insync.replicas", "2")];
    let mut cluster = TestCluster::prepare(&nodes, &settings).unwrap();
    let dir = cluster.node(1).dir().join("b");
    let disk = FailingDisk::mount(&cluster.node(1).dir().join("image"), &dir);
    cluster.start_all().unwrap();
    create(&cluster.node(1).bootstrap(), 3);
    await_isr(&cluster, &[], &[]);
    let names = (0..PARTITIONS).map(|index| format!("{TOPIC}-{index}"));
    let lost: Vec<_> = names.filter(|name| dir.join(name).exists()).collect();
    assert!(!lost.is_empty() && lost.len() < PARTITIONS as usize, "{lost:?}");

    let (rounds, is_over) = (AtomicUsize::new(0), AtomicBool::new(false));
    let write = |index: i32| {
        let mut acknowledged = BTreeSet::new();
        while !is_over.load(Ordering::Relaxed) {
            let value = format!("{index}: {}", acknowledged.len());
            let offset = cluster.append((TOPIC, index), std::slice::from_ref(&value));
            acknowledged.insert((offset, value));
            rounds.fetch_add(1, Ordering::Relaxed);
        }
        acknowledged
    };
    let acknowledged: Vec<_> = thread::scope(|scope| {
        let writers: Vec<_> = (0..PARTITIONS).map(|index| scope.spawn(move || write(index))).collect();
        let await_rounds = || {
            let enough = rounds.load(Ordering::Relaxed) + ROUNDS * PARTITIONS as usize;
            eventually("records", TIMEOUT, || (rounds.load(Ordering::Relaxed) >= enough).then_some(()));
        };
        await_rounds();
        disk.fail();
        await_isr(&cluster, &lost, &[2, 3]);
        await_rounds();
        is_over.store(true, Ordering::Relaxed);
        writers.into_iter().map(|writer| writer.join().unwrap()).collect()
    });
    for (index, acknowledged) in (0..).zip(acknowledged) {
        let read = cluster.leader((TOPIC, index)).unwrap().read((TOPIC, index)).unwrap().unwrap();
        let read: BTreeSet<_> =
            read.into_iter().map(|record| (record.offset, record.value.unwrap())).collect();
        assert_eq!(acknowledged.difference(&read).next(), None, "partition {index}");
    }
    cluster.stop_all();
    drop(disk);
}

#[test]
fn registration_between_a_failure_and_its_report_does_not_hide_it() {
    let nodes = [Role::Controller, Role::Broker, Role::Broker].map(|role| (role, Flavor::Milena));
    let mut cluster = TestCluster::prepare(&nodes, &[]).unwrap();
    let dir = cluster.node(2).dir().join("b");
    let dirs = format!("{},{}", cluster.node(2).dir().join("data").display(), dir.display());
    cluster.configure(2, &[("log.dirs", &dirs)]).unwrap();
    let disk = FailingDisk::mount(&cluster.node(2).dir().join("image"), &dir);
    cluster.start_all().unwrap();
    let (controller, broker) = (cluster.node(1).process().unwrap(), cluster.node(2));
    let topic = request::assigned_topic(TOPIC, &[&[2, 3], &[2, 3]], &[]);
    assert_eq!(broker.send(7, &request::create_topics([topic], 60_000)).unwrap().topics[0].error_code, 0);
    (0..2).for_each(|index| _ = cluster.append((TOPIC, index), &["a".to_owned()]));
    let lost = (0..2).find(|index| dir.join(format!("{TOPIC}-{index}")).exists()).unwrap();
    let send = |index, acks| {
        let mut stream = frame::connect(&broker.bootstrap()).unwrap();
        let produce = request::produce((TOPIC, index), acks, request::batch(Timestamp(0), b"b"));
        stream.write_all(&frame::request_bytes(0, 9, &produce)).unwrap();
        stream
    };
    let silences = || broker.lines().iter().filter(|it| it.contains("the node is silent")).count();
    let before = silences();
    controller.signal("STOP");
    eventually("a heartbeat without a response", TIMEOUT, || (silences() > before).then_some(()));
    disk.fail();
    let _failing = send(lost, -1);
    let is_offline = || broker.page("/metrics").unwrap().1.contains("milena_log_directory_offline 1");
    eventually("the failure", TIMEOUT, || is_offline().then_some(()));
    let _registering = send(1 - lost, 1);
    // The broker has read that request when it responds to a later one.
    assert!(is_offline());
    controller.signal("CONT");
    eventually("another leader", TIMEOUT, || (cluster.leader((TOPIC, lost))?.id() == 3).then_some(()));
    cluster.append((TOPIC, lost), &["c".to_owned()]);
    cluster.stop_all();
    drop(disk);
}
