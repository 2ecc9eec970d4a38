//! Requests that are repeated until the cluster accepts them.

use milena_protocol::{ErrorCode, ProducerEpoch, ProducerId, Request};
use milena_tests::transactional::{self, Producer};
use milena_tests::{TestCluster, request, within};

use crate::TIMEOUT;

/// Kafka's maximum, which is above the time limit of a test.
const TRANSACTION_TIMEOUT_MS: i32 = 900_000;

/// Repeats `attempt` until it succeeds. Panics with its last error at the timeout.
pub(crate) fn retry<T>(action: &str, attempt: impl AsyncFn() -> anyhow::Result<T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut last_error = String::new();
    let result = within(TIMEOUT, || {
        runtime.block_on(attempt()).map_err(|error| last_error = format!("{error:#}")).ok()
    });
    result.unwrap_or_else(|| panic!("cannot {action} within {TIMEOUT:?}: {last_error}"))
}

pub(crate) fn init_producer(cluster: &TestCluster, name: &'static str) -> Producer {
    // The first lookup creates `__transaction_state`.
    let find = request::find_coordinator(1, name);
    send(cluster, 3, &find, |response| response.error_code);
    let init =
        send(cluster, 4, &transactional::init(name, TRANSACTION_TIMEOUT_MS), |response| response.error_code);
    (ProducerId(init.producer_id), ProducerEpoch(init.producer_epoch))
}

/// Begins the transaction `name` with one record in the empty topic `name`.
pub(crate) fn open_transaction(cluster: &TestCluster, name: &'static str) -> Producer {
    let producer = init_producer(cluster, name);
    let add = transactional::add(name, producer, (name, 0));
    send(cluster, 3, &add, |response| {
        response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
    });
    produce(cluster, name, producer, 0);
    producer
}

/// Writes one record of the transaction. Its offset must equal its sequence.
pub(crate) fn produce(cluster: &TestCluster, name: &'static str, producer: Producer, sequence: i32) {
    let request = transactional::produce(name, name, producer, sequence);
    let response =
        send(cluster, 9, &request, |response| response.responses[0].partition_responses[0].error_code);
    assert_eq!(response.responses[0].partition_responses[0].base_offset, i64::from(sequence), "{name}");
}

/// Sends a request to the nodes in turn until one accepts it.
pub(crate) fn send<R: Request>(
    cluster: &TestCluster,
    version: i16,
    request: &R,
    error_code: impl Fn(&R::Response) -> i16,
) -> R::Response {
    retry(&format!("send {}", std::any::type_name::<R>()), async || {
        let mut codes = Vec::new();
        for node in cluster.nodes() {
            let response = node.send(version, request)?;
            match ErrorCode::from(error_code(&response)) {
                ErrorCode::None => return Ok(response),
                code => codes.push(code),
            }
        }
        Err(anyhow::anyhow!("the nodes respond with {codes:?}"))
    })
}
