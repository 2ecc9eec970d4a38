//! Writes and reads the topics, records, configurations and group offsets of either cluster.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Context as _, ensure};
use milena_client::admin::{ConfigEntries, ConfigResource, PerItem};
use milena_protocol::{Offset, PartitionIndex};
use milena_tests::{ReadRecord, TestCluster, client, eventually};

use super::TOPIC;
use crate::TIMEOUT;
use crate::retried::retry;

pub(super) const GROUP: &str = "billing";

/// Returns the result of a request with one item.
pub(crate) fn only<K, V>(results: PerItem<K, V>) -> anyhow::Result<V> {
    Ok(results.into_values().next().context("the response is empty")??)
}

/// Creates a topic with one partition, and waits for its leader.
pub(crate) fn create_topic(cluster: &TestCluster, name: &str, configs: &[(&str, &str)]) {
    let topics = [client::topic(name, 1, None, configs)];
    retry("create a topic", async || only(cluster.admin().create_topics(&topics, false).await?));
    eventually(&format!("the empty topic {name}"), TIMEOUT, || {
        read(cluster, (name, 0)).is_empty().then_some(())
    });
}

/// Appends one batch with a record for each number. Returns its base offset.
pub(crate) fn append(cluster: &TestCluster, partition: (&str, i32), numbers: Range<i32>) -> i64 {
    cluster.append(partition, &numbers.map(|number| number.to_string()).collect::<Vec<_>>())
}

/// Reads all records below the high watermark, including aborted records and markers.
pub(crate) fn read(cluster: &TestCluster, partition: (&str, i32)) -> Vec<ReadRecord> {
    eventually(&format!("the records of {partition:?}"), TIMEOUT, || {
        cluster.leader(partition)?.read(partition).ok()?.ok()
    })
}

/// Deletes the records of partition 0 below `start`.
pub(crate) fn trim(cluster: &TestCluster, topic: &str, start: i64) {
    let starts = BTreeMap::from([((topic.to_owned(), PartitionIndex(0)), Offset(start))]);
    retry("delete records", async || only(cluster.admin().delete_records(&starts).await?));
}

pub(crate) fn configs(cluster: &TestCluster, resource: ConfigResource) -> ConfigEntries {
    let resources = [resource];
    retry("describe a configuration", async || only(cluster.admin().describe_configs(&resources).await?))
}

/// Returns a configuration value of [`TOPIC`].
pub(super) fn topic_config(cluster: &TestCluster, key: &str) -> Option<String> {
    configs(cluster, ConfigResource::topic(TOPIC)).remove(key)?.value
}

/// Commits a group offset for partition 0 of [`TOPIC`].
pub(crate) fn commit(cluster: &TestCluster, offset: i64) {
    let offsets = BTreeMap::from([((TOPIC.to_owned(), PartitionIndex(0)), offset)]);
    retry("commit an offset", async || only(cluster.admin().alter_group_offsets(GROUP, &offsets).await?));
}

pub(crate) fn await_committed(cluster: &TestCluster, offset: i64) {
    retry(&format!("find the group offset {offset}"), async || {
        let offsets = cluster.admin().group_offsets(GROUP).await?;
        ensure!(offsets.values().map(|it| it.offset.0).eq([offset]), "{offsets:?}");
        Ok(())
    });
}
