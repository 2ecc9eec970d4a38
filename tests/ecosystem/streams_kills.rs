//! Kafka Streams counts words with `exactly_once_v2` while three brokers are killed in turn. `make test-streams` runs it.
//!
//! Streams purges its repartition topic every second, and the cleaner compacts the changelog all the time. A killed broker
//! therefore recovers logs that start in the middle of transactions. `MILENA_STREAMS_KILLS` sets the number of kills.

use milena_tests::{TestCluster, eventually, request};

use crate::TIMEOUT;
use crate::word_count::counts::{await_totals, fetch_counts};
use crate::word_count::{
    BROKER_SETTINGS, BROKERS, CHANGELOG, CLASSIC_PROTOCOL, Fixture, REPARTITION, is_healthy,
};

const KILLS_DEFAULT: i32 = 20;
const KILLS_PER_ABORT: i32 = 10;
/// The ListOffsets timestamp that selects the log start offset.
const EARLIEST: i64 = -2;

const FREQUENT_CLEANING: &[(&str, &str)] = &[
    ("log.initial.task.delay.ms", "0"),
    ("log.cleaner.backoff.ms", "200"),
    ("log.retention.check.interval.ms", "1000"),
];
const SMALL_SEGMENTS: &[&str] = &[
    "topic.internal.segment.bytes=8192",
    "topic.min.cleanable.dirty.ratio=0.01",
    // A batch must fit into a segment.
    "producer.batch.size=2048",
];

fn start_streams(fixture: &mut Fixture) {
    fixture.start_instance(1, &[CLASSIC_PROTOCOL, SMALL_SEGMENTS].concat());
}

/// Kills and restarts the application until that has aborted one more transaction in `counts`.
fn abort_transaction(fixture: &mut Fixture) {
    let before = count_aborts(&fixture.cluster);
    let is_aborted = |_: &i32| {
        fixture.kill_instance(1);
        start_streams(fixture);
        await_purge(fixture);
        count_aborts(&fixture.cluster) > before
    };
    assert!((0..10).find(is_aborted).is_some(), "no kill of the application aborted a transaction");
}

/// Waits until Streams has committed more input and has purged it from the repartition topic.
fn await_purge(fixture: &mut Fixture) {
    let before = eventually("the repartition topic", TIMEOUT, || repartition_start(&fixture.cluster));
    fixture.feed_until("a purge", |cluster| repartition_start(cluster).is_some_and(|start| start > before));
}

fn count_aborts(cluster: &TestCluster) -> usize {
    fetch_counts(cluster).flat_map(|data| data.aborted_transactions).flatten().count()
}

fn repartition_start(cluster: &TestCluster) -> Option<i64> {
    let request = request::list_offsets((REPARTITION, 0), EARLIEST);
    let response = cluster.leader((REPARTITION, 0))?.send(7, &request).ok()?;
    Some(response.topics[0].partitions[0].offset).filter(|offset| *offset >= 0)
}

#[test]
fn streams_counts_are_exact_while_brokers_are_killed() {
    let kills = std::env::var("MILENA_STREAMS_KILLS").map_or(KILLS_DEFAULT, |kills| kills.parse().unwrap());
    let settings = [BROKER_SETTINGS, FREQUENT_CLEANING].concat();
    let mut fixture = Fixture::new(TestCluster::start(BROKERS as usize, &settings).unwrap());
    start_streams(&mut fixture);
    for kill in 0..kills {
        await_purge(&mut fixture);
        if kill % KILLS_PER_ABORT == 0 {
            abort_transaction(&mut fixture);
        }
        fixture.kill_and_restart(kill % BROKERS + 1);
        println!("kill {} of {kills}: {} lines of input", kill + 1, fixture.lines);
    }
    await_purge(&mut fixture);

    let expected = fixture.finish();
    let changelog = await_totals(&fixture.cluster, CHANGELOG, &expected);
    let left = changelog.values().map(|counts| counts.len() as i64).sum::<i64>();
    assert!(kills < BROKERS || left < expected.values().sum::<i64>(), "the changelog was never compacted");
    eventually("a leader and a full ISR for each partition", TIMEOUT, || {
        is_healthy(&fixture.cluster).then_some(())
    });
}
