//! A share partition, which exists only while this broker continuously leads the topic partition. Its task loads the state, then
//! persists changes, expires acquisition locks and writes dead letters.
//!
//! One write is in flight at a time, and it contains all changes since the previous write. If a write fails, the share partition
//! stops as if the leader had changed: its callers get an error, and the next fetch loads the persisted state.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytestring::ByteString;
use milena_core::share::{OffsetReset, ShareKey, SharePartition, ShareSettings, Stored, dead_letter};
use milena_protocol::{ErrorCode, LeaderEpoch, Offset, Timestamp};
use milena_sync::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::Shares;
use super::dead_letters::Writer;
use crate::memory::Charge;
use crate::object_storage::tiering::{Goal, Lookup, Lookups};
use crate::quorum::QuorumHandle;
use crate::replica::partition::{Isolation, Partition, Progress};

/// The pause before a failed load is reported. It limits the retry rate, because clients fetch again immediately after an error.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);

/// Without a write for this long, the leader asks the coordinator whether an administrator has reset the state.
const RESET_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Writes wait for that check, so it is short.
const RESET_CHECK_TIMEOUT: Duration = Duration::from_millis(500);

/// The availability of records, which fetches wait on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Availability {
    pub(super) next_available: Option<Offset>,
    /// Set when the share partition has stopped.
    pub(super) end: Option<ErrorCode>,
}

/// A share partition that this broker leads.
pub(super) struct LeaderSharePartition {
    pub(super) key: ShareKey,
    pub(super) log: Arc<Partition>,
    pub(super) availability: watch::Sender<Availability>,
    /// The average record size in the last read. Used to size the next read.
    pub(super) record_bytes: AtomicUsize,
    /// Held from a read until its records are acquired, so that concurrent fetches do not read the same records.
    pub(super) fetching: tokio::sync::Mutex<()>,
    /// The state of the log when the share partition was created.
    leadership: Progress,
    /// `None` while loading and after the share partition has stopped.
    state: Mutex<Option<SharePartition>>,
    /// The number of persisted changes, and the error for all other changes. The error is set when the share partition stops.
    stored: watch::Sender<(u64, Option<ErrorCode>)>,
    /// Set when only unwritten dead letters keep the state loaded. An administrator may then reset or delete the stored state.
    may_be_stale: AtomicBool,
    /// Set when a fetch has found `may_be_stale`.
    must_reload: AtomicBool,
    wake: Notify,
    started: Instant,
    quorum: QuorumHandle,
}

impl LeaderSharePartition {
    pub(super) fn new(key: ShareKey, log: Arc<Partition>, quorum: QuorumHandle) -> Self {
        Self {
            key,
            leadership: log.progress(),
            log,
            availability: watch::Sender::default(),
            record_bytes: 0.into(),
            fetching: tokio::sync::Mutex::default(),
            state: Mutex::default(),
            stored: watch::Sender::default(),
            may_be_stale: false.into(),
            must_reload: false.into(),
            wake: Notify::new(),
            started: Instant::now(),
            quorum,
        }
    }

    /// Runs `step` on the state and wakes the affected tasks. Returns `None` if the state is not loaded or the leadership is
    /// lost.
    pub(super) fn change<T>(&self, step: impl FnOnce(&mut SharePartition, Timestamp) -> T) -> Option<T> {
        let mut state = self.state.lock();
        let state = state.as_mut().filter(|_| self.leads(&self.log.progress()))?;
        state.writes_dead_letters = dead_letter::is_enabled(&self.quorum.image(), &self.key.group);
        let before = (state.changes(), state.settings);
        let result =
            step(state, Timestamp(i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX)));
        if before != (state.changes(), state.settings) {
            self.wake.notify_one();
        }
        let next = state.next_available();
        self.availability.send_if_modified(|availability| {
            std::mem::replace(&mut availability.next_available, next) != next
        });
        Some(result)
    }

    /// Releases a member's records after its session has closed. Wakes the task, because that may have been the group's last
    /// session.
    pub(super) fn release(&self, member: &ByteString) {
        self.change(|state, _| state.release(member));
        self.wake.notify_one();
    }

    /// Returns true if the state may be stale. The share partition then stops, and the member's next fetch loads it again.
    pub(super) fn stop_if_stale(&self) -> bool {
        let may_be_stale = self.may_be_stale.load(Ordering::Relaxed);
        if may_be_stale {
            self.must_reload.store(true, Ordering::Relaxed);
            self.wake.notify_one();
        }
        may_be_stale
    }

    /// Returns true if the coordinator's state was reset or deleted after it was loaded with `state_epoch`. Call this only while
    /// an archiving record is stored. A group that was created again can have the same epoch, but its state has no batches.
    pub(super) async fn was_reset(&self, shares: &Shares, state_epoch: i32) -> Result<bool, ErrorCode> {
        match shares.persister.read(&self.key, self.leadership.leader_epoch).await {
            Ok(stored) => Ok(stored.state_epoch != state_epoch || stored.state_batches.is_empty()),
            // The state does not exist.
            Err(ErrorCode::InvalidRequest) => Ok(true),
            Err(code) => Err(code),
        }
    }

    /// Waits until the first `changes` changes are persisted.
    pub(super) async fn stored(&self, changes: u64) -> Result<(), ErrorCode> {
        let mut stored = self.stored.subscribe();
        let settled = stored.wait_for(|(stored, end)| *stored >= changes || end.is_some()).await;
        match settled.as_deref() {
            Ok((stored, _)) if *stored >= changes => Ok(()),
            Ok((_, Some(code @ ErrorCode::CoordinatorNotAvailable))) => Err(*code),
            _ => Err(ErrorCode::NotLeaderOrFollower),
        }
    }

    fn leads(&self, now: &Progress) -> bool {
        now.led_since.is_some() && now.led_since == self.leadership.led_since && !now.has_failed
    }

    pub(super) async fn run(self: Arc<Self>, shares: Arc<Shares>, _charge: Charge) {
        let mut progress = self.log.watch();
        let served = tokio::select! {
            biased;
            () = shares.stopped.cancelled() => Ok(()),
            _ = progress.wait_for(|now| !self.leads(now)) => Ok(()),
            served = self.serve(&shares) => served,
        };
        if let Err(code) = served {
            tracing::debug!(%code, key = %self.key, "stopping share partition after a failed load or write");
        }
        let end = Some(served.err().unwrap_or(ErrorCode::NotLeaderOrFollower));
        self.set_state(None);
        let removed = shares.table.lock().share_partitions.remove(&self.key);
        debug_assert!(removed.is_some_and(|it| Arc::ptr_eq(&it, &self)), "a task removes its own entry");
        self.stored.send_modify(|stored| stored.1 = end);
        self.availability.send_replace(Availability { next_available: None, end });
    }

    fn set_state(&self, state: Option<SharePartition>) {
        *self.state.lock() = state;
    }

    async fn serve(&self, shares: &Shares) -> Result<(), ErrorCode> {
        let loaded = self.load(shares).await;
        if loaded.is_err() {
            sleep(FAILURE_PAUSE).await;
        }
        let Stored { state_epoch, start_offset, .. } = loaded?;
        tokio::select! {
            biased;
            result = self.persist(shares, state_epoch, start_offset) => result,
            result = Writer::new(shares, self, state_epoch).run() => result,
        }
    }

    /// Expires locks and persists changes, until the share partition has no session and no unwritten dead letter.
    async fn persist(&self, shares: &Shares, state_epoch: i32, mut start: i64) -> Result<(), ErrorCode> {
        let (leader_epoch, mut checked_at) = (self.leadership.leader_epoch.0, Instant::now());
        loop {
            let has_session = shares.table.lock().sessions.has_group(&self.key.group);
            let mut is_used = has_session;
            let step = self.change(|state, now| {
                // Pause for at most `lock_ms`, so that an acquisition lock that is taken during the pause cannot expire before
                // the pause ends.
                let pause_ms = state
                    .expire(now)
                    .map_or(i64::MAX, |at| at.ms_since(now))
                    .min(state.settings.lock_ms.into());
                is_used = is_used || state.first_archiving().is_some();
                (state.changes(), state.take_changes(), Duration::from_millis(pause_ms.unsigned_abs()))
            });
            let Some((changes, update, pause)) = step else { return Ok(()) };
            debug_assert!(changes >= self.stored.borrow().0, "only applied changes are stored");
            if changes > self.stored.borrow().0 {
                // A group that was created again can have the same or a lower state epoch, so the coordinator fences this
                // write only until the new state is read.
                if self.may_be_stale.load(Ordering::Relaxed) && self.was_reset(shares, state_epoch).await? {
                    return Err(ErrorCode::FencedStateEpoch);
                }
                (start, checked_at) = (start.max(update.start_offset), Instant::now());
                shares.persister.write(&self.key, &Stored { state_epoch, leader_epoch, ..update }).await?;
                self.stored.send_replace((changes, None));
            } else if !is_used || (self.must_reload.swap(false, Ordering::Relaxed) && has_session) {
                return Ok(());
            } else if has_session && checked_at.elapsed() >= RESET_CHECK_INTERVAL {
                // A session can outlive the membership. A failed check is repeated after the next interval.
                if let Ok(Ok(stored)) =
                    timeout(RESET_CHECK_TIMEOUT, shares.persister.summary(&self.key)).await
                    && (stored.state_epoch != state_epoch || stored.start_offset < start)
                {
                    return Err(ErrorCode::FencedStateEpoch);
                }
                checked_at = Instant::now();
            } else {
                self.may_be_stale.fetch_or(!has_session, Ordering::Relaxed);
                let _ = timeout(pause.min(RESET_CHECK_INTERVAL), self.wake.notified()).await;
            }
        }
    }

    /// Loads the state and returns it. If no start offset is stored yet, chooses one and persists it immediately. Without
    /// that write, the next leader would choose a later start offset.
    async fn load(&self, shares: &Shares) -> Result<Stored, ErrorCode> {
        let settings = shares.settings(&self.key.group);
        let mut stored = self.read_within_log(shares).await?;
        if stored.start_offset < 0 {
            (stored.start_offset, stored.delivery_complete_count) =
                (self.first_start(shares, &settings).await?.0, 0);
            shares.persister.write(&self.key, &stored).await?;
        }
        self.set_state(Some(SharePartition::new(&stored, settings)));
        Ok(stored)
    }

    /// Reads the state. If it covers offsets that the log has lost, resets it first, because new records get those offsets.
    async fn read_within_log(&self, shares: &Shares) -> Result<Stored, ErrorCode> {
        let read = || shares.persister.read(&self.key, self.leadership.leader_epoch);
        let last_reader = shares.persister.summary(&self.key).await?.leader_epoch;
        let stored = read().await?;
        // An earlier leader has delivered no record of this one, even if it has written after the election.
        let since = self.leadership.led_since.filter(|since| (0..since.0).contains(&last_reader));
        let epochs = [since.map(|since| since.0 - 1), shares.persister.changed_in_epoch(&self.key).await?];
        let last_epoch = epochs.into_iter().flatten().min();
        let end =
            last_epoch.map(|epoch| self.log.end_of_epoch(LeaderEpoch(epoch)).1).filter(|end| end.0 >= 0);
        let Offset(end) = end.unwrap_or_else(|| self.log.log_end_offset());
        if stored.start_offset <= end && stored.state_batches.iter().all(|batch| batch.last_offset < end) {
            return Ok(stored);
        }
        let start = Offset(stored.start_offset.min(end));
        tracing::warn!(key = %self.key, %start, "resetting a share partition whose state is beyond the log");
        shares.persister.initialize(&self.key, stored.state_epoch, start).await?;
        read().await
    }

    async fn first_start(&self, shares: &Shares, settings: &ShareSettings) -> Result<Offset, ErrorCode> {
        let (latest, is_known) = self.log.latest(Isolation::Uncommitted);
        let found = match settings.reset {
            OffsetReset::Earliest => Some(self.log.earliest()),
            OffsetReset::Latest => None,
            OffsetReset::ByDuration(ms) => {
                let since = crate::runtime::clock::now().plus_ms(-ms).max(Timestamp(0));
                let lookups = Lookups { remote: shares.remote.as_ref(), partition: &self.log, timeout_ms: 0 };
                match lookups.by_time(Goal::Since(since), latest.offset).await? {
                    Lookup::Done(found) => found,
                    Lookup::RemoteStorage(lookup) => lookup.await?,
                }
            }
        };
        found.map_or(is_known.map(|()| latest.offset), |found| Ok(found.offset))
    }
}
