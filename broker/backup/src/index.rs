//! Finds and reads the journals of one node. Their keys are grouped by hour and minute, so a lookup lists only a few of them.
//! An `Index` caches its listings, so it can miss journals that are stored later.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use milena_bucket::BucketError;
use milena_core::remote::{Journal, JournalName};
use milena_protocol::{NodeId, Timestamp};

use super::source::retried;
use super::{Backup, BackupError, EARLIEST, REQUESTS_MAX, concurrently};

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
/// The number of journals per minute at the default backup interval. Used to estimate how many minutes to list at once.
const JOURNALS_PER_MINUTE: usize = 120;
/// [`Index::load`] also loads this many journals that are older than the requested times. One is usually from a full tick.
const DEPTH: usize = 24;
/// Limit for each of three groups of loaded journals: those before, within and after the requested times.
const DEPTH_MAX: usize = 8192;

/// A journal and the size of its object.
type Listed = (JournalName, u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    OldestFirst,
    NewestFirst,
}

impl Order {
    pub(super) fn sort<T: Ord>(self, items: &mut [T]) {
        items.sort();
        if self == Self::NewestFirst {
            items.reverse();
        }
    }
}

pub(super) struct Index {
    pub(super) node: NodeId,
    /// The loaded footers. [`Self::load`] replaces them, and [`Self::load_older`] adds to them.
    pub(super) footers: BTreeMap<JournalName, Arc<Journal>>,
    /// Whether to skip a journal with a damaged footer, instead of returning an error.
    pub(super) skips_damage: bool,
    backup: Backup,
    segments: BTreeMap<String, Vec<String>>,
    minutes: BTreeMap<String, Vec<Listed>>,
    /// Journals up to this time are *older* than the range that was last passed to [`Self::load`].
    older_until: Timestamp,
    /// How many of the older journals to load, counted from the newest one.
    depth: usize,
}

impl Index {
    pub(super) fn new(backup: Backup, node: NodeId) -> Self {
        let (footers, segments, minutes) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        Self {
            node,
            footers,
            skips_damage: false,
            backup,
            segments,
            minutes,
            older_until: EARLIEST,
            depth: DEPTH,
        }
    }

    /// Lists up to `count_max` journals within `times`: the oldest or the newest ones, as `order` says.
    pub(super) async fn scan(
        &mut self,
        times: RangeInclusive<Timestamp>,
        order: Order,
        count_max: usize,
    ) -> Result<Vec<Listed>, BackupError> {
        let prefix = format!("{}{}/", self.backup.timeline.journals_prefix(), self.node);
        let mut found: Vec<Listed> = Vec::new();
        'hours: for hour in self.children(&prefix, HOUR_MS, &times, order).await? {
            let minutes = self.children(&hour, MINUTE_MS, &times, order).await?;
            for minutes in minutes.chunks(2 + count_max / JOURNALS_PER_MINUTE) {
                self.list_minutes(minutes).await?;
                found.extend(
                    minutes.iter().flat_map(|it| &self.minutes[it]).filter(|it| times.contains(&it.0.time)),
                );
                if found.len() >= count_max {
                    break 'hours;
                }
            }
        }
        order.sort(&mut found);
        found.truncate(count_max);
        Ok(found)
    }

    /// Loads the footers that are usually needed to find points in `first..=last`, and drops all others. This includes some
    /// later journals, up to the time `limit`.
    pub(super) async fn load(
        &mut self,
        first: Timestamp,
        last: Timestamp,
        limit: Timestamp,
    ) -> Result<(), BackupError> {
        (self.older_until, self.depth) = (first.plus_ms(-1), DEPTH);
        let mut listed = self.scan(first..=last, Order::OldestFirst, DEPTH_MAX).await?;
        listed.extend(self.scan(EARLIEST..=self.older_until, Order::NewestFirst, DEPTH).await?);
        self.footers.retain(|name, _| listed.iter().any(|it| it.0 == *name));
        self.read(&listed).await?;
        let mut count = 1;
        while count <= DEPTH_MAX && !self.has_complete_from(last) {
            let later = self.scan(last..=limit, Order::OldestFirst, count).await?;
            self.read(&later).await?;
            if later.len() < count {
                break;
            }
            count *= 2;
        }
        Ok(())
    }

    /// Loads more of the older footers. Returns false if no more exist, or if [`DEPTH_MAX`] of them are already loaded.
    pub(super) async fn load_older(&mut self) -> Result<bool, BackupError> {
        let depth = (2 * self.depth).min(DEPTH_MAX);
        let listed = self.scan(EARLIEST..=self.older_until, Order::NewestFirst, depth).await?;
        let older = listed.get(self.depth..).unwrap_or_default();
        self.read(older).await?;
        self.depth = depth;
        Ok(!older.is_empty())
    }

    /// Loads older footers if the loaded ones do not reach back to `time`. Returns true if it loaded any.
    pub(super) async fn load_towards(&mut self, time: Timestamp) -> Result<bool, BackupError> {
        let listed = self.scan(time..=self.older_until, Order::NewestFirst, self.depth + 1).await?;
        Ok(listed.len() > self.depth && self.load_older().await?)
    }

    fn has_complete_from(&self, time: Timestamp) -> bool {
        self.footers.values().any(|journal| journal.name.time >= time && !journal.is_partial)
    }

    async fn read(&mut self, listed: &[Listed]) -> Result<(), BackupError> {
        let missing = listed.iter().filter(|it| !self.footers.contains_key(&it.0));
        let journals = concurrently(REQUESTS_MAX, missing.map(|it| self.footer(*it))).await?;
        self.footers.extend(journals.into_iter().flatten().map(|journal| (journal.name, Arc::new(journal))));
        Ok(())
    }

    async fn footer(&self, (name, size_bytes): Listed) -> Result<Option<Journal>, BackupError> {
        match self.backup.journal(name, size_bytes).await {
            // Garbage collection may have deleted the journal since the listing, if it is older than the horizon. A missing
            // journal at or after the horizon is damage.
            Err(BackupError::Bucket(BucketError::NotFound)) => match self.backup.horizon().await? {
                Some(horizon) if name.time < horizon => Ok(None),
                _ => Err(super::damaged(&self.backup.timeline.journal_key(name), "the object is missing")),
            },
            Err(BackupError::Bucket(BucketError::Damaged(_))) if self.skips_damage => Ok(None),
            result => result.map(Some),
        }
    }

    /// Lists the hours or minutes below `prefix`, and returns the prefixes of those that overlap `times`.
    async fn children(
        &mut self,
        prefix: &str,
        unit_ms: i64,
        times: &RangeInclusive<Timestamp>,
        order: Order,
    ) -> Result<Vec<String>, BackupError> {
        if !self.segments.contains_key(prefix) {
            let segments = retried(|| self.backup.bucket.list_prefixes(prefix)).await?;
            self.segments.insert(prefix.to_owned(), segments);
        }
        let numbers = times.start().0 / unit_ms..=times.end().0 / unit_ms;
        let mut children: Vec<(i64, &String)> =
            self.segments[prefix].iter().filter_map(|it| Some((it.parse().ok()?, it))).collect();
        children.retain(|(number, _)| numbers.contains(number));
        order.sort(&mut children);
        Ok(children.iter().map(|(_, segment)| format!("{prefix}{segment}/")).collect())
    }

    async fn list_minutes(&mut self, prefixes: &[String]) -> Result<(), BackupError> {
        let missing: Vec<&String> = prefixes.iter().filter(|it| !self.minutes.contains_key(*it)).collect();
        let listings = concurrently(REQUESTS_MAX, missing.iter().map(|it| self.backup.list(it))).await?;
        for (prefix, objects) in missing.into_iter().zip(listings) {
            let parsed = objects
                .iter()
                .filter_map(|it| Some((JournalName::parse(self.node, &it.name)?, it.size_bytes)));
            let listed = parsed
                .filter(|it| self.backup.timeline.journal_key(it.0).starts_with(prefix.as_str()))
                .collect();
            self.minutes.insert(prefix.clone(), listed);
        }
        Ok(())
    }
}
