//! Discards remote records, and checks that their chunks are deleted.

use milena_client::admin::OffsetSpec;
use milena_protocol::ErrorCode;

use super::fixture::{RETENTION_MS, Tiered, old, recent};
use super::{PARTITION, TOPIC};
use crate::mirror::data::trim;

const OTHER: &str = "other";

#[test]
fn delete_records_and_retention_move_the_start_through_an_election() {
    let mut tiered = Tiered::start(3, &[]);
    let id = tiered.create_offloaded(TOPIC, 50);
    trim(&tiered.cluster, TOPIC, 15);
    tiered.await_remote(PARTITION, 15..50);
    assert_eq!(ErrorCode::from(tiered.fetch(0..1, 14)[0].error_code), ErrorCode::OffsetOutOfRange);
    let chunks = tiered.await_chunks(id, &[10, 20, 30, 40]);

    let first_leader = tiered.leader();
    tiered.cluster.stop(first_leader);
    tiered.assert_reads(PARTITION, 15..50);
    assert_eq!(tiered.offset(OffsetSpec::At(old(0))), 15);
    let last_two_bytes: u64 = chunks[2..].iter().map(|(chunk, _)| chunk.size_bytes).sum();
    tiered.alter(TOPIC, &[("retention.bytes", last_two_bytes.to_string().as_str())]);
    tiered.await_remote(PARTITION, 30..50);
    tiered.assert_reads(PARTITION, 30..50);

    tiered.restart(first_leader);
    tiered.append(PARTITION, 50..60, recent);
    tiered.alter(TOPIC, &[("retention.ms", RETENTION_MS)]);
    tiered.await_remote(PARTITION, 50..50);
    tiered.await_chunks(id, &[]);
    tiered.assert_reads(PARTITION, 50..60);
}

/// KIP-950.
#[test]
fn tier_becomes_read_only_is_turned_off_and_is_turned_on_again() {
    let tiered = Tiered::start(1, &[]);
    let id = tiered.create_offloaded(TOPIC, 20);
    tiered.alter(TOPIC, &[("remote.log.copy.disable", "true"), ("local.retention.ms", "-2")]);
    // A write to a later topic shows that the change is applied. Its second offload shows that uploads had time to run.
    tiered.create_offloaded(OTHER, 10);
    tiered.append(PARTITION, 20..40, old);
    tiered.append((OTHER, 0), 10..30, old);
    tiered.await_remote((OTHER, 0), 0..30);
    tiered.await_chunks(id, &[0, 10]);
    tiered.assert_reads(PARTITION, 0..40);

    tiered.alter(TOPIC, &[("remote.storage.enable", "false"), ("remote.log.delete.on.disable", "true")]);
    tiered.await_remote(PARTITION, 20..20);
    tiered.await_chunks(id, &[]);

    let copying = [
        ("remote.storage.enable", "true"),
        ("remote.log.copy.disable", "false"),
        ("local.retention.ms", RETENTION_MS),
    ];
    tiered.alter(TOPIC, &copying);
    tiered.await_remote(PARTITION, 20..40);
    tiered.assert_reads(PARTITION, 20..40);
}

#[test]
fn topic_that_is_deleted_during_uploads_leaves_no_chunks() {
    let tiered = Tiered::start(1, &[]);
    let deleted = tiered.create_offloaded(TOPIC, 10);
    tiered.await_chunks(deleted, &[0]);
    tiered.append(PARTITION, 10..200, old);
    tiered.delete(TOPIC);
    let created = tiered.create_offloaded(TOPIC, 20);
    tiered.await_chunks(deleted, &[]);
    tiered.await_chunks(created, &[0, 10]);
    tiered.assert_reads(PARTITION, 0..20);
}
