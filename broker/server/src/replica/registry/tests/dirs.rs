//! Tests with several log directories on an in-memory disk: log placement, the files of each directory, and directory failures.

use milena_core::metadata::directory::UNASSIGNED;
use milena_protocol::messages::metadata_records::PartitionChangeRecord;
use milena_storage::dir;

use super::*;

pub(super) const IDS: [Uuid; 2] = [Uuid::from_u128(1_000), Uuid::from_u128(2_000)];
pub(super) const DIR_PATHS: [&str; 2] = ["/memory/data", "/memory/b"];

/// Builds an image with one topic whose partitions are assigned to `directories`.
pub(super) fn mk_image(directories: &[Uuid]) -> MetadataImage {
    mk_image_in(directories, TOPIC, 1)
}

pub(super) async fn open(disk: &MemDisk, image: &MetadataImage, settings: &[&str]) -> Partitions {
    try_open(disk, image, settings).await.unwrap()
}

pub(super) async fn try_open(
    disk: &MemDisk,
    image: &MetadataImage,
    settings: &[&str],
) -> anyhow::Result<Partitions> {
    try_open_with(disk, image, settings, IDS.map(Some)).await
}

/// Opens the partitions with these directory ids. A directory without an id has failed.
pub(super) async fn try_open_with(
    disk: &MemDisk,
    image: &MetadataImage,
    settings: &[&str],
    ids: [Option<Uuid>; 2],
) -> anyhow::Result<Partitions> {
    let partitions = unrecovered(disk, image, settings, ids)?;
    partitions.recover(image).await?;
    Ok(partitions)
}

pub(super) fn unrecovered(
    disk: &MemDisk,
    image: &MetadataImage,
    settings: &[&str],
    ids: [Option<Uuid>; 2],
) -> anyhow::Result<Partitions> {
    unrecovered_on(Arc::new(disk.clone()), image, settings, ids)
}

pub(super) fn unrecovered_on(
    disk: Arc<dyn Disk>,
    image: &MetadataImage,
    settings: &[&str],
    ids: [Option<Uuid>; 2],
) -> anyhow::Result<Partitions> {
    let settings: Vec<String> =
        settings.iter().chain(&[super::NO_SYNCS]).map(|entry| (*entry).to_owned()).collect();
    let mut config = Config::load(None, &settings, std::iter::empty()).unwrap();
    config.log_dirs = DIR_PATHS.map(Into::into).to_vec();
    config.metadata_dir = DIR_PATHS[0].into();
    let live = LiveProperties::new(&config, image);
    let directory = |(path, id): (&str, Option<Uuid>)| Directory { path: path.into(), id };
    let directories: Vec<_> = DIR_PATHS.into_iter().zip(ids).map(directory).collect();
    directories.iter().try_for_each(|directory| disk.create_dir_all(&directory.path))?;
    Partitions::examine_and_open(
        &config,
        &directories,
        disk,
        &Default::default(),
        live,
        StorageMetrics::default(),
    )
}

pub(super) fn partition_at(partitions: &Partitions, index: i32) -> Result<Arc<Partition>, ErrorCode> {
    partitions.by_name(TOPIC, PartitionIndex(index))
}

/// Returns the directory id of each of the first `count` partitions.
fn dir_ids(partitions: &Partitions, count: i32) -> Vec<Uuid> {
    (0..count).map(|index| partition_at(partitions, index).unwrap().dir().id).collect()
}

pub(super) fn names(disk: &MemDisk, path: &str) -> Vec<String> {
    let entries = disk.list(Path::new(path)).unwrap();
    entries.into_iter().map(|entry| entry.name).filter(|name| name.starts_with(TOPIC)).collect()
}

#[tokio::test]
async fn logs_are_spread_reported_and_found_again_with_their_offsets() {
    let (disk, image) = (MemDisk::new(), mk_image(&[UNASSIGNED; 4]));
    let partitions = open(&disk, &MetadataImage::default(), &[]).await;
    partitions.apply(&image);
    let placed = dir_ids(&partitions, 4);
    assert_eq!(placed.iter().filter(|id| **id == IDS[0]).count(), 2, "{placed:?}");
    assert_eq!(partitions.assignments().waiting().len(), 4);
    for index in 0..4 {
        produce(&partition_at(&partitions, index).unwrap(), crate::runtime::clock::now());
    }
    partitions.close(7).await.unwrap();
    for path in DIR_PATHS {
        let (points, here) = (
            dir::read_offsets(&disk, Path::new(path), dir::RECOVERY_POINTS).unwrap().unwrap_or_default(),
            names(&disk, path),
        );
        assert_eq!(points.keys().map(ToString::to_string).collect::<Vec<_>>(), here);
    }
    // The logs are found although their directories were never reported to the controller.
    let again = open(&disk, &image, &[]).await;
    assert_eq!(dir_ids(&again, 4), placed);
    let run = BrokerRun { broker_epoch: 7, registers_as: None };
    assert_eq!(again.last_run(), Some(run));
    assert_eq!(partition_at(&again, 3).unwrap().log_end_offset(), Offset(1));
    let crashed = open(&disk.crash(Survival::All), &mk_image(&placed), &[]).await;
    assert_eq!((dir_ids(&crashed, 4), crashed.last_run()), (placed, Some(run)));
    assert_eq!(crashed.assignments().waiting().len(), 0);
}

#[tokio::test]
async fn stale_directory_in_the_metadata_is_corrected_and_the_log_is_kept() {
    for stale in [IDS[1], Uuid::from_u128(3_000), milena_core::metadata::directory::MIGRATING] {
        let disk = MemDisk::new();
        let partitions = open(&disk, &mk_image(&[IDS[0]]), &[]).await;
        produce(&partition_at(&partitions, 0).unwrap(), crate::runtime::clock::now());
        partitions.close(7).await.unwrap();
        let again = open(&disk, &mk_image(&[stale]), &[]).await;
        let partition = partition_at(&again, 0).unwrap();
        assert_eq!((partition.dir().id, partition.log_end_offset()), (IDS[0], Offset(1)), "{stale}");
        assert_eq!(again.assignments().waiting().len(), 1, "{stale}");
    }
}

/// Simulates a kill after each write of a run marker. No earlier write is lost.
#[tokio::test]
async fn a_run_is_known_whenever_its_process_is_killed() {
    let (disk, image) = (MemDisk::new(), mk_image(&IDS));
    let open = async |disk: &MemDisk| open(disk, &image, &[]).await;
    open(&disk).await.close(7).await.unwrap();
    let run = |broker_epoch, registers_as| BrokerRun { broker_epoch, registers_as };
    let ended = run(7, None);
    assert_eq!(open(&disk).await.last_run(), Some(ended), "after a clean shutdown");
    assert_eq!(open(&disk).await.last_run(), Some(ended), "killed before it registers");
    let (registers, registered) = (run(7, Some(Uuid::from_u128(5))), run(12, None));
    for (markers, known) in [
        ([registers, ended], registers),
        ([registers, registers], registers),
        ([registered, registers], registered),
        ([registers, registered], registered),
        ([registered, registered], registered),
    ] {
        for (marker, path) in markers.iter().zip(DIR_PATHS) {
            store_run(&disk, path, *marker, Doubt::None);
        }
        assert_eq!(open(&disk).await.last_run(), Some(known), "{markers:?}");
    }
    let stale = [run(3, None), registers];
    for (marker, path) in stale.iter().zip(DIR_PATHS) {
        store_run(&disk, path, *marker, Doubt::None);
    }
    assert_eq!(open(&disk).await.last_run(), None, "one of the directories was not there in the last run");
    assert_eq!(open(&disk.crash(Survival::None)).await.last_run(), None, "the machine has crashed");
}

#[tokio::test]
async fn a_late_run_marker_does_not_replace_a_newer_one() {
    let disk = MemDisk::new();
    let partitions = open(&disk, &mk_image(&IDS), &[]).await;
    let run = |broker_epoch| BrokerRun { broker_epoch, registers_as: None };
    for epoch in [7, 12, 7] {
        partitions.mark_run(run(epoch)).await;
    }
    assert!(DIR_PATHS.iter().all(|path| stored_run(&disk, Path::new(path)) == Some(run(12))));
}

#[tokio::test]
async fn a_rejected_run_marker_is_written_when_the_disk_has_space_again() {
    let disk = MemDisk::new();
    let partitions = open(&disk, &mk_image(&IDS), &[]).await;
    let markers = || DIR_PATHS.map(|path| stored_run(&disk, Path::new(path)));
    partitions.mark_run(BrokerRun { broker_epoch: 7, registers_as: Some(Uuid::max()) }).await;
    disk.inject_error(Call::Write, Some(Errno::NOSPC.raw_os_error()));
    let registered = BrokerRun { broker_epoch: 12, registers_as: None };
    partitions.mark_run(registered).await;
    assert_eq!(markers(), [Some(registered); 2]);
    disk.inject_error(Call::Write, None);
    partitions.report_failures();
    let files = disk.list(Path::new(DIR_PATHS[0])).unwrap().into_iter().map(|entry| entry.name);
    assert_eq!(files.filter(|name| name.starts_with(".milena_run")).collect::<Vec<_>>(), [".milena_run"]);
    assert_eq!(markers(), [Some(registered); 2]);
}

#[tokio::test]
async fn a_full_directory_opens_although_an_unknown_log_cannot_be_renamed() {
    let (disk, image) = (MemDisk::new(), mk_image(&IDS));
    open(&disk, &image, &[]).await.close(7).await.unwrap();
    disk.create_dir_all(&Path::new(DIR_PATHS[1]).join(format!("{TOPIC}-9"))).unwrap();
    disk.inject_error(Call::Rename, Some(Errno::NOSPC.raw_os_error()));
    let partitions = open(&disk, &image, &[]).await;
    assert!(partitions.dirs()[1].is_online() && partition_at(&partitions, 1).is_ok());
    disk.inject_error(Call::Rename, None);
    open(&disk, &image, &[]).await;
    assert!(names(&disk, DIR_PATHS[1]).iter().any(|name| name.ends_with("-stray")));
}

#[tokio::test]
async fn a_failed_directory_takes_only_its_own_logs_offline() {
    let (disk, image) = (MemDisk::new(), mk_image(&[IDS[0], IDS[1], UNASSIGNED]));
    let partitions = open(&disk, &image, &[]).await;
    let lost = partition_at(&partitions, 1).unwrap();
    let appended = produce(&lost, crate::runtime::clock::now());
    partitions.dirs()[1].health.fail("it does");
    partitions.take_dir_offline(&partitions.dirs()[1].clone());
    assert_eq!(partition_at(&partitions, 1).err(), Some(ErrorCode::KafkaStorageError));
    assert!(lost.progress().has_failed && !lost.progress().is_leader, "{appended}");
    produce(&partition_at(&partitions, 0).unwrap(), crate::runtime::clock::now());
    // Logs that were or may have been in the failed directory are not recreated. New logs go to another directory.
    let more = mk_image(&[IDS[0], IDS[1], UNASSIGNED, IDS[1], UNASSIGNED]);
    partitions.apply(&more);
    assert_eq!(partition_at(&partitions, 1).err(), Some(ErrorCode::KafkaStorageError));
    assert_eq!(partition_at(&partitions, 3).err(), Some(ErrorCode::KafkaStorageError));
    assert_eq!(partition_at(&partitions, 4).unwrap().dir().id, IDS[0]);
    partitions.close(7).await.unwrap();
    let mut names = names(&disk, DIR_PATHS[1]);
    names.sort();
    assert!(names.contains(&format!("{TOPIC}-1")), "{names:?}");
    let again = open(&disk, &more, &[]).await;
    assert_eq!(again.last_run(), None, "one of the directories had no clean shutdown");
    assert_eq!(partition_at(&again, 1).unwrap().log_end_offset(), Offset(1));
}

#[tokio::test]
async fn duplicate_log_in_the_assigned_directory_is_chosen() {
    let (disk, image) = (MemDisk::new(), mk_image(&[IDS[0]]));
    let partitions = open(&disk, &image, &[]).await;
    produce(&partition_at(&partitions, 0).unwrap(), crate::runtime::clock::now());
    disk.create_dir_all(&Path::new(DIR_PATHS[1]).join(format!("{TOPIC}-0"))).unwrap();
    assert!(try_open(&disk, &mk_image(&[UNASSIGNED]), &[]).await.is_err(), "neither log can be chosen");
    let again = open(&disk, &image, &[]).await;
    assert_eq!(partition_at(&again, 0).unwrap().log_end_offset(), Offset(1));
    assert!(names(&disk, DIR_PATHS[1]).iter().all(|name| name.ends_with("-stray")));
}

#[tokio::test]
async fn log_that_could_not_be_renamed_gets_no_duplicate_in_another_directory() {
    let disk = MemDisk::new();
    open(&disk, &mk_image(&[IDS[1]]), &[]).await.close(7).await.unwrap();
    disk.inject_error(Call::Rename, Some(Errno::NOSPC.raw_os_error()));
    let partitions = open(&disk, &MetadataImage::default(), &[]).await;
    disk.inject_error(Call::Rename, None);
    partitions.apply(&mk_image(&[UNASSIGNED]));
    assert_eq!(DIR_PATHS.map(|dir| names(&disk, dir).contains(&format!("{TOPIC}-0"))), [false, true]);
}

#[tokio::test]
async fn duplicate_log_of_another_topic_is_never_chosen() {
    let (disk, image) = (MemDisk::new(), mk_image(&[IDS[0]]));
    produce(&partition_at(&open(&disk, &image, &[]).await, 0).unwrap(), crate::runtime::clock::now());
    let other = Path::new(DIR_PATHS[1]).join(format!("{TOPIC}-0"));
    disk.create_dir_all(&other).unwrap();
    dir::write_topic_id(&disk, &other, milena_protocol::TopicId(Uuid::from_u128(77))).unwrap();
    disk.inject_error(Call::Rename, Some(Errno::NOSPC.raw_os_error()));
    let again = open(&disk, &mk_image(&[UNASSIGNED]), &[]).await;
    assert_eq!(partition_at(&again, 0).unwrap().log_end_offset(), Offset(1));
}

#[tokio::test]
async fn superseded_log_on_a_full_disk_gives_up_only_files_that_recovery_rebuilds() {
    let disk = MemDisk::new();
    produce(
        &partition_at(&open(&disk, &mk_image(&[IDS[0]]), &[]).await, 0).unwrap(),
        crate::runtime::clock::now(),
    );
    let [superseded, current] = DIR_PATHS.map(|dir| Path::new(dir).join(format!("{TOPIC}-0")));
    disk.create_dir_all(&current).unwrap();
    disk.inject_error(Call::Rename, Some(Errno::NOSPC.raw_os_error()));
    assert!(try_open(&disk, &mk_image(&[IDS[1]]), &[]).await.is_err(), "the disk is still full");
    let left: Vec<_> = disk.list(&superseded).unwrap().into_iter().map(|entry| entry.name).collect();
    assert_eq!(left, [format!("{:020}.log", 0), "partition.metadata".to_owned()]);
}

#[tokio::test]
async fn a_cordoned_directory_gets_no_new_logs() {
    let cordoned = format!("cordoned.log.dirs={}", DIR_PATHS[0]);
    let partitions = open(&MemDisk::new(), &mk_image(&[UNASSIGNED; 3]), &[&cordoned]).await;
    assert_eq!(dir_ids(&partitions, 3), [IDS[1]; 3]);
    assert_eq!(partitions.cordoned(), [IDS[0]]);
    let all = open(&MemDisk::new(), &mk_image(&[UNASSIGNED; 2]), &["cordoned.log.dirs=*"]).await;
    assert_eq!(
        dir_ids(&all, 2).len(),
        2,
        "an assigned replica is placed even if all directories are cordoned"
    );
}

#[tokio::test]
async fn topic_keeps_its_traffic_metrics_when_a_partition_leaves() {
    let (disk, both) = (MemDisk::new(), mk_image(&[IDS[0]; 2]));
    let partitions = open(&disk, &both, &[]).await;
    let traffic = partition_at(&partitions, 0).unwrap().traffic().clone();
    let leaves = PartitionChangeRecord {
        partition_id: 0,
        topic_id: partition_at(&partitions, 0).unwrap().key().topic_id.0,
        replicas: Some(vec![2]),
        isr: Some(vec![2]),
        leader: 2,
        directories: Some(vec![UNASSIGNED]),
        ..PartitionChangeRecord::default()
    };
    let mut one = both.clone();
    one.replay(Offset(9), &leaves.into()).unwrap();
    partitions.apply(&one);
    assert!(partition_at(&partitions, 0).is_err());
    assert!(Arc::ptr_eq(&traffic, partition_at(&partitions, 1).unwrap().traffic()));
    partitions.apply(&MetadataImage::default());
    partitions.apply(&both);
    assert!(
        !Arc::ptr_eq(&traffic, partition_at(&partitions, 0).unwrap().traffic()),
        "a new topic with the same name has new metrics"
    );
}
