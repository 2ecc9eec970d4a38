//! A producer and a consumer group that run until they are stopped, and a mirror.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use milena_client::admin::OffsetSpec;
use milena_client::{
    Admin, ClientError, ConsumerOptions, GroupConsumer, GroupOptions, Options, Producer, ProducerOptions,
    ProducerRecord, Reset, Subscription,
};
use milena_protocol::PartitionIndex;
use milena_tests::{TestCluster, client};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

const TOPIC: &str = "read";
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Load {
    runtime: Runtime,
    admin: Arc<Admin>,
    stopping: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

fn record(topic: &str, value: i32) -> ProducerRecord {
    ProducerRecord { partition: Some(PartitionIndex(value % 3)), ..client::record(topic, value.to_string()) }
}

fn member(admin: &Arc<Admin>) -> GroupConsumer {
    let options = ConsumerOptions { reset: Reset::Earliest, ..ConsumerOptions::default() };
    let mut group = GroupOptions::new("readers");
    group.commit_interval = Some(Duration::from_millis(100));
    GroupConsumer::new(admin.clone(), Subscription::Topics(vec![TOPIC.to_owned()]), (group, options))
}

impl Load {
    pub(crate) fn start(bootstrap: String) -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let bootstrap = bootstrap.split(',').map(ToOwned::to_owned);
        let admin = Arc::new(Admin::new(bootstrap, Options::default()));
        let stopping = Arc::new(AtomicBool::new(false));
        let tasks = vec![
            runtime.spawn(write(admin.clone(), stopping.clone())),
            runtime.spawn(read(admin.clone(), stopping.clone())),
            runtime.spawn(send_invalid_requests(admin.clone(), stopping.clone())),
        ];
        Self { runtime, admin, stopping, tasks }
    }

    /// Creates a topic in `source`, and a mirror that copies it.
    pub(crate) fn mirror(&self, source: &TestCluster) {
        let topic = client::topic("copied", 1, Some(1), &[]);
        let settings = BTreeMap::from([("bootstrap.servers".to_owned(), source.bootstrap())]);
        self.runtime.block_on(async {
            let created = source.admin().create_topics(&[topic], false).await.unwrap();
            assert!(created.values().all(Result::is_ok));
            self.admin.set_mirror("old", &settings).await.unwrap();
        });
    }

    pub(crate) fn stop(&mut self) {
        self.stopping.store(true, Ordering::Relaxed);
        for task in self.tasks.drain(..) {
            self.runtime.block_on(task).unwrap();
        }
    }

    pub(crate) fn write(&self, count: i32) {
        self.runtime.block_on(async {
            let producer = Producer::new(self.admin.clone(), ProducerOptions::default());
            for value in 0..count {
                producer.send(record(TOPIC, value)).await.unwrap();
            }
            producer.flush().await;
        });
    }

    /// Consumes until the group has committed all records, then leaves the group.
    pub(crate) fn read_all(&self) {
        self.runtime.block_on(async {
            let mut member = member(&self.admin);
            let end = tokio::time::Instant::now() + TIMEOUT;
            while !self.is_fully_consumed().await {
                member.poll(Duration::from_millis(100)).await.unwrap();
                assert!(tokio::time::Instant::now() < end, "the group did not reach the log end");
            }
            member.close().await.unwrap();
        });
    }

    async fn is_fully_consumed(&self) -> bool {
        let partitions = (0..3).map(|index| ((TOPIC.to_owned(), PartitionIndex(index)), OffsetSpec::Latest));
        let ends = self.admin.list_offsets(&partitions.collect(), false).await.unwrap();
        let committed = self.admin.group_offsets("readers").await.unwrap();
        ends.iter().all(|(partition, end)| {
            committed.get(partition).map_or(0, |committed| committed.offset.0)
                == end.as_ref().unwrap().offset.0
        })
    }
}

async fn write(admin: Arc<Admin>, stopping: Arc<AtomicBool>) {
    let producer = Producer::new(admin, ProducerOptions::default());
    for value in (0..).take_while(|_| !stopping.load(Ordering::Relaxed)) {
        producer.send(record(TOPIC, value)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    producer.flush().await;
}

async fn read(admin: Arc<Admin>, stopping: Arc<AtomicBool>) {
    let mut member = member(&admin);
    while !stopping.load(Ordering::Relaxed) {
        member.poll(Duration::from_millis(100)).await.unwrap();
    }
    member.close().await.unwrap();
}

/// Sends requests that the broker rejects.
async fn send_invalid_requests(admin: Arc<Admin>, stopping: Arc<AtomicBool>) {
    while !stopping.load(Ordering::Relaxed) {
        let rejected: Result<_, ClientError> = admin.describe_topics(&["not there".to_owned()]).await;
        assert!(rejected.unwrap()["not there"].is_err());
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
