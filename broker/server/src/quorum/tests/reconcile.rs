//! Tests of a start after a crash that left a fetched snapshot beside the old log.

use std::path::Path;
use std::sync::Arc;

use milena_core::config::Properties;
use milena_core::raft::LogEnd;
use milena_protocol::messages::metadata_records::NoOpRecord;
use milena_protocol::{LeaderEpoch, Offset, Timestamp};
use milena_storage::{Disk as _, MemDisk};

use crate::quorum::log::MetadataLog;
use crate::quorum::snapshot;

#[test]
fn log_and_older_snapshots_are_deleted_only_if_the_log_ends_before_the_latest_snapshot() {
    let at = |offset| LogEnd { offset: Offset(offset), epoch: LeaderEpoch(1) };
    for (latest, kept_snapshots, keeps_records) in [(3, vec![at(1), at(3)], true), (4, vec![at(4)], false)] {
        let (disk, dir, now) = (MemDisk::new(), Path::new("/memory"), Timestamp(1));
        let open = || MetadataLog::open(Arc::new(disk.clone()), dir, &Properties::default(), now).unwrap();
        let mut log = open();
        for _ in 0..3 {
            log.append_records(&[NoOpRecord {}.into()], 30, LeaderEpoch(1), now).unwrap();
            log.flush(now).unwrap();
        }
        for id in [at(1), at(latest)] {
            disk.replace(&dir.join(snapshot::file_name(id)), &snapshot::bootstrap(&[], now), true).unwrap();
        }
        assert_eq!(open().end(), at(latest));
        let files = disk.list(dir).unwrap();
        let snapshots: Vec<_> = files.iter().filter_map(|it| snapshot::parse_id(&it.name)).collect();
        let has_records = files.iter().any(|it| it.name.ends_with(".log") && it.size_bytes > 0);
        assert_eq!((snapshots, has_records), (kept_snapshots, keeps_records));
    }
}
