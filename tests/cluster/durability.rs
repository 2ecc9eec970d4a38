//! Runs the commands of `docs/operations/durability.md`.

use std::fs;

use milena_tests::{TestCluster, eventually, manual};

use crate::TIMEOUT;
use crate::mirror::data::{append, create_topic};
use crate::recovery::{await_output, run};

#[test]
fn commands_show_the_defaults_and_enable_a_wal_of_16_mib() {
    let cluster = TestCluster::start(1, &[]).unwrap();
    let node = cluster.node(1);
    create_topic(&cluster, "orders", &[]);
    let [describe, sync] = ["Defaults", "Sync every write to disk"].map(|heading| {
        let [block] = manual::blocks("operations/durability.md", heading);
        block.replace("localhost:9092", &node.bootstrap())
    });
    run(node, &sync, &[]).unwrap();
    let expected = [
        "ReplicationFactor: 1",
        "min.insync.replicas=1 ",
        "unclean.leader.election.enable=false",
        "flush.messages=1 ",
    ];
    await_output(node, &describe, |output| expected.iter().all(|part| output.contains(part)).then_some(()));

    let size = |name| fs::metadata(node.dir().join("data").join(name)).map_or(0, |file| file.len());
    eventually("the WAL and its reserve", TIMEOUT, || {
        append(&cluster, ("orders", 0), 0..1);
        (size(".milena_journal") + size(".milena_journal_reserve") == 16 << 20).then_some(())
    });
}
