//! Limits on how far a mirror fetches ahead of its rate, its disks and its followers.
//!
//! A directory or a follower that makes no progress delays the whole mirror only for a limited time. Afterwards only its own
//! partitions wait.

use std::collections::BTreeMap;

use milena_protocol::Timestamp;
use milena_protocol::records::RecordBatch;

use super::{ResponseBuffer, Ticket, Work};

const MIB: usize = 1024 * 1024;
/// The size limit of one response.
const RESPONSE_BYTES_MAX: usize = 4 * MIB;
/// The size limit of the responses of all source brokers together.
const IN_FLIGHT_BYTES_MAX: usize = 12 * MIB;
/// A directory is full while responses of this size wait for it.
const BUFFERED_BYTES_MAX: usize = 8 * MIB;
/// How long all fetches wait for a full directory. Removing its partitions from the fetch sessions costs more than a short wait.
const FULL_MS_MAX: i64 = 50;
/// All fetches wait while the followers lack this many bytes of recent appends.
const UNCOMMITTED_BYTES_MAX: usize = 32 * MIB;
/// How long an append counts as recent.
const UNCOMMITTED_MS_MAX: i64 = 2_000;
/// The rate limit allows bursts of one second divided by this number.
const BURSTS_PER_SECOND: i64 = 4;
const WINDOW_BYTES_MAX: usize = 8 * MIB;
const WINDOW_APPENDS_MAX: usize = 64;
const WINDOW_MS_MAX: i64 = 500;

/// The appends of one partition since it was last fully committed.
///
/// A follower stays in the ISR only if it regularly reaches the leader's log end. A full window therefore opens only when all of
/// its appends are committed.
#[derive(Debug, Default)]
pub(super) struct Window {
    pub(super) pending: usize,
    pub(super) full_since: Option<Timestamp>,
    bytes: usize,
    opened_at: Timestamp,
}

impl Window {
    pub(super) fn add(&mut self, now: Timestamp, bytes: usize) {
        if self.pending == 0 {
            self.opened_at = now;
        }
        self.pending += 1;
        self.bytes += bytes;
        let is_old = now.ms_since(self.opened_at) >= WINDOW_MS_MAX;
        if is_old || self.bytes >= WINDOW_BYTES_MAX || self.pending >= WINDOW_APPENDS_MAX {
            self.full_since.get_or_insert(now);
        }
    }

    pub(super) fn release(&mut self) {
        self.pending = self.pending.saturating_sub(1);
        if self.pending == 0 {
            *self = Self::default();
        }
    }
}

/// The limits that the partitions of a mirror share.
#[derive(Debug, Default)]
pub(super) struct Budget {
    rate_bytes: Option<i64>,
    /// When the rate allows the next fetch, in microseconds.
    allowed_at_us: i64,
    dirs: BTreeMap<usize, Directory>,
    /// The expiry time and the size of each recent uncommitted append, by ticket number.
    uncommitted: BTreeMap<u64, (Timestamp, usize)>,
    uncommitted_bytes: usize,
}

#[derive(Debug, Default)]
struct Directory {
    /// The number of unfinished operations that use each response.
    buffers: BTreeMap<ResponseBuffer, usize>,
    bytes: usize,
    full_since: Option<Timestamp>,
    is_excluded: bool,
}

impl Budget {
    pub(super) fn new(rate_bytes: Option<u64>) -> Self {
        Self {
            rate_bytes: rate_bytes.map(|rate| i64::try_from(rate).unwrap_or(i64::MAX).max(1)),
            ..Self::default()
        }
    }

    /// Returns the size limit of a response from one of `brokers` source brokers.
    pub(super) fn response_bytes_max(&self, brokers: usize) -> i32 {
        let burst = self.rate_bytes.map_or(usize::MAX, |rate| crate::clamp::count(rate / BURSTS_PER_SECOND));
        let share = burst.min(IN_FLIGHT_BYTES_MAX) / brokers.max(1);
        i32::try_from(share.clamp(1, RESPONSE_BYTES_MAX)).unwrap_or(i32::MAX)
    }

    pub(super) fn on_received(&mut self, now: Timestamp, bytes: usize) {
        let Some(rate) = self.rate_bytes else { return };
        let cost_us = i64::try_from(bytes).unwrap_or(i64::MAX).saturating_mul(1_000_000) / rate;
        let earliest_us = now.0.saturating_mul(1_000) - 1_000_000 / BURSTS_PER_SECOND;
        self.allowed_at_us = self.allowed_at_us.max(earliest_us).saturating_add(cost_us);
    }

    pub(super) fn charge(&mut self, now: Timestamp, ticket: Ticket, work: &Work) {
        if let Work::Append { batches, .. } = work {
            let bytes: usize = batches.iter().map(RecordBatch::size_bytes).sum();
            self.uncommitted.insert(ticket.number, (now.plus_ms(UNCOMMITTED_MS_MAX), bytes));
            self.uncommitted_bytes += bytes;
        }
        if matches!(work, Work::Append { .. } | Work::Compare(_)) {
            let dir = self.dirs.entry(ticket.dir).or_default();
            let users = dir.buffers.entry(ticket.response).or_default();
            if *users == 0 {
                dir.bytes += ticket.response.bytes;
            }
            *users += 1;
        }
    }

    pub(super) fn release_buffer(&mut self, ticket: Ticket) {
        let Some(dir) = self.dirs.get_mut(&ticket.dir) else { return };
        let Some(users) = dir.buffers.get_mut(&ticket.response) else { return };
        *users -= 1;
        if *users == 0 {
            dir.buffers.remove(&ticket.response);
            dir.bytes -= ticket.response.bytes;
        }
    }

    pub(super) fn release_uncommitted(&mut self, ticket: u64) {
        self.uncommitted_bytes -= self.uncommitted.remove(&ticket).map_or(0, |(_, bytes)| bytes);
    }

    /// Applies the time limits. Returns the directories for which [`Self::excludes`] has changed.
    pub(super) fn advance(&mut self, now: Timestamp) -> Vec<usize> {
        while let Some((&ticket, _)) =
            self.uncommitted.first_key_value().filter(|(_, (until, _))| *until <= now)
        {
            self.release_uncommitted(ticket);
        }
        let mut changed = Vec::new();
        for (id, dir) in &mut self.dirs {
            dir.full_since = (dir.bytes >= BUFFERED_BYTES_MAX).then_some(dir.full_since.unwrap_or(now));
            let is_excluded = dir.full_since.is_some_and(|since| now.ms_since(since) >= FULL_MS_MAX);
            if std::mem::replace(&mut dir.is_excluded, is_excluded) != is_excluded {
                changed.push(*id);
            }
        }
        changed
    }

    /// Returns true if the partitions in `dir` must not be fetched.
    pub(super) fn excludes(&self, dir: usize) -> bool {
        self.dirs.get(&dir).is_some_and(|dir| dir.is_excluded)
    }

    /// Returns `None` if fetches may start, or else the time at which to check again.
    pub(super) fn exhausted_until(&self, now: Timestamp) -> Option<Timestamp> {
        let dirs = self.dirs.values().filter_map(|dir| Some(dir.full_since?.plus_ms(FULL_MS_MAX)));
        let oldest = self.uncommitted.values().next().map(|(until, _)| *until);
        let followers = oldest.filter(|_| self.uncommitted_bytes >= UNCOMMITTED_BYTES_MAX);
        dirs.chain(followers).chain([Timestamp(self.allowed_at_us / 1_000)]).filter(|at| *at > now).min()
    }
}
