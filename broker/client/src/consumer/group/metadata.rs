//! Detects new topics and partitions, which need a rebalance.
//!
//! Each member watches its own subscription. The group leader also watches the partition counts that it used for the assignment.

use std::collections::BTreeMap;
use std::time::Duration;

use bytestring::ByteString;
use milena_protocol::ErrorCode;
use tokio::time::Instant;

use super::{GroupConsumer, Subscription};
use crate::ClientError;
use crate::admin::{PerItem, TopicDescription};

/// Gives an interval of five seconds with the default session timeout.
const REFRESHES_PER_SESSION: u32 = 9;
/// The refresh interval while a subscribed topic does not exist.
const MISSING_TOPIC_INTERVAL: Duration = Duration::from_millis(250);

/// The number of partitions of each topic. It is 0 if the topic does not exist.
pub(super) type PartitionCounts = BTreeMap<ByteString, i32>;

impl GroupConsumer {
    /// Prepares to rejoin if the subscribed topics or the assigned partition counts have changed.
    pub(super) async fn refresh_metadata(&mut self) -> Result<(), ClientError> {
        self.refresh_at = Instant::now() + self.options.session_timeout / REFRESHES_PER_SESSION;
        let subscribed = partition_counts(match &self.subscription {
            Subscription::Topics(topics) => self.admin.describe_topics(topics).await?,
            Subscription::Matching(matches) => {
                let mut topics = self.admin.list_topics().await?;
                topics.retain(|topic, _| matches(topic));
                topics
            }
        })?;
        for (topic, count) in &subscribed {
            if *count == 0 {
                self.refresh_at = Instant::now() + MISSING_TOPIC_INTERVAL;
                // This lookup creates the topic if the broker allows it.
                if let Err(error) = self.admin.leaders(topic).await
                    && !error.may_pass()
                {
                    return Err(error);
                }
            }
        }
        let topics = names(&subscribed);
        let is_outdated = match self.membership.as_ref().and_then(|it| it.assigned_counts.as_ref()) {
            Some(assigned) if *assigned != subscribed => {
                *assigned != partition_counts(self.admin.describe_topics(&names(assigned)).await?)?
            }
            _ => false,
        };
        if is_outdated || topics != self.topics {
            self.rejoin().await;
            self.topics = topics;
        }
        self.initial_counts.get_or_insert(subscribed);
        Ok(())
    }
}

fn names(counts: &PartitionCounts) -> Vec<String> {
    counts.keys().map(ToString::to_string).collect()
}

/// Counts the partitions. Fails if the lookup of a topic failed, because its partitions would otherwise be left unassigned.
pub(super) fn partition_counts(
    topics: PerItem<String, TopicDescription>,
) -> Result<PartitionCounts, ClientError> {
    let mut counts = PartitionCounts::new();
    for (name, described) in topics {
        let count = match described {
            Ok(topic) => i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
            Err(rejection) if rejection.code == ErrorCode::UnknownTopicOrPartition => 0,
            Err(rejection) => return Err(rejection.into()),
        };
        counts.insert(name.into(), count);
    }
    Ok(counts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Refused;

    #[test]
    fn only_an_unknown_topic_has_no_partitions() {
        let counts = |code| partition_counts([("t".to_owned(), Err(Refused { code, message: None }))].into());
        assert_eq!(
            counts(ErrorCode::UnknownTopicOrPartition).unwrap(),
            PartitionCounts::from([("t".into(), 0)])
        );
        assert!(counts(ErrorCode::LeaderNotAvailable).unwrap_err().may_pass());
        assert!(!counts(ErrorCode::TopicAuthorizationFailed).unwrap_err().may_pass());
    }
}
