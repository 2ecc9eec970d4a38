//! Leader elections, either requested by ElectLeaders or run periodically by the controller.
//!
//! | trigger | result |
//! |---|---|
//! | ElectLeaders, preferred | the first replica becomes leader if it is in the ISR |
//! | ElectLeaders, unclean | a live broker becomes leader of a leaderless partition, even if some or all records are lost |
//! | every `leader.imbalance.check.interval.seconds` | preferred elections, unless `auto.leader.rebalance.enable` is off |
//! | every `unclean.leader.election.interval.ms` | unclean elections for topics that allow them |
//!
//! A periodic run makes at most [`ELECTIONS_AT_ONCE_MAX`] changes. If it reaches that limit, the next run starts immediately and
//! continues at the last changed partition.
//!
//! Source: KIP-460; `ReplicationControlManager` of Apache Kafka. That class ignores `leader.imbalance.per.broker.percentage` and
//! checks every partition that is not led by its preferred replica.

use milena_protocol::messages::elect_leaders::TopicPartitions;
use milena_protocol::messages::metadata_records::{MetadataRecord, PartitionChangeRecord};
use milena_protocol::{ErrorCode, PartitionIndex, Timestamp, TopicId};

use super::change::{Change, Election};
use super::view::NO_LEADER;
use super::{Controller, ControllerReply, Decision, Rejection, TopicResults};
use crate::metadata::{PartitionImage, TopicImage};

/// The maximum number of leader changes in one periodic run.
pub(super) const ELECTIONS_AT_ONCE_MAX: usize = 1000;

/// The times of the next periodic elections.
#[derive(Debug, Clone, Copy)]
pub(super) struct ElectionSchedule {
    /// `None` if automatic leader rebalancing is disabled.
    preferred: Option<Timestamp>,
    unclean: Timestamp,
    preferred_cursor: Cursor,
    unclean_cursor: Cursor,
}

/// The partition at which the next periodic run continues, or `None` if the last run was complete.
type Cursor = Option<(TopicId, PartitionIndex)>;

impl ElectionSchedule {
    pub(super) fn next(&self) -> Timestamp {
        self.preferred.map_or(self.unclean, |preferred| preferred.min(self.unclean))
    }
}

/// The type of a requested or periodic election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ElectionType {
    Preferred,
    Unclean,
    /// Like `Unclean`, but may also elect a broker that has lost its log.
    UncleanAllowEmpty,
}

impl Controller {
    pub(super) fn initial_schedule(settings: &super::Settings, now: Timestamp) -> ElectionSchedule {
        let preferred = settings.imbalance_interval_ms().map(|interval| later(now, interval));
        ElectionSchedule {
            preferred,
            unclean: later(now, settings.unclean_interval_ms()),
            preferred_cursor: None,
            unclean_cursor: None,
        }
    }

    pub(super) fn elect_leaders(
        &mut self,
        election_type: i8,
        topics: Option<Vec<TopicPartitions>>,
    ) -> Decision {
        let kind = match election_type {
            0 => ElectionType::Preferred,
            1 => ElectionType::UncleanAllowEmpty,
            unknown => {
                let message = format!("Unknown election type {unknown}");
                let rejection = Rejection::new(ErrorCode::InvalidRequest, message);
                return (Vec::new(), ControllerReply::Partitions(Err(rejection)));
            }
        };
        let mut records = Vec::new();
        let results = match topics {
            None => self.elect_everywhere(kind, &mut records),
            Some(topics) => topics.iter().map(|topic| self.elect_named(kind, topic, &mut records)).collect(),
        };
        (records, ControllerReply::Partitions(Ok(results)))
    }

    /// Runs an election for all partitions. The result omits partitions that need no election.
    fn elect_everywhere(
        &self,
        requested: ElectionType,
        records: &mut Vec<MetadataRecord>,
    ) -> Vec<TopicResults<(), Rejection>> {
        let mut results = Vec::new();
        for topic in self.image.topics() {
            let mut partitions = Vec::new();
            for (index, partition) in topic.partitions() {
                match self.elect(requested, topic, index, partition) {
                    Err(rejection) if rejection.code == ErrorCode::ElectionNotNeeded => {}
                    result => partitions.push((index, result.map(|record| records.push(record.into())))),
                }
            }
            results.push((topic.name.clone(), partitions));
        }
        results
    }

    fn elect_named(
        &self,
        requested: ElectionType,
        named: &TopicPartitions,
        records: &mut Vec<MetadataRecord>,
    ) -> TopicResults<(), Rejection> {
        let name = &named.topic;
        let unknown = |message: String| Rejection::new(ErrorCode::UnknownTopicOrPartition, message);
        let mut elect = |index: &i32| {
            let topic = self.image.topic(name).ok_or_else(|| unknown(format!("No such topic as {name}")))?;
            let partition = topic.partition(PartitionIndex(*index));
            let partition =
                partition.ok_or_else(|| unknown(format!("No such partition as {name}-{index}")))?;
            self.elect(requested, topic, PartitionIndex(*index), partition)
                .map(|record| records.push(record.into()))
        };
        (name.clone(), named.partitions.iter().map(|index| (PartitionIndex(*index), elect(index))).collect())
    }

    fn elect(
        &self,
        requested: ElectionType,
        topic: &TopicImage,
        index: PartitionIndex,
        partition: &PartitionImage,
    ) -> Result<PartitionChangeRecord, Rejection> {
        let (is_needless, election, failed) = match requested {
            ElectionType::Preferred => (
                partition.has_preferred_leader(),
                Election::Preferred,
                Rejection::new(
                    ErrorCode::PreferredLeaderNotAvailable,
                    "The preferred leader was not available.",
                ),
            ),
            ElectionType::Unclean | ElectionType::UncleanAllowEmpty => (
                partition.leader != NO_LEADER,
                if requested == ElectionType::Unclean {
                    Election::Unclean
                } else {
                    Election::UncleanAllowEmpty
                },
                Rejection::new(
                    ErrorCode::EligibleLeadersNotAvailable,
                    "Eligible topic partition leaders are not available.",
                ),
            ),
        };
        if is_needless {
            let message = "Leader election not needed for topic partition.";
            return Err(Rejection::new(ErrorCode::ElectionNotNeeded, message));
        }
        let view = self.view();
        let mut change = Change::new(view, topic.id, index, partition, view.election_policy(topic));
        change.election = election;
        if requested == ElectionType::UncleanAllowEmpty {
            change.longest_log =
                self.longest_log((topic.id, index), partition, |it| self.image.is_active(it));
        }
        change.build().ok_or(failed)
    }

    /// Moves leadership back to the preferred replicas where possible.
    pub(super) fn balance(&mut self, now: Timestamp) -> Vec<MetadataRecord> {
        let due = self.rounds.preferred.is_some_and(|due| due <= now);
        let Some(interval) = self.settings.imbalance_interval_ms().filter(|_| due) else {
            return Vec::new();
        };
        let records =
            self.elect_some(ElectionType::Preferred, self.rounds.preferred_cursor, |_, partition| {
                partition.is_imbalanced() || partition.leader == NO_LEADER
            });
        self.rounds.preferred_cursor = next_cursor(&records);
        self.rounds.preferred = Some(next_round(now, interval, &records));
        records
    }

    /// Runs unclean elections for leaderless partitions whose topics allow them.
    pub(super) fn elect_unclean(&mut self, now: Timestamp) -> Vec<MetadataRecord> {
        if self.rounds.unclean > now {
            return Vec::new();
        }
        let is_lost = |topic: &TopicImage, partition: &PartitionImage| {
            partition.leader == NO_LEADER && self.view().election_policy(topic).unclean
        };
        let records = self.elect_some(ElectionType::Unclean, self.rounds.unclean_cursor, is_lost);
        self.rounds.unclean_cursor = next_cursor(&records);
        self.rounds.unclean = next_round(now, self.settings.unclean_interval_ms(), &records);
        records
    }

    fn elect_some(
        &self,
        requested: ElectionType,
        cursor: Cursor,
        select: impl Fn(&TopicImage, &PartitionImage) -> bool,
    ) -> Vec<MetadataRecord> {
        let counts = self.image.partition_counts();
        if counts.leaderless == 0 && (requested != ElectionType::Preferred || counts.imbalanced == 0) {
            return Vec::new();
        }
        let first_topic =
            cursor.and_then(|(id, _)| self.image.topic_by_id(id)).map_or("", |topic| &*topic.name);
        let all = self.image.topics_from(first_topic).flat_map(|topic| {
            let first =
                cursor.filter(|(id, _)| *id == topic.id).map_or(PartitionIndex(0), |(_, index)| index);
            topic.partitions_from(first).map(move |partition| (topic, partition))
        });
        let selected = all.filter(|(topic, (_, partition))| select(topic, partition));
        let elected = selected
            .filter_map(|(topic, (index, partition))| self.elect(requested, topic, index, partition).ok());
        elected.take(ELECTIONS_AT_ONCE_MAX).map(MetadataRecord::from).collect()
    }
}

fn next_cursor(records: &[MetadataRecord]) -> Cursor {
    let MetadataRecord::PartitionChangeRecord(last) = records.get(ELECTIONS_AT_ONCE_MAX - 1)? else {
        return None;
    };
    Some((TopicId(last.topic_id), PartitionIndex(last.partition_id)))
}

/// Returns the time of the next periodic election run. That is `now` if `records` has reached [`ELECTIONS_AT_ONCE_MAX`].
fn next_round(now: Timestamp, interval_ms: i64, records: &[MetadataRecord]) -> Timestamp {
    if records.len() >= ELECTIONS_AT_ONCE_MAX { now } else { later(now, interval_ms) }
}

fn later(now: Timestamp, ms: i64) -> Timestamp {
    Timestamp(now.0.saturating_add(ms))
}
