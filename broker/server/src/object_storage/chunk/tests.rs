//! Tests of the chunks that a leader builds.

use std::collections::BTreeMap;
use std::path::Path;

use milena_core::config::effective::TopicConfig;
use milena_core::mirror::{MirroredTopic, TopicState};
use milena_core::partition::AppendOrigin;
use milena_protocol::records::ControlRecordType;
use milena_storage::{Disk, MemDisk, Open};

use super::*;
use crate::replica::partition::tests::{lead, mk_partition, produce, transactional_batch};

/// Builds and decodes all chunks that are due.
fn due(partition: &Partition) -> Vec<ChunkInfo> {
    let (mut from, mut seed, mut found) = (partition.log_start_offset(), None, Vec::new());
    while let Some(built) =
        build_chunk(partition, from, partition.progress().leader_epoch, ChunkKind::Full, seed.as_ref())
            .unwrap()
    {
        let info = ChunkFooter::decode(&built.parts[1], built.chunk.size_bytes).unwrap().info;
        assert_eq!((built.chunk.base, built.chunk.end), (info.base, info.end));
        assert_eq!(built.chunk.epoch, info.epochs.last().unwrap().epoch);
        (from, seed) = (info.end, Some(built.producers));
        found.push(info);
    }
    found
}

fn ranges(partition: &Partition) -> Vec<(i64, i64)> {
    due(partition).iter().map(|info| (info.base.0, info.end.0)).collect()
}

/// Returns a partition with one batch in each segment.
fn mk_rolling(disk: &MemDisk) -> Arc<Partition> {
    mk_partition(disk, |config| config.segment_bytes = 120)
}

#[test]
fn chunk_ends_with_its_leader_epoch() {
    let partition = mk_partition(&MemDisk::new(), |_| {});
    for epoch in 0..3 {
        lead(&partition, epoch, &[1]);
        produce(&partition, epoch, &["x"]).unwrap();
    }
    assert_eq!(ranges(&partition), [(0, 1), (1, 2)]);
    let second = due(&partition).remove(1);
    assert_eq!(second.epochs, partition.log().epochs()[..2]);
    assert_eq!(second.producers[0].last_sequence, 1);
}

#[test]
fn chunk_of_the_active_segment_is_due_when_it_is_full() {
    let partition = mk_partition(&MemDisk::new(), |config| config.max_message_bytes = i32::MAX);
    let value = "x".repeat(CHUNK_BYTES / 3);
    for sequence in 0..3 {
        assert!(due(&partition).is_empty());
        produce(&partition, sequence, &[value.as_str()]).unwrap();
    }
    assert_eq!(ranges(&partition), [(0, 2)]);
}

#[test]
fn chunk_can_begin_inside_a_batch() {
    let partition = mk_rolling(&MemDisk::new());
    produce(&partition, 0, &["a", "b", "c"]).unwrap();
    produce(&partition, 3, &["d"]).unwrap();
    partition.move_start(Offset(1)).unwrap();
    assert_eq!(ranges(&partition), [(1, 3)]);
    assert_eq!(build_chunk(&partition, Offset(0), LeaderEpoch(0), ChunkKind::Full, None), Ok(None));
}

#[test]
fn chunk_waits_for_its_transactions_and_lists_later_aborts() {
    let partition = mk_rolling(&MemDisk::new());
    let append = |end| {
        partition.append(&transactional_batch(1, end), AppendOrigin::Coordinator, LeaderEpoch(0)).unwrap();
    };
    append(None);
    produce(&partition, 0, &["x"]).unwrap();
    assert!(due(&partition).is_empty());
    append(Some(ControlRecordType::Abort));
    assert_eq!(ranges(&partition), [(0, 1), (1, 2)]);
    let first = due(&partition).remove(0);
    assert_eq!((first.aborted[0].first_offset, first.aborted[0].last_offset), (Offset(0), Offset(2)));
    assert_eq!(first.producers[0].transaction_start, Offset(0));
}

#[test]
fn only_a_leader_builds_chunks_and_only_of_committed_records() {
    let partition = mk_rolling(&MemDisk::new());
    produce(&partition, 0, &["a"]).unwrap();
    lead(&partition, 1, &[1, 2]);
    produce(&partition, 1, &["b"]).unwrap();
    produce(&partition, 2, &["c"]).unwrap();
    assert_eq!(ranges(&partition), [(0, 1)]);
    lead(&partition, 2, &[1, 2]);
    assert_eq!(ranges(&partition), [(0, 1)]);
    assert_eq!(
        build_chunk(&partition, Offset(0), LeaderEpoch(1), ChunkKind::Full, None),
        Err(ErrorCode::FencedLeaderEpoch)
    );
    partition.resign(LeaderEpoch(3));
    assert_eq!(
        build_chunk(&partition, Offset(0), LeaderEpoch(3), ChunkKind::Full, None),
        Err(ErrorCode::NotLeaderOrFollower)
    );
}

#[test]
fn last_segment_of_a_mirror_is_in_no_chunk() {
    let partition = mk_partition(&MemDisk::new(), |config| config.segment_bytes = 150);
    for epoch in 0..4 {
        lead(&partition, epoch, &[1]);
        produce(&partition, epoch, &["x"]).unwrap();
    }
    assert_eq!(ranges(&partition), [(0, 1), (1, 2), (2, 3)]);
    let mut config = TopicConfig::clone(&partition.config());
    config.mirror = Some(Arc::new(MirroredTopic {
        mirror: "old".into(),
        state: TopicState::Following,
        source_id: None,
        ends: BTreeMap::new(),
        epochs: BTreeMap::new(),
        complete_at: None,
        shortest_retention_ms: None,
        failures: BTreeMap::new(),
        promote_timeout_ms: 60_000,
    }));
    partition.configure(Arc::new(config));
    assert_eq!(ranges(&partition), [(0, 1), (1, 2)]);
}

#[test]
fn damaged_batch_stops_uploads_but_not_producers() {
    let disk = MemDisk::new();
    let partition = mk_rolling(&disk);
    produce(&partition, 0, &["a"]).unwrap();
    produce(&partition, 1, &["b"]).unwrap();
    let segment = disk.open(Path::new("/data/truck_gps-0/00000000000000000000.log"), Open::Listed).unwrap();
    segment.write_all_at(&[b"?"], 67).unwrap();
    assert_eq!(
        build_chunk(&partition, Offset(0), LeaderEpoch(0), ChunkKind::Full, None),
        Err(ErrorCode::KafkaStorageError)
    );
    assert_eq!(produce(&partition, 2, &["c"]), Ok(2));
}

#[test]
fn backup_does_not_limit_the_retention_of_records_that_cannot_be_uploaded() {
    let disk = MemDisk::new();
    let partition = mk_partition(&disk, |config| (config.segment_bytes, config.retention_bytes) = (120, 1));
    partition.retention_limit().enable();
    produce(&partition, 0, &["a"]).unwrap();
    produce(&partition, 1, &["b"]).unwrap();
    assert_eq!(partition.clean(), Ok(0));
    let segment = disk.open(Path::new("/data/truck_gps-0/00000000000000000000.log"), Open::Listed).unwrap();
    segment.write_all_at(&[b"?"], 67).unwrap();
    assert!(build_chunk(&partition, Offset(0), LeaderEpoch(0), ChunkKind::Full, None).is_err());
    assert_eq!((partition.clean(), partition.retention_limit().take_overrun()), (Ok(1), true));
}
