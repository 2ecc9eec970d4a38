//! Tiered storage on a real S3 server.

use std::collections::BTreeSet;
use std::time::Duration;

use milena_tests::ObjectStorage;
use milena_tests::object_storage::{FaultProxy, Operation, SeaweedFs};

use super::fixture::{Tiered, has_records, old, recent};
use super::reads::read_through_an_election;
use super::{PARTITION, TOPIC};

/// Four times the default of `remote.fetch.max.wait.ms`.
pub(crate) const HIGH_LATENCY: Duration = Duration::from_secs(2);

pub(crate) struct S3 {
    pub(crate) proxy: FaultProxy,
    _server: SeaweedFs,
}

impl S3 {
    /// Returns `None` if `SKIP_S3=1` is set. `hack/weed.sh` then prints that the test is skipped.
    pub(crate) fn start() -> Option<Self> {
        SeaweedFs::program().unwrap()?;
        let server = SeaweedFs::start().unwrap();
        Some(Self { proxy: FaultProxy::start(server.port()).unwrap(), _server: server })
    }

    pub(crate) fn storage(&self, prefix: &str) -> ObjectStorage {
        SeaweedFs::storage(self.proxy.port(), prefix)
    }
}

#[test]
fn remote_records_are_read_through_an_election() {
    let Some(s3) = S3::start() else { return };
    read_through_an_election(s3.storage("shop"));
}

#[test]
fn slow_reads_complete_with_one_get_for_each_block() {
    let Some(s3) = S3::start() else { return };
    let tiered = Tiered::start_with(s3.storage("shop"), 1, &[]);
    tiered.create(TOPIC, 3);
    for index in [0, 1] {
        tiered.append((TOPIC, index), 0..30, old);
        tiered.await_remote((TOPIC, index), 0..30);
    }
    s3.proxy.set_latency(HIGH_LATENCY);
    s3.proxy.take_requests();
    tiered.assert_reads(PARTITION, 0..30);
    let mut gets = s3.proxy.take_requests();
    gets.retain(|request| request.operation == Operation::Get && request.target.contains("/chunks/"));
    // Each of the three chunks has a footer and one block.
    assert!((3..=6).contains(&gets.len()), "{gets:#?}");
    assert_eq!(gets.iter().collect::<BTreeSet<_>>().len(), gets.len(), "{gets:#?}");

    s3.proxy.set_latency(Duration::from_secs(3600));
    tiered.append((TOPIC, 2), 0..10, recent);
    let fetched: Vec<_> =
        tiered.fetch(1..3, 0).iter().map(|data| (data.error_code, has_records(data))).collect();
    assert_eq!(fetched, [(0, false), (0, true)]);
}
