//! One share partition during one leadership, and its task: read the state, then store changes and end locks.
//!
//! One write is in flight at a time, with every change since the last one. When a write fails the share partition ends, as if the
//! leader had changed: its callers get an error, and the next fetch reads the stored state.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytestring::ByteString;
use milena_core::share::{OffsetReset, ShareKey, SharePartition, ShareSettings, Stored};
use milena_protocol::{ErrorCode, Offset, Timestamp};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::Shares;
use crate::replica::partition::{self, Isolation, Partition, Progress};

/// The pause before a failed load is reported. Clients fetch again at once.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);

/// What fetches wait for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Supply {
    pub(super) next_available: Option<Offset>,
    /// Set when the share partition has ended.
    pub(super) end: Option<ErrorCode>,
}

/// See the file.
pub(super) struct Led {
    pub(super) key: ShareKey,
    pub(super) log: Arc<Partition>,
    pub(super) supply: watch::Sender<Supply>,
    /// The size of a record in the last read, by which the next read is sized.
    pub(super) record_bytes: std::sync::atomic::AtomicUsize,
    /// The log when the share partition began.
    leadership: Progress,
    /// `None` while it loads, and after its end.
    state: Mutex<Option<SharePartition>>,
    /// How many changes are stored, and the error that the others end with.
    stored: watch::Sender<(u64, Option<ErrorCode>)>,
    wake: Notify,
    started: Instant,
}

impl Led {
    pub(super) fn new(key: ShareKey, log: Arc<Partition>) -> Self {
        Self {
            key,
            leadership: log.progress(),
            log,
            supply: watch::Sender::default(),
            record_bytes: 0.into(),
            state: Mutex::default(),
            stored: watch::Sender::default(),
            wake: Notify::new(),
            started: Instant::now(),
        }
    }

    /// Runs a step on the state, if there is one, and wakes the tasks that the step concerns.
    pub(super) fn change<T>(&self, step: impl FnOnce(&mut SharePartition, Timestamp) -> T) -> Option<T> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let state = state.as_mut().filter(|_| self.leads(&self.log.progress()))?;
        let before = (state.changes(), state.settings);
        let result =
            step(state, Timestamp(i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX)));
        if before != (state.changes(), state.settings) {
            self.wake.notify_one();
        }
        let next = state.next_available();
        self.supply.send_if_modified(|supply| std::mem::replace(&mut supply.next_available, next) != next);
        Some(result)
    }

    /// The session of a member has ended, perhaps the last of the group.
    pub(super) fn release(&self, member: &ByteString) {
        self.change(|state, _| state.release(member));
        self.wake.notify_one();
    }

    /// Resolves when so many changes are stored.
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

    pub(super) async fn run(self: Arc<Self>, shares: Arc<Shares>) {
        let mut progress = self.log.watch();
        let served = tokio::select! {
            biased;
            () = shares.stopped.cancelled() => Ok(()),
            _ = progress.wait_for(|now| !self.leads(now)) => Ok(()),
            served = self.serve(&shares) => served,
        };
        if let Err(code) = served {
            tracing::debug!(%code, key = %self.key, "share partition ends without its coordinator");
        }
        let end = Some(served.err().unwrap_or(ErrorCode::NotLeaderOrFollower));
        self.set_state(None);
        shares.table().led.remove(&self.key);
        self.stored.send_modify(|stored| stored.1 = end);
        self.supply.send_replace(Supply { next_available: None, end });
    }

    fn set_state(&self, state: Option<SharePartition>) {
        *self.state.lock().unwrap_or_else(PoisonError::into_inner) = state;
    }

    async fn serve(&self, shares: &Shares) -> Result<(), ErrorCode> {
        let loaded = self.load(shares).await;
        if loaded.is_err() {
            sleep(FAILURE_PAUSE).await;
        }
        let (state_epoch, leader_epoch) = (loaded?, self.leadership.leader_epoch.0);
        loop {
            let is_used = shares.table().sessions.has_group(&self.key.group);
            let step = self.change(|state, now| {
                // A lock that begins meanwhile ends no sooner than this pause.
                let pause_ms = state
                    .expire(now)
                    .map_or(i64::MAX, |at| at.ms_since(now))
                    .min(state.settings.lock_ms.into());
                (state.changes(), state.take_changes(), Duration::from_millis(pause_ms.unsigned_abs()))
            });
            let Some((changes, update, pause)) = step else { return Ok(()) };
            if changes > self.stored.borrow().0 {
                shares.persister.write(&self.key, &Stored { state_epoch, leader_epoch, ..update }).await?;
                self.stored.send_replace((changes, None));
            } else if is_used {
                let _ = timeout(pause, self.wake.notified()).await;
            } else {
                return Ok(());
            }
        }
    }

    /// Returns the state epoch. A first start is stored at once, or the next leader would choose a later one.
    async fn load(&self, shares: &Shares) -> Result<i32, ErrorCode> {
        let settings = shares.settings(&self.key.group);
        let mut stored = shares.persister.read(&self.key, self.leadership.leader_epoch).await?;
        if stored.start_offset < 0 {
            (stored.start_offset, stored.delivery_complete_count) = (self.first_start(&settings)?.0, 0);
            shares.persister.write(&self.key, &stored).await?;
        }
        self.set_state(Some(SharePartition::new(&stored, settings)));
        Ok(stored.state_epoch)
    }

    fn first_start(&self, settings: &ShareSettings) -> Result<Offset, ErrorCode> {
        let (latest, is_known) = self.log.latest(Isolation::Uncommitted);
        let found = match settings.reset {
            OffsetReset::Earliest => Some(self.log.earliest()),
            OffsetReset::Latest => None,
            OffsetReset::ByDuration(ms) => self
                .log
                .offset_for_timestamp(partition::now().plus_ms(-ms).max(Timestamp(0)), latest.offset)?,
        };
        found.map_or(is_known.map(|()| latest.offset), |found| Ok(found.offset))
    }
}
