//! Rollbacks, old nodes, lost objects and leftover keys: each timeline must keep one history.

use std::fs;

use milena_tests::{ObjectStorage, eventually};

use super::fixture::{BACKUP, backup_tool, directory, start};
use crate::TIMEOUT;
use crate::mirror::data::append;
use crate::tiered::fixture::{Tiered, old, recent};
use crate::tiered::{PARTITION, TOPIC};
use crate::volumes::{CP, RSYNC, await_not_ready, copy, put_back, save, wipe};

const ABANDON: &str = "object.storage.abandon.timeline";

fn restore(tiered: &mut Tiered, keys: &[(&str, &str)]) {
    tiered.lose_disks();
    tiered.cluster.configure(1, keys).unwrap();
    tiered.start_all();
}

/// Writes 100 records after a copy, puts the copy back, and writes 50 others at the same offsets.
fn roll_back(tiered: &mut Tiered, tool: &[&str], before: impl FnOnce(&Tiered)) {
    tiered.create_offloaded(TOPIC, 30);
    tiered.cluster.stop_all();
    tiered.cluster.nodes().iter().for_each(save);
    tiered.start_all();
    append(&tiered.cluster, PARTITION, 1000..1100);
    tiered.await_remote(PARTITION, 0..130);
    before(tiered);
    tiered.cluster.stop_all();
    for node in tiered.cluster.nodes() {
        if tool == CP {
            wipe(node);
        }
        put_back(tool, node);
    }
    tiered.start_all();
    tiered.append(PARTITION, 30..80, old);
    tiered.await_remote(PARTITION, 0..80);
    tiered.assert_reads(PARTITION, 0..80);
}

#[test]
fn tiered_topic_keeps_the_records_from_after_a_rollback() {
    roll_back(&mut Tiered::start(3, &[("log.retention.ms", "-1")]), CP, |_| {});
}

#[test]
fn both_sides_of_a_rollback_can_be_restored() {
    let (mut tiered, mut time) = (start(directory(), 1, &[("log.retention.ms", "-1")]), String::new());
    roll_back(&mut tiered, RSYNC, |tiered| time = tiered.await_backup());
    tiered.await_backup();
    restore(&mut tiered, &[]);
    tiered.assert_reads(PARTITION, 0..80);
    restore(&mut tiered, &[("restore.time", &time)]);
    let records = eventually("a complete read", TIMEOUT, || tiered.cluster.read_committed(PARTITION).ok());
    let values: Vec<_> = records.into_iter().map(|record| record.value.unwrap()).collect();
    assert_eq!(values, (0..30).chain(1000..1100).map(|number| number.to_string()).collect::<Vec<_>>());
}

#[test]
fn restore_waits_for_the_last_voter_which_cannot_take_over_after_an_override() {
    let mut tiered = start(directory(), 3, &[("restore.brokers", "1,2")]);
    tiered.create_with(TOPIC, 1, &[]);
    tiered.append(PARTITION, 0..10, recent);
    tiered.await_backup();
    tiered.cluster.kill_all();
    for id in [1, 2] {
        wipe(tiered.cluster.node(id));
        tiered.cluster.launch(id).unwrap();
    }
    tiered.await_blocked_restore("restore.require.all.voters=false");
    for id in [1, 2] {
        tiered.cluster.configure(id, &[("restore.require.all.voters", "false")]).unwrap();
        tiered.cluster.launch(id).unwrap();
    }
    tiered.append(PARTITION, 10..20, recent);
    tiered.cluster.launch(3).unwrap();
    await_not_ready(tiered.cluster.node(3), "another metadata history");
    tiered.cluster.kill(3);
    wipe(tiered.cluster.node(3));
    tiered.restart(3);
    tiered.assert_reads(PARTITION, 0..20);
}

#[test]
fn backup_continues_after_the_loss_of_its_bucket_and_of_its_start_object() {
    let mut tiered = start(directory(), 1, &[]);
    let abandon = |tiered: &mut Tiered| {
        let timeline = tiered.timeline();
        let remedy = format!("{ABANDON}={timeline}");
        tiered.await_status("the remedy", |status| status["error"].to_string().contains(&remedy));
        tiered.cluster.stop(1);
        tiered.cluster.configure(1, &[(ABANDON, &timeline)]).unwrap();
        tiered.restart(1);
        tiered.await_backup();
        backup_tool(&tiered.storage, &["verify"]).unwrap();
    };
    tiered.create_with("plain", 1, &[]);
    tiered.append(("plain", 0), 0..10, recent);
    tiered.await_backup();
    tiered.cluster.stop(1);
    tiered.storage = directory();
    tiered.restart(1);
    abandon(&mut tiered);

    tiered.create_offloaded(TOPIC, 30);
    fs::remove_file(tiered.storage.files("/start").unwrap().remove(0)).unwrap();
    abandon(&mut tiered);
    restore(&mut tiered, &[]);
    tiered.assert_reads(("plain", 0), 0..10);
    tiered.assert_reads(PARTITION, 0..30);
}

#[test]
fn leftover_restore_time_needs_a_confirmation() {
    let mut tiered = start(directory(), 1, &[]);
    tiered.create_with(TOPIC, 1, &[]);
    tiered.append(PARTITION, 0..10, recent);
    let time = tiered.await_backup();
    restore(&mut tiered, &[("restore.time", &time)]);
    tiered.append(PARTITION, 10..20, recent);
    tiered.await_backup();
    let timeline = tiered.timeline();
    tiered.lose_disks();
    tiered.cluster.launch(1).unwrap();
    tiered.await_blocked_restore(&format!("{ABANDON}={timeline}"));
    restore(&mut tiered, &[(ABANDON, &timeline)]);
    tiered.assert_reads(PARTITION, 0..10);
}

#[test]
fn old_volume_reports_the_newer_timeline_and_does_not_hide_it() {
    let mut tiered = start(directory(), 1, &[]);
    tiered.create_with(TOPIC, 1, &[]);
    tiered.await_backup();
    tiered.cluster.stop(1);
    save(tiered.cluster.node(1));
    restore(&mut tiered, &[]);
    (0..2).for_each(|_| drop(tiered.await_backup()));
    tiered.lose_disks();
    put_back(CP, tiered.cluster.node(1));
    let journals = |tiered: &Tiered| tiered.storage.files("/journal/").unwrap().len();
    let before = journals(&tiered);
    tiered.start_all();
    tiered.await_status("the newer timeline", |status| {
        status["error"].to_string().contains("has the newer timeline")
    });
    eventually("a journal of the old volume", TIMEOUT, || (journals(&tiered) > before + 5).then_some(()));
    tiered.lose_disks();
    tiered.cluster.launch(1).unwrap();
    tiered.await_blocked_restore("set restore.timeline");
}

#[test]
fn hot_copy_of_an_idle_cluster_does_not_continue_its_timeline() {
    let mut tiered = start(directory(), 1, &[]);
    tiered.create_with(TOPIC, 1, &[]);
    tiered.await_backup();
    let timeline = tiered.timeline();
    save(tiered.cluster.node(1));
    for _ in 0..2 {
        let witnesses = || tiered.storage.files("/witnesses/").ok();
        let before = eventually("the witnesses", TIMEOUT, || witnesses().filter(|it| !it.is_empty()));
        eventually("a new witness", TIMEOUT, || witnesses()?.into_iter().find(|it| !before.contains(it)));
    }
    tiered.await_backup();
    tiered.lose_disks();
    put_back(CP, tiered.cluster.node(1));
    tiered.start_all();
    tiered.await_status("a new timeline", |status| status["timeline"].as_str() > Some(&timeline));
}

#[test]
fn tiered_records_return_after_their_timeline_was_abandoned_at_a_wrong_url() {
    let (mut tiered, mut other) = (Tiered::start(1, &[]), directory());
    tiered.create_offloaded(TOPIC, 30);
    for _ in 0..2 {
        let timeline = tiered.timeline();
        tiered.cluster.stop(1);
        std::mem::swap(&mut tiered.storage, &mut other);
        tiered.cluster.configure(1, &[(ABANDON, &timeline)]).unwrap();
        tiered.restart(1);
        tiered.await_status("a new timeline", |status| status["timeline"].as_str() > Some(&timeline));
    }
    tiered.assert_reads(PARTITION, 0..30);
}

/// Prepares a cluster with the URL of `original`, and a copy of its volume.
fn hot_copy(original: &Tiered, settings: &[(&str, &str)]) -> Tiered {
    let second = Tiered::prepare(ObjectStorage::new(&original.storage.keys(), &[]), 1, settings);
    let [from, to] = [original, &second].map(|it| it.cluster.node(1).dir().join("data"));
    copy(RSYNC, &from, &to);
    second
}

#[test]
fn copy_that_starts_before_the_next_witness_waits_for_its_original() {
    let settings = [BACKUP, &[("remote.log.manager.task.interval.ms", "3600000")]].concat();
    let mut original = start(directory(), 1, &settings);
    original.create_with(TOPIC, 1, &[]);
    original.await_backup();
    let mut second = hot_copy(&original, &settings);
    original.append(PARTITION, 0..10, recent);
    original.await_backup();
    second.start_all();
    append(&second.cluster, PARTITION, 1000..1020);
    second
        .await_status("the other writer", |status| status["error"].to_string().contains("is still written"));
    second.cluster.kill_all();
    restore(&mut original, &[]);
    original.assert_reads(PARTITION, 0..10);
}

#[test]
fn chunk_of_a_copy_is_not_taken_for_the_same_epoch_of_its_original() {
    let settings = [("log.retention.ms", "-1")];
    let mut original = Tiered::start(1, &settings);
    original.create_offloaded(TOPIC, 30);
    original.cluster.stop(1);
    let mut second = hot_copy(&original, &settings);
    second.start_all();
    append(&second.cluster, PARTITION, 1000..1100);
    second.await_remote(PARTITION, 0..130);
    second.cluster.kill_all();
    original.storage.files("/witnesses/").unwrap().iter().for_each(|it| fs::remove_file(it).unwrap());
    original.start_all();
    original.append(PARTITION, 30..80, old);
    original.await_status("the conflict", |status| {
        status["error"].to_string().contains("a copy of this cluster")
    });
    original.cluster.stop(1);
    original.start_all();
    original.await_remote(PARTITION, 0..80);
    original.assert_reads(PARTITION, 0..80);
}

#[test]
fn status_shows_a_missing_chunk_until_it_returns() {
    let mut tiered = Tiered::start(1, &[]);
    let topic = tiered.create_offloaded(TOPIC, 30);
    let (_, path) = tiered.await_chunks(topic, &[0, 10, 20]).remove(1);
    let object = fs::read(&path).unwrap();
    tiered.cluster.stop(1);
    fs::write(&path, &object[1..]).unwrap();
    tiered.start_all();
    tiered.await_status("the gap", |status| status["error"].to_string().contains("no chunk has offset 10"));
    fs::write(&path, object).unwrap();
    tiered.await_status("no error", |status| status["error"].is_null());
}

#[test]
fn status_shows_that_the_bucket_has_lost_its_witness() {
    let tiered = start(directory(), 1, &[]);
    tiered.await_status("the lost objects", |status| {
        tiered
            .storage
            .files("/witnesses/")
            .unwrap_or_default()
            .iter()
            .for_each(|it| drop(fs::remove_file(it)));
        status["error"].to_string().contains("has lost recent objects")
    });
}
