//! A replica fetcher, which copies many partitions from one leader into this broker's logs with a single request.
//!
//! The caller sends the request from [`Fetcher::next_fetch`] and passes the response to [`Fetcher::on_response`]. The caller then
//! applies each returned [`Step`] to the partition's log and reports the new log position to [`Fetcher::on_position`]. Only one
//! request is in flight at a time. Partitions may be added or removed meanwhile, so a partition's response is used only if the
//! request still matches the partition's current offset and epoch.
//!
//! | partition state | trigger | next |
//! |---|---|---|
//! | - | [`Fetcher::follow`] | fetching from the log end offset |
//! | fetching | records | append, then fetching from the new log end offset |
//! | fetching | a diverging epoch (KIP-595) | [`truncation`] (to an empty log if the logs share no records), then fetching |
//! | fetching | OFFSET_OUT_OF_RANGE | resetting, which requests the leader's log start and end offsets |
//! | resetting | [`Fetcher::on_leader_offsets`] | truncate or restart with an empty log, then fetching |
//! | fetching | OFFSET_MOVED_TO_TIERED_STORAGE (KIP-405) | moved, which requests the leader's tiered offsets |
//! | fetching | [`Fetcher::skip_tiered`], or one of its attempts failed (KIP-1023) | moved |
//! | moved | [`Fetcher::pause_if_moved`] | paused |
//! | fetching, resetting | FENCED_LEADER_EPOCH for the current epoch | failed |
//! | fetching, resetting | another error, or a corrupt batch | retry after a backoff that starts at [`DELAY_MS_MIN`] and doubles |
//! | any | [`Fetcher::pause`] | paused |
//! | paused | [`Fetcher::on_position`] | fetching |
//! | any | the log failed | failed |
//! | any | [`Fetcher::follow`] with another epoch | fetching |
//! | any | [`Fetcher::unfollow`] | removed |
//!
//! Normally every record has a leader epoch, so the first fetch already shows exactly where to truncate (KIP-101, 279, 320). If a
//! log has records without epochs, it is truncated to its high watermark before fetching starts. Source: `AbstractFetcherThread`
//! and `RemoteLeaderEndPoint` of Apache Kafka.

use std::collections::{BTreeMap, BTreeSet};

use bytestring::ByteString;
use milena_protocol::messages::fetch::{FetchResponse, PartitionData};
use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Offset, PartitionIndex, Records, Timestamp, TopicId};

mod request;
pub(crate) mod session;
mod step;
pub mod truncation;

use session::Session;
pub use step::{Action, FetchedRecords, Step, StepError};
use truncation::{EpochEnd, Reset, reset};

/// The initial backoff of a partition after an error. It is short, because a new leader often returns errors only until it has
/// read its own election from the metadata log.
pub const DELAY_MS_MIN: i64 = 20;
/// The attempts of an empty log to skip the tiered records. With their backoffs, they outlast a leader's first listing.
pub const SKIP_ATTEMPTS: u8 = 8;
/// The size of the largest session that is given up to fetch added partitions sooner.
const CANCELLED_PARTITIONS_MAX: usize = 1_000;

/// The fetching broker's id and the `replica.fetch.*` settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetcherSettings {
    /// This broker.
    pub node_id: NodeId,
    /// `replica.fetch.wait.max.ms`.
    pub wait_ms_max: i32,
    /// `replica.fetch.min.bytes`.
    pub bytes_min: i32,
    /// `replica.fetch.response.max.bytes`.
    pub response_bytes_max: i32,
    /// `replica.fetch.max.bytes`.
    pub partition_bytes_max: i32,
    /// `replica.fetch.backoff.ms`, the maximum backoff.
    pub backoff_ms: i64,
}

/// Identifies a followed partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// The topic id.
    pub topic_id: TopicId,
    /// The partition index.
    pub partition: PartitionIndex,
}

/// The end position of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    /// The offset that the next record gets.
    pub log_end: Offset,
    /// The leader epoch of the last record, or -1 if the log is empty.
    pub last_epoch: LeaderEpoch,
}

/// The current state of the local logs, provided by the caller.
pub trait Logs {
    /// Returns the log start offset, or `None` if the partition must not be fetched now. When it may be fetched again, call
    /// [`Fetcher::mark_all`].
    fn log_start(&self, key: Key) -> Option<Offset>;
    /// Returns true if the replication throttle is exceeded for the partition. The fetcher ignores this for in-sync partitions.
    fn is_throttled(&self, key: Key) -> bool;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FetchState {
    Fetching,
    Resetting,
    Moved,
    Paused,
    Failed,
}

#[derive(Debug, Clone)]
struct FollowedPartition {
    topic: ByteString,
    leader_epoch: LeaderEpoch,
    position: Position,
    state: FetchState,
    delayed_until: Option<Timestamp>,
    /// The number of errors since the last successful step.
    errors: u32,
    /// The leader's high watermark from the last response.
    leader_high_watermark: Option<Offset>,
    /// The sequence number of the last request that returned records for this partition.
    last_served: u64,
    /// The remaining attempts of [`Fetcher::skip_tiered`].
    skips_left: u8,
}

impl FollowedPartition {
    fn is_in_sync(&self) -> bool {
        self.leader_high_watermark.is_some_and(|reached| self.position.log_end >= reached)
    }

    /// Starts a backoff and returns its end.
    fn delay(&mut self, now: Timestamp, ms_max: i64) -> Timestamp {
        let ms = DELAY_MS_MIN.checked_shl(self.errors.min(32)).unwrap_or(ms_max).min(ms_max);
        self.delayed_until = Some(now.plus_ms(ms));
        self.errors = self.errors.saturating_add(1);
        now.plus_ms(ms)
    }

    fn is_due(&self, state: FetchState, now: Timestamp) -> bool {
        self.state == state && self.delayed_until.is_none_or(|until| until <= now)
    }
}

/// The partitions that are fetched over one connection.
#[derive(Debug)]
pub struct Fetcher {
    settings: FetcherSettings,
    partitions: BTreeMap<Key, FollowedPartition>,
    /// The partitions whose entry in the session may be out of date.
    changed: BTreeSet<Key>,
    /// The partitions whose log has rejected the last response, or was reopened since. They leave the session for one request,
    /// because the leader repeats an unchanged high watermark only for a partition that is added.
    unapplied: BTreeSet<Key>,
    /// The ends of the backoffs.
    delayed: BTreeSet<(Timestamp, Key)>,
    /// Contains every partition that is resetting or moved.
    resetting: BTreeSet<Key>,
    /// Where and when the scan for moved log start offsets stopped.
    scan_from: Option<Key>,
    scanned_at: Timestamp,
    session: Session,
    requests: u64,
}

impl Fetcher {
    /// Creates a fetcher without partitions.
    pub fn new(settings: FetcherSettings) -> Self {
        Self {
            settings,
            partitions: BTreeMap::new(),
            changed: BTreeSet::new(),
            unapplied: BTreeSet::new(),
            delayed: BTreeSet::new(),
            resetting: BTreeSet::new(),
            scan_from: None,
            scanned_at: Timestamp(0),
            session: Session::default(),
            requests: 0,
        }
    }

    /// Starts following a partition in `leader_epoch` from `position`.
    pub fn follow(&mut self, key: Key, topic: ByteString, leader_epoch: LeaderEpoch, position: Position) {
        if self.follows(key, leader_epoch) {
            return;
        }
        let followed = FollowedPartition {
            topic,
            leader_epoch,
            position,
            state: FetchState::Fetching,
            delayed_until: None,
            errors: 0,
            leader_high_watermark: None,
            last_served: 0,
            skips_left: 0,
        };
        if self.session.requested(key).is_some_and(|it| it.current_leader_epoch == leader_epoch.0) {
            self.unapplied.insert(key);
        }
        self.partitions.insert(key, followed);
        self.changed.insert(key);
    }

    /// Lets the empty log of a followed partition start after the records in the bucket, although the leader may still have them.
    /// After `attempts` failures, it copies them from the leader.
    pub fn skip_tiered(&mut self, key: Key, attempts: u8) {
        let Some(followed) = self.partitions.get_mut(&key) else { return };
        followed.skips_left = attempts.saturating_sub(1);
        if attempts > 0 {
            followed.state = FetchState::Moved;
            self.resetting.insert(key);
        }
    }

    /// Stops fetching a partition that is followed in `leader_epoch`, until [`Fetcher::on_position`] reports its new position.
    pub fn pause(&mut self, key: Key, leader_epoch: LeaderEpoch) {
        if let Some(followed) = self.partitions.get_mut(&key).filter(|it| it.leader_epoch == leader_epoch) {
            followed.state = FetchState::Paused;
            self.changed.insert(key);
        }
    }

    /// Returns true if the partition is already followed in `leader_epoch`.
    pub fn follows(&self, key: Key, leader_epoch: LeaderEpoch) -> bool {
        self.partitions.get(&key).is_some_and(|known| known.leader_epoch == leader_epoch)
    }

    /// Stops following a partition.
    pub fn unfollow(&mut self, key: Key) {
        self.partitions.remove(&key);
        self.resetting.remove(&key);
        if self.session.requested(key).is_some() {
            self.changed.insert(key);
        } else {
            self.changed.remove(&key);
        }
    }

    /// Returns true if no partitions are followed.
    pub fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    /// Returns the number of followed partitions, including failed ones.
    pub fn len(&self) -> usize {
        self.partitions.len()
    }

    /// Returns the number of partitions that wait for a newer epoch or whose log has failed.
    pub fn failed(&self) -> usize {
        self.partitions.values().filter(|followed| followed.state == FetchState::Failed).count()
    }

    /// Returns the time at which the next backoff expires.
    pub fn next_deadline(&self, now: Timestamp) -> Option<Timestamp> {
        self.delayed.iter().map(|(until, _)| *until).find(|until| *until > now)
    }

    /// Returns true if every partition of the last request has reached the leader's high watermark. Only then does the leader
    /// delay its response to wait for new records.
    pub fn is_caught_up(&self) -> bool {
        self.session.partitions().iter().all(|(key, requested)| {
            self.partitions.get(key).is_none_or(|followed| {
                requested.current_leader_epoch != followed.leader_epoch.0 || followed.is_in_sync()
            })
        })
    }

    /// Returns true if the request in flight should be cancelled, so that added partitions are fetched sooner. That ends the
    /// session, so it must be small. It must also be caught up, because records that are arriving would be fetched twice.
    pub fn may_cancel(&self) -> bool {
        self.is_empty() || self.session.partitions().len() <= CANCELLED_PARTITIONS_MAX && self.is_caught_up()
    }

    /// Handles a request that got no response. The connection is lost, and the session may be lost too.
    pub fn on_lost(&mut self) {
        self.session.renew();
    }

    /// Handles the response to the last request and returns the steps to apply to the logs.
    pub fn on_response(&mut self, now: Timestamp, response: FetchResponse) -> Vec<Step> {
        if let Err(code) = self.session.on_response(&response) {
            if !session::is_session_error(code) {
                self.delay_all(now);
            }
            return Vec::new();
        }
        let mut steps = Vec::new();
        for topic in response.responses {
            for data in topic.partitions {
                let partition = PartitionIndex(data.partition_index);
                let key = Key { topic_id: TopicId(topic.topic_id), partition };
                steps.extend(self.on_partition(now, key, data));
            }
        }
        steps
    }

    fn on_partition(&mut self, now: Timestamp, key: Key, data: PartitionData) -> Option<Step> {
        let requested = self.session.requested(key)?.clone();
        let followed = self.partitions.get_mut(&key)?;
        let fits = followed.state == FetchState::Fetching
            && requested.fetch_offset == followed.position.log_end.0
            && requested.current_leader_epoch == followed.leader_epoch.0;
        if !fits {
            return None;
        }
        let code = ErrorCode::from(data.error_code);
        if code != ErrorCode::None {
            self.on_error(now, key, code);
            return None;
        }
        let leader_epoch = followed.leader_epoch;
        let diverging = data.diverging_epoch;
        if diverging.epoch >= 0 || diverging.end_offset >= 0 {
            let (epoch, end_offset) = (LeaderEpoch(diverging.epoch), Offset(diverging.end_offset));
            let log_start = Offset(data.log_start_offset);
            // If the logs diverge at or below the leader's log start offset, the leader has deleted all shared records and their
            // epochs. The diverging epoch is then not reliable, so restart with an empty log.
            let is_below = end_offset >= Offset::ZERO && end_offset <= log_start;
            let diverged = Action::Diverged(EpochEnd { epoch, end_offset });
            let action = if is_below { Action::Restart(log_start) } else { diverged };
            return Some(Step { key, leader_epoch, action });
        }
        followed.leader_high_watermark = Some(Offset(data.high_watermark));
        let records = data.records.unwrap_or(Records::EMPTY);
        if !records.is_empty() {
            followed.last_served = self.requests;
        }
        let fetched = FetchedRecords {
            offset: followed.position.log_end,
            records,
            high_watermark: Offset(data.high_watermark),
            log_start: Offset(data.log_start_offset),
        };
        Some(Step { key, leader_epoch, action: Action::Append(fetched) })
    }

    fn on_error(&mut self, now: Timestamp, key: Key, code: ErrorCode) {
        let Some(followed) = self.partitions.get_mut(&key) else { return };
        self.changed.insert(key);
        match code {
            ErrorCode::OffsetOutOfRange => {
                followed.state = FetchState::Resetting;
                self.resetting.insert(key);
            }
            ErrorCode::OffsetMovedToTieredStorage => {
                followed.state = FetchState::Moved;
                self.resetting.insert(key);
            }
            // The leader has a newer epoch. Wait for a metadata update to deliver it.
            ErrorCode::FencedLeaderEpoch => followed.state = FetchState::Failed,
            _ => {
                self.delayed.insert((followed.delay(now, self.settings.backoff_ms), key));
            }
        }
    }

    fn delay_all(&mut self, now: Timestamp) {
        let ms_max = self.settings.backoff_ms;
        self.delayed
            .extend(self.partitions.iter_mut().map(|(key, followed)| (followed.delay(now, ms_max), *key)));
    }

    /// Records the result of a step: the new log position, or an error.
    pub fn on_position(
        &mut self,
        now: Timestamp,
        key: Key,
        leader_epoch: LeaderEpoch,
        position: Result<Position, StepError>,
    ) {
        let backoff_ms = self.settings.backoff_ms;
        let followed = self.partitions.get_mut(&key).filter(|followed| followed.leader_epoch == leader_epoch);
        let Some(followed) = followed else { return };
        self.changed.insert(key);
        if followed.state == FetchState::Paused {
            followed.state = FetchState::Fetching;
        }
        match position {
            Ok(position) => {
                followed.position = position;
                (followed.delayed_until, followed.errors, followed.skips_left) = (None, 0, 0);
            }
            Err(StepError::Rejected(position)) => {
                followed.position = position;
                self.unapplied.insert(key);
                self.delayed.insert((followed.delay(now, backoff_ms), key));
                let attempts = followed.skips_left;
                self.skip_tiered(key, attempts);
            }
            Err(StepError::Failed) => followed.state = FetchState::Failed,
        }
    }

    /// Returns the partitions that need the leader's log start and end offsets, each with its topic name and leader epoch.
    pub fn resetting(&self, now: Timestamp) -> Vec<(Key, ByteString, LeaderEpoch)> {
        self.awaiting_offsets(FetchState::Resetting, now)
    }

    /// Like [`Fetcher::resetting`], for the partitions whose next records the leader has only in tiered storage.
    pub fn moved(&self, now: Timestamp) -> Vec<(Key, ByteString, LeaderEpoch)> {
        self.awaiting_offsets(FetchState::Moved, now)
    }

    /// Pauses a partition from [`Fetcher::moved`]. Returns false if it was removed or followed again in the meantime.
    pub fn pause_if_moved(&mut self, key: Key, leader_epoch: LeaderEpoch) -> bool {
        let followed = self.partitions.get(&key);
        let is_moved =
            followed.is_some_and(|it| it.leader_epoch == leader_epoch && it.state == FetchState::Moved);
        if is_moved {
            self.pause(key, leader_epoch);
        }
        is_moved
    }

    fn awaiting_offsets(&self, state: FetchState, now: Timestamp) -> Vec<(Key, ByteString, LeaderEpoch)> {
        let resetting = self.resetting.iter().filter_map(|key| self.partitions.get_key_value(key));
        let due = resetting.filter(|(_, followed)| followed.is_due(state, now));
        due.map(|(key, followed)| (*key, followed.topic.clone(), followed.leader_epoch)).collect()
    }

    /// Handles the leader's log start and end offsets, which were requested after OFFSET_OUT_OF_RANGE. If the local log already
    /// ends in that range, returns `None`, and the partition is fetched again after a backoff.
    pub fn on_leader_offsets(
        &mut self,
        now: Timestamp,
        key: Key,
        leader_epoch: LeaderEpoch,
        ends: Result<std::ops::Range<Offset>, ErrorCode>,
    ) -> Option<Step> {
        let followed = self.partitions.get_mut(&key)?;
        if followed.leader_epoch != leader_epoch || followed.state != FetchState::Resetting {
            return None;
        }
        self.changed.insert(key);
        let ends = match ends {
            Ok(ends) => ends,
            // The lookup of the leader's offsets itself failed with OFFSET_OUT_OF_RANGE. Assume that the fetch offset is back in
            // range, and fetch again.
            Err(ErrorCode::OffsetOutOfRange) => {
                followed.state = FetchState::Fetching;
                return None;
            }
            Err(code) => {
                self.on_error(now, key, code);
                return None;
            }
        };
        followed.state = FetchState::Fetching;
        followed.leader_high_watermark = None;
        let action = match reset(followed.position.log_end, ends) {
            Reset::Truncate(offset) => Action::Truncate(offset),
            Reset::Restart(offset) => Action::Restart(offset),
            Reset::Keep => {
                self.delayed.insert((followed.delay(now, self.settings.backoff_ms), key));
                return None;
            }
        };
        Some(Step { key, leader_epoch, action })
    }
}

#[cfg(test)]
mod tests;
