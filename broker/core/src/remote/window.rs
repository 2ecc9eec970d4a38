//! Decides from the footers of journals whether a time T is a point. m is the margin.
//!
//! 1. Each unfenced broker must have a *head*: the last journal of its first tick at or after T. The head with the newest
//!    metadata says which brokers are unfenced.
//! 2. The journals before each head must reach back, without a gap, to a full tick before T - 3m.
//! 3. For each partition, the claim with the highest leader epoch must be `Covered`. The journals must also list all of the
//!    partition's transaction markers since T - 3m.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_protocol::{LeaderEpoch, NodeId, Offset, Timestamp};

use super::cut::CommittedTransactions;
use super::run::{Chain, Run, Track};
use super::{Claim, Journal, JournalName, PartitionCut, Point};
use crate::config::Properties;
use crate::fetcher::Key;
use crate::metadata::MetadataImage;
use crate::metadata::topic_name::TRANSACTION_STATE;
use crate::mirror::TopicState;

/// If the clocks of the brokers can differ by more than this, the backup has no point.
pub const MARGIN_MS_MAX: i64 = 10_000;
/// The end of the reason for a partition that is offline.
pub const NO_LEADER: &str = "has no leader";
/// The smallest margin. It allows for errors in the measured differences between clocks.
const MARGIN_MS_MIN: i64 = 50;

/// Why a [`Window`] has no point at a time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoPoint {
    /// The caller must insert earlier journals of this broker, and call again.
    #[error("earlier journals of broker {0} are missing")]
    NeedsOlder(NodeId),
    /// The time cannot be restored, for this reason.
    #[error("{0}")]
    Uncovered(String),
}

/// The journal footers that a search for a point has loaded. For each broker, the caller inserts all footers of one time range.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Window {
    runs: BTreeMap<(NodeId, u64), Run>,
}

/// The journals from which one point is computed.
struct Selection<'a> {
    /// The head with the newest metadata.
    newest: &'a Journal,
    chains: BTreeMap<NodeId, Chain<'a>>,
    margin_ms: i64,
    /// The time of the oldest journal that is needed to build `chains`.
    from: Timestamp,
}

impl Window {
    /// Adds a footer. The order of the calls does not matter.
    pub fn insert(&mut self, journal: Arc<Journal>) {
        let name = journal.name;
        self.runs.entry((name.node, name.run)).or_default().0.insert(name.sequence, journal);
    }

    /// Returns the broker and the time in the key of a metadata object. [`Self::cut`] needs that object for the same `time`.
    pub fn metadata_at(&self, time: Timestamp) -> Result<(NodeId, Timestamp), NoPoint> {
        self.select(time).map(|it| (it.newest.name.node, it.newest.metadata))
    }

    /// Returns how far back the caller must insert the journals of all brokers. Their clock measurements determine the margin of
    /// the point at `time`.
    pub fn clocks_from(&self, time: Timestamp) -> Result<Timestamp, NoPoint> {
        self.select(time).map(|it| it.from)
    }

    /// Returns the point at `time`. `image` is the content of the metadata object that [`Self::metadata_at`] names.
    pub fn cut(&self, time: Timestamp, image: &MetadataImage) -> Result<Point, NoPoint> {
        let Selection { newest, chains, margin_ms, from } = self.select(time)?;
        let mut claims: BTreeMap<Key, Vec<Track<'_>>> = BTreeMap::new();
        for (key, track) in chains.values().flat_map(Chain::tracks) {
            claims.entry(key).or_default().push(track);
        }
        for tracks in claims.values_mut() {
            tracks.sort_by_key(|it| (it.entry.epoch, it.claim != Claim::Released));
        }
        let (current, deposed) = coordinators(image, &claims);
        let mut committed = CommittedTransactions::new(time, margin_ms);
        for (node, chain) in &chains {
            if current.contains(node) || !deposed.contains(node) {
                committed.add_commits(chain, deposed.contains(node));
            }
        }
        let mut partitions = BTreeMap::new();
        for target in targets(image) {
            let uncovered = |reason: &str| {
                NoPoint::Uncovered(format!("partition {}-{} {reason}", target.topic, target.key.partition))
            };
            let track =
                claims.get(&target.key).and_then(|it| it.last()).ok_or_else(|| uncovered(NO_LEADER))?;
            check_claim(track, &chains, time.plus_ms(-3 * margin_ms)).map_err(uncovered)?;
            partitions.insert(target.key, target.restore(track, Some(&committed)).map_err(uncovered)?);
        }
        Ok(Point { margin_ms, ..point(time, newest, from, partitions) })
    }

    /// Returns the broker and the time that identify the newest metadata object. [`Self::partial`] needs that object.
    pub fn newest_metadata(&self) -> Option<(NodeId, Timestamp)> {
        self.journals().max_by_key(|it| metadata_order(it)).map(|it| (it.name.node, it.metadata))
    }

    /// Returns the point for `restore.partial`. Each partition ends at its newest `Covered` claim, or is omitted if it has none.
    /// Existing markers stay, and open transactions are aborted. So a transaction can commit in one partition but not in another.
    pub fn partial(&self, image: &MetadataImage) -> Result<Point, NoPoint> {
        let newest = self.journals().max_by_key(|it| metadata_order(it));
        let newest = newest.ok_or_else(|| NoPoint::Uncovered("there are no journals".to_owned()))?;
        let time = self.journals().map(|it| it.name.time).fold(newest.name.time, Timestamp::max);
        let (mut tracks, mut needs_from, mut needs_older) = (Vec::<Track<'_>>::new(), time, None);
        for (&(node, _), run) in &self.runs {
            let mut unread = u64::MAX;
            for head in run.heads().rev() {
                if head.name.sequence >= unread {
                    continue;
                }
                match run.chain(head, Timestamp(i64::MAX)) {
                    Ok(chain) => {
                        unread = chain.journals.iter().find(|it| it.is_full).map_or(0, |it| it.name.sequence);
                        needs_from = needs_from.min(chain.needs_from);
                        tracks.extend(chain.tracks().into_values().filter_map(Track::last_covered));
                    }
                    Err(after) if unread == u64::MAX && self.is_oldest(after) => needs_older = Some(node),
                    Err(_) => {}
                }
            }
        }
        tracks.sort_by_key(|it| (it.entry.epoch, it.entry.end, it.head.name.time));
        let mut claims: BTreeMap<Key, &Track<'_>> = BTreeMap::new();
        claims.extend(tracks.iter().map(|it| (it.entry.key, it)));
        let mut partitions = BTreeMap::new();
        for target in targets(image) {
            if let Some(partition) = claims.get(&target.key).and_then(|it| target.restore(it, None).ok()) {
                partitions.insert(target.key, partition);
            } else if let Some(node) = needs_older {
                return Err(NoPoint::NeedsOlder(node));
            }
        }
        Ok(point(time, newest, needs_from, partitions))
    }

    fn journals(&self) -> impl Iterator<Item = &Journal> {
        self.runs.values().flat_map(|run| run.0.values().map(|it| &**it))
    }

    fn is_oldest(&self, name: JournalName) -> bool {
        !self.journals().any(|it| it.name.node == name.node && it.name < name)
    }

    fn select(&self, time: Timestamp) -> Result<Selection<'_>, NoPoint> {
        let heads = self.heads(time);
        let newest = heads.values().map(|it| it.1).max_by_key(|it| metadata_order(it));
        let newest = newest.ok_or_else(|| NoPoint::Uncovered("no broker has a journal".to_owned()))?;
        if let Some(node) = newest.brokers.iter().find(|node| !heads.contains_key(*node)) {
            return Err(NoPoint::Uncovered(format!("broker {node} has no journal")));
        }
        let mut margin_ms = MARGIN_MS_MIN;
        // Repeat until the margin is stable: a larger margin needs older journals, which can show larger clock differences.
        while margin_ms <= MARGIN_MS_MAX {
            let mut chains = BTreeMap::new();
            for (&node, &(run, head)) in &heads {
                match run.chain(head, time.plus_ms(-3 * margin_ms)) {
                    Ok(chain) => _ = chains.insert(node, chain),
                    Err(after) if self.is_oldest(after) => return Err(NoPoint::NeedsOlder(node)),
                    Err(after) if newest.brokers.contains(&node) => {
                        return Err(NoPoint::Uncovered(format!(
                            "broker {node} lacks the journal before {}",
                            after.name()
                        )));
                    }
                    Err(_) => {}
                }
            }
            // Also count the clocks of brokers that stopped before `time`, because they can have decided transactions.
            let from = chains.values().map(|it| it.needs_from).fold(time, Timestamp::min);
            let earlier = self.journals().filter(|it| (from..time).contains(&it.name.time));
            let needed_ms =
                needed_margin_ms(earlier.chain(chains.values().flat_map(|it| it.journals.iter().copied())));
            if needed_ms <= margin_ms {
                return Ok(Selection { newest, chains, margin_ms, from });
            }
            margin_ms = needed_ms;
        }
        Err(NoPoint::Uncovered(format!("the clocks of the brokers differ by about {margin_ms} ms")))
    }

    /// Returns the heads for the point at `time`, by broker. Begins with the earliest heads. Then repeats one step: take the
    /// newest metadata among the chosen heads, and add the head of a broker that is unfenced in it.
    ///
    /// Other brokers are ignored. Otherwise a fenced broker would change a past point when it returns and writes journals again.
    fn heads(&self, time: Timestamp) -> BTreeMap<NodeId, (&Run, &Journal)> {
        let mut candidates: Vec<_> =
            self.runs.values().filter_map(|run| Some((run, run.head_at(time)?))).collect();
        // If a broker restarts with its clock set back, two runs can have heads with equal times. Prefer the newer metadata.
        candidates.sort_by_key(|(_, head)| (head.name.time, Reverse(head.metadata_offset)));
        let mut heads = BTreeMap::new();
        let Some(&(_, earliest)) = candidates.first() else { return heads };
        let mut newest = earliest;
        loop {
            let next = candidates.iter().find(|(_, head)| {
                let is_needed =
                    head.name.time == earliest.name.time || newest.brokers.contains(&head.name.node);
                is_needed && !heads.contains_key(&head.name.node)
            });
            let Some(&(run, head)) = next else { return heads };
            heads.insert(head.name.node, (run, head));
            newest = std::cmp::max_by_key(newest, head, |it| metadata_order(it));
        }
    }
}

/// A partition that the point must include, with the properties of its topic that affect a restore.
struct Target<'a> {
    topic: &'a str,
    key: Key,
    is_downloaded: bool,
    /// True if the topic is mirrored and not promoted. The restore adds no markers, because the mirror will copy them.
    is_read_only: bool,
    mirror_end: Offset,
}

impl Target<'_> {
    /// Returns the cut of this partition. `committed` decides which transactions commit. It is `None` for `restore.partial`,
    /// which keeps all existing markers and aborts all open transactions.
    fn restore(
        &self,
        track: &Track<'_>,
        committed: Option<&CommittedTransactions>,
    ) -> Result<PartitionCut, &'static str> {
        let mut partition = match committed {
            _ if self.topic == TRANSACTION_STATE => track.emptied(),
            _ if self.is_read_only => track.unchanged(),
            Some(committed) => committed.apply(track, self.mirror_end)?,
            None => PartitionCut {
                added: track.entry.open.iter().map(|it| (*it, false)).collect(),
                ..track.unchanged()
            },
        };
        partition.is_downloaded |= self.is_downloaded;
        if partition.is_valid() { Ok(partition) } else { Err("has invalid offsets or epochs") }
    }
}

fn targets(image: &MetadataImage) -> impl Iterator<Item = Target<'_>> {
    image.topics().flat_map(move |topic| {
        let config = image.topic_config(NodeId::NONE, &topic.name, &Properties::default());
        let mirror = config.mirror;
        let is_read_only = mirror.as_ref().is_some_and(|it| it.state != TopicState::Promoted);
        let is_downloaded = config.cleanup_compact || topic.is_internal() || is_read_only;
        topic.partitions().map(move |(partition, _)| Target {
            topic: &topic.name,
            key: Key { topic_id: topic.id, partition },
            is_downloaded,
            is_read_only,
            mirror_end: mirror
                .as_ref()
                .and_then(|it| it.ends.get(&partition).copied())
                .unwrap_or(Offset::ZERO),
        })
    })
}

fn check_claim(
    track: &Track<'_>,
    chains: &BTreeMap<NodeId, Chain<'_>>,
    since_max: Timestamp,
) -> Result<(), &'static str> {
    match track.claim {
        Claim::Released => Err(NO_LEADER),
        Claim::Pending => Err("is not backed up to its high watermark"),
        Claim::Covered if track.entry.since > since_max.max(Timestamp(0)) => {
            Err("has just changed its leader or compacted copy")
        }
        // The leader saw another broker as unfenced, but that broker has no chain. The leader's metadata may have been outdated,
        // and the other broker may have already led the partition. The backup would then lack the records that it accepted.
        Claim::Covered if track.head.brokers.iter().any(|node| !chains.contains_key(node)) => {
            Err("may have had a newer leader that has no journal")
        }
        Claim::Covered => Ok(()),
    }
}

/// Returns the brokers that lead a partition of `__transaction_state`, and those that led one earlier. A broker can be in both.
fn coordinators(
    image: &MetadataImage,
    claims: &BTreeMap<Key, Vec<Track<'_>>>,
) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
    let (mut current, mut deposed) = (BTreeSet::new(), BTreeSet::new());
    let Some(topic) = image.topic(TRANSACTION_STATE) else { return (current, deposed) };
    for tracks in
        topic.partitions().filter_map(|(partition, _)| claims.get(&Key { topic_id: topic.id, partition }))
    {
        let mut nodes = tracks.iter().map(|it| it.head.name.node);
        current.extend(nodes.next_back());
        deposed.extend(nodes);
    }
    (current, deposed)
}

/// Returns the margin that the journals require. It is the sum of:
///
/// - [`MARGIN_MS_MIN`]
/// - the largest difference between the clocks of unfenced brokers
/// - the furthest that a commit decision lies in the future, as seen by the broker that lists it
fn needed_margin_ms<'a>(journals: impl Iterator<Item = &'a Journal>) -> i64 {
    let mut clocks: BTreeMap<LeaderEpoch, (BTreeSet<NodeId>, BTreeSet<i64>)> = BTreeMap::new();
    let mut ahead_ms = 0_i64;
    for journal in journals {
        if let Some(clock) = journal.clock.filter(|_| journal.brokers.contains(&journal.name.node)) {
            let (nodes, offsets) = clocks.entry(clock.controller_epoch).or_default();
            nodes.insert(journal.name.node);
            offsets.insert(clock.clock_offset_ms);
        }
        for commit in &journal.commits {
            ahead_ms = ahead_ms.max(commit.decided.ms_since(commit.completed.unwrap_or(journal.taken)));
        }
    }
    let compared = clocks.values().filter(|(nodes, _)| nodes.len() > 1);
    let spread_ms =
        compared.filter_map(|(_, offsets)| Some(offsets.last()?.saturating_sub(*offsets.first()?))).max();
    MARGIN_MS_MIN.saturating_add(spread_ms.unwrap_or(0)).saturating_add(ahead_ms)
}

fn metadata_order(journal: &Journal) -> (Offset, JournalName) {
    (journal.metadata_offset, journal.name)
}

fn point(
    time: Timestamp,
    newest: &Journal,
    needs_from: Timestamp,
    partitions: BTreeMap<Key, PartitionCut>,
) -> Point {
    let journaled = partitions.values().map(|it| it.journaled_from).filter(|it| *it != Timestamp::NONE);
    let needs_from = journaled.fold(needs_from, Timestamp::min);
    Point {
        time,
        margin_ms: MARGIN_MS_MIN,
        metadata: (newest.name.node, newest.metadata),
        next_producer_id: newest.next_producer_id,
        needs_from,
        partitions,
    }
}

#[cfg(test)]
mod tests;
