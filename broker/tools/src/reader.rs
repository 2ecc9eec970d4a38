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
use milena_protocol::ErrorCode;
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
    /// These partitions, each starting at its position.
    Partitions(BTreeMap<TopicPartition, Position>),
}

pub(crate) enum Reader {
    Member(Box<GroupConsumer>),
    Standalone {
        consumer: Box<Consumer>,
        admin: Arc<Admin>,
        source: Source,
        /// The position in a newly found partition. Partitions that appear after the first search are read from their start.
        first: Position,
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
                let first = if options.reset == Reset::Earliest { Position::Start } else { Position::End };
                let mut consumer = Box::new(Consumer::new(admin.clone(), options));
                if let Source::Partitions(positions) = &source {
                    consumer.assign(positions.clone());
                }
                return Self::Standalone {
                    consumer,
                    admin: admin.clone(),
                    source,
                    first,
                    search_at: Instant::now(),
                };
            }
        };
        let (subscription, group) = subscription;
        Self::Member(Box::new(GroupConsumer::new(admin.clone(), subscription, (group, options))))
    }

    pub(crate) async fn poll(&mut self, timeout: Duration) -> Result<Vec<ConsumerRecord>, ClientError> {
        match self {
            Self::Member(member) => member.poll(timeout).await,
            Self::Standalone { consumer, admin, source, first, search_at } => {
                let now = Instant::now();
                if *search_at <= now && !matches!(source, Source::Partitions(_)) {
                    *search_at = now + SEARCH_INTERVAL;
                    match partitions(admin, source).await {
                        Ok(found) => add(consumer, found, std::mem::replace(first, Position::Start)),
                        Err(ClientError::Refused(rejection))
                            if rejection.code == ErrorCode::UnknownTopicOrPartition =>
                        {
                            (*first, *search_at) = (Position::Start, now);
                        }
                        Err(error) if error.may_pass() => *search_at = now,
                        Err(error) => return Err(error),
                    }
                }
                // Limit the wait, so that the next check for new partitions is not delayed.
                consumer.poll(timeout.min(SEARCH_INTERVAL)).await
            }
        }
    }

    /// Returns the assigned partitions and the position of the next poll in each. Returns `None` during a rebalance.
    pub(crate) fn positions(&self) -> Option<BTreeMap<TopicPartition, Position>> {
        match self {
            Self::Member(member) => member.positions(),
            Self::Standalone { consumer, .. } => Some(consumer.positions().clone()),
        }
    }

    /// Moves a group member back to `records`, which it polled but did not print. Call it before the next poll or `close`, which
    /// would commit them.
    pub(crate) fn unread(&mut self, records: &[ConsumerRecord]) {
        let Self::Member(member) = self else { return };
        for unread in records.iter().rev() {
            member.seek((unread.topic.to_string(), unread.partition), unread.record.offset);
        }
    }

    /// For a group member, commits the offsets and leaves the group.
    pub(crate) async fn close(self) -> Result<(), ClientError> {
        let Self::Member(member) = self else { return Ok(()) };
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
        Source::Partitions(positions) => Ok(positions.keys().cloned().collect()),
    }
}

/// Adds newly found partitions to the assignment, at the position `first`.
fn add(consumer: &mut Consumer, found: Vec<TopicPartition>, first: Position) {
    let known = consumer.positions().clone();
    let position = |partition: TopicPartition| {
        let position = known.get(&partition).copied().unwrap_or(first);
        (partition, position)
    };
    consumer.assign(found.into_iter().map(position).collect());
}
