//! The lag of a backup counts the writes that a restore would lose.

use milena_protocol::messages::ProduceRequest;
use milena_protocol::records::BatchBuilder;
use milena_tests::{eventually, now_ms};

use super::fixture::{directory, produce_request, start};
use crate::TIMEOUT;
use crate::tiered::fixture::recent;
use crate::tiered::{PARTITION, TOPIC};

#[test]
fn lag_counts_the_writes_below_min_insync_replicas() {
    let mut tiered = start(directory(), 3, &[]);
    tiered.create_with(TOPIC, 1, &[("min.insync.replicas", "3")]);
    tiered.append(PARTITION, 0..10, recent);
    let leader = tiered.leader();
    let follower = leader % 3 + 1;
    tiered.cluster.stop(follower);
    let request =
        ProduceRequest { acks: 1, ..produce_request(PARTITION, BatchBuilder::default(), "key", None) };
    let response = tiered.cluster.node(leader).send(9, &request).unwrap();
    assert_eq!(response.responses[0].partition_responses[0].base_offset, 10);
    tiered.await_backup();
    let seen_ms = now_ms();
    tiered.await_backup();
    let age_seconds = (now_ms() - seen_ms) as f64 / 1_000.0;
    let lag_seconds = tiered.metric("milena_backup_lag_seconds");
    assert!(
        lag_seconds >= age_seconds,
        "the lag is {lag_seconds} for a write that is older than {age_seconds}"
    );

    tiered.restart(follower);
    eventually("a lower lag", TIMEOUT, || {
        (tiered.metric("milena_backup_lag_seconds") < lag_seconds).then_some(())
    });
}
