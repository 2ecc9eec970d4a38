//! A transactional producer that writes until its brokers are killed, and the comparison of its history with a restore.
//!
//! Each transaction writes one value to all [`PARTITIONS`], and commits a group offset after its record in the first one.

use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::ensure;
use milena_protocol::messages::AddOffsetsToTxnRequest;
use milena_protocol::records::{BatchBuilder, Record};
use milena_protocol::{ErrorCode, Request};
use milena_tests::transactional::{self, Producer};
use milena_tests::{TestCluster, eventually, frame};

use super::fixture::produce_request;
use crate::TIMEOUT;
use crate::retried::{init_producer, retry};

pub(super) const PARTITIONS: [(&str, i32); 5] =
    [("plain", 0), ("plain", 1), ("plain", 2), ("tiered", 0), ("compacted", 0)];
const ABORT_EVERY: i32 = 4;
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// A version of the transaction protocol (KIP-890).
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Protocol {
    V1,
    V2,
}

impl Protocol {
    /// Returns the transactional id, which is also the group and the prefix of the values.
    fn id(self) -> &'static str {
        self.select("first", "second")
    }

    fn select<T>(self, v1: T, v2: T) -> T {
        if self == Self::V1 { v1 } else { v2 }
    }
}

/// A transaction whose commit was requested.
struct Commit {
    value: String,
    offsets: Vec<i64>,
}

pub(super) struct Writer {
    protocol: Protocol,
    commits: Arc<Mutex<Vec<Commit>>>,
    /// The number of commits that a restore must have.
    required: usize,
    last_producer_id: i64,
}

impl Writer {
    pub(super) fn new(protocol: Protocol) -> Self {
        Self { protocol, commits: Arc::default(), required: 0, last_producer_id: -1 }
    }

    /// Starts to write, and waits for several commits. The next restore must have them.
    pub(super) fn start(&mut self, cluster: &TestCluster) -> JoinHandle<()> {
        let (protocol, commits) = (self.protocol, self.commits.clone());
        let producer = init_producer(cluster, protocol.id());
        assert!(producer.0.0 > self.last_producer_id, "{producer:?} was used before");
        self.last_producer_id = producer.0.0;
        let brokers = cluster.nodes().iter().map(|node| frame::connect(&node.bootstrap()).unwrap()).collect();
        let mut session = Session { protocol, producer, brokers, commits };
        let needed = self.commits.lock().unwrap().len() + ABORT_EVERY as usize;
        let thread = thread::spawn(move || {
            let result = (0..i32::MAX).try_for_each(|number| session.transact(number));
            eprintln!("the {} writer ended: {result:?}", protocol.id());
        });
        // The last commit may not be acknowledged.
        eventually("several commits", TIMEOUT, || {
            (self.commits.lock().unwrap().len() > needed).then_some(())
        });
        self.required = needed;
        thread
    }

    /// Checks that the committed records of all partitions and the group have the same prefix of the history. Discards the rest.
    pub(super) fn check(&self, cluster: &TestCluster, logs: &[Vec<Record>]) {
        let id = self.protocol.id();
        let own = |log: &[Record]| -> Vec<(i64, String)> {
            let text =
                |record: &Record| String::from_utf8(record.value.as_deref().unwrap().to_vec()).unwrap();
            log.iter().map(|it| (it.offset.0, text(it))).filter(|(_, value)| value.starts_with(id)).collect()
        };
        let group =
            retry("fetch the group's offsets", async || Ok(cluster.admin().group_offsets(id).await?));
        let mut commits = self.commits.lock().unwrap();
        commits.truncate(own(&logs[0]).len());
        assert!(commits.len() >= self.required, "{id}: {} of {} commits", commits.len(), self.required);
        for (index, log) in logs.iter().enumerate() {
            let expected: Vec<_> = commits.iter().map(|it| (it.offsets[index], it.value.clone())).collect();
            assert_eq!(own(log), expected, "{:?}", PARTITIONS[index]);
        }
        let offsets: Vec<i64> = group.values().map(|it| it.offset.0).collect();
        assert_eq!(offsets, [commits.last().unwrap().offsets[0] + 1], "the group {id}");
    }
}

struct Session {
    protocol: Protocol,
    producer: Producer,
    brokers: Vec<TcpStream>,
    commits: Arc<Mutex<Vec<Commit>>>,
}

impl Session {
    fn transact(&mut self, number: i32) -> anyhow::Result<()> {
        let (protocol, id, (producer, epoch)) = (self.protocol, self.protocol.id(), self.producer);
        if protocol == Protocol::V1 {
            self.add_partitions()?;
        }
        let (value, mut offsets) = (format!("{id} {} {number}", producer.0), Vec::new());
        for partition in PARTITIONS {
            let batch =
                BatchBuilder::default().producer(producer, epoch, protocol.select(number, 0)).transactional();
            let mut request = produce_request(partition, batch, &value, Some(&value));
            request.transactional_id = Some(id.into());
            let response = self.send(protocol.select(9, 12), &request, |it| {
                it.responses[0].partition_responses[0].error_code
            })?;
            offsets.push(response.responses[0].partition_responses[0].base_offset);
        }
        self.commit_offset(offsets[0] + 1)?;
        let is_commit = number % ABORT_EVERY != 0;
        if is_commit {
            self.commits.lock().unwrap().push(Commit { value, offsets });
        }
        let end = transactional::end(id, self.producer, is_commit);
        let ended = self.send(protocol.select(3, 5), &end, |it| it.error_code)?;
        if protocol == Protocol::V2 {
            self.producer = (ended.producer_id.into(), ended.producer_epoch.into());
        }
        Ok(())
    }

    fn add_partitions(&mut self) -> anyhow::Result<()> {
        let (id, producer_id, producer_epoch) = (self.protocol.id(), self.producer.0.0, self.producer.1.0);
        for partition in PARTITIONS {
            let request = transactional::add(id, self.producer, partition);
            self.send(3, &request, |it| {
                it.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
            })?;
        }
        let request = AddOffsetsToTxnRequest {
            transactional_id: id.into(),
            producer_id,
            producer_epoch,
            group_id: id.into(),
        };
        self.send(3, &request, |it| it.error_code).map(drop)
    }

    fn commit_offset(&mut self, committed_offset: i64) -> anyhow::Result<()> {
        let (protocol, id) = (self.protocol, self.protocol.id());
        let request = transactional::commit(id, self.producer, id, PARTITIONS[0].0, committed_offset);
        self.send(protocol.select(3, 5), &request, |it| it.topics[0].partitions[0].error_code).map(drop)
    }

    /// Tries the brokers in turn until one accepts the request. Fails when a connection closes.
    fn send<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        error_code: impl Fn(&R::Response) -> i16,
    ) -> anyhow::Result<R::Response> {
        // This is before the deadline of the test, so that its output has the error codes.
        let deadline = Instant::now() + TIMEOUT / 2;
        loop {
            let mut codes = Vec::new();
            for broker in &mut self.brokers {
                let response = frame::exchange(broker, version, request)?;
                match ErrorCode::from(error_code(&response)) {
                    ErrorCode::None => return Ok(response),
                    code => codes.push(code),
                }
            }
            ensure!(Instant::now() < deadline, "{}: {codes:?}", std::any::type_name::<R>());
            thread::sleep(RETRY_DELAY);
        }
    }
}
