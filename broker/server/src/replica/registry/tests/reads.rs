//! Reads during each disk call of a truncation.

use std::path::Path;
use std::sync::Arc;

use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{LeaderEpoch, Offset, Timestamp};
use milena_storage::{AssignedBatch, Log, LogConfig, LogOpenOptions, MemDisk, ReadLimits};

use super::disk::{hooked, with_hook};

#[test]
fn truncation_below_the_start_exposes_no_deleted_record_to_a_committed_read() {
    let config = LogConfig { segment_bytes: 300, ..LogConfig::default() };
    let log = Log::open(hooked(&MemDisk::new()), Path::new("/data/a-0"), config, LogOpenOptions::default());
    let (log, mut builder) = (Arc::new(log.unwrap()), BatchBuilder::default());
    builder.push(NewRecord::default());
    let batch = builder.build();
    for base_offset in (0..10).map(Offset) {
        let assigned = AssignedBatch { batch: &batch, base_offset, leader_epoch: LeaderEpoch(0) };
        log.append(&[assigned], Timestamp(0)).unwrap();
    }
    log.advance_start(Offset(2)).unwrap();
    let (reader, limits) =
        (log.clone(), ReadLimits { end_offset: Offset(2), bytes_max: 1, at_least_one: true });
    let read = move |_| {
        assert!(reader.read_committed(Offset(1), limits).ok().is_none_or(|(records, _)| records.is_empty()));
        Ok(())
    };
    with_hook(read, || assert!(log.truncate_to(Offset(1)).unwrap()));
    log.read_committed(Offset(1), limits).unwrap();
}
