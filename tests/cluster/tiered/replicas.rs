//! Copies a tiered log to a new replica, to another directory and to another cluster.

use std::collections::BTreeMap;
use std::process::Command;

use milena_protocol::messages::AlterReplicaLogDirsRequest;
use milena_protocol::messages::alter_replica_log_dirs::{AlterReplicaLogDir, AlterReplicaLogDirTopic};
use milena_protocol::{NodeId, PartitionIndex};
use milena_tests::{Node, eventually, java, paths};

use super::fixture::{TIERED, Tiered, old, recent};
use super::{PARTITION, TOPIC};
use crate::TIMEOUT;
use crate::mirror::data::only;
use crate::retried::retry;

#[test]
fn new_replica_and_move_copy_only_the_local_records() {
    let settings = [("default.replication.factor", "1"), ("log.dirs", "{directory}/data,{directory}/b")];
    let mut tiered = Tiered::start(3, &settings);
    tiered.create_offloaded(TOPIC, 30);
    tiered.append(PARTITION, 30..40, recent);
    // From here on, a replica keeps all records that it copies.
    tiered.alter(TOPIC, &[("local.retention.ms", "-2")]);

    let target = tiered.leader() % 3 + 1;
    let assignment = BTreeMap::from([((TOPIC.to_owned(), PartitionIndex(0)), vec![NodeId(target)])]);
    retry("reassign", async || only(tiered.cluster.admin().alter_reassignments(&assignment).await?));
    eventually("the new replica as the leader", TIMEOUT, || (tiered.leader() == target).then_some(()));
    tiered.await_remote(PARTITION, 0..30);
    // Only the producer state from the bucket shows that this batch is a duplicate.
    tiered.append(PARTITION, 20..30, old);
    tiered.assert_reads(PARTITION, 0..40);

    move_to_other_directory(tiered.cluster.node(target));
    tiered.assert_reads(PARTITION, 0..40);
    tiered.cluster.stop(target);
    tiered.restart(target);
    tiered.append(PARTITION, 40..50, recent);
    tiered.await_remote(PARTITION, 0..30);
    tiered.assert_reads(PARTITION, 0..50);
}

fn move_to_other_directory(node: &Node) {
    let has_log = |dir: &str| node.dir().join(dir).join(format!("{TOPIC}-0")).exists();
    let (from, to) = if has_log("data") { ("data", "b") } else { ("b", "data") };
    let topics = vec![AlterReplicaLogDirTopic { name: TOPIC.into(), partitions: vec![0] }];
    let dirs = vec![AlterReplicaLogDir { path: node.dir().join(to).display().to_string().into(), topics }];
    let response = node.send(2, &AlterReplicaLogDirsRequest { dirs }).unwrap();
    assert_eq!(response.results[0].partitions[0].error_code, 0);
    eventually("the end of the move", TIMEOUT, || (has_log(to) && !has_log(from)).then_some(()));
}

#[test]
fn mirror_copies_remote_records_and_tiers_its_copy() {
    let (source, mut target) = (Tiered::start(1, &[]), Tiered::start(1, &[]));
    source.create_offloaded(TOPIC, 20);
    let mut create = Command::new(paths::binary("milena"));
    create.args(["mirror", "create", "old", "--source"]).arg(source.cluster.bootstrap());
    create.arg("--bootstrap-server").arg(target.cluster.bootstrap());
    java::run(create, "").unwrap();
    eventually("the copy", TIMEOUT, || {
        (target.cluster.node(1).log_end(PARTITION).ok()? == Ok(20)).then_some(())
    });

    target.alter(TOPIC, &TIERED[..2]);
    source.append(PARTITION, 20..30, old);
    // The last batch stays local, because the mirror compares it with the source after a restart.
    target.await_remote(PARTITION, 0..20);
    target.cluster.stop(1);
    source.append(PARTITION, 30..40, old);
    source.await_remote(PARTITION, 0..40);
    target.restart(1);
    target.await_remote(PARTITION, 0..30);
    target.assert_reads(PARTITION, 0..40);
}
