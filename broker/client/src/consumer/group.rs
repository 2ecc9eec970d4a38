//! A group consumer that uses Kafka's classic group protocol.
//!
//! [`GroupConsumer::poll`] does all the work: it joins the group, handles rebalances, sends heartbeats and commits offsets. The
//! coordinator removes a member that is not polled within `session_timeout`. Offsets are committed only for records that an
//! earlier poll returned, so a failure can repeat a record but cannot lose it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use milena_protocol::messages::leave_group::MemberIdentity;
use milena_protocol::messages::{HeartbeatRequest, LeaveGroupRequest};
use milena_protocol::{ErrorCode, Offset};
use tokio::time::{Instant, sleep};

use super::{Consumer, ConsumerOptions, ConsumerRecord, Reset};
use crate::admin::group_offsets::commit;
use crate::admin::{GroupMember, TopicPartition};
use crate::retry::PAUSE;
use crate::{Admin, ClientError, Connection, Refused};

mod join;

/// How often a pattern subscription refreshes its list of matching topics.
const SEARCH_INTERVAL: Duration = Duration::from_secs(30);

/// Group membership settings. The defaults are those of Kafka's Java client.
#[derive(Debug, Clone)]
pub struct GroupOptions {
    /// The group id.
    pub group: String,
    /// The group instance id, for static membership (KIP-345).
    pub instance: Option<String>,
    /// The coordinator removes the member after this time without a heartbeat.
    pub session_timeout: Duration,
    /// How long the group waits for the member in a rebalance.
    pub rebalance_timeout: Duration,
    /// The auto-commit interval. With `None`, only [`GroupConsumer::commit`] commits.
    pub commit_interval: Option<Duration>,
}

impl GroupOptions {
    /// Returns the default settings for `group`.
    pub fn new(group: impl Into<String>) -> Self {
        Self {
            group: group.into(),
            instance: None,
            session_timeout: Duration::from_secs(45),
            rebalance_timeout: Duration::from_secs(300),
            commit_interval: Some(Duration::from_secs(5)),
        }
    }
}

/// The topics that a member reads.
pub enum Subscription {
    /// A fixed list of topics.
    Topics(Vec<String>),
    /// All topics whose name this function accepts.
    Matching(Box<dyn Fn(&str) -> bool + Send + Sync>),
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Topics(topics) => f.debug_tuple("Topics").field(topics).finish(),
            Self::Matching(_) => f.write_str("Matching"),
        }
    }
}

/// The member's state in the current group generation.
struct Membership {
    generation: i32,
    heartbeat_at: Instant,
}

/// A consumer that reads topics as a member of a classic group.
pub struct GroupConsumer {
    admin: Arc<Admin>,
    consumer: Consumer,
    options: GroupOptions,
    reset: Reset,
    subscription: Subscription,
    topics: Vec<String>,
    search_at: Instant,
    /// A dedicated connection, because a pending JoinGroup delays all later responses on the same connection.
    coordinator: Option<Connection>,
    member: ByteString,
    membership: Option<Membership>,
    /// The offset that is safe to commit for each partition: the offset after the last processed record. A record counts as
    /// processed when the next poll starts.
    finished: BTreeMap<TopicPartition, i64>,
    committed: BTreeMap<TopicPartition, i64>,
    commit_at: Instant,
}

impl GroupConsumer {
    /// Creates the consumer. It joins the group on the first poll.
    pub fn new(
        admin: Arc<Admin>,
        subscription: Subscription,
        (options, consumer): (GroupOptions, ConsumerOptions),
    ) -> Self {
        let now = Instant::now();
        Self {
            reset: consumer.reset,
            consumer: Consumer::new(admin.clone(), consumer),
            admin,
            subscription,
            topics: Vec::new(),
            search_at: now,
            coordinator: None,
            member: ByteString::new(),
            membership: None,
            finished: BTreeMap::new(),
            committed: BTreeMap::new(),
            commit_at: now + options.commit_interval.unwrap_or_default(),
            options,
        }
    }

    /// Returns the next records as soon as any are available, or an empty list after the timeout. The records of the previous
    /// call now count as processed.
    ///
    /// # Errors
    /// Returns errors that are not retriable, for example if the group id belongs to a group of another type.
    pub async fn poll(&mut self, max_wait: Duration) -> Result<Vec<ConsumerRecord>, ClientError> {
        let end = Instant::now() + max_wait;
        self.finished = self.offsets();
        loop {
            if let Err(error) = self.keep_membership().await {
                self.lose_membership(error)?;
                sleep(PAUSE).await;
            }
            let left = end.saturating_duration_since(Instant::now());
            if let Some(membership) = &self.membership {
                let until_heartbeat = membership.heartbeat_at.saturating_duration_since(Instant::now());
                let records = self.consumer.poll(left.min(until_heartbeat)).await?;
                if !records.is_empty() {
                    return Ok(records);
                }
            }
            if left.is_zero() {
                return Ok(Vec::new());
            }
        }
    }

    /// Commits the offsets of the records that were returned before the latest poll.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        let has_changed =
            |(partition, offset): &(&TopicPartition, &i64)| self.committed.get(*partition) != Some(offset);
        let offsets: BTreeMap<_, _> = self
            .finished
            .iter()
            .filter(has_changed)
            .map(|(partition, offset)| (partition.clone(), *offset))
            .collect();
        let Some(membership) = self.membership.as_ref().filter(|_| !offsets.is_empty()) else {
            return Ok(());
        };
        let member = GroupMember {
            id: self.member.clone(),
            instance: self.instance(),
            generation: membership.generation,
        };
        let coordinator = self.coordinator().await?;
        let results = commit(&coordinator, &self.options.group, Some(&member), &offsets).await?;
        results.into_values().collect::<Result<Vec<()>, Refused>>()?;
        self.committed.extend(offsets);
        Ok(())
    }

    /// Commits the offsets of all returned records and leaves the group, so that the group does not wait for this member.
    pub async fn close(mut self) -> Result<(), ClientError> {
        self.finished = self.offsets();
        let committed = match self.options.commit_interval {
            Some(_) => self.commit().await,
            None => Ok(()),
        };
        if self.membership.is_some() && self.options.instance.is_none() {
            let member = MemberIdentity { member_id: self.member.clone(), ..MemberIdentity::default() };
            let request = LeaveGroupRequest {
                group_id: self.group(),
                member_id: self.member.clone(),
                members: vec![member],
            };
            self.coordinator().await?.send(&request).await?;
        }
        committed
    }

    /// Moves the position of `partition` to `offset`, if the partition is assigned to this member.
    pub fn seek(&mut self, partition: TopicPartition, offset: Offset) {
        self.consumer.seek(partition, offset);
    }

    fn group(&self) -> ByteString {
        self.options.group.as_str().into()
    }

    fn instance(&self) -> Option<ByteString> {
        self.options.instance.as_deref().map(ByteString::from)
    }

    async fn coordinator(&mut self) -> Result<Connection, ClientError> {
        if let Some(connection) = self.coordinator.as_ref().filter(|connection| !connection.is_closed()) {
            return Ok(connection.clone());
        }
        let coordinator = self.admin.coordinator(&self.options.group).await?;
        Ok(self.coordinator.insert(self.admin.dial(&coordinator).await?).clone())
    }

    fn offsets(&self) -> BTreeMap<TopicPartition, i64> {
        self.consumer.offsets().into_iter().map(|(partition, offset)| (partition, offset.0)).collect()
    }

    /// Joins the group if necessary. Otherwise sends the commit and the heartbeat when they are due.
    async fn keep_membership(&mut self) -> Result<(), ClientError> {
        let now = Instant::now();
        if matches!(self.subscription, Subscription::Matching(_)) && self.search_at <= now {
            self.search_at = now + SEARCH_INTERVAL;
            let topics = self.find_topics().await?;
            if topics != self.topics {
                self.rejoin().await;
                self.topics = topics;
            }
        }
        if self.options.commit_interval.is_some_and(|_| self.commit_at <= now) {
            self.commit_at = now + self.options.commit_interval.unwrap_or_default();
            self.commit().await?;
        }
        let Some(membership) = &mut self.membership else { return self.join().await };
        if membership.heartbeat_at > now {
            return Ok(());
        }
        membership.heartbeat_at = now + self.options.session_timeout / 15;
        let request = HeartbeatRequest {
            generation_id: membership.generation,
            group_id: self.group(),
            member_id: self.member.clone(),
            group_instance_id: self.instance(),
        };
        let response = self.coordinator().await?.send(&request).await?;
        if ErrorCode::from(response.error_code) == ErrorCode::RebalanceInProgress {
            self.rejoin().await;
            return self.join().await;
        }
        Ok(Refused::check(response.error_code, None)?)
    }

    /// Resets the membership, so that the member rejoins. Returns the error if it is not retriable.
    fn lose_membership(&mut self, error: ClientError) -> Result<(), ClientError> {
        use ErrorCode::{IllegalGeneration, RebalanceInProgress, UnknownMemberId};
        self.membership = None;
        let code = match &error {
            ClientError::Refused(rejection) => rejection.code,
            _ => ErrorCode::None,
        };
        if code == UnknownMemberId {
            self.member = ByteString::new();
        }
        if [IllegalGeneration, RebalanceInProgress, UnknownMemberId].contains(&code) {
            return Ok(());
        }
        self.coordinator = None;
        if error.may_pass() { Ok(()) } else { Err(error) }
    }

    /// Prepares to rejoin: commits offsets before the partitions are reassigned, and resets the membership.
    async fn rejoin(&mut self) {
        if self.options.commit_interval.is_some() {
            // Ignore a failed commit. The next owner of the partitions then reads the uncommitted records again.
            self.commit().await.ok();
        }
        self.membership = None;
    }

    async fn find_topics(&mut self) -> Result<Vec<String>, ClientError> {
        match &self.subscription {
            Subscription::Topics(topics) => Ok(topics.clone()),
            Subscription::Matching(matches) => {
                let topics = self.admin.list_topics().await?;
                Ok(topics.into_keys().filter(|topic| matches(topic)).collect())
            }
        }
    }
}
