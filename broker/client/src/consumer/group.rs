//! A group consumer that uses Kafka's classic group protocol.
//!
//! [`GroupConsumer::poll`] joins the group, handles rebalances and commits offsets. Heartbeats continue between two polls, for at
//! most `rebalance_timeout`. Offsets are committed only for records that an earlier poll returned, so a failure can repeat a
//! record but cannot lose it. The member keeps its group generation and its positions while the coordinator restarts or moves.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use milena_protocol::messages::LeaveGroupRequest;
use milena_protocol::messages::leave_group::MemberIdentity;
use milena_protocol::{ErrorCode, Offset};
use tokio::time::{Instant, sleep};

use super::{Consumer, ConsumerOptions, ConsumerRecord, Position, Reset};
use crate::admin::group_offsets::commit;
use crate::admin::{GroupMember, TopicPartition};
use crate::retry::PAUSE;
use crate::{Admin, ClientError, Connection, Refused};

mod heartbeat;
mod join;
mod metadata;

use heartbeat::Heartbeats;
use metadata::PartitionCounts;

/// Kafka's default for `max.poll.records`. With this limit, a slow caller still commits and rebalances regularly.
const POLL_RECORDS_MAX: usize = 500;
/// How long `close` retries its commit. This is the default of Kafka's Java client.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Group membership settings. The defaults are those of Kafka's Java client.
#[derive(Debug, Clone)]
pub struct GroupOptions {
    /// The group id.
    pub group: String,
    /// The group instance id, for static membership (KIP-345).
    pub instance: Option<String>,
    /// The coordinator removes the member after this time without a heartbeat.
    pub session_timeout: Duration,
    /// How long the group waits for the member in a rebalance, and the maximum time between two polls.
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
#[derive(derive_more::Debug)]
pub enum Subscription {
    /// A fixed list of topics.
    Topics(Vec<String>),
    /// All topics whose name this function accepts.
    Matching(#[debug(skip)] Box<dyn Fn(&str) -> bool + Send + Sync>),
}

/// The member's state in the current group generation.
struct Membership {
    generation: i32,
    heartbeats: Heartbeats,
    /// For the group leader: the partition counts on which the assignment is based.
    assigned_counts: Option<PartitionCounts>,
}

/// A consumer that reads topics as a member of a classic group.
pub struct GroupConsumer {
    admin: Arc<Admin>,
    consumer: Consumer,
    options: GroupOptions,
    reset: Reset,
    subscription: Subscription,
    topics: Vec<String>,
    /// The partition counts of the subscribed topics at the first lookup.
    initial_counts: Option<PartitionCounts>,
    refresh_at: Instant,
    /// The records of the latest fetch that no poll has returned yet. Each queue has records of one partition, and is not empty.
    buffered: VecDeque<VecDeque<ConsumerRecord>>,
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
            initial_counts: None,
            refresh_at: now,
            buffered: VecDeque::new(),
            coordinator: None,
            member: ByteString::new(),
            membership: None,
            finished: BTreeMap::new(),
            committed: BTreeMap::new(),
            commit_at: now + options.commit_interval.unwrap_or_default(),
            options,
        }
    }

    /// Returns up to 500 records as soon as any are available, or an empty list after the timeout. The records of the previous
    /// call now count as processed.
    ///
    /// # Errors
    /// Returns errors that are not retriable, for example if the group id belongs to a group of another type.
    pub async fn poll(&mut self, max_wait: Duration) -> Result<Vec<ConsumerRecord>, ClientError> {
        let end = Instant::now() + max_wait;
        loop {
            self.finished = self.offsets();
            if let Err(error) = self.keep_membership().await {
                self.recover(error)?;
                sleep(PAUSE).await;
            }
            let left = end.saturating_duration_since(Instant::now());
            if let Some(membership) = &self.membership {
                let wake_at = membership.heartbeats.due_at().min(self.refresh_at).min(end);
                let records = self.next_records(wake_at.saturating_duration_since(Instant::now())).await?;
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
    ///
    /// # Errors
    /// Returns `REBALANCE_IN_PROGRESS` if there are such offsets and the member must first rejoin, which the next poll does.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        let has_changed =
            |(partition, offset): &(&TopicPartition, &i64)| self.committed.get(*partition) != Some(offset);
        let offsets: BTreeMap<_, _> = self
            .finished
            .iter()
            .filter(has_changed)
            .map(|(partition, offset)| (partition.clone(), *offset))
            .collect();
        if offsets.is_empty() {
            return Ok(());
        }
        let Some(membership) = &self.membership else {
            return Err(Refused { code: ErrorCode::RebalanceInProgress, message: None }.into());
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
            Some(_) => self.commit_with_retries().await,
            None => Ok(()),
        };
        if !self.member.is_empty() && self.options.instance.is_none() {
            // If the request fails, the coordinator removes the member when its session expires.
            self.leave().await.ok();
        }
        committed
    }

    /// Moves the position of `partition` to `offset`, if the partition is assigned to this member.
    pub fn seek(&mut self, partition: TopicPartition, offset: Offset) {
        self.buffered.retain(|queue| queue[0].partition != partition.1 || *queue[0].topic != *partition.0);
        self.consumer.seek(partition, offset);
    }

    /// Returns the assigned partitions and the position of the next poll in each. Returns `None` during a rebalance.
    pub fn positions(&self) -> Option<BTreeMap<TopicPartition, Position>> {
        self.membership.as_ref()?;
        let mut positions = self.consumer.positions().clone();
        positions
            .extend(self.buffered_offsets().map(|(partition, offset)| (partition, Position::At(offset))));
        Some(positions)
    }

    async fn next_records(&mut self, max_wait: Duration) -> Result<Vec<ConsumerRecord>, ClientError> {
        if self.buffered.is_empty() {
            for record in self.consumer.poll(max_wait).await? {
                match self.buffered.back_mut() {
                    Some(queue)
                        if queue[0].partition == record.partition && queue[0].topic == record.topic =>
                    {
                        queue.push_back(record);
                    }
                    _ => self.buffered.push_back(VecDeque::from([record])),
                }
            }
        }
        let mut records = Vec::new();
        while let Some(queue) = self.buffered.front_mut() {
            let count = queue.len().min(POLL_RECORDS_MAX - records.len());
            records.extend(queue.drain(..count));
            if !queue.is_empty() {
                break;
            }
            self.buffered.pop_front();
        }
        Ok(records)
    }

    async fn commit_with_retries(&mut self) -> Result<(), ClientError> {
        let end = Instant::now() + CLOSE_TIMEOUT;
        loop {
            match self.commit().await {
                Err(error) if error.may_pass() && Instant::now() < end => self.coordinator = None,
                result => return result,
            }
            sleep(PAUSE).await;
        }
    }

    async fn leave(&mut self) -> Result<(), ClientError> {
        if self.membership.take().is_none() {
            // The JoinGroup of a cancelled poll may still block the connection.
            self.coordinator = None;
        }
        let member = MemberIdentity { member_id: self.member.clone(), ..MemberIdentity::default() };
        let request = LeaveGroupRequest {
            group_id: self.group(),
            member_id: self.member.clone(),
            members: vec![member],
        };
        self.coordinator().await?.send(&request).await?;
        Ok(())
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

    /// Returns the offset of the first buffered record of each partition.
    fn buffered_offsets(&self) -> impl Iterator<Item = (TopicPartition, Offset)> {
        let first_records = self.buffered.iter().filter_map(VecDeque::front);
        first_records.map(|first| ((first.topic.to_string(), first.partition), first.record.offset))
    }

    /// Returns the offset at which the next poll continues in each partition.
    fn offsets(&self) -> BTreeMap<TopicPartition, i64> {
        let mut offsets = self.consumer.offsets();
        offsets.extend(self.buffered_offsets());
        offsets.into_iter().map(|(partition, offset)| (partition, offset.0)).collect()
    }

    /// Joins the group if necessary. Otherwise sends the commit and the heartbeat when they are due.
    async fn keep_membership(&mut self) -> Result<(), ClientError> {
        let now = Instant::now();
        if self.initial_counts.is_none() || self.refresh_at <= now {
            self.refresh_metadata().await?;
        }
        if let Some(interval) = self.options.commit_interval
            && self.membership.is_some()
            && self.commit_at <= now
        {
            self.commit_at = now + interval;
            self.commit().await?;
        }
        let Some(membership) = &self.membership else { return self.join().await };
        let Some(request) = membership.heartbeats.take_due() else { return Ok(()) };
        let response = self.coordinator().await?.send(&request).await?;
        if ErrorCode::from(response.error_code) == ErrorCode::RebalanceInProgress {
            self.rejoin().await;
            return self.join().await;
        }
        Ok(Refused::check(response.error_code, None)?)
    }

    /// Resets the membership if the coordinator has ended it, and otherwise only the connection. Returns the error if it is not
    /// retriable.
    fn recover(&mut self, error: ClientError) -> Result<(), ClientError> {
        use ErrorCode::{IllegalGeneration, RebalanceInProgress, UnknownMemberId};
        let code = match &error {
            ClientError::Refused(rejection) => rejection.code,
            _ => ErrorCode::None,
        };
        if code == UnknownMemberId {
            self.member = ByteString::new();
        }
        if [IllegalGeneration, RebalanceInProgress, UnknownMemberId].contains(&code) {
            self.membership = None;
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
}
