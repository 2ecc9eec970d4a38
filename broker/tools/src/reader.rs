//! Reads records for the consuming tools, either as a group member or by assigning the partitions directly.
//!
//! If no group is specified, Apache Kafka's tools join a group with a random name. These tools assign the partitions directly
//! instead, which avoids waiting for a rebalance and leaves no group behind.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milena_client::admin::TopicPartition;
use milena_client::{
    Admin, ClientError, Consumer, ConsumerOptions, ConsumerRecord, GroupConsumer, GroupOptions, Position,
    Reset, Subscription,
};
use milena_protocol::Offset;
use tokio::time::Instant;

use crate::java::TopicPattern;

/// How often to check for new topics and partitions.
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);

/// Selects the partitions to read.
pub(crate) enum Source {
    /// All partitions of a topic.
    Topic(String),
    /// All partitions of every topic that matches the pattern.
    Matching(TopicPattern),
    /// One partition, starting at a position.
    Partition(TopicPartition, Position),
}

pub(crate) enum Reader {
    Member(Box<GroupConsumer>),
    Standalone {
        consumer: Box<Consumer>,
        admin: Arc<Admin>,
        source: Source,
        reset: Reset,
        search_at: Instant,
    },
}

impl Reader {
    pub(crate) fn new(
        admin: &Arc<Admin>,
        source: Source,
        options: ConsumerOptions,
        group: Option<GroupOptions>,
    ) -> Self {
        let subscription = match (source, group) {
            (Source::Topic(topic), Some(group)) => (Subscription::Topics(vec![topic]), group),
            (Source::Matching(pattern), Some(group)) => {
                (Subscription::Matching(Box::new(move |topic| pattern.matches(topic))), group)
            }
            (source, _) => {
                let (reset, search_at) = (options.reset, Instant::now());
                let mut consumer = Box::new(Consumer::new(admin.clone(), options));
                if let Source::Partition(partition, position) = &source {
                    consumer.assign([(partition.clone(), *position)].into());
                }
                return Self::Standalone { consumer, admin: admin.clone(), source, reset, search_at };
            }
        };
        let (subscription, group) = subscription;
        Self::Member(Box::new(GroupConsumer::new(admin.clone(), subscription, (group, options))))
    }

    pub(crate) async fn poll(&mut self, timeout: Duration) -> Result<Vec<ConsumerRecord>, ClientError> {
        match self {
            Self::Member(member) => member.poll(timeout).await,
            Self::Standalone { consumer, admin, source, reset, search_at } => {
                let now = Instant::now();
                if *search_at <= now && !matches!(source, Source::Partition(..)) {
                    *search_at = now + SEARCH_INTERVAL;
                    match partitions(admin, source).await {
                        Ok(found) => add(consumer, found, *reset),
                        Err(error) if error.may_pass() => *search_at = now,
                        Err(error) => return Err(error),
                    }
                }
                // Limit the wait, so that the next check for new partitions is not delayed.
                consumer.poll(timeout.min(SEARCH_INTERVAL)).await
            }
        }
    }

    /// Closes the reader. `unread` holds the offsets of records that were polled but not processed. A group member first seeks
    /// back to those offsets, so that it does not commit unprocessed records.
    pub(crate) async fn close(self, unread: BTreeMap<TopicPartition, Offset>) -> Result<(), ClientError> {
        let Self::Member(mut member) = self else { return Ok(()) };
        unread.into_iter().for_each(|(partition, offset)| member.seek(partition, offset));
        member.close().await
    }
}

async fn partitions(admin: &Admin, source: &Source) -> Result<Vec<TopicPartition>, ClientError> {
    let topic_partitions = |topic: String, count: usize| {
        (0..).take(count).map(move |index| (topic.clone(), milena_protocol::PartitionIndex(index)))
    };
    match source {
        Source::Topic(topic) => {
            let count = admin.partition_count(topic).await?;
            Ok(topic_partitions(topic.clone(), count).collect())
        }
        Source::Matching(pattern) => {
            let topics = admin.list_topics().await?.into_values().filter_map(Result::ok);
            let matching = topics.filter(|topic| pattern.matches(&topic.name));
            Ok(matching.flat_map(|topic| topic_partitions(topic.name, topic.partitions.len())).collect())
        }
        Source::Partition(partition, _) => Ok(vec![partition.clone()]),
    }
}

/// Adds newly found partitions to the assignment. Partitions that appear after the first assignment are read from their start.
fn add(consumer: &mut Consumer, found: Vec<TopicPartition>, reset: Reset) {
    let known = consumer.positions().clone();
    let first = if known.is_empty() && reset != Reset::Earliest { Position::End } else { Position::Start };
    let position = |partition: TopicPartition| {
        let position = known.get(&partition).copied().unwrap_or(first);
        (partition, position)
    };
    consumer.assign(found.into_iter().map(position).collect());
}
