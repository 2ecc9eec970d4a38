//! Tests of the quorum while its directory is slow or stalled.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use milena_core::controller::DeleteTopics;
use milena_core::raft::{Address, PeerRequest, VoterSet};
use milena_protocol::messages::metadata_records::{
    BeginTransactionRecord, EndTransactionRecord, MetadataRecord, NoOpRecord,
};
use milena_protocol::records::BatchBuilder;
use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Offset, Timestamp, Uuid};
use milena_storage::MemDisk;
use tokio::sync::{mpsc, watch};

use super::{config, create, names, start};
use crate::disk_io::{DirIo, DirStatus};
use crate::quorum::peer_reader::{PeerReader, Replayed, ReplicaState, Transport};
use crate::quorum::publisher::Publisher;
use crate::quorum::{QuorumHandle, QuorumLeader, snapshot, voters};

const STALLED: DirStatus = DirStatus { is_slow: true, is_stalled: true, is_unstable: true };
const DEADLINE: Duration = Duration::from_secs(30);

/// Starts the reader of node 2, whose blocked replica is empty and still claims to lead. Node 1 is `leader`, and node 3 is down.
fn start_reader(leader: &QuorumHandle) -> (Publisher, watch::Sender<ReplicaState>) {
    let config = config(&["node.id=2", "controller.quorum.voters=1@a:9093,2@b:9093,3@c:9093"]);
    let voters = voters::first(&config, VoterSet::default(), ("", Uuid::nil()), true);
    let (state, replica) = watch::channel(ReplicaState { voters, ..ReplicaState::default() });
    let (publisher, dir) = (Publisher::default(), DirIo::new(&config.metadata_dir));
    publisher.publish_leader(QuorumLeader { id: Some(NodeId(2)), is_local: true, ..QuorumLeader::default() });
    dir.set_status(DirStatus { is_slow: true, ..DirStatus::default() });
    let leader = leader.clone();
    let transport: Transport = Box::new(move |to: Address, request| {
        assert_ne!(&*to.host, "b", "the reader must not ask its own node");
        let reached = (&*to.host != "c").then(|| leader.clone());
        async move { reached?.handle_peer_request(request).await }.boxed()
    });
    tokio::spawn(PeerReader { config, dir, replica, publisher: publisher.clone(), transport }.run());
    (publisher, state)
}

async fn await_topics(publisher: &Publisher, expected: &[&str]) {
    let mut images = publisher.images.subscribe();
    let found =
        tokio::time::timeout(DEADLINE, images.wait_for(|image| names(image) == expected)).await.is_ok();
    assert!(found, "no image has {expected:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_node_learns_the_leader_and_new_images_without_counting_as_a_replica() {
    let leader = start(&config(&[]), &Arc::new(MemDisk::new())).await;
    let (publisher, _replica) = start_reader(&leader);
    assert!(create(&leader, "a").await);
    await_topics(&publisher, &["a"]).await;
    assert!(leader.view().await.unwrap().0.observers.is_empty());

    // The replica resumes with its old state.
    publisher.publish_image(Arc::default());
    publisher.publish_leader(QuorumLeader { id: Some(NodeId(2)), is_local: true, ..QuorumLeader::default() });
    assert_eq!(names(&publisher.images.borrow()), ["a"]);
    let published = publisher.leader.borrow().clone();
    assert_eq!((published.id, published.is_local), (Some(NodeId(1)), false));
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_below_the_log_start_continues_from_a_snapshot() {
    let config = config(&[
        "metadata.log.max.record.bytes.between.snapshots=1",
        "metadata.max.retention.bytes=1",
        "controller.quorum.fetch.snapshot.max.bytes=100",
    ]);
    let disk = Arc::new(MemDisk::new());
    let leader = start(&config, &disk).await;
    assert!(create(&leader, "a").await);
    let first =
        config.metadata_dir.join("__cluster_metadata-0").join(snapshot::file_name(Default::default()));
    let start_moved = async {
        while milena_storage::Disk::read(&*disk, &first).is_ok() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(DEADLINE, start_moved).await.unwrap();
    let (publisher, _replica) = start_reader(&leader);
    await_topics(&publisher, &["a"]).await;
    assert!(create(&leader, "b").await);
    await_topics(&publisher, &["a", "b"]).await;
}

#[tokio::test]
async fn reader_asks_another_controller_after_each_failed_request_to_the_leader() {
    let config = config(&["node.id=2", "controller.quorum.voters=1@a:9093,2@b:9093,3@c:9093"]);
    let voters = voters::first(&config, VoterSet::default(), ("", Uuid::nil()), true);
    let (_state, replica) = watch::channel(ReplicaState { voters, ..ReplicaState::default() });
    let (publisher, dir) = (Publisher::default(), DirIo::new(&config.metadata_dir));
    publisher.publish_reported_leader(NodeId(3), LeaderEpoch(1), Address { host: "c".into(), port: 9093 });
    dir.set_status(DirStatus { is_slow: true, ..DirStatus::default() });
    let (requests, mut requested) = mpsc::channel(4);
    let transport: Transport = Box::new(move |to: Address, _| {
        requests.try_send(to).ok();
        std::future::ready(None).boxed()
    });
    tokio::spawn(PeerReader { config, dir, replica, publisher, transport }.run());
    for expected in ["c", "a", "c", "a"] {
        let to: Address = tokio::time::timeout(DEADLINE, requested.recv()).await.unwrap().unwrap();
        assert_eq!(&*to.host, expected);
    }
}

#[test]
fn reader_publishes_neither_uncommitted_records_nor_open_transactions() {
    let records: [MetadataRecord; 3] =
        [NoOpRecord {}.into(), BeginTransactionRecord { name: None }.into(), EndTransactionRecord {}.into()];
    let batch = |(offset, record): (i64, &MetadataRecord)| {
        let mut builder = BatchBuilder::default();
        snapshot::push_record(&mut builder, record, 30, Timestamp(0));
        builder.base_offset(Offset(offset)).leader_epoch(LeaderEpoch(1)).build().bytes().to_vec()
    };
    let log_from = |start: usize| (0..).zip(&records).skip(start).flat_map(batch).collect::<Bytes>();
    for (high_watermark, end, published) in [(-1, 0, 0), (1, 1, 1), (2, 2, 1), (3, 3, 3)] {
        let replayed = Replayed::default().advance(log_from(0), Offset(high_watermark)).unwrap();
        assert_eq!((replayed.end.offset.0, replayed.loader.published().next_offset().0), (end, published));
    }
    assert!(Replayed::default().advance(log_from(1), Offset(3)).is_err(), "the first batch is missing");
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_are_rejected_during_a_stall_and_served_after_it() {
    let quorum = start(&config(&[]), &Arc::new(MemDisk::new())).await;
    quorum.0.dir.set_status(STALLED);
    let rejection = quorum.submit(DeleteTopics { topics: Vec::new() }).await.err();
    assert_eq!(rejection.map(|rejection| rejection.code), Some(ErrorCode::NotController));
    assert_eq!(quorum.handle_peer_request(PeerRequest::ApiVersions).await, None);
    assert_eq!(quorum.view().await, None);
    quorum.0.dir.set_status(DirStatus::default());
    assert!(create(&quorum, "a").await);
    quorum.0.dir.set_status(STALLED);
    tokio::time::timeout(DEADLINE, quorum.stop()).await.unwrap();
}
