//! Tests that a share group continues in the copy where it stopped at the source.

use std::collections::BTreeMap;

use anyhow::ensure;
use milena_protocol::PartitionIndex;
use milena_tests::{Flavor, TestCluster, java};

use super::data::{append, only};
use super::pair::Pair;
use super::verify::tool;
use super::{PARTITION, TOPIC, assert_contains};
use crate::retried::retry;

const GROUP: &str = "workers";
const SETTINGS: &[(&str, &str)] = &[
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("share.coordinator.state.topic.replication.factor", "1"),
    ("share.coordinator.state.topic.min.isr", "1"),
];

fn set_start(cluster: &TestCluster, index: i32, offset: i64) {
    let starts = BTreeMap::from([((TOPIC.to_owned(), PartitionIndex(index)), offset)]);
    retry("set a start offset", async || {
        only(cluster.admin().alter_share_group_offsets(GROUP, &starts).await?)
    });
}

fn starts(cluster: &TestCluster) -> Vec<i64> {
    let offsets =
        retry("read the start offsets", async || Ok(cluster.admin().share_group_offsets(GROUP).await?));
    offsets.values().map(|it| it.offset.0).collect()
}

#[test]
fn promotion_keeps_the_waiting_records_of_a_share_group() {
    let pair = Pair::prepare(Flavor::Milena, 1, SETTINGS).launch();
    append(&pair.source, PARTITION, 0..100);
    set_start(&pair.source, 0, 5);
    pair.create(&[]);
    pair.await_copy(PARTITION);
    set_start(&pair.source, 0, 10);
    let isolate = "kafka-configs --alter --group workers --add-config share.isolation.level=read_committed";
    tool(&pair.source, isolate);
    assert_contains(&pair.run_failing("promote", &[]), "share.isolation.level=read_committed at the source");
    tool(&pair.target, isolate);
    pair.run("promote", &[]);
    assert_eq!(starts(&pair.target), [10]);
}

#[test]
fn share_group_that_would_skip_records_blocks_the_promotion() {
    let pair = Pair::prepare(Flavor::Milena, 1, SETTINGS).launch();
    tool(&pair.source, "kafka-topics --alter --topic orders --partitions 2");
    for index in 0..2 {
        append(&pair.source, (TOPIC, index), 0..3);
    }
    set_start(&pair.source, 0, 1);
    pair.create(&[]);
    pair.await_copy((TOPIC, 1));
    retry("see the copied offset", async || {
        let offsets = pair.target.admin().share_group_offsets(GROUP).await?;
        ensure!(offsets.values().any(|it| it.offset.0 == 1), "{offsets:?}");
        Ok(())
    });
    assert_contains(
        &pair.run_failing("promote", &[]),
        "share group workers has no start offset for orders-1",
    );
    set_start(&pair.target, 1, 0);
    retry("see equal clusters", async || java::run(pair.command("verify", &[]), ""));
    set_start(&pair.target, 0, 3);
    assert_contains(&pair.run_failing("promote", &[]), "kafka-share-groups --delete-offsets");
}
