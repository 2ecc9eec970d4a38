//! A producer keeps its id while the cluster forgets it. The records of a new producer must not count as its duplicates.

use milena_protocol::messages::InitProducerIdRequest;
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{ProducerEpoch, ProducerId, Timestamp};
use milena_tests::{TestCluster, now_ms, request};

use crate::mirror::data::{create_topic, read};
use crate::retried::send;
use crate::volumes::{CP, put_back, save, wipe};

const PARTITION: (&str, i32) = ("orders", 0);

fn new_producer(cluster: &TestCluster) -> ProducerId {
    let request = InitProducerIdRequest { transactional_id: None, ..Default::default() };
    ProducerId(send(cluster, 4, &request, |response| response.error_code).producer_id)
}

/// Writes one record as `old` and one as a new producer, and checks that the partition has both.
fn assert_both_are_stored(cluster: &TestCluster, old: ProducerId) {
    create_topic(cluster, PARTITION.0, &[]);
    for (producer, value) in [(old, "old"), (new_producer(cluster), "new")] {
        let mut batch = BatchBuilder::default().producer(producer, ProducerEpoch(0), 0);
        let value = Some(value.as_bytes());
        batch.push(NewRecord { timestamp: Timestamp(now_ms()), value, ..NewRecord::default() });
        let request = request::produce(PARTITION, -1, batch.build().into_bytes());
        send(cluster, 9, &request, |response| response.responses[0].partition_responses[0].error_code);
    }
    let values: Vec<String> =
        read(cluster, PARTITION).into_iter().filter_map(|record| record.value).collect();
    assert_eq!(values, ["old", "new"]);
}

#[test]
fn producer_id_is_not_issued_again_on_an_empty_volume() {
    let mut cluster = TestCluster::start(1, &[]).unwrap();
    let old = new_producer(&cluster);
    cluster.kill(1);
    wipe(cluster.node(1));
    cluster.restart(1).unwrap();
    assert_both_are_stored(&cluster, old);
}

#[test]
fn producer_id_is_not_issued_again_after_a_rollback() {
    let mut cluster = TestCluster::start(1, &[]).unwrap();
    new_producer(&cluster);
    cluster.stop(1);
    save(cluster.node(1));
    cluster.restart(1).unwrap();
    let old = new_producer(&cluster);
    cluster.stop(1);
    wipe(cluster.node(1));
    put_back(CP, cluster.node(1));
    cluster.restart(1).unwrap();
    assert_both_are_stored(&cluster, old);
}
