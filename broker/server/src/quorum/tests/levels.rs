//! Tests that the files of a cluster at a lower `metadata.version` stay readable for the Kafka of that level.

use std::collections::BTreeSet;

use milena_core::controller::UpdateFeatures;
use milena_protocol::MetadataRecord;
use milena_protocol::messages::metadata_records::{
    FeatureLevelRecord, RegisterBrokerRecord, RegisterControllerRecord, ZkMigrationStateRecord,
};
use milena_protocol::messages::update_features::FeatureUpdateKey;

use super::snapshots::{files, path, snapshot_of_all};
use super::*;
use crate::quorum::registration::{check, check_current};

/// Returns the type and version of all records above version 0 in the files that end with `suffix`.
fn versions(disk: &MemDisk, suffix: &str) -> Vec<(u8, u8)> {
    let contents = files(disk, suffix).into_iter().map(|name| disk.read(&path(&name)).unwrap());
    let all = contents.flat_map(|bytes| batches(bytes.into())).map(Result::unwrap);
    let mut found = BTreeSet::new();
    for batch in all.filter(|batch| !batch.header().attributes.is_control()) {
        let values = batch.records().unwrap().map(|record| record.unwrap().value.unwrap());
        found.extend(values.map(|value| (value[1], value[2])).filter(|(_, version)| *version > 0));
    }
    found.into_iter().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn log_and_snapshots_have_the_record_versions_of_the_level() {
    for (level, broker, partition) in [(21, 3, 1), (22, 3, 1), (23, 3, 2), (29, 3, 2), (30, 4, 2), (33, 4, 2)]
    {
        let (disk, config) =
            (Arc::new(MemDisk::new()), config(&["metadata.log.max.record.bytes.between.snapshots=1"]));
        formatted(&disk, &[("metadata.version", level)]);
        // The second registration changes the leaders of the first topic.
        for topic in ["a", "b"] {
            let quorum = start(&config, &disk).await;
            assert!(create(&quorum, topic).await);
            assert_eq!((quorum.image().metadata_version(), quorum.image().features().len()), (level, 1));
            snapshot_of_all(&quorum, &disk).await;
            quorum.stop().await;
        }
        assert_eq!(versions(&disk, ".log"), [(0, broker), (3, partition), (5, partition), (17, broker - 1)]);
        assert_eq!(versions(&disk, ".checkpoint"), [(0, broker), (3, partition)]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_file_above_the_level_of_the_cluster_is_removed() {
    let (disk, config) = (Arc::new(MemDisk::new()), config(&[]));
    for level in [21, 21, 30] {
        formatted(&disk, &[("metadata.version", level)]);
        let quorum = start(&config, &disk).await;
        assert_eq!(quorum.image().metadata_version(), 21);
        quorum.stop().await;
        assert_eq!(disk.read(Path::new("/memory/data/bootstrap.checkpoint")).is_ok(), level == 21);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_records_of_the_first_snapshot_apply_only_to_an_empty_log() {
    for voters in [&[][..], &["controller.quorum.voters=1@localhost:9093"]] {
        let (disk, config) = (Arc::new(MemDisk::new()), config(voters));
        let first = path("00000000000000000000-0000000000.checkpoint");
        disk.create_dir_all(first.parent().unwrap()).unwrap();
        for levels in [&[("metadata.version", 31)][..], &[("metadata.version", 33), ("share.version", 2)]] {
            formatted(&disk, levels);
            let contents = disk.read(Path::new("/memory/data/bootstrap.checkpoint")).unwrap();
            disk.replace(&first, &contents, true).unwrap();
            // The snapshot takes precedence over `bootstrap.checkpoint`.
            formatted(&disk, &[("metadata.version", 30)]);
            let quorum = start(&config, &disk).await;
            let replicated = observed(&quorum).await;
            assert_eq!((replicated.metadata_version(), replicated.features().len()), (31, 1));
            assert_eq!(quorum.image().features(), replicated.features());
            quorum.stop().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lowered_level_is_followed_by_a_snapshot() {
    const SAFE_DOWNGRADE: i8 = 2;
    for (feature, max_version_level) in [("group.version", 0), ("metadata.version", 21)] {
        let disk = Arc::new(MemDisk::new());
        formatted(&disk, &[("metadata.version", 22), ("group.version", 1)]);
        let quorum = start(&config(&["metadata.max.idle.interval.ms=0"]), &disk).await;
        let update = FeatureUpdateKey {
            feature: feature.into(),
            max_version_level,
            upgrade_type: SAFE_DOWNGRADE,
            ..Default::default()
        };
        quorum.submit(UpdateFeatures { updates: vec![update], validate_only: false }).await.unwrap().unwrap();
        snapshot_of_all(&quorum, &disk).await;
        quorum.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_controller_blocks_a_level_only_if_it_fetches() {
    let disk = Arc::new(MemDisk::new());
    formatted(&disk, &[("metadata.version", 30)]);
    let quorum = start(&config(&[]), &disk).await;
    let raise = |max_version_level| {
        let update =
            FeatureUpdateKey { feature: "metadata.version".into(), max_version_level, ..Default::default() };
        UpdateFeatures { updates: vec![update], validate_only: false }
    };
    quorum
        .submit(RegisterControllerRecord { controller_id: 2, ..Default::default() })
        .await
        .unwrap()
        .unwrap();
    quorum.submit(raise(31)).await.unwrap().unwrap();
    // This fetches the log as node 2.
    observed(&quorum).await;
    let rejection = quorum.submit(raise(33)).await.unwrap().unwrap_err();
    assert!(
        rejection.clone().text().ends_with("Controller 2 does not support this feature."),
        "{rejection:?}"
    );
    quorum.stop().await;
}

#[test]
fn unsupported_states_may_occur_before_the_end_of_the_log() {
    let level = |feature_level| {
        MetadataRecord::from(FeatureLevelRecord { name: "metadata.version".into(), feature_level })
    };
    let migration = |zk_migration_state| MetadataRecord::from(ZkMigrationStateRecord { zk_migration_state });
    let mut image = MetadataImage::default();
    for (record, is_supported) in [
        (MetadataRecord::from(RegisterBrokerRecord::default()), false),
        (level(20), false),
        (level(21), true),
        (migration(0), true),
        (migration(2), false),
        (migration(1), false),
        (migration(3), true),
    ] {
        image.replay(image.next_offset(), &record).unwrap();
        check(&image).unwrap();
        assert_eq!(check_current(&image).is_ok(), is_supported, "{record:?}");
    }
}
