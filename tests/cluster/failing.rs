//! A log directory fails during writes. Its replicas give up leadership, the other replicas keep serving, and no acknowledged
//! record is lost.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use milena_tests::{Flavor, Role, TestCluster, eventually};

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
