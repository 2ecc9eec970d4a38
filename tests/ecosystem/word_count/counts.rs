//! Reads the input and the results of `WordCount.java`.

use std::collections::BTreeMap;

use milena_protocol::messages::fetch::{FetchRequest, PartitionData};
use milena_protocol::records::Record;
use milena_tests::{TestCluster, eventually, request, within};

use super::PARTITIONS;
use crate::TIMEOUT;

/// Fetches all of each partition of `counts` with `read_committed`.
pub(crate) fn fetch_counts(cluster: &TestCluster) -> impl Iterator<Item = PartitionData> {
    let fetch = |partition: i32| {
        let request =
            FetchRequest { isolation_level: 1, ..request::fetch(("counts", partition), 0, i32::MAX) };
        let mut response = cluster.leader(("counts", partition))?.send(12, &request).ok()?;
        response.responses.pop()?.partitions.pop().filter(|data| data.error_code == 0)
    };
    (0..PARTITIONS).map(move |partition| eventually("a fetch of counts", TIMEOUT, || fetch(partition)))
}

/// Returns the expected total of each word. The harness retries without idempotence, so the topic can have more than `lines`.
pub(super) fn count_input(cluster: &TestCluster, lines: usize) -> BTreeMap<String, i64> {
    let input = read_committed(cluster, "text");
    assert!(input.len() >= lines, "{} of {lines} input lines are left", input.len());
    let mut expected = BTreeMap::<String, i64>::new();
    for record in input {
        for word in String::from_utf8_lossy(&record.value.unwrap()).split(' ') {
            *expected.entry(word.to_owned()).or_default() += 1;
        }
    }
    expected
}

/// Waits until the last count of each word in `topic` is the expected one, and returns all its counts.
pub(crate) fn await_totals(
    cluster: &TestCluster,
    topic: &str,
    expected: &BTreeMap<String, i64>,
) -> BTreeMap<String, Vec<i64>> {
    let (mut found, mut totals) = (BTreeMap::<String, Vec<i64>>::new(), BTreeMap::<String, i64>::new());
    within(TIMEOUT, || {
        found = counts(cluster, topic);
        totals = found.iter().map(|(word, counts)| (word.clone(), counts[counts.len() - 1])).collect();
        (totals == *expected).then_some(())
    });
    assert_eq!(totals, *expected, "the last counts in {topic}");
    found
}

fn read_committed(cluster: &TestCluster, topic: &str) -> Vec<Record> {
    let read = |index: i32| eventually(topic, TIMEOUT, || cluster.read_committed((topic, index)).ok());
    (0..PARTITIONS).flat_map(read).collect()
}

/// The committed counts of each word in log order.
fn counts(cluster: &TestCluster, topic: &str) -> BTreeMap<String, Vec<i64>> {
    let mut counts = BTreeMap::<String, Vec<i64>>::new();
    for record in read_committed(cluster, topic) {
        let word = String::from_utf8_lossy(&record.key.unwrap()).into_owned();
        counts
            .entry(word)
            .or_default()
            .push(i64::from_be_bytes(record.value.unwrap()[..].try_into().unwrap()));
    }
    counts
}
