//! The `restore.*` keys: clones, earlier times, other brokers and incomplete backups.

use anyhow::ensure;
use milena_protocol::ErrorCode;
use milena_protocol::messages::CreateAclsRequest;
use milena_tests::{ObjectStorage, eventually, request};

use super::fixture::{BACKUP, assert_tool_fails, backup_tool, damage, directory, start, url};
use crate::TIMEOUT;
use crate::requests::create;
use crate::retried::retry;
use crate::tiered::fixture::{Tiered, old, recent};
use crate::tiered::{PARTITION, TOPIC};

#[test]
fn clone_has_a_deleted_topic_and_then_needs_no_source() {
    let (original, mut clone) = clone_before_a_deletion(directory(), directory());
    eventually("no pin", TIMEOUT, || original.storage.files("/pins/").ok()?.is_empty().then_some(()));
    drop(original);
    clone.cluster.kill(1);
    clone.restart(1);
    clone.assert_reads(PARTITION, 0..50);
    backup_tool(&clone.storage, &["verify"]).unwrap();
}

#[test]
fn clone_with_acls_serves_only_with_an_authorizer() {
    let authorizer = [
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("super.users", "User:ANONYMOUS"),
    ];
    let original = start(directory(), 1, &authorizer);
    original.create_with(TOPIC, 1, &[]);
    original.append(PARTITION, 0..10, recent);
    let acl = CreateAclsRequest { creations: vec![request::allow("User:alice", 3, (2, TOPIC))] };
    assert_eq!(original.cluster.node(1).send(3, &acl).unwrap().results[0].error_code, 0);
    let time = original.await_backup();

    let mut clone = Tiered::prepare(directory(), 1, BACKUP);
    let source = [("restore.from", url(&original.storage)), ("restore.time", time.as_str())];
    clone.cluster.configure(1, &source).unwrap();
    clone.cluster.launch(1).unwrap();
    eventually("the exit of the clone", TIMEOUT, || {
        assert!(!matches!(clone.cluster.node(1).read(PARTITION), Ok(Ok(_))), "the clone ignores its ACLs");
        clone.cluster.has_ended(1).then_some(())
    });
    assert!(clone.cluster.node(1).lines().iter().any(|line| line.contains("allow.unenforced.acls=true")));

    clone.cluster.configure(1, &authorizer).unwrap();
    clone.restart(1);
    clone.assert_reads(PARTITION, 0..10);
}

/// Returns the original and its clone, which has finished its import.
pub(super) fn clone_before_a_deletion(source: ObjectStorage, target: ObjectStorage) -> (Tiered, Tiered) {
    let original = start(source, 1, &[]);
    original.create_offloaded(TOPIC, 30);
    original.append(PARTITION, 30..40, recent);
    let time = original.await_backup();
    original.append(PARTITION, 40..60, recent);
    original.delete(TOPIC);
    original.create_offloaded(TOPIC, 10);

    let clone =
        start(target, 1, &[("restore.from", url(&original.storage)), ("restore.time", time.as_str())]);
    clone.assert_reads(PARTITION, 0..40);
    clone.append(PARTITION, 40..50, recent);
    original.append(PARTITION, 10..20, old);
    original.await_remote(PARTITION, 0..20);
    original.assert_reads(PARTITION, 0..20);
    clone.await_imported();
    clone.assert_reads(PARTITION, 0..50);
    assert_eq!(backup_tool(&original.storage, &["list"]).unwrap().len(), 1);
    (original, clone)
}

#[test]
fn restore_waits_for_a_choice_about_the_records_after_a_partition_went_offline() {
    let mut original = start(directory(), 3, &[]);
    assert_eq!(create(original.cluster.node(1), "single", 1, 1), ErrorCode::None);
    original.create_with(TOPIC, 1, &[]);
    original.append(("single", 0), 0..10, recent);
    original.append(PARTITION, 0..10, recent);
    original.await_backup();
    let only_replica = original.cluster.leader(("single", 0)).unwrap().id();
    original.cluster.kill(only_replica);
    original.await_status("a backup that is behind", |status| status["lagSeconds"].as_f64() > Some(1.0));
    original.append(PARTITION, 10..20, recent);
    // This is twice the default of `restore.discard.max.ms`.
    original.await_status("a longer lag", |status| status["lagSeconds"].as_f64() > Some(6.0));
    retry("see the uploaded records", async || {
        let rows = backup_tool(&original.storage, &["describe", "--partial"])?;
        ensure!(rows.iter().any(|row| row["topic"] == TOPIC && row["end"].as_i64() == Some(20)), "{rows:?}");
        Ok(())
    });
    original.lose_disks();
    let left_out = format!("offsets 10 to 19 of {TOPIC}-0; set restore.time=");
    assert_tool_fails(&original.storage, &["describe"], &left_out);

    let mut restored = Tiered::prepare(original.storage, 1, &[BACKUP, &[("restore.brokers", "1")]].concat());
    restored.cluster.launch(1).unwrap();
    restored.await_blocked_restore(&left_out);
    restored.cluster.kill(1);
    restored.cluster.configure(1, &[("restore.partial", "true")]).unwrap();
    restored.restart(1);
    restored.assert_reads(("single", 0), 0..10);
    restored.append(PARTITION, 20..30, recent);
    restored.assert_reads(PARTITION, 0..30);
    let metadata = restored.cluster.node(1).metadata(&[TOPIC]).unwrap();
    assert_eq!(metadata.topics[0].partitions[0].replica_nodes, [1]);
}

#[test]
fn restore_waits_at_a_damaged_journal_and_at_a_time_without_a_backup() {
    let mut tiered = start(directory(), 1, &[]);
    tiered.create_with(TOPIC, 1, &[]);
    tiered.append(PARTITION, 0..10, recent);
    let time = tiered.await_backup();
    tiered.await_backup();
    tiered.lose_disks();
    let newest = tiered.storage.files("/journal/").unwrap().pop().unwrap();
    let name = damage(&newest, |size| size / 2);
    let objects = tiered.storage.files("").unwrap();
    tiered.cluster.launch(1).unwrap();
    tiered.await_blocked_restore(name);

    tiered.cluster.configure(1, &[("restore.time", "2001-01-01T00:00:00Z")]).unwrap();
    tiered.cluster.launch(1).unwrap();
    tiered.await_blocked_restore("no backup matches");
    assert_eq!(tiered.storage.files("").unwrap(), objects);

    tiered.cluster.configure(1, &[("restore.time", time.as_str())]).unwrap();
    tiered.restart(1);
    tiered.assert_reads(PARTITION, 0..10);
}

#[test]
fn second_cluster_waits_until_it_has_its_own_url() {
    let original = start(directory(), 1, &[]);
    original.create_with(TOPIC, 1, &[]);
    original.append(PARTITION, 0..10, recent);
    let time = original.await_backup();
    let (mut copy, other_id) =
        (Tiered::prepare(directory(), 1, BACKUP), [("CLUSTER_ID", "YW5vdGhlci1jbHVzdGVyIQ")]);
    // With this interval, a pause of the original on a busy machine does not look like its end.
    copy.cluster.configure(1, &[("backup.interval.ms", "4000")]).unwrap();
    for key in [("object.storage.url", url(&original.storage)), ("restore.time", &time)] {
        copy.cluster.configure(1, &[key]).unwrap();
        copy.cluster.launch_with(1, &other_id).unwrap();
        copy.await_blocked_restore("its own object.storage.url");
        copy.cluster.kill(1);
    }
    let keys = [("object.storage.url", url(&copy.storage)), ("restore.from", url(&original.storage))];
    copy.cluster.configure(1, &keys).unwrap();
    copy.cluster.launch_with(1, &other_id).unwrap();
    copy.cluster.await_all();
    copy.assert_reads(PARTITION, 0..10);
    assert_eq!(backup_tool(&original.storage, &["list"]).unwrap().len(), 1);
}
