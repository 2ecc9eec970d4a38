//! Finds the times that can still be restored when a journal or a metadata object is damaged, for `milena backup list`.

use milena_bucket::BucketError;
use milena_protocol::Timestamp;

use super::search::Search;
use super::{Backup, BackupError, EARLIEST, LATEST};

const FIRST_DISTANCE_MS: i64 = 250;

/// The result of a restore with one value of `restore.time`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trial {
    /// The restore finds a point. The value is the lowest `restore.time` that selects the same point.
    Found(Timestamp),
    NoPoint,
    Damaged,
}

impl Backup {
    /// Like [`Self::range`], but narrows the range to exclude damaged objects. It tests only some times, so it can miss points.
    pub async fn undamaged_range(&self) -> Result<Option<(Timestamp, Timestamp)>, BackupError> {
        let mut search = Search::open(self.clone(), None).await?;
        let floor = search.horizon.unwrap_or(EARLIEST);
        let (Some(oldest), Some(newest)) = (search.oldest(floor).await?, search.newest().await?) else {
            return Ok(None);
        };
        let Trial::Found(until) = last_undamaged(&mut search, newest).await? else { return Ok(None) };
        let mut distance_ms = FIRST_DISTANCE_MS;
        while distance_ms < until.ms_since(oldest) {
            if let Trial::Found(from) = try_time(&mut search, oldest.plus_ms(distance_ms)).await? {
                return Ok(Some((from.min(until), until)));
            }
            distance_ms = distance_ms.saturating_mul(2);
        }
        Ok(Some((until, until)))
    }
}

/// Finds the latest `restore.time` that needs no damaged object, and returns its result. Steps back from `newest`, doubling the
/// step, until a time needs none. Then does a binary search within the last step.
async fn last_undamaged(search: &mut Search, newest: Timestamp) -> Result<Trial, BackupError> {
    let mut best = try_time(search, LATEST).await?;
    let (mut time, mut damaged, mut distance_ms) = (newest, newest, FIRST_DISTANCE_MS);
    while best == Trial::Damaged && time > EARLIEST {
        (damaged, time) = (time, time.plus_ms(-distance_ms));
        best = try_time(search, time).await?;
        distance_ms = distance_ms.saturating_mul(2);
    }
    while damaged.ms_since(time) > 1 {
        let middle = time.plus_ms(damaged.ms_since(time) / 2);
        match try_time(search, middle).await? {
            Trial::Damaged => damaged = middle,
            trial => (best, time) = (trial, middle),
        }
    }
    Ok(best)
}

async fn try_time(search: &mut Search, time: Timestamp) -> Result<Trial, BackupError> {
    search.limit = time;
    let result = match search.last_point().await {
        Ok(Some(point)) => search.restore_time(point.time).await.map(Trial::Found),
        other => other.map(|_| Trial::NoPoint),
    };
    match result {
        Err(BackupError::Bucket(BucketError::Damaged(_))) => Ok(Trial::Damaged),
        other => other,
    }
}
