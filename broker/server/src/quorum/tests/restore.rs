//! Tests of a new cluster that looks for a backup.

use std::time::Duration;

use milena_backup::{Attempt, Backup};
use milena_bucket::MemoryBucket;
use milena_core::controller::feature_records;
use milena_core::raft::{Input, LogEnd, SnapshotChunk};
use milena_core::remote::{Restoration, TIMELINE_KEY, Timeline, is_importing, restored_records};
use milena_protocol::messages::metadata_records::{ConfigRecord, UserScramCredentialRecord};
use milena_protocol::{LeaderEpoch, Timestamp};
use tokio::sync::{oneshot, watch};

use super::*;
use crate::metrics::BucketOperation;
use crate::quorum::download::Download;
use crate::quorum::format::LogDir;
use crate::quorum::node::Node;
use crate::quorum::restore::discard_if_unused;
use crate::quorum::snapshot;

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_waits_while_the_bucket_fails_but_a_restart_does_not() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("bucket");
    std::fs::write(&root, "not a directory").unwrap();
    let url = format!("object.storage.url=file://{}", root.display());
    let disk = Arc::new(MemDisk::new());
    let scenario = async {
        let quorum = open(config(&[&url]), disk.clone()).await.unwrap();
        quorum.0.restore_error.clone().wait_for(Option::is_some).await.unwrap();
        assert!(quorum.committed().features().is_empty() && !quorum.leader().borrow().is_local);
        assert!(quorum.restore_bucket_error().is_some());
        let metrics = quorum.bucket_metrics();
        assert!(
            [BucketOperation::List, BucketOperation::Put]
                .iter()
                .any(|it| metrics.calls(*it).errors.get() > 0)
        );
        assert!(quorum.view().await.is_some());
        std::fs::remove_file(&root).unwrap();
        let image = quorum.committed_where(|image| !image.features().is_empty()).await;
        assert!(!is_importing(&image) && quorum.restore_error().is_none());
        quorum.stop().await;
    };
    tokio::time::timeout(Duration::from_secs(60), scenario).await.unwrap();
    start(&config(&[&url, "restore.time=2001-01-01T00:00:00Z"]), &disk).await.stop().await;
}

#[test]
fn restore_needs_the_current_epoch_and_only_a_clone_adds_missing_initial_users() {
    assert!(adds_missing_user(&["restore.from=file:///source"]));
    assert!(!adds_missing_user(&[]));
}

fn adds_missing_user(overrides: &[&str]) -> bool {
    let config =
        config(&[&["object.storage.url=file:///unused", "create.users=old:a,new:b"], overrides].concat());
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    let now = Timestamp(1);
    let dir = LogDir::open(&config, &disk, now).unwrap();
    let mut node = Node::open(config, disk, dir, 1, now).unwrap();
    node.step(now, Input::Start).unwrap();
    let epoch = node.raft.epoch();
    node.bootstrap(now, LeaderEpoch(epoch.0 - 1), None).unwrap();
    assert!(node.controller.is_none());

    let old = UserScramCredentialRecord { name: "old".into(), mechanism: 1, ..Default::default() };
    let mut backup = MetadataImage::default();
    for record in feature_records().chain([old.clone().into()]) {
        backup.replay(Offset(0), &record).unwrap();
    }
    let restoration =
        Restoration { timeline: Timeline::new(now, 1), now, epoch, next_producer_id: 1, brokers: [].into() };
    node.bootstrap(now, epoch, Some(restored_records(&backup, &restoration).unwrap())).unwrap();
    node.flush(now).unwrap();
    let image = node.image();
    assert!(is_importing(image));
    assert_eq!((image.credential("old", 1), image.credential("old", 2)), (Some(&old), None));
    image.credential("new", 1).is_some()
}

#[test]
fn snapshot_of_another_timeline_is_not_stored() {
    let (config, now) = (config(&[]), Timestamp(1));
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    let dir = LogDir::open(&config, &disk, now).unwrap();
    let node = Node::open(config, disk.clone(), dir, 1, now).unwrap();
    let record = |timeline: &'static str| ConfigRecord {
        resource_type: ResourceType::Broker as i8,
        resource_name: "".into(),
        name: TIMELINE_KEY.into(),
        value: Some(timeline.into()),
    };
    let mut image = MetadataImage::default();
    image.replay(Offset(0), &record("own").into()).unwrap();
    let id = LogEnd { offset: Offset(500), epoch: LeaderEpoch(1) };
    for (timeline, is_stored) in [("other", false), ("own", true)] {
        let bytes = snapshot::bootstrap(&[record(timeline).into()], now);
        let chunk = SnapshotChunk { id, position: 0, size: bytes.len() as u64, bytes };
        let written = Download::write_chunk(&mut None, &*disk, &node.log, &image, &chunk);
        assert_eq!(written.is_ok(), is_stored);
        assert_eq!(disk.read(&node.log.snapshots.path(id)).is_ok(), is_stored);
    }
}

#[tokio::test]
async fn attempt_is_discarded_only_if_its_records_cannot_be_committed() {
    // The attempt has timeline 2. Without a chosen timeline, the quorum has stopped before a commit.
    for (is_submitted, chosen, objects) in
        [(false, None, 0), (true, Some(3), 0), (true, Some(2), 2), (true, None, 2)]
    {
        let (memory, timeline) = (MemoryBucket::new(0), |time: i64| Timeline::new(Timestamp(time), 1));
        let [source, own] =
            [1, 2].map(|time| Backup { bucket: Arc::new(memory.clone()), timeline: timeline(time) });
        source.pin(&own.timeline, Timestamp(2)).await.unwrap();
        own.bucket.put(&own.timeline.start_key(), Vec::new()).await.unwrap();
        let mut image = MetadataImage::default();
        let (resource_type, value) =
            (ResourceType::Broker as i8, chosen.map(|time| timeline(time).to_string().into()));
        let record =
            ConfigRecord { resource_type, resource_name: "".into(), name: TIMELINE_KEY.into(), value };
        image.replay(Offset(0), &record.into()).unwrap();
        let (_, committed) = watch::channel(Arc::new(image));
        let (submit, submitted) = oneshot::channel();
        if is_submitted {
            submit.send(()).unwrap();
        } else {
            drop(submit);
        }
        discard_if_unused(Attempt { own, sources: vec![source] }, submitted, committed, &[0, 0]).await;
        assert_eq!(memory.keys().len(), objects, "{is_submitted} {chosen:?}");
    }
}
