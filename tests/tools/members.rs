//! Compares how both tools describe groups that have members.

use std::sync::Arc;
use std::time::Duration;

use milena_client::{
    Admin, Consumer, ConsumerOptions, GroupConsumer, GroupOptions, Options, Position, Producer,
    ProducerOptions, ProducerRecord, Reset, Subscription,
};
use milena_protocol::{Offset, PartitionIndex};
use milena_tests::{Flavor, TestBroker, client, frame, request};
use tokio::task::JoinHandle;

use crate::calls;
use crate::sides::{Kafka, Ours, Side};

const TOPIC: &str = "shared";
const TIMEOUT: Duration = Duration::from_secs(30);
/// The calls that run while the group has two members.
const CALLS: [&str; 9] = [
    "kafka-consumer-groups --bootstrap-server {b} --list --state",
    "kafka-consumer-groups --bootstrap-server {b} --describe --group readers",
    "kafka-consumer-groups --bootstrap-server {b} --describe --group readers --verbose",
    "kafka-consumer-groups --bootstrap-server {b} --describe --group readers --members",
    "kafka-consumer-groups --bootstrap-server {b} --describe --group readers --members --verbose",
    "kafka-consumer-groups --bootstrap-server {b} --describe --group readers --state",
    "kafka-consumer-groups --bootstrap-server {b} --delete --group readers",
    "kafka-consumer-groups --bootstrap-server {b} --reset-offsets --group readers --topic shared --to-earliest --execute",
    "kafka-consumer-groups --bootstrap-server {b} --delete-offsets --group readers --topic shared",
];

fn record(value: usize) -> ProducerRecord {
    let partition = Some(PartitionIndex(i32::try_from(value % 3).unwrap()));
    ProducerRecord { partition, ..client::record(TOPIC, value.to_string()) }
}

fn member(admin: &Arc<Admin>) -> GroupConsumer {
    let options = ConsumerOptions { reset: Reset::Earliest, ..ConsumerOptions::default() };
    let mut group = GroupOptions::new("readers");
    group.commit_interval = Some(Duration::from_millis(100));
    GroupConsumer::new(admin.clone(), Subscription::Topics(vec![TOPIC.to_owned()]), (group, options))
}

/// Polls until `stop` is notified. Returns the number of records received.
fn keep_reading(mut member: GroupConsumer, stop: Arc<tokio::sync::Notify>) -> JoinHandle<usize> {
    tokio::spawn(async move {
        let mut count = 0;
        loop {
            tokio::select! {
                biased;
                () = stop.notified() => {
                    member.close().await.unwrap();
                    return count;
                }
                records = member.poll(Duration::from_millis(100)) => count += records.unwrap().len(),
            }
        }
    })
}

/// Starts two group members and waits until they have read thirty records from three partitions.
async fn start_members(broker: &TestBroker, stop: &Arc<tokio::sync::Notify>) -> Vec<JoinHandle<usize>> {
    let options = Options { client_id: "reader".into(), ..Options::default() };
    let admin = Arc::new(Admin::new([broker.bootstrap()], options));
    let producer = Producer::new(admin.clone(), ProducerOptions::default());
    for value in 0..30 {
        producer.send(record(value)).await.unwrap();
    }
    producer.flush().await;
    let members = (0..2).map(|_| keep_reading(member(&admin), stop.clone())).collect();
    let end = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let offsets = admin.group_offsets("readers").await.unwrap_or_default();
        let sum: i64 = offsets.values().map(|at| at.offset.0).sum();
        let group = admin.describe_group("readers").await;
        let is_shared = group.is_ok_and(|group| {
            group.state == "Stable"
                && group.members.iter().filter(|it| !it.partitions.is_empty()).count() == 2
        });
        if sum == 30 && is_shared {
            return members;
        }
        assert!(tokio::time::Instant::now() < end, "{offsets:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Replaces member ids with a placeholder, because they end in a random part.
fn without_ids(text: &str) -> String {
    let words = text.split_inclusive(char::is_whitespace);
    let word = |word: &str| match word.strip_prefix("reader-") {
        Some(rest) if rest.trim().len() == 36 => format!("MEMBER{}", &rest[rest.trim().len()..]),
        _ => word.to_owned(),
    };
    words.map(word).collect()
}

#[test]
fn groups_with_members_are_described_alike() {
    let settings = [("num.partitions", "3")];
    let start = || TestBroker::start_with(Flavor::Milena, &settings).unwrap();
    let (theirs, ours) = (start(), start());
    let (mut kafka, mut milena) = (Kafka::start(&theirs), Ours::new(&ours, &theirs.data()));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let stop = Arc::new(tokio::sync::Notify::new());
    let members = runtime.block_on(async {
        let mut members = start_members(&theirs, &stop).await;
        members.extend(start_members(&ours, &stop).await);
        members
    });
    for line in CALLS {
        let call = calls::parse_line(line);
        let [expected, found] =
            [kafka.run(&call), milena.run(&call)].map(|outcome| sorted(&outcome.to_string()));
        assert_eq!(found, expected, "{line}");
    }
    members.iter().for_each(|_| stop.notify_one());
    let counts: Vec<usize> = members.into_iter().map(|member| runtime.block_on(member).unwrap()).collect();
    // The first member may have read all records before the second one joined.
    assert_eq!([counts[..2].iter().sum::<usize>(), counts[2..].iter().sum()], [30, 30]);
}

/// A consumer group in the middle of a rebalance, and a share group.
#[test]
fn epochs_and_targets_are_described_alike() {
    let settings = [("num.partitions", "3"), ("group.consumer.assignment.interval.ms", "0")];
    let broker = TestBroker::start_with(Flavor::Milena, &settings).unwrap();
    let (mut kafka, mut milena) = (Kafka::start(&broker), Ours::new(&broker, &broker.data()));
    milena.run(&calls::parse_line("kafka-topics --bootstrap-server {b} --create --topic shared"));
    kafka.run(&calls::parse_line("kafka-share-groups --bootstrap-server {b} --reset-offsets --group workers --topic shared --to-earliest --execute"));
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    for member in ["a", "b"] {
        let consumer = request::join_consumer_group("readers", member, TOPIC);
        let share = request::share_heartbeat("workers", member, 0, TOPIC);
        assert_eq!(frame::exchange(&mut stream, 1, &consumer).unwrap().error_code, 0);
        assert_eq!(frame::exchange(&mut stream, 1, &share).unwrap().error_code, 0);
    }
    let lines = CALLS
        .into_iter()
        .chain(["kafka-consumer-groups --bootstrap-server {b} --describe --group readers --state --verbose"]);
    for line in lines
        .flat_map(|line| [line.to_owned(), line.replace("consumer", "share").replace("readers", "workers")])
    {
        let call = calls::parse_line(&line);
        assert_eq!(sorted(&milena.run(&call).to_string()), sorted(&kafka.run(&call).to_string()), "{line}");
    }
}

/// Sorts the lines, because members are listed in any order.
pub(crate) fn sorted(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = without_ids(text).lines().map(ToOwned::to_owned).collect();
    lines.sort();
    lines
}

/// Covers every compression codec, and records that exceed the batch size.
#[test]
fn records_come_back_as_they_were_sent() {
    use milena_protocol::records::Compression;
    let broker = TestBroker::start().unwrap();
    let admin = Arc::new(Admin::new([broker.bootstrap()], Options::default()));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let codecs =
            [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
        for (round, compression) in codecs.into_iter().enumerate() {
            let options = ProducerOptions { compression, batch_bytes: 1000, ..ProducerOptions::default() };
            let producer = Producer::new(admin.clone(), options);
            let mut deliveries = Vec::new();
            for value in 0..40 {
                let mut sent = record(value);
                sent.partition = Some(PartitionIndex(0));
                sent.key = (value % 2 == 0).then(|| vec![b'k'; value * 100].into());
                sent.headers = vec![("h".to_owned(), None)];
                deliveries.push(producer.send(sent).await.unwrap());
            }
            for (position, delivery) in deliveries.into_iter().enumerate() {
                let offset = i64::try_from(round * 40 + position).unwrap();
                assert_eq!(delivery.outcome().await.unwrap().offset, Some(Offset(offset)));
            }
        }
        let mut consumer = Consumer::new(admin.clone(), ConsumerOptions::default());
        consumer.assign([((TOPIC.to_owned(), PartitionIndex(0)), Position::At(Offset(7)))].into());
        let mut records = Vec::new();
        while records.len() < 193 {
            let polled = consumer.poll(TIMEOUT).await.unwrap();
            assert!(!polled.is_empty(), "{} records", records.len());
            records.extend(polled);
        }
        for (offset, polled) in (7..).zip(&records) {
            let (value, record) = (offset % 40, &polled.record);
            assert_eq!(record.offset, Offset(i64::try_from(offset).unwrap()));
            assert_eq!(record.value.as_deref(), Some(value.to_string().as_bytes()));
            assert_eq!(record.key.as_ref().map(|key| key.len()), (value % 2 == 0).then_some(value * 100));
            assert_eq!(record.headers.len(), 1);
        }
    });
}
