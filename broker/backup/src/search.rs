//! Searches a timeline for points. `milena_core::remote::Window` decides whether a given time is a point.
//!
//! A *probe* takes a few consecutive journal times, and tests whether one is a point. The newest point is searched in steps:
//!
//! 1. Test all journal times of the last minute.
//! 2. If none is a point, probe earlier times, newest first. They lie 1, 2, 4, ... seconds from each end of the untested range.
//! 3. When a probe finds a point, do a binary search for a newer one, up to the last probe that failed.

use std::iter;
use std::ops::RangeInclusive;
use std::sync::Arc;

use futures::future::try_join;
use milena_core::metadata::MetadataImage;
use milena_core::remote::{Journal, NoPoint, Point, Window};
use milena_protocol::{NodeId, Timestamp};

use super::index::{Index, Order};
use super::{Backup, BackupError, EARLIEST, LATEST, READERS_MAX, concurrently, format_time};

/// A restore discards the journals after its point. If they span more than this time, the user must always choose that.
pub(super) const DISCARDED_MS_MAX: i64 = 60_000;
const TIMES_PER_PROBE: usize = 8;
const FIRST_DISTANCE_MS: i64 = 1000;

enum Probe {
    Found(Point),
    /// None of the tested times is a point. The value is the last tested time.
    Missed(Timestamp),
    NoJournals,
}

pub(super) struct Search {
    pub(super) backup: Backup,
    pub(super) horizon: Option<Timestamp>,
    /// The search ignores journals after this time.
    pub(super) limit: Timestamp,
    /// Why the last unsuccessful test found no point. Used in error messages.
    pub(super) reason: String,
    indexes: Vec<Index>,
    image: Option<((NodeId, Timestamp), MetadataImage)>,
}

impl Search {
    pub(super) async fn open(backup: Backup, limit: Option<Timestamp>) -> Result<Self, BackupError> {
        let (nodes, horizon) = try_join(backup.nodes(), backup.horizon()).await?;
        let indexes = nodes.into_iter().map(|node| Index::new(backup.clone(), node)).collect();
        let reason = "there are no journals".to_owned();
        Ok(Self { backup, horizon, limit: limit.unwrap_or(LATEST), reason, indexes, image: None })
    }

    /// Returns the time of the newest journal.
    pub(super) async fn newest(&mut self) -> Result<Option<Timestamp>, BackupError> {
        Ok(self.times(EARLIEST..=self.limit, Order::NewestFirst, 1).await?.pop())
    }

    /// Returns the time of the oldest journal at or after `from`.
    pub(super) async fn oldest(&mut self, from: Timestamp) -> Result<Option<Timestamp>, BackupError> {
        Ok(self.times(from..=self.limit, Order::OldestFirst, 1).await?.pop())
    }

    pub(super) async fn point_at(&mut self, time: Timestamp) -> Result<Point, BackupError> {
        self.load(time, time).await?;
        let point = self.evaluate(Some(time), self.limit).await?;
        point.ok_or_else(|| {
            self.backup.rejected(format!("cannot be restored to {}: {}", format_time(time), self.reason))
        })
    }

    pub(super) async fn last_point(&mut self) -> Result<Option<Point>, BackupError> {
        let Some(newest) = self.newest().await? else { return Ok(None) };
        let (floor, mut until) = (self.horizon.unwrap_or(EARLIEST), newest);
        loop {
            match self.probe(floor..=until, Order::NewestFirst).await? {
                Probe::Found(point) => return Ok(Some(point)),
                Probe::NoJournals => return Ok(None),
                Probe::Missed(time) if newest.ms_since(time) <= DISCARDED_MS_MAX => until = time.plus_ms(-1),
                Probe::Missed(time) => return self.sample(floor, time).await,
            }
        }
    }

    pub(super) async fn range(&mut self) -> Result<Option<(Timestamp, Timestamp)>, BackupError> {
        let Some(Point { time: last, .. }) = self.last_point().await? else { return Ok(None) };
        let until = self.restore_time(last).await?;
        let (mut from, mut distance_ms) = (self.horizon.unwrap_or(EARLIEST), 1_i64);
        loop {
            match self.probe(from..=last, Order::OldestFirst).await? {
                Probe::Found(first) => {
                    return Ok(Some((self.restore_time(first.time).await?.min(until), until)));
                }
                Probe::Missed(time) => from = time.plus_ms(distance_ms),
                Probe::NoJournals => return Ok(Some((until, until))),
            }
            distance_ms = distance_ms.saturating_mul(4);
        }
    }

    /// Returns the lowest value of `restore.time` that selects `point`. The value can be later than `point`: a point needs each
    /// broker's first tick at or after it, and a restore sees only the ticks up to `restore.time`.
    pub(super) async fn restore_time(&mut self, point: Timestamp) -> Result<Timestamp, BackupError> {
        self.load(point, point).await?;
        // A journal can be dated before its timeline's start, if the broker's clock is behind the controller's. Never return such
        // a time, because it would select an older timeline.
        let started = self.backup.ancestry().await?.began;
        let mut limits: Vec<Timestamp> = self
            .footers()
            .filter(|it| it.name.time >= point)
            .map(|it| it.taken.max(it.name.time).max(started))
            .collect();
        limits.sort();
        limits.dedup();
        let highest = limits.pop().unwrap_or(point);
        for limit in limits {
            if self.evaluate(Some(point), limit).await?.is_some() {
                return Ok(limit);
            }
        }
        Ok(highest)
    }

    /// For `restore.partial`: cuts each partition at its newest `Covered` claim, or at the last point, whichever is newer.
    pub(super) async fn partial(&mut self) -> Result<Option<Point>, BackupError> {
        self.load_newest().await?;
        let newest = self.evaluate(None, self.limit).await?;
        // If a partition has been `Pending` for long, the newest journals have no `Covered` claim for it. The last point may.
        let (mut newest, complete) = match (newest, self.last_point().await?) {
            (Some(newest), Some(complete)) => (newest, complete),
            (newest, complete) => return Ok(newest.or(complete)),
        };
        let image = self.image(newest.metadata).await?;
        newest.needs_from = newest.needs_from.min(complete.needs_from);
        for (key, cut) in complete.partitions {
            let is_newer =
                newest.partitions.get(&key).is_none_or(|it| (it.epoch, it.end) < (cut.epoch, cut.end));
            if is_newer && image.topic_by_id(key.topic_id).is_some() {
                newest.partitions.insert(key, cut);
            }
        }
        Ok(Some(newest))
    }

    /// Loads the newest footers of each node. From then on, this search skips damaged journals.
    pub(super) async fn load_newest(&mut self) -> Result<(), BackupError> {
        for index in &mut self.indexes {
            index.skips_damage = true;
        }
        self.load(self.limit, self.limit).await
    }

    pub(super) fn footers(&self) -> impl Iterator<Item = &Arc<Journal>> {
        self.indexes.iter().flat_map(|index| index.footers.values())
    }

    pub(super) async fn image(&mut self, name: (NodeId, Timestamp)) -> Result<MetadataImage, BackupError> {
        let image = match self.image.take() {
            Some((cached, image)) if cached == name => image,
            _ => self.backup.metadata(name.0, name.1).await?,
        };
        self.image = Some((name, image.clone()));
        Ok(image)
    }

    /// Searches for a point in `floor..missed`. The number of probes is logarithmic in the length of that range.
    async fn sample(
        &mut self,
        floor: Timestamp,
        mut missed: Timestamp,
    ) -> Result<Option<Point>, BackupError> {
        let Some(oldest) = self.oldest(floor).await? else { return Ok(None) };
        for time in sample_times(oldest, missed) {
            match self.probe(oldest..=time.min(missed.plus_ms(-1)), Order::NewestFirst).await? {
                Probe::Found(point) => return self.bisect(point, missed).await.map(Some),
                Probe::Missed(time) => missed = time,
                Probe::NoJournals => break,
            }
        }
        Ok(None)
    }

    async fn bisect(&mut self, mut best: Point, mut missed: Timestamp) -> Result<Point, BackupError> {
        let mut searched = best.time;
        while missed.ms_since(searched) > 1 {
            let middle = searched.plus_ms(missed.ms_since(searched) / 2);
            match self.probe(searched.plus_ms(1)..=middle, Order::NewestFirst).await? {
                Probe::Found(point) => (best, searched) = (point, middle),
                Probe::Missed(time) => missed = time,
                Probe::NoJournals => searched = middle,
            }
        }
        Ok(best)
    }

    async fn probe(&mut self, range: RangeInclusive<Timestamp>, order: Order) -> Result<Probe, BackupError> {
        let times = self.times(range, order, TIMES_PER_PROBE).await?;
        let (Some(&first), Some(&last)) = (times.first(), times.last()) else { return Ok(Probe::NoJournals) };
        self.load(first.min(last), first.max(last)).await?;
        for time in times {
            if let Some(point) = self.evaluate(Some(time), self.limit).await? {
                return Ok(Probe::Found(point));
            }
            // Let other tasks run, because each evaluation visits all partitions.
            tokio::task::yield_now().await;
        }
        Ok(Probe::Missed(last))
    }

    /// Returns the first distinct journal times in `range`, sorted by `order`. Returns at most `count_max`, and can stop earlier.
    pub(super) async fn times(
        &mut self,
        range: RangeInclusive<Timestamp>,
        order: Order,
        count_max: usize,
    ) -> Result<Vec<Timestamp>, BackupError> {
        let scans = self.indexes.iter_mut().map(|index| index.scan(range.clone(), order, count_max));
        let listings = concurrently(READERS_MAX, scans).await?;
        let mut times: Vec<Timestamp> = listings.iter().flatten().map(|it| it.0.time).collect();
        order.sort(&mut times);
        times.dedup();
        // A node's listing stops after `count_max` entries, and can omit further times. So the result must stop there too.
        let ends_listing = |time: &Timestamp| {
            listings.iter().any(|it| it.get(count_max - 1).is_some_and(|it| it.0.time == *time))
        };
        let known = times.iter().position(ends_listing).map_or(count_max, |position| position + 1);
        times.truncate(known.min(count_max));
        Ok(times)
    }

    async fn load(&mut self, first: Timestamp, last: Timestamp) -> Result<(), BackupError> {
        let limit = self.limit;
        concurrently(READERS_MAX, self.indexes.iter_mut().map(|index| index.load(first, last, limit)))
            .await?;
        Ok(())
    }

    /// Returns the point at `time`, if there is one. If `time` is `None`, returns the newest cuts, for `restore.partial`. Loads
    /// older footers as needed.
    async fn evaluate(
        &mut self,
        time: Option<Timestamp>,
        limit: Timestamp,
    ) -> Result<Option<Point>, BackupError> {
        self.reason = loop {
            let node = match self.cut(time, limit).await? {
                Ok(point) => return Ok(Some(point)),
                Err(NoPoint::Uncovered(reason)) => break reason,
                Err(NoPoint::NeedsOlder(node)) => node,
            };
            let index = self.indexes.iter_mut().find(|index| index.node == node);
            let Some(index) = index else { break format!("node {node} has no journals") };
            if !index.load_older().await? {
                break format!("journals of node {node} are missing");
            }
        };
        Ok(None)
    }

    /// Collects the footers up to `limit` in a `Window`. The margin at `time` is computed from older footers too, so this loads
    /// them first. Otherwise the margin would depend on what earlier calls happened to load.
    async fn window(&mut self, time: Option<Timestamp>, limit: Timestamp) -> Result<Window, BackupError> {
        loop {
            let mut window = Window::default();
            for journal in self.footers().filter(|journal| journal.taken <= limit) {
                window.insert(journal.clone());
            }
            let Some(from) = time.and_then(|time| window.clocks_from(time).ok()) else { return Ok(window) };
            let loads = self.indexes.iter_mut().map(|index| index.load_towards(from));
            if !concurrently(READERS_MAX, loads).await?.contains(&true) {
                return Ok(window);
            }
        }
    }

    async fn cut(
        &mut self,
        time: Option<Timestamp>,
        limit: Timestamp,
    ) -> Result<Result<Point, NoPoint>, BackupError> {
        let window = self.window(time, limit).await?;
        let metadata = match time {
            Some(time) => window.metadata_at(time),
            None => window
                .newest_metadata()
                .ok_or_else(|| NoPoint::Uncovered("no journal is readable".to_owned())),
        };
        let image = match metadata {
            Ok(name) => self.image(name).await?,
            Err(reason) => return Ok(Err(reason)),
        };
        Ok(time.map_or_else(|| window.partial(&image), |time| window.cut(time, &image)))
    }
}

/// Returns the times to probe, newest first: `oldest`, `newest`, and the times 1, 2, 4, ... seconds inwards from each of them.
fn sample_times(oldest: Timestamp, newest: Timestamp) -> Vec<Timestamp> {
    let distances = iter::successors(Some(FIRST_DISTANCE_MS), |ms| ms.checked_mul(2))
        .take_while(|ms| *ms < newest.ms_since(oldest));
    let mut times: Vec<Timestamp> =
        distances.flat_map(|ms| [oldest.plus_ms(ms), newest.plus_ms(-ms)]).chain([oldest, newest]).collect();
    Order::NewestFirst.sort(&mut times);
    times
}
