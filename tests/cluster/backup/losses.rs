//! A cluster loses all its disks and starts again with the same configuration.

use anyhow::{Context as _, ensure};
use milena_client::admin::{ConfigResource, OffsetSpec};
use milena_protocol::messages::join_group::JoinGroupRequestProtocol;
use milena_protocol::messages::{JoinGroupRequest, SyncGroupRequest};
use milena_tests::{ObjectStorage, TestCluster, eventually};

use super::fixture::{BACKUP, backup_tool, directory, start};
use super::writer::{PARTITIONS, Protocol, Writer};
use crate::TIMEOUT;
use crate::in_place::driver::{SETTINGS, add_scram_listener};
use crate::in_place::resources::Resources;
use crate::mirror::data::{configs, trim};
use crate::retried::{retry, send};
use crate::tiered::fixture::{Tiered, old, recent};
use crate::tiered::{PARTITION, TOPIC};

/// The name of the [`Resources`], whose transaction never ends.
const RESOURCES: &str = "billing";
const GROUP: &str = "workers";
/// Longer than any wait of the test.
const SESSION_TIMEOUT_MS: i32 = 900_000;

#[test]
fn same_configuration_restores_three_total_losses() {
    restore_three_times(directory());
}

pub(super) fn restore_three_times(storage: ObjectStorage) {
    let mut tiered = Tiered::prepare(storage, 3, &[BACKUP, SETTINGS].concat());
    let scram_addresses = [1, 2, 3].map(|id| add_scram_listener(&mut tiered.cluster, id));
    tiered.start_all();
    let resources = Resources::create(&tiered.cluster, &scram_addresses, RESOURCES);
    tiered.create_with("plain", 3, &[]);
    tiered.create_with(
        "tiered",
        1,
        &[("remote.storage.enable", "true"), ("local.retention.ms", "1"), ("segment.ms", "300")],
    );
    tiered.create_with("compacted", 1, &[("cleanup.policy", "compact")]);
    let topic_id = |cluster: &TestCluster| cluster.node(1).metadata(&[RESOURCES]).unwrap().topics[0].topic_id;
    let first_id = topic_id(&tiered.cluster);
    join_as_only_member(&tiered.cluster);
    let mut writers = [Protocol::V1, Protocol::V2].map(Writer::new);
    for bytes_max in ["100001", "100002", "100003"] {
        tiered.alter("plain", &[("max.message.bytes", bytes_max)]);
        let threads = writers.each_mut().map(|writer| writer.start(&tiered.cluster));
        tiered.await_backup();
        assert!(threads.iter().all(|thread| !thread.is_finished()), "a writer has failed");
        tiered.lose_disks();
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        tiered.start_all();

        let cluster = &tiered.cluster;
        let read =
            |partition| eventually("a complete read", TIMEOUT, || cluster.read_committed(partition).ok());
        let logs = PARTITIONS.map(read);
        writers.iter().for_each(|writer| writer.check(cluster, &logs));
        resources.check(cluster, &scram_addresses);
        assert!(read((RESOURCES, 0)).is_empty());
        await_full_isr(cluster);
        // The record and its abort marker.
        assert_eq!(cluster.node(1).log_end((RESOURCES, 0)).unwrap(), Ok(2));
        let restored = configs(cluster, ConfigResource::topic("plain"));
        assert_eq!(restored["max.message.bytes"].value.as_deref(), Some(bytes_max));
        assert_eq!(topic_id(cluster), first_id);
        join_as_only_member(cluster);
    }
    tiered.await_imported();
    backup_tool(&tiered.storage, &["verify"]).unwrap();
}

fn await_full_isr(cluster: &TestCluster) {
    retry("see all replicas in sync", async || {
        for topic in cluster.node(1).metadata(&["plain", "tiered", "compacted", RESOURCES])?.topics {
            let in_sync =
                topic.partitions.iter().map(|it| it.isr_nodes.len()).min().context("no partitions")?;
            ensure!(in_sync == 3, "{topic:?}");
        }
        Ok(())
    });
}

/// The member never leaves, so the next call fails if a restore has kept it.
fn join_as_only_member(cluster: &TestCluster) {
    let join = JoinGroupRequest {
        group_id: GROUP.into(),
        session_timeout_ms: SESSION_TIMEOUT_MS,
        rebalance_timeout_ms: SESSION_TIMEOUT_MS,
        protocol_type: "connect".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "default".into(), ..Default::default() }],
        ..Default::default()
    };
    let joined = send(cluster, 3, &join, |response| response.error_code);
    assert_eq!(joined.members.len(), 1, "{joined:?}");
    let sync = SyncGroupRequest {
        group_id: GROUP.into(),
        generation_id: joined.generation_id,
        member_id: joined.member_id,
        ..Default::default()
    };
    send(cluster, 3, &sync, |response| response.error_code);
}

#[test]
fn clean_stop_loses_nothing_even_if_the_restored_cluster_is_lost_at_once() {
    let mut tiered = start(directory(), 1, &[]);
    tiered.create_offloaded(TOPIC, 30);
    trim(&tiered.cluster, TOPIC, 5);
    tiered.await_backup();
    tiered.append(PARTITION, 30..40, recent);
    tiered.cluster.stop(1);
    for _ in 0..2 {
        tiered.lose_disks();
        tiered.start_all();
    }
    tiered.append(PARTITION, 40..50, recent);
    tiered.assert_reads(PARTITION, 5..50);
    assert_eq!([old(15), recent(35)].map(|time| tiered.offset(OffsetSpec::At(time))), [15, 35]);
}
