//! Tests of the changes that a partition reports to fetch sessions.

use milena_core::partition::{Leadership, LiveBroker};
use milena_protocol::LeaderEpoch;
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_storage::MemDisk;

use super::*;
use crate::disk_io::DirStatus;
use crate::replica::partition::ProduceOptions;
use crate::replica::partition::tests::{UNCHECKED, lead, mk_partition};
use crate::replica::registry::tests::{mk_image_of, open};
use crate::replica::registry::wake_fetches_on_stalls;
use crate::runtime::clock::now;

const POSITION: u64 = 7;

fn mk_watcher(node: Option<i32>) -> Watcher {
    Watcher::new(FetchScope {
        follower: node.map(|node| FollowerId { node: NodeId(node), broker_epoch: -1 }),
        isolation: if node.is_some() { Isolation::LogEnd } else { Isolation::Uncommitted },
        leader_only: true,
        selects_replicas: false,
        permissions: None,
    })
}

fn read_end(partition: &Partition, watcher: &Watcher) -> (ReadRequest, Read) {
    let request = ReadRequest {
        isolation: watcher.scope.isolation,
        ..ReadRequest::new(partition.log_end_offset(), 1 << 20)
    };
    match watcher.scope.follower {
        Some(follower) => (request, partition.read_for_follower(&request, follower, Offset(0)).unwrap().0),
        None => (request, partition.read(&request).unwrap()),
    }
}

fn become_idle(partition: &Partition, watcher: &Watcher) {
    let (request, read) = read_end(partition, watcher);
    assert!(partition.subscribe(watcher, POSITION, &request, &read));
}

fn append(partition: &Arc<Partition>) {
    let mut batch = BatchBuilder::default();
    batch.push(NewRecord { timestamp: now(), value: Some(b"x"), ..NewRecord::default() });
    let options = ProduceOptions { acks_all: false, zstd_allowed: true, transaction: UNCHECKED };
    partition.produce(batch.build().into_bytes(), options).unwrap();
}

#[tokio::test]
async fn changes_before_and_after_a_subscription_are_reported_once() {
    let changes: [fn(&Arc<Partition>); 4] = [
        append,
        |it| assert_eq!(it.move_start(Offset(1)), Ok(Offset(1))),
        |it| it.retire(|_| ()),
        |it| {
            it.close_for("test");
        },
    ];
    for change in changes {
        let (partition, watcher) = (mk_partition(&MemDisk::new(), |_| {}), mk_watcher(None));
        append(&partition);
        let (request, read) = read_end(&partition, &watcher);
        (0..2).for_each(|_| become_idle(&partition, &watcher));
        partition.expire_producers(0);
        assert!(watcher.take_changed().is_empty());
        change(&partition);
        assert_eq!(watcher.take_changed(), [POSITION]);
        assert!(!partition.subscribe(&watcher, POSITION, &request, &read));
        assert_eq!(watcher.changed().await, [POSITION]);
    }
}

#[tokio::test]
async fn subscriptions_of_ended_fetches_do_not_accumulate() {
    let partition = mk_partition(&MemDisk::new(), |_| {});
    (0..100).for_each(|_| become_idle(&partition, &mk_watcher(None)));
    assert_eq!(partition.subscriptions.lock().open.len(), 1);
}

#[tokio::test]
async fn idle_follower_is_caught_up_while_its_session_fetches_the_partition() {
    let partition = mk_partition(&MemDisk::new(), |_| {});
    lead(&partition, 1, &[1, 2, 3, 4]);
    let [fetching, forgotten, silent] = [2, 3, 4].map(|node| mk_watcher(Some(node)));
    for watcher in [&fetching, &forgotten, &silent] {
        become_idle(&partition, watcher);
    }
    let (later, last) = (now().plus_ms(3_600_000), now().plus_ms(7_200_000));
    partition.unsubscribe(&forgotten);
    forgotten.fetched(later);
    fetching.fetched(later);
    append(&partition);
    fetching.fetched(last);
    let mut state = partition.lock();
    partition.subscriptions.lock().apply_idle_fetches(&mut state);
    assert_eq!(state.clone().shrink(later).unwrap().isr, [(NodeId(1), -1), (NodeId(2), -1)]);
    assert_eq!(state.shrink(last).unwrap().isr, [(NodeId(1), -1)], "fetches after the append do not count");
}

#[tokio::test]
async fn idle_follower_is_reported_when_it_can_join_the_isr() {
    let (partition, watcher) = (mk_partition(&MemDisk::new(), |_| {}), mk_watcher(Some(2)));
    let (replicas, isr) = (vec![NodeId(1), NodeId(2)], vec![NodeId(1)]);
    partition.lead(
        Leadership { copying: Vec::new(), epoch: LeaderEpoch(1), partition_epoch: 1, replicas, isr },
        &|_| None,
    );
    become_idle(&partition, &watcher);
    partition.update_live_brokers(&|_| None);
    assert!(watcher.take_changed().is_empty());
    partition.update_live_brokers(&|_| Some(LiveBroker { epoch: 1, is_stopping: false }));
    assert_eq!(watcher.take_changed(), [POSITION]);
}

#[tokio::test]
async fn stall_is_reported_for_an_idle_partition() {
    let partitions = open(&MemDisk::new(), &Default::default()).await;
    partitions.apply(&mk_image_of("truck_gps", 1));
    let (partition, watcher) = (partitions.all().remove(0), mk_watcher(None));
    become_idle(&partition, &watcher);
    let stall = async {
        partition.dir().io.set_status(DirStatus { is_stalled: true, ..DirStatus::default() });
        watcher.changed().await
    };
    tokio::select! {
        biased;
        () = wake_fetches_on_stalls(partitions, partition.dir()) => panic!("the task ended"),
        changed = stall => assert_eq!(changed, [POSITION]),
    }
}
