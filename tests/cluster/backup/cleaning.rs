//! Restores after compaction and after the deletion of expired backups.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use milena_protocol::records::BatchBuilder;
use milena_tests::{ReadRecord, eventually};

use super::fixture::{assert_tool_fails, directory, produce_request, start};
use crate::TIMEOUT;
use crate::retried::retry;
use crate::tiered::fixture::{Tiered, old, recent};
use crate::tiered::{PARTITION, TOPIC};

const COMPACTED: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("segment.ms", "300"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("delete.retention.ms", "0"),
];

#[test]
fn compacted_topic_has_the_same_keys_after_a_failover_and_a_restore() {
    let mut tiered = start(directory(), 3, &[("log.cleaner.backoff.ms", "100")]);
    tiered.create_with(TOPIC, 1, &COMPACTED);
    for key in ["kept", "changed", "deleted-before", "deleted-after"] {
        write(&tiered, key, Some("1"));
    }
    delete_and_clean(&tiered, "deleted-before");
    let first_leader = tiered.leader();
    tiered.cluster.kill(first_leader);
    write(&tiered, "changed", Some("2"));
    // Tombstones stay while a replica is out of sync.
    tiered.cluster.launch(first_leader).unwrap();
    delete_and_clean(&tiered, "deleted-after");
    let expected = live_records(&tiered);
    assert_eq!(expected.keys().collect::<Vec<_>>(), ["changed", "filler", "kept"]);
    tiered.await_backup();
    tiered.lose_disks();
    tiered.start_all();
    assert_eq!(live_records(&tiered), expected);
}

/// Deletes a key, and writes another one until the tombstone is gone and the bucket has a complete compacted copy.
fn delete_and_clean(tiered: &Tiered, key: &str) {
    write(tiered, key, None);
    eventually(&format!("a compacted copy, and a log without {key}"), TIMEOUT, || {
        write(tiered, "filler", Some("0"));
        let is_gone = read(tiered).iter().all(|record| record.key.as_deref() != Some(key));
        tiered.storage.files("/end-").ok()?.pop().filter(|_| is_gone)
    });
}

fn write(tiered: &Tiered, key: &str, value: Option<&str>) {
    let request = produce_request(PARTITION, BatchBuilder::default(), key, value);
    retry("write a record", async || {
        let response = tiered.cluster.leader(PARTITION).context("no leader")?.send(9, &request)?;
        ensure!(response.responses[0].partition_responses[0].error_code == 0, "{response:?}");
        Ok(())
    });
}

fn read(tiered: &Tiered) -> Vec<ReadRecord> {
    eventually("a complete read", TIMEOUT, || tiered.cluster.leader(PARTITION)?.read(PARTITION).ok()?.ok())
}

/// Returns the last record of each key that is not deleted.
fn live_records(tiered: &Tiered) -> BTreeMap<String, ReadRecord> {
    let mut last: BTreeMap<String, ReadRecord> =
        read(tiered).into_iter().map(|it| (it.key.clone().unwrap(), it)).collect();
    last.retain(|_, record| record.value.is_some());
    last
}

#[test]
fn expired_backup_is_deleted_and_the_rest_is_restored() {
    let settings = [("backup.retention.ms", "0"), ("remote.log.manager.task.interval.ms", "100")];
    let mut tiered = start(directory(), 1, &settings);
    let deleted = tiered.create_offloaded(TOPIC, 10);
    let expired = tiered.await_backup();
    let first_journal =
        eventually("a journal", TIMEOUT, || tiered.storage.files("/journal/").ok()?.into_iter().next());
    tiered.append(PARTITION, 10..200, old);
    tiered.delete(TOPIC);
    tiered.create_offloaded(TOPIC, 20);
    // Only a journal has these records, so it must stay after the retention.
    tiered.append(PARTITION, 20..30, recent);
    tiered.await_backup();
    tiered.await_chunks(deleted, &[]);
    eventually("the deletion of a journal", TIMEOUT, || (!first_journal.exists()).then_some(()));
    tiered.lose_disks();
    assert_tool_fails(&tiered.storage, &["describe", "--time", &expired], "backup of");
    tiered.start_all();
    tiered.assert_reads(PARTITION, 0..30);
}
