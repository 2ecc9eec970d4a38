//! Relates a timeline to the older ones of its bucket, also if clocks were wrong.
//!
//! A name sorts after those of all older timelines, so its time can be too late. Their journals can be dated in the future too. In
//! both cases, `ancestry/<timeline>` has the times that the name does not give.

use std::collections::BTreeMap;

use milena_core::remote::{Plan, Timeline};
use milena_protocol::Timestamp;

use super::search::Search;
use super::{Backup, BackupError, damaged};

/// Clocks differ, so two timelines can seem to overlap. An overlap of this duration plus twice the margin can be tolerated.
const OVERLAP_MS_MAX: i64 = 1000;
/// [`Backup::resumed_ancestor`] lists the journals of at most this many timelines.
const WATCHED_MAX: usize = 3;

/// The time of the newest journal of each timeline that has one.
pub(super) type Activity = BTreeMap<Timeline, Timestamp>;

/// The times that a controller saw when it began a timeline.
#[derive(Debug, Clone)]
pub struct Ancestry {
    /// The controller's time.
    pub(super) began: Timestamp,
    /// The older timelines that had a journal dated after `began`.
    pub(super) ahead: Activity,
}

impl Ancestry {
    /// Returns an older timeline that still received journals after `timeline` began.
    pub(super) fn overlapping<'a>(
        &self,
        timeline: &Timeline,
        origin: Option<&Plan>,
        has_journals: bool,
        activity: &'a Activity,
    ) -> Option<&'a Timeline> {
        let margin_ms = origin.map_or(0, |plan| plan.point.margin_ms.saturating_mul(2));
        let found = activity.range(..timeline).find(|(other, newest)| {
            let is_predecessor = has_journals || origin.is_some_and(|plan| plan.source == **other);
            let tolerance_ms = if is_predecessor { margin_ms.saturating_add(OVERLAP_MS_MAX) } else { 0 };
            newest.ms_since(self.ahead.get(other).copied().unwrap_or(self.began)) > tolerance_ms
        });
        found.map(|(other, _)| other)
    }

    fn parse(object: &[u8]) -> Option<Self> {
        let mut lines = str::from_utf8(object).ok()?.lines();
        let time = |text: &str| text.parse().ok().map(Timestamp);
        let entry = |line: &str| {
            line.split_once(' ').and_then(|(name, newest)| Timeline::parse(name).zip(time(newest)))
        };
        Some(Self { began: time(lines.next()?)?, ahead: lines.map(entry).collect::<Option<_>>()? })
    }
}

impl Backup {
    /// Returns this new timeline with a name that sorts after all timelines of the bucket.
    pub async fn sorted_last(&self) -> Result<Self, BackupError> {
        let newest = Self::all(&self.bucket).await?.pop().map(|it| it.timeline);
        Ok(Self { bucket: self.bucket.clone(), timeline: self.timeline.after(newest.as_ref()) })
    }

    /// Call this before the `start` object is written. Stores nothing if the clocks agree with the order of the timelines.
    pub async fn store_ancestry(&self, Ancestry { began, ahead }: &Ancestry) -> Result<(), BackupError> {
        if *began >= self.timeline.started() && ahead.is_empty() {
            return Ok(());
        }
        let lines: Vec<_> = ahead.iter().map(|(timeline, newest)| format!("{timeline} {newest}\n")).collect();
        Ok(self.bucket.put(&self.ancestry_key(), vec![format!("{began}\n{}", lines.concat()).into()]).await?)
    }

    pub(super) async fn ancestry(&self) -> Result<Ancestry, BackupError> {
        let key = self.ancestry_key();
        match self.object(&key).await? {
            Some(object) => {
                Ancestry::parse(&object).ok_or_else(|| damaged(&key, "a line is invalid; delete the object"))
            }
            None => Ok(Ancestry { began: self.timeline.started(), ahead: Activity::new() }),
        }
    }

    /// Returns a recent older timeline that has received journals since this one began. A restore then needs `restore.timeline`.
    pub async fn resumed_ancestor(&self) -> Result<Option<Timeline>, BackupError> {
        let (all, mut activity) = (Self::all(&self.bucket).await?, Activity::new());
        let older = &all[..all.partition_point(|it| it.timeline < self.timeline)];
        for backup in older.iter().rev().take(WATCHED_MAX) {
            let newest = Search::open(backup.clone(), None).await?.newest().await?;
            activity.extend(newest.map(|time| (backup.timeline.clone(), time)));
        }
        let ancestry = self.ancestry().await?;
        // The plan can be large, and only adds to the tolerance.
        if ancestry.overlapping(&self.timeline, None, true, &activity).is_none() {
            return Ok(None);
        }
        Ok(ancestry.overlapping(&self.timeline, self.plan().await?.as_ref(), true, &activity).cloned())
    }

    fn ancestry_key(&self) -> String {
        format!("ancestry/{}", self.timeline)
    }
}
