//! Groups that this broker coordinates: their states, members and offsets, and how far they are behind.
//!
//! The lag of a group in a partition is the end of committed records less the offset that the group committed. Partitions
//! led here say their end themselves; [`Ends`] asks other leaders.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytestring::ByteString;
use milena_core::group::{Coordinator, ListFilter, Progress, ShowProgress};
use milena_core::machine::Question;
use milena_protocol::{NodeId, Offset, PartitionIndex};

use super::end_offsets::Ends;
use crate::broker::Broker;
use crate::metrics::{Family, Page, family};

/// How long the page waits for coordinators; those that answer later are missing from it.
const PATIENCE: Duration = Duration::from_millis(500);
/// Groups and partitions that the page shows, in the order of the groups.
const ROWS_MAX: usize = 20_000;
/// Every state of a group, so that none of them is missing when it is 0.
const STATES: [&str; 6] =
    ["Empty", "Assigning", "Reconciling", "PreparingRebalance", "CompletingRebalance", "Stable"];

/// See the file.
#[derive(Debug, Default)]
pub(super) struct Groups {
    states: BTreeMap<&'static str, i64>,
    pub(super) members: Vec<Members>,
    pub(super) offsets: Vec<Committed>,
}

/// The members of one group.
#[derive(Debug)]
pub(super) struct Members {
    pub(super) group: ByteString,
    pub(super) count: i64,
    rebalances: u64,
}

/// How far a group has read one partition.
#[derive(Debug)]
pub(super) struct Committed {
    pub(super) group: ByteString,
    pub(super) topic: ByteString,
    pub(super) partition: String,
    pub(super) offset: Offset,
    /// Where the partition ends, if that is known.
    end: Option<Offset>,
}

impl Committed {
    /// Never below 0: the end may be some seconds old. Clients read a negative offset as "not committed", so it has no lag.
    pub(super) fn lag(&self) -> Option<i64> {
        self.end.filter(|_| self.offset >= Offset::ZERO).map(|end| (end - self.offset).max(0))
    }
}

impl Groups {
    /// Asks every coordinator that runs here.
    pub(super) async fn of(broker: &Broker, ends: &Ends) -> Self {
        let mut groups =
            Self { states: STATES.into_iter().map(|state| (state, 0)).collect(), ..Self::default() };
        for listed in ask(broker, ListFilter::default()).await.iter().flatten() {
            *groups.states.entry(listed.state).or_default() += 1;
        }
        let mut all: Vec<Progress> =
            ask(broker, ShowProgress(ROWS_MAX)).await.into_iter().flatten().collect();
        all.sort_unstable_by(|a, b| a.group.cmp(&b.group));
        all.into_iter().for_each(|progress| groups.add(progress));
        groups.find_ends(broker, ends).await;
        groups
    }

    fn add(&mut self, progress: Progress) {
        let Progress { group, members, generation, offsets } = progress;
        let room = |taken: usize| ROWS_MAX.saturating_sub(taken);
        if room(self.members.len()) > 0 {
            let count = i64::try_from(members).unwrap_or(i64::MAX);
            let rebalances = u64::try_from(generation).unwrap_or_default();
            self.members.push(Members { group: group.clone(), count, rebalances });
        }
        let committed = |(topic, PartitionIndex(partition), offset)| Committed {
            group: group.clone(),
            topic,
            partition: partition.to_string(),
            offset,
            end: None,
        };
        self.offsets.extend(offsets.into_iter().take(room(self.offsets.len())).map(committed));
    }

    async fn find_ends(&mut self, broker: &Broker, ends: &Ends) {
        let image = broker.image();
        let mut elsewhere = BTreeMap::new();
        for row in &mut self.offsets {
            let Ok(index) = row.partition.parse().map(PartitionIndex) else { continue };
            let Some(partition) = image.partition(&row.topic, index) else { continue };
            if partition.leader == broker.node_id {
                row.end =
                    broker.partitions.of(&row.topic, index).ok().map(|partition| partition.high_watermark());
            } else if partition.leader != NodeId::NONE {
                elsewhere.insert((row.topic.to_string(), index), partition.leader);
            }
        }
        let ends = ends.of(broker, elsewhere).await;
        for row in self.offsets.iter_mut().filter(|row| row.end.is_none()) {
            let Ok(index) = row.partition.parse().map(PartitionIndex) else { continue };
            row.end = ends.get(&(row.topic.to_string(), index)).copied();
        }
    }

    pub(super) fn write(&self, page: &mut Page<'_>) -> fmt::Result {
        page.gauges(GROUPS, self.states.iter().map(|(state, count)| ([("state", *state)], *count)))?;
        page.gauges(MEMBERS, self.members.iter().map(|row| ([("group", &*row.group)], row.count)))?;
        page.counters(REBALANCES, self.members.iter().map(|row| ([("group", &*row.group)], row.rebalances)))?;
        page.gauges(COMMITTED, self.offsets.iter().map(|row| (labels(row, "group"), row.offset.0)))?;
        page.gauges(LAG, self.offsets.iter().filter_map(|row| Some((labels(row, "group"), row.lag()?))))
    }
}

/// The group goes by the label `group` in our metrics and by another in those of other programs.
pub(super) fn labels<'l>(row: &'l Committed, group: &'static str) -> [(&'static str, &'l str); 3] {
    [(group, &row.group), ("topic", &row.topic), ("partition", &row.partition)]
}

async fn ask<Q: Question<Coordinator> + Clone>(broker: &Broker, question: Q) -> Vec<Q::Answer> {
    let asked = broker.coordinators.call_all(&question);
    let answers = tokio::time::timeout(PATIENCE, asked).await.unwrap_or_default();
    answers.into_iter().flatten().collect()
}

const GROUPS: Family = family("milena_groups", "Groups that this broker coordinates");
const MEMBERS: Family = family("milena_group_members", "Members of a group");
const REBALANCES: Family = family("milena_group_rebalances", "Rebalances that a group has completed");
const COMMITTED: Family = family("milena_group_committed_offset", "The next offset that a group reads");
const LAG: Family = family("milena_group_lag", "Committed records that a group has not read");
