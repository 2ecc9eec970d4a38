//! Tests that a partition fails and keeps its records when its source diverges.

use std::fs;
use std::process::Command;
use std::time::{Duration, SystemTime};

use milena_client::admin::ConfigResource;
use milena_protocol::Timestamp;
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_tests::{Flavor, ObjectStorage, eventually, now_ms, request};

use super::data::{append, configs, create_topic, only, read, topic_config};
use super::pair::Pair;
use super::{PARTITION, TOPIC, assert_contains};
use crate::TIMEOUT;
use crate::backup::fixture::backup_tool;
use crate::retried::{retry, send};

/// A partition of the same mirror that does not diverge.
const HEALTHY: (&str, i32) = ("healthy", 0);
const COMPACT: [(&str, &str); 3] =
    [("cleanup.policy", "compact"), ("segment.index.bytes", "12"), ("min.cleanable.dirty.ratio", "0.01")];

#[test]
fn recreated_source_fails_although_it_starts_with_the_same_batch() {
    check(Pair::following(), "recreated", |pair| {
        retry("delete the topic", async || {
            only(pair.source.admin().delete_topics(&[TOPIC.to_owned()]).await?)
        });
        create_topic(&pair.source, TOPIC, &[]);
        append(&pair.source, PARTITION, 0..3);
        append(&pair.source, PARTITION, 3..6);
    });
}

#[test]
fn truncated_source_fails() {
    check(ahead_of_backup(), "truncated", restore_backup);
}

#[test]
fn source_that_was_truncated_and_has_grown_again_fails() {
    check(ahead_of_backup(), "different records", |pair| {
        pair.target.stop(1);
        restore_backup(pair);
        append(&pair.source, PARTITION, 6..9);
        append(&pair.source, PARTITION, 9..12);
        pair.target.restart(1).unwrap();
    });
}

#[test]
fn compaction_during_an_outage_fails_the_copy_only_after_the_delete_retention() {
    compact_during_an_outage(None);
}

#[test]
fn restored_copy_counts_the_outage_from_its_last_records() {
    compact_during_an_outage(Some(&ObjectStorage::directory().unwrap()));
}

#[test]
fn outage_counts_from_the_stored_time_although_the_segment_is_new_and_the_retention_raised() {
    let mut pair = Pair::prepare(Flavor::Milena, 1, &[("log.cleaner.backoff.ms", "200")]).launch();
    let partition = ("compacted", 0);
    create_topic(&pair.source, partition.0, &COMPACT);
    overwrite_at(&pair, partition.0, now_ms());
    pair.create(&[]);
    pair.await_copy(partition);
    let key = "mirror.complete.timestamp";
    eventually("the time", TIMEOUT, || configs(&pair.target, ConfigResource::topic(partition.0)).remove(key));
    pair.source.stop(1);
    pair.await_row(partition, |row| row.error.is_some());
    let set = |cluster: &milena_tests::TestCluster, key: &str, value: i64| {
        send(cluster, 1, &request::set_config(2, partition.0, key, &value.to_string()), |it| {
            it.responses[0].error_code
        });
    };
    set(&pair.target, key, 1);
    set(&pair.target, "delete.retention.ms", 1 << 50);

    pair.target.stop(1);
    pair.source.restart(1).unwrap();
    (0..3).for_each(|_| overwrite_at(&pair, partition.0, now_ms()));
    eventually("the compaction", TIMEOUT, || (read(&pair.source, partition).len() <= 2).then_some(()));
    set(&pair.source, "delete.retention.ms", 1 << 50);
    pair.target.restart(1).unwrap();
    assert_contains(
        &pair.await_row(partition, |row| row.state == "failed").error.unwrap(),
        "delete.retention.ms",
    );
}

fn overwrite_at(pair: &Pair, topic: &str, time_ms: i64) {
    let (mut batch, timestamp) = (BatchBuilder::default(), Timestamp(time_ms));
    batch.push(NewRecord { timestamp, key: Some(b"key"), value: Some(b"value"), ..NewRecord::default() });
    let request = request::produce((topic, 0), 1, batch.build().into_bytes());
    send(&pair.source, 9, &request, |response| response.responses[0].partition_responses[0].error_code);
}

/// With a `backup`, the target loses its disk in the outage.
fn compact_during_an_outage(backup: Option<&ObjectStorage>) {
    const OUTAGE_MS: i64 = 100_000_000;
    let mut pair = Pair::prepare(Flavor::Milena, 1, &[("log.cleaner.backoff.ms", "200")]);
    pair.target.configure(1, &backup.map(ObjectStorage::keys).unwrap_or_default()).unwrap();
    let mut pair = pair.launch();
    let (expired, topics) = (("expired", 0), ["expired", HEALTHY.0]);
    let overwrite = |pair: &Pair, topic: &str| {
        overwrite_at(pair, topic, now_ms() - if topic == expired.0 { OUTAGE_MS } else { 0 });
    };
    for topic in topics {
        create_topic(&pair.source, topic, &COMPACT);
        overwrite(&pair, topic);
    }
    pair.create(&[]);
    pair.await_copy(expired);
    pair.await_copy(HEALTHY);
    let before = read(&pair.target, expired);
    if let Some(backup) = backup {
        eventually("a backup of both records", TIMEOUT, || {
            let rows = backup_tool(backup, &["describe"]).ok()?;
            topics
                .iter()
                .all(|topic| rows.iter().any(|row| row["topic"] == *topic && row["end"] == 1))
                .then_some(())
        });
    }

    pair.target.stop(1);
    for topic in topics {
        (0..3).for_each(|_| overwrite(&pair, topic));
        eventually("the compaction", TIMEOUT, || (read(&pair.source, (topic, 0)).len() <= 2).then_some(()));
    }
    let data = pair.target.node(1).dir().join("data");
    if backup.is_some() {
        fs::remove_dir_all(data).unwrap();
    } else {
        let segment = fs::File::open(data.join("expired-0/00000000000000000000.log")).unwrap();
        segment.set_modified(SystemTime::now() - Duration::from_millis(OUTAGE_MS.unsigned_abs())).unwrap();
    }
    pair.target.restart(1).unwrap();

    let row = pair.await_row(expired, |row| row.state == "failed");
    assert_contains(&row.error.unwrap(), "delete.retention.ms");
    assert_eq!(read(&pair.target, expired), before);
    pair.await_row(HEALTHY, |row| row.state == "following" && row.end == Some(4));
}

/// Checks that `diverge` fails the partition with `cause`, and that later writes and a restart do not change the copy.
fn check(mut pair: Pair, cause: &str, diverge: impl FnOnce(&mut Pair)) {
    let before = read(&pair.target, PARTITION);
    let assert_failed = |pair: &Pair| {
        let row = pair.await_row(PARTITION, |row| row.state == "failed");
        assert_contains(&row.error.unwrap(), cause);
        append(&pair.source, PARTITION, 20..30);
        // Once this later write has arrived, the mirror could also have fetched the previous one.
        append(&pair.source, HEALTHY, 0..1);
        pair.await_copy(HEALTHY);
        assert_eq!(read(&pair.target, PARTITION), before);
        pair.assert_read_only();
    };
    diverge(&mut pair);
    create_topic(&pair.source, HEALTHY.0, &[]);
    assert_failed(&pair);

    eventually("the stored failure", TIMEOUT, || topic_config(&pair.target, "mirror.failed.0"));
    pair.target.kill(1);
    pair.target.restart(1).unwrap();
    assert_failed(&pair);
}

/// Returns a mirror that has copied six records. A backup of the source has the first three.
fn ahead_of_backup() -> Pair {
    let mut pair = Pair::following();
    pair.source.stop(1);
    let dir = pair.source.node(1).dir();
    assert!(Command::new("cp").args(["-a", "data", "backup"]).current_dir(dir).status().unwrap().success());
    pair.source.restart(1).unwrap();
    append(&pair.source, PARTITION, 3..6);
    pair.await_copy(PARTITION);
    pair
}

fn restore_backup(pair: &mut Pair) {
    pair.source.kill(1);
    let dir = pair.source.node(1).dir();
    fs::remove_dir_all(dir.join("data")).unwrap();
    fs::rename(dir.join("backup"), dir.join("data")).unwrap();
    pair.source.restart(1).unwrap();
}
