//! Tests of snapshots: when they are written, how they shorten the log, and that a crash during either step loses no acknowledged
//! change.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use milena_protocol::Timestamp;
use milena_storage::disk::Open;

use super::*;
use crate::quorum::log::MetadataLog;

const LOG: &str = "/memory/data/__cluster_metadata-0";
/// Settings for a snapshot after every flush, with minimal retention.
const OFTEN: &[&str] = &[
    "metadata.log.max.record.bytes.between.snapshots=1",
    "metadata.max.retention.bytes=1",
    "metadata.log.max.snapshot.interval.ms=0",
];

/// Returns the sorted names of the files in the metadata log directory that end with `suffix`.
pub(super) fn files(disk: &MemDisk, suffix: &str) -> Vec<String> {
    let entries = disk.list(Path::new(LOG)).unwrap().into_iter().map(|entry| entry.name);
    let mut names: Vec<String> = entries.filter(|name| name.ends_with(suffix)).collect();
    names.sort();
    names
}

pub(super) fn path(name: &str) -> PathBuf {
    Path::new(LOG).join(name)
}

async fn eventually(description: &str, mut check: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !check() {
        assert!(Instant::now() < deadline, "not within 30 s: {description}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Waits for a snapshot of the whole log, or until the disk has made `changes_max` changes and fails.
async fn snapshot_or_stop(quorum: &QuorumHandle, disk: &MemDisk, changes_max: u64) {
    let latest = format!("{:020}-", quorum.committed().next_offset().0);
    eventually("a snapshot", || {
        let is_there = files(disk, ".checkpoint").iter().any(|name| name.starts_with(&latest));
        is_there || disk.changes() >= changes_max
    })
    .await;
}

pub(super) async fn snapshot_of_all(quorum: &QuorumHandle, disk: &MemDisk) {
    snapshot_or_stop(quorum, disk, u64::MAX).await;
}

async fn set_retention(quorum: &QuorumHandle, topic: &str) {
    let config =
        AlterableConfig { name: "retention.ms".into(), config_operation: 0, value: Some("5000".into()) };
    let resource = AlterConfigsResource {
        resource_type: ResourceType::Topic as i8,
        resource_name: topic.into(),
        configs: vec![config],
    };
    let alter = IncrementalAlterConfigs { resources: vec![resource], validate_only: false };
    quorum.submit(alter).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_takes_the_place_of_the_log_before_it() {
    for voters in [&[][..], &["controller.quorum.voters=1@localhost:9093"]] {
        let config = config(&[OFTEN, voters].concat());
        let disk = Arc::new(MemDisk::new());
        let quorum = start(&config, &disk).await;
        // As in Apache Kafka, the log start advances to the second of two snapshots.
        for name in ["a", "b", "c"] {
            assert!(create(&quorum, name).await);
            snapshot_of_all(&quorum, &disk).await;
        }
        set_retention(&quorum, "b").await;
        let end = quorum.image().next_offset();
        let latest = format!("{:020}-", end.0);
        eventually("only the last snapshot and the log after it remain", || {
            let (snapshots, segments) = (files(&disk, ".checkpoint"), files(&disk, ".log"));
            snapshots.len() == 1
                && snapshots[0].starts_with(&latest)
                && segments == [format!("{:020}.log", end.0)]
        })
        .await;
        quorum.stop().await;
        let before = quorum.image();

        let disk = Arc::new(disk.crash(Survival::None));
        let quorum = start(&config, &disk).await;
        let image = quorum.image();
        assert_eq!(names(&image), ["a", "b", "c"]);
        assert_eq!(image.topic("b").map(|t| t.id), before.topic("b").map(|t| t.id));
        let b = ConfigResource::new(ResourceType::Topic, "b");
        assert_eq!(image.config(&b), before.config(&b));
        assert_eq!(image.features(), before.features());
        assert!(epoch(&quorum) >= end.0);
        assert!(create(&quorum, "d").await);
        quorum.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_and_log_are_kept_while_the_limits_allow() {
    let config = config(&["metadata.log.max.record.bytes.between.snapshots=1"]);
    let disk = Arc::new(MemDisk::new());
    let quorum = start(&config, &disk).await;
    for name in ["a", "b"] {
        assert!(create(&quorum, name).await);
        snapshot_of_all(&quorum, &disk).await;
    }
    assert!(files(&disk, ".checkpoint").len() >= 3, "{:?}", files(&disk, ".checkpoint"));
    assert_eq!(files(&disk, ".log")[0], format!("{:020}.log", 0));
    quorum.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_due_after_its_interval_when_something_changed() {
    let config = config(&["metadata.log.max.snapshot.interval.ms=1", "metadata.max.retention.ms=0"]);
    let disk = Arc::new(MemDisk::new());
    let quorum = start(&config, &disk).await;
    assert!(create(&quorum, "a").await);
    snapshot_of_all(&quorum, &disk).await;
    quorum.stop().await;
}

/// Runs a cluster until the disk fails. Returns the topics whose creation was acknowledged.
async fn run_until_the_disk_stops(
    config: &Arc<Config>,
    disk: &Arc<MemDisk>,
    changes_max: u64,
) -> Vec<&'static str> {
    let mut acknowledged = Vec::new();
    let Ok(quorum) = super::open(config.clone(), disk.clone()).await else { return acknowledged };
    let follower = tokio::spawn(quorum.clone().follow(|_, _| {}));
    register_broker(config, &quorum).await;
    for name in ["a", "b", "c", "d"] {
        if create_or_fail(&quorum, name).await {
            acknowledged.push(name);
            snapshot_or_stop(&quorum, disk, changes_max).await;
        }
    }
    quorum.stop().await;
    follower.await.ok();
    acknowledged
}

async fn create_or_fail(quorum: &QuorumHandle, name: &str) -> bool {
    let topic = CreatableTopic {
        name: name.into(),
        num_partitions: 1,
        replication_factor: -1,
        assignments: Vec::new(),
        ..CreatableTopic::default()
    };
    let created = quorum.submit(CreateTopics { topics: vec![topic], validate_only: false }).await;
    created.is_ok_and(|results| results[0].1.is_ok())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_at_any_write_of_snapshots_and_cuts_keeps_what_was_acknowledged() {
    let config = config(OFTEN);
    let formatted = MemDisk::new();
    start(&config, &Arc::new(formatted.clone())).await.stop().await;
    let mut is_complete = false;
    let mut step = 0;
    while !is_complete {
        let disk = Arc::new(formatted.crash(Survival::All));
        disk.fail_after(step);
        let acknowledged = run_until_the_disk_stops(&config, &disk, step).await;
        is_complete = disk.changes() < step;
        for survival in [Survival::All, Survival::None, Survival::Some(step)] {
            let restarted = Arc::new(disk.crash(survival));
            let quorum = super::open(config.clone(), restarted.clone())
                .await
                .unwrap_or_else(|error| panic!("after {step} writes and {survival:?}: {error:#}"));
            let found = names(&quorum.committed());
            let lost: Vec<_> =
                acknowledged.iter().filter(|name| !found.contains(&name.to_string())).collect();
            assert!(
                lost.is_empty(),
                "after {step} writes and {survival:?} {lost:?} are missing from {found:?}"
            );
            quorum.stop().await;
        }
        step += 1;
        assert!(step < 1_000, "the run never completes before the disk fails");
    }
    assert!(step > 50, "only {step} writes");
}

#[tokio::test(flavor = "multi_thread")]
async fn corruption_is_distinguished_from_a_partial_write() {
    let config = config(&[]);
    let disk = Arc::new(MemDisk::new());
    let quorum = start(&config, &disk).await;
    assert!(create(&quorum, "a").await && create(&quorum, "b").await);
    quorum.stop().await;
    let segment = path("00000000000000000000.log");
    let change = |position: u64, bytes: &[u8]| {
        let disk = disk.crash(Survival::All);
        disk.open(&segment, Open::Existing).unwrap().write_all_at(&[bytes], position).unwrap();
        Arc::new(disk)
    };
    let error = super::open(config.clone(), change(300, &[0xff; 4])).await.err().expect("startup fails");
    let text = format!("{error:#}");
    assert!(text.contains("00000000000000000000.log is corrupt at byte "), "{text}");
    assert!(text.contains("a whole batch follows at byte "), "{text}");

    let size = disk.read(&segment).unwrap().len() as u64;
    let partial = change(size, &[7; 200]);
    assert_eq!(names(&start(&config, &partial).await.image()), ["a", "b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_or_missing_snapshot_stops_the_start() {
    let config = config(OFTEN);
    let disk = Arc::new(MemDisk::new());
    let quorum = start(&config, &disk).await;
    assert!(create(&quorum, "a").await);
    let latest = format!("{:020}-", quorum.image().next_offset().0);
    eventually("one snapshot", || {
        let snapshots = files(&disk, ".checkpoint");
        snapshots.len() == 1 && snapshots[0].starts_with(&latest)
    })
    .await;
    quorum.stop().await;
    let name = files(&disk, ".checkpoint").remove(0);

    let damaged = disk.crash(Survival::All);
    damaged.open(&path(&name), Open::Existing).unwrap().write_all_at(&[&[0xff]], 300).unwrap();
    let error = super::open(config.clone(), Arc::new(damaged)).await.err().expect("startup fails");
    assert!(format!("{error:#}").contains(&format!("{name} is corrupt at byte ")), "{error:#}");

    let cut = disk.crash(Survival::All);
    let file = cut.open(&path(&name), Open::Existing).unwrap();
    file.set_len(file.len().unwrap() - 75).unwrap();
    let error = super::open(config.clone(), Arc::new(cut)).await.err().expect("startup fails");
    assert!(format!("{error:#}").contains("damaged"), "{error:#}");

    let lost = disk.crash(Survival::All);
    lost.remove_file(&path(&name)).unwrap();
    let error = super::open(config.clone(), Arc::new(lost)).await.err().expect("startup fails");
    assert!(format!("{error:#}").contains("no snapshot covers the earlier records"), "{error:#}");
}

#[tokio::test(flavor = "multi_thread")]
async fn old_copy_that_is_written_over_the_log_does_not_lower_the_epoch_of_its_snapshot() {
    let (config, disk) = (config(&OFTEN[..1]), Arc::new(MemDisk::new()));
    disk.create_dir_all(Path::new(LOG)).unwrap();
    let mut copy = Vec::new();
    for name in ["a", "b"] {
        copy = files(&disk, "").into_iter().map(|it| (path(&it), disk.read(&path(&it)).unwrap())).collect();
        let quorum = start(&config, &disk).await;
        assert!(create(&quorum, name).await);
        snapshot_of_all(&quorum, &disk).await;
        quorum.stop().await;
    }
    let end = || {
        let opened = MetadataLog::open(disk.clone(), Path::new(LOG), &config.properties, Timestamp(0));
        opened.unwrap().end()
    };
    let before = end();
    copy.iter().for_each(|(path, contents)| disk.replace(path, contents, true).unwrap());
    assert_eq!(end(), before);
}
