//! Tests of producers whose topic has grown from two partitions.

use milena_protocol::records::{BatchBuilder, Compression, NewRecord};
use milena_protocol::{ProducerEpoch, ProducerId};

use super::rejected::BACKOFF_MIN;
use super::*;

const JAVA: &str = "apache-kafka-java";

/// A connection from before the growth, and the fields of its next batch.
struct Producer {
    refreshes: Refreshes,
    grown: TopicChange,
    at: Instant,
    budget: CodecBudget,
    index: i32,
    is_first: bool,
    age_ms: i64,
    sequence: Option<i32>,
}

impl Producer {
    fn new(software: &str) -> Self {
        let refreshes = Refreshes::default();
        refreshes.set_software(software, "1");
        let grown = TopicChange::new(Instant::now() + DRAIN_TIME, PartitionIndex(2));
        Self {
            at: grown.at + DRAIN_TIME,
            refreshes,
            grown,
            budget: CodecBudget::UNLIMITED,
            index: 0,
            is_first: true,
            age_ms: 0,
            sequence: None,
        }
    }

    fn is_rejected(&mut self, value: &[u8]) -> bool {
        let mut batch = BatchBuilder::default().compression(Compression::Zstd);
        if let Some(sequence) = self.sequence {
            batch = batch.producer(ProducerId(7), ProducerEpoch(0), sequence);
        }
        batch.push(NewRecord { timestamp: Timestamp(0), value: Some(value), ..NewRecord::default() });
        let (topic, records, index) =
            (&"orders".into(), &batch.build().into_bytes(), PartitionIndex(self.index));
        let arrival = Arrival {
            topic,
            index,
            records,
            is_first: self.is_first,
            at: self.at,
            now: Timestamp(self.age_ms),
        };
        self.refreshes.rejects(&arrival, &self.grown, &mut self.budget)
    }

    fn is_switching(&self) -> bool {
        self.grown.is_switching(self.at)
    }

    fn rejects_sequence(&mut self, sequence: i32) -> bool {
        self.sequence = Some(sequence);
        self.is_rejected(b"a")
    }
}

#[tokio::test]
async fn only_silent_java_producers_of_the_topic_are_closed() {
    let [grown, other] = [1, 2].map(|byte| TopicId(milena_protocol::Uuid::from_bytes([byte; 16])));
    let producers = ProducerConnections::default();
    let all = [
        (JAVA, grown),
        ("librdkafka", grown),
        (JAVA, grown),
        (JAVA, other),
        ("sarama", grown),
        (JAVA, grown),
    ];
    let all = all.map(|(name, topic)| {
        let (refreshes, stop) = (Refreshes::default(), CancellationToken::new());
        refreshes.set_software(name, "1");
        refreshes.set_stop(stop.clone());
        refreshes.wrote(topic, &[], &producers);
        (refreshes, stop)
    });
    all[5].0.keep_open();
    let active = async { all[2].0.wrote(other, &[], &producers) };
    futures::future::join(producers.close_idle(&[grown].into()), active).await;
    assert_eq!(all.map(|it| it.1.is_cancelled()), [true, false, false, false, false, false]);
}

/// A producer whose connections were closed for an earlier growth has only such a connection.
#[tokio::test]
async fn connection_that_has_only_asked_for_metadata_is_closed_unless_it_fetches() {
    let (topic, producers) = (TopicId(milena_protocol::Uuid::max()), ProducerConnections::default());
    let all = [MetadataRequest::KEY, milena_protocol::messages::FetchRequest::KEY].map(|key| {
        let (refreshes, stop) = (Refreshes::default(), CancellationToken::new());
        refreshes.set_software(JAVA, "1");
        refreshes.set_stop(stop.clone());
        refreshes.received(key);
        refreshes.described([topic].into_iter(), &producers);
        (refreshes, stop)
    });
    producers.close_idle(&[topic].into()).await;
    assert_eq!(all.map(|it| it.1.is_cancelled()), [true, false]);
}

#[test]
fn later_batches_are_rejected_until_the_first_returns() {
    assert!(!Producer::new("sarama").is_rejected(b"a"), "this producer may not retry");
    let mut it = Producer::new("confluent-kafka-python");
    let [a, b] = [b"a", b"b"].map(|end| [&[0; 500_000][..], end].concat());
    assert!(it.is_rejected(&a) && it.is_rejected(&a), "no retry comes at once");
    it.at += BACKOFF_MIN;
    assert!(it.is_rejected(&b));
    it.index = 1;
    assert!(!it.is_rejected(b"c") && it.is_switching());
    it.index = 0;
    assert!(!it.is_rejected(&a) && !it.is_rejected(b"d"));
    it.at += DRAIN_TIME;
    assert!(!it.is_switching());
}

/// After a second error, franz-go waits five seconds for its next refresh.
#[test]
fn immediate_retry_of_an_idempotent_producer_is_accepted() {
    let mut it = Producer::new("kgo");
    assert_eq!([1, 2, 1, 2].map(|sequence| it.rejects_sequence(sequence)), [true, true, false, false]);
}

/// Each transaction has a new epoch, and begins at sequence 0.
#[test]
fn first_batch_of_a_producer_is_rejected_and_never_overtaken() {
    let mut it = Producer::new(JAVA);
    assert!(it.rejects_sequence(0));
    it.at += RETURN_TIME;
    assert_eq!([1, 0, 1].map(|sequence| it.rejects_sequence(sequence)), [true, false, false]);
}

#[test]
fn rejected_batches_are_decompressed_only_within_the_budget() {
    let mut it = Producer::new("librdkafka");
    it.budget = CodecBudget { batch_bytes_max: 1 << 20, bytes_left: 1 << 20 };
    assert!(it.is_rejected(&vec![0; 8 << 20]));
    assert_eq!(it.budget.bytes_left, 0);
}

#[test]
fn producer_that_cannot_be_rejected_is_awaited_until_it_switches_or_disconnects() {
    for (software, age_ms, disconnects) in
        [(JAVA, 0, false), ("librdkafka", 3_600_000, false), (JAVA, 0, true)]
    {
        let mut it = Producer { age_ms, ..Producer::new(software) };
        assert!(!it.is_rejected(b"a"));
        it.at += 10 * SWITCH_TIME_MAX;
        assert!(it.is_switching(), "{software}");
        if disconnects {
            it.refreshes = Refreshes::default();
        }
        it.age_ms += CLOCK_MS;
        for index in [2, 0] {
            it.index = index;
            assert!(!it.is_rejected(b"b") && !it.is_switching(), "{software}");
        }
    }
}

#[test]
fn producer_with_a_long_queue_keeps_its_order_and_delays_the_barrier() {
    let mut it = Producer { age_ms: FRESH_MS, ..Producer::new("librdkafka") };
    it.at += SWITCH_TIME_MAX;
    assert!(!it.is_rejected(b"a") && it.is_switching());
    (it.age_ms, it.is_first) = (0, false);
    assert!(!it.is_rejected(b"a"));
    it.at += RETURN_TIME;
    it.is_first = true;
    assert!(it.is_rejected(b"b") && !it.is_switching());
    it.at += 2 * BACKOFF_MIN;
    assert!(it.is_rejected(b"c") && it.is_rejected(b"b"), "b was sent before the response for c");
    it.is_first = false;
    assert!(it.is_rejected(b"c"));
    it.at += BACKOFF_MIN;
    assert!(it.is_rejected(b"b"), "that response may still wait");
    it.is_first = true;
    assert!(it.is_rejected(b"c"));
    it.at += RETURN_TIME;
    assert!(!it.is_rejected(b"c") && it.is_switching(), "b has expired");
}

#[test]
fn idempotent_producer_with_a_full_pipeline_is_rejected() {
    let mut it = Producer { is_first: false, ..Producer::new("kgo") };
    assert!(it.rejects_sequence(5) && it.rejects_sequence(6));
    assert!(!it.rejects_sequence(5) && !it.rejects_sequence(6));
}
