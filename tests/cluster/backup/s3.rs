//! Backups on a real S3 server, which can be slow, down or full, or can reject the credentials.

use std::time::Duration;

use milena_protocol::ErrorCode;
use milena_tests::eventually;
use milena_tests::object_storage::Fault;

use super::fixture::{backup_tool, start};
use super::losses::restore_three_times;
use super::sources::clone_before_a_deletion;
use crate::TIMEOUT;
use crate::retried::retry;
use crate::tiered::fixture::{Tiered, has_records, old, recent};
use crate::tiered::s3::{HIGH_LATENCY, S3};
use crate::tiered::{PARTITION, TOPIC};

/// The metrics of the two alerts.
const LAG: &str = "milena_backup_lag_seconds";
const ERRORS: &str = "milena_object_storage_errors_total";
const WRONG_SECRET: &str = "wrong-secret";

#[test]
fn same_configuration_restores_three_total_losses() {
    let Some(s3) = S3::start() else { return };
    s3.proxy.set_latency(Duration::from_millis(30));
    restore_three_times(s3.storage("shop"));
}

#[test]
fn clone_has_a_deleted_topic() {
    let Some(s3) = S3::start() else { return };
    // One URL is a prefix of the other, and their listings must not mix.
    clone_before_a_deletion(s3.storage("shop"), s3.storage("shop-clone"));
}

#[test]
fn failing_bucket_is_reported_and_delays_only_the_backup() {
    let Some(s3) = S3::start() else { return };
    let mut tiered = start(s3.storage("shop"), 1, &[]);
    tiered.create_offloaded(TOPIC, 10);
    for (fault, reason, end) in
        [(Fault::Down, "Unreachable", 10), (Fault::Full, "Full", 30), (Fault::Denied, "Denied", 50)]
    {
        s3.proxy.set_fault(Some(fault));
        tiered.append(PARTITION, end..end + 20, old);
        await_alert_metrics(&tiered, reason);
        tiered.cluster.stop(1);
        tiered.restart(1);
        await_alert_metrics(&tiered, reason);
        tiered.await_remote(PARTITION, 0..end);
        assert!(has_records(&tiered.fetch(0..1, end)[0]), "{fault:?}");
        if fault == Fault::Full {
            await_above(&tiered, "milena_object_storage_pending_bytes", 0.0);
            tiered.assert_reads(PARTITION, 0..end + 20);
        } else {
            let remote = tiered.fetch(0..1, 0).remove(0);
            assert_eq!(
                (ErrorCode::from(remote.error_code), has_records(&remote)),
                (ErrorCode::None, false),
                "{fault:?}"
            );
        }
        s3.proxy.set_fault(None);
        await_recovery(&tiered, end + 20);
    }

    s3.proxy.set_latency(HIGH_LATENCY);
    let errors = tiered.metric(ERRORS);
    tiered.append(PARTITION, 70..80, old);
    await_above(&tiered, LAG, HIGH_LATENCY.as_secs_f64());
    tiered.await_remote(PARTITION, 0..80);
    assert_eq!(tiered.metric(ERRORS), errors);
    s3.proxy.set_latency(Duration::ZERO);
    await_recovery(&tiered, 80);
    tiered.lose_disks();
    tiered.start_all();
    tiered.assert_reads(PARTITION, 0..80);
}

#[test]
fn wrong_keys_are_reported_and_never_mean_an_empty_bucket() {
    let Some(s3) = S3::start() else { return };
    let storage = s3.storage("shop");
    let wrong = [storage.variables(), vec![("AWS_SECRET_ACCESS_KEY", WRONG_SECRET)]].concat();
    let mut tiered = start(s3.storage("shop"), 1, &[]);
    tiered.create_offloaded(TOPIC, 10);
    tiered.cluster.stop(1);
    tiered.cluster.launch_with(1, &wrong).unwrap();
    tiered.append(PARTITION, 10..30, old);
    await_alert_metrics(&tiered, "Denied");
    tiered.await_remote(PARTITION, 0..10);
    tiered.cluster.stop(1);
    tiered.restart(1);
    await_recovery(&tiered, 30);

    tiered.lose_disks();
    tiered.cluster.launch_with(1, &wrong).unwrap();
    tiered.await_blocked_restore("denied");
    assert!(!tiered.cluster.node(1).lines().concat().contains(WRONG_SECRET));
    s3.proxy.set_fault(Some(Fault::Down));
    tiered.cluster.launch_with(1, &storage.variables()).unwrap();
    tiered.await_blocked_restore("unreachable");
    s3.proxy.set_fault(None);
    tiered.cluster.await_all();
    tiered.assert_reads(PARTITION, 0..30);
}

#[test]
fn imported_timeline_is_deleted_and_its_successor_is_restored() {
    let Some(s3) = S3::start() else { return };
    let mut tiered = start(s3.storage("shop"), 1, &[]);
    tiered.create_offloaded(TOPIC, 20);
    tiered.append(PARTITION, 20..30, recent);
    tiered.await_backup();
    let first = tiered.timeline();
    tiered.lose_disks();
    tiered.start_all();
    tiered.await_imported();
    let second = tiered.timeline();
    tiered.lose_disks();
    // A timeline counts as live for a minute. The latency limits the number of attempts.
    s3.proxy.set_latency(Duration::from_millis(100));
    retry("delete a timeline", async || {
        backup_tool(&tiered.storage, &["delete", "--yes", "--timeline", &first])
    });
    let listed = backup_tool(&tiered.storage, &["list"]).unwrap();
    assert!(listed.len() == 1 && listed[0]["timeline"] == second, "{listed:?}");
    tiered.start_all();
    tiered.assert_reads(PARTITION, 0..30);
}

fn await_alert_metrics(tiered: &Tiered, reason: &str) {
    tiered.await_status(reason, |status| status["error"]["reason"] == reason);
    await_above(tiered, ERRORS, tiered.metric(ERRORS));
    await_above(tiered, LAG, 2.0);
}

fn await_above(tiered: &Tiered, metric: &str, value: f64) {
    eventually(&format!("{metric} above {value}"), TIMEOUT, || (tiered.metric(metric) > value).then_some(()));
}

fn await_recovery(tiered: &Tiered, end: i64) {
    tiered.await_remote(PARTITION, 0..end);
    tiered.await_backup();
    tiered.await_status("a current backup", |status| {
        status["error"].is_null() && status["lagSeconds"].as_f64().is_some_and(|lag| lag < 2.0)
    });
}
