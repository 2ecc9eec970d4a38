//! The tools that consume records, and the group consumer that they use.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use milena_client::{Admin, Options, Producer, ProducerOptions, ProducerRecord, patiently};
use milena_protocol::PartitionIndex;
use milena_tests::{Flavor, TestBroker, paths};
use tokio::runtime::Runtime;

mod formats;
mod membership;
mod output;

const TOPIC: &str = "events";
const TIMEOUT: Duration = Duration::from_secs(30);
const SETTINGS: [(&str, &str); 4] = [
    ("auto.create.topics.enable", "false"),
    ("offsets.topic.num.partitions", "1"),
    ("group.min.session.timeout.ms", "1000"),
    ("group.share.min.record.lock.duration.ms", "1000"),
];

struct Fixture {
    broker: TestBroker,
    runtime: Runtime,
    admin: Arc<Admin>,
}

impl Fixture {
    fn without_topic() -> Self {
        let broker = TestBroker::start_with(Flavor::Milena, &SETTINGS).unwrap();
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let admin = Arc::new(Admin::new([broker.bootstrap()], Options::default()));
        Self { broker, runtime, admin }
    }

    /// Starts a broker whose topic has `values` in one partition.
    fn new(values: &[&str]) -> Self {
        let fixture = Self::without_topic();
        fixture.run("topic create events --partitions 1");
        fixture.produce(0, values);
        fixture
    }

    /// Builds a call of `milena` with shell syntax. `{b}` is the option with the broker's address.
    fn command(&self, line: &str) -> Command {
        let line = line.replace("{b}", &format!("--bootstrap-server {}", self.broker.bootstrap()));
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("exec \"$0\" {line}")).arg(paths::binary("milena"));
        command.env("MILENA_BROKERS", self.broker.bootstrap()).stdout(Stdio::piped());
        command
    }

    /// Returns the output of a call that must succeed.
    fn run(&self, line: &str) -> String {
        let output = self.command(line).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn produce(&self, partition: i32, values: &[&str]) {
        self.runtime.block_on(async {
            let (producer, mut deliveries) =
                (Producer::new(self.admin.clone(), ProducerOptions::default()), Vec::new());
            for value in values {
                let record = ProducerRecord {
                    topic: TOPIC.to_owned(),
                    partition: Some(PartitionIndex(partition)),
                    value: Some((*value).to_owned().into()),
                    ..ProducerRecord::default()
                };
                deliveries.push(producer.send(record).await.unwrap());
            }
            for delivery in deliveries {
                delivery.outcome().await.unwrap();
            }
        });
    }

    /// Sets an offset of a group. A group whose name starts with `share` is a share group.
    fn set_offset(&self, group: &str, partition: i32, offset: i64) {
        let offsets = BTreeMap::from([((TOPIC.to_owned(), PartitionIndex(partition)), offset)]);
        let altered = patiently(TIMEOUT, async || {
            let results = if group.starts_with("share") {
                self.admin.alter_share_group_offsets(group, &offsets).await?
            } else {
                self.admin.alter_group_offsets(group, &offsets).await?
            };
            Ok(results.into_values().collect::<Result<Vec<()>, _>>()?)
        });
        self.runtime.block_on(altered).unwrap();
    }

    /// Returns the number of records that a group has committed in partition 0.
    fn committed(&self, group: &str) -> usize {
        let offsets = self.runtime.block_on(patiently(TIMEOUT, async || {
            if group.starts_with("share") {
                self.admin.share_group_offsets(group).await
            } else {
                self.admin.group_offsets(group).await
            }
        }));
        offsets.unwrap().values().next().map_or(0, |it| usize::try_from(it.offset.0).unwrap())
    }

    fn member_ids(&self, group: &str) -> Vec<String> {
        let group = self.runtime.block_on(patiently(TIMEOUT, || self.admin.describe_group(group))).unwrap();
        group.members.into_iter().map(|member| member.id).collect()
    }
}
