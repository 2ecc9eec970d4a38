//! The state of the backup and of a restore, for `/backup` and `milena_backup_lag_seconds`. Reading it does not call the bucket.
//!
//! A broker knows only the lag of the partitions that it leads. The active controller therefore also searches the bucket for the
//! newest point. That point becomes old if any partition is offline, or any broker stops writing journals.

use std::sync::{Arc, Weak};
use std::time::Duration;

use milena_backup::{Backup, BackupError, format_time};
use milena_bucket::BucketError;
use milena_core::remote::{MARGIN_MS_MAX, Plan, Timeline, is_importing};
use milena_protocol::Timestamp;
use milena_sync::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::config::object_storage::{restore_settings, selects_backup};
use crate::object_storage::timeline::has_tiered_topic;
use crate::object_storage::{Backoff, RemoteStorage, check_logs_are_local};
use crate::quorum::QuorumHandle;
use crate::replica::registry::Partitions;
use crate::runtime::clock::now;

/// A new active controller first pauses this long between searches for points. The pause doubles up to the task interval.
const SEARCH_DELAY_MIN: Duration = Duration::from_secs(1);

pub(crate) struct Status(Mutex<State>);

#[derive(Default)]
struct State {
    /// The time up to which this broker's journals are complete. At first, it is the start of the process.
    journaled: Timestamp,
    /// The monotonic time at which `journaled` last changed. It keeps the lag correct if the system clock is set back.
    journaled_at: Option<Instant>,
    journal_error: Option<BucketError>,
    /// The error of the last attempt to open the timeline, or to read its horizon and pins.
    access_error: Option<BucketError>,
    /// The last reported gap between chunks. Its job drops the error when the gap or the leadership ends.
    gap_error: Weak<BucketError>,
    lacks_objects: bool,
    /// `None` unless this node is the active controller.
    points: Option<Points>,
    /// Describes the restore that began the timeline.
    restored: Option<String>,
    /// True if the keys that select a backup had no effect, because the cluster already had metadata.
    ignores_restore: bool,
}

/// The result of the searches for points.
struct Points {
    /// While the backup has no point, the lag is measured from this time.
    first_search: Timestamp,
    last_search: Timestamp,
    range: Option<(Timestamp, Timestamp)>,
    error: Option<BucketError>,
}

impl RemoteStorage {
    /// Records the result of a journal's upload. `Ok(Some(time))` means that all partitions that this broker leads are backed up
    /// to `time`. `Ok(None)` only clears the last error.
    pub(crate) fn report_journal(&self, result: Result<Option<Timestamp>, &BucketError>) {
        self.status.lock().record_journal(result);
    }

    /// Records whether this node can use its timeline.
    pub(crate) fn report_access(&self, error: Option<&BucketError>) {
        self.status.lock().access_error = error.cloned();
    }

    /// Shows `error` in the status for as long as the caller keeps it.
    pub(crate) fn report_gap(&self, error: &Arc<BucketError>) {
        self.status.lock().gap_error = Arc::downgrade(error);
    }

    /// Makes each later search for points fail, because they can need objects that are gone.
    pub(crate) fn report_lost_objects(&self) {
        self.status.lock().lacks_objects = true;
    }

    /// Returns the lag of the backup. It is `None` without backups, and on a dedicated controller that is not active.
    pub(crate) fn backup_lag_seconds(&self, is_broker: bool) -> Option<f64> {
        let state = self.status.lock();
        state.lag_seconds(is_broker && self.backs_up, state.corrected_time(now()))
    }

    /// Returns the response to `GET /backup`. The operator reads it.
    pub(crate) fn backup_status(
        &self,
        quorum: &QuorumHandle,
        partitions: &Partitions,
        is_broker: bool,
    ) -> Value {
        let (image, restore_error) = (quorum.committed(), quorum.restore_error());
        let lag_seconds = self.backup_lag_seconds(is_broker);
        let is_needed =
            has_tiered_topic(&image) || is_importing(&image) || check_logs_are_local(partitions).is_err();
        // A restore commits its timeline in one transaction with the feature levels.
        let began_empty = !image.features().is_empty() && Timeline::of(&image).is_none();
        let state = self.status.lock();
        let range = state.points.as_ref().and_then(|points| points.range);
        json!({
            "timeline": Timeline::of(&image).map(|timeline| timeline.to_string()),
            "knowsVoters": quorum.knows_voters(),
            "timelineOpen": self.timeline.get().is_some(),
            "needsBucket": is_needed,
            "ignoresRestore": state.ignores_restore || began_empty && selects_backup(&self.live.current()),
            "lagSeconds": lag_seconds,
            "error": quorum.restore_bucket_error().as_ref().map(describe_error).or_else(|| state.error()),
            "from": range.map(|(from, _)| format_time(from)),
            "until": range.map(|(_, until)| format_time(until)),
            "restore": state.restore(restore_error, is_importing(&image)),
        })
    }

    /// Keeps the status current: reads the timeline's plan once, and then searches for points while this node is the active
    /// controller. Runs until the future is dropped.
    pub(crate) async fn watch_points(&self, backup: &Backup, quorum: &QuorumHandle) {
        let mut backoff = self.retry_backoff();
        while let Err(error) = self.describe_restore(backup).await {
            let error = self.count_backup_error(error);
            tracing::warn!(%error, "cannot read the start of the timeline; retrying");
            sleep(backoff.advance()).await;
        }
        let mut leader = quorum.leader();
        while self.backs_up && leader.wait_for(|leader| leader.is_local).await.is_ok() {
            let resigned = async { leader.wait_for(|leader| !leader.is_local).await.is_ok() };
            let has_quorum = tokio::select! {
                biased;
                has_quorum = resigned => has_quorum,
                () = self.search_points(backup) => true,
            };
            self.status.lock().points = None;
            if !has_quorum {
                return;
            }
        }
    }

    async fn describe_restore(&self, backup: &Backup) -> Result<(), BackupError> {
        let plan = backup.plan().await?;
        self.status.lock().restored = plan.as_ref().map(describe);
        if let Ok(settings) = restore_settings(&self.live.current())
            && backup.ignores_choice(&settings).await?
        {
            self.status.lock().ignores_restore = true;
        }
        Ok(())
    }

    async fn search_points(&self, backup: &Backup) {
        let mut delays = Backoff::new(SEARCH_DELAY_MIN, self.interval);
        loop {
            let (time, lacks_objects) = (now(), self.status.lock().lacks_objects);
            let result =
                restorable_range(backup, lacks_objects).await.map_err(|error| self.count_backup_error(error));
            if let Err(error) = &result {
                tracing::warn!(%error, "cannot find the restorable range of the backup; retrying");
            }
            self.status.lock().record_search(time, result);
            sleep(delays.advance()).await;
        }
    }
}

/// Like [`Backup::range`], but also fails if a restore would not choose this timeline.
async fn restorable_range(
    backup: &Backup,
    lacks_objects: bool,
) -> Result<Option<(Timestamp, Timestamp)>, BackupError> {
    let problem = match (backup.range().await, backup.newest_with_journals().await?) {
        _ if lacks_objects => "the bucket has lost recent objects".to_owned(),
        (_, Some(newest)) if newest.timeline > backup.timeline => {
            format!(
                "the bucket has the newer timeline {}, from a restore or from other volumes",
                newest.timeline
            )
        }
        (Err(BackupError::Bucket(BucketError::Damaged(reason))), _) => reason,
        (range, _) => match backup.resumed_ancestor().await? {
            Some(older) => {
                format!("another cluster has continued the older timeline {older}; stop that cluster")
            }
            None => return range,
        },
    };
    Err(BackupError::Rejected(format!(
        "{problem}; to begin a new backup from this cluster's data, restart all nodes with object.storage.abandon.timeline={}",
        backup.timeline
    )))
}

impl Status {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(State { journaled: now(), ..State::default() }))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl State {
    fn record_journal(&mut self, result: Result<Option<Timestamp>, &BucketError>) {
        self.journal_error = result.err().cloned();
        if let Ok(Some(time)) = result {
            (self.journaled, self.journaled_at) = (time, Some(Instant::now()));
        }
    }

    /// Returns `now`, corrected for a clock that was set back. The result is at least `journaled` plus the time since it was set.
    fn corrected_time(&self, now: Timestamp) -> Timestamp {
        let elapsed_ms = self.journaled_at.map_or(0, |at| at.elapsed().as_millis());
        now.max(self.journaled.plus_ms(i64::try_from(elapsed_ms).unwrap_or(i64::MAX)))
    }

    /// Records a search for points. A failed search keeps the previous range, so the reported lag grows.
    fn record_search(
        &mut self,
        time: Timestamp,
        result: Result<Option<(Timestamp, Timestamp)>, BucketError>,
    ) {
        let points = self.points.get_or_insert(Points {
            first_search: time,
            last_search: time,
            range: None,
            error: None,
        });
        points.last_search = time;
        points.range = result.as_ref().copied().unwrap_or(points.range);
        points.error = result.err();
    }

    fn lag_seconds(&self, writes_journals: bool, now: Timestamp) -> Option<f64> {
        let own_ms = writes_journals.then(|| now.ms_since(self.journaled));
        let cluster_ms = self.points.as_ref().map(|points| {
            points.last_search.ms_since(points.range.map_or(points.first_search, |(_, until)| until))
        });
        // A point far in the future means that a clock was set back. That point lacks all newer records, so count it as lag too.
        let distance = |ms: i64| if ms < -MARGIN_MS_MAX { ms.saturating_neg() } else { ms.max(0) };
        own_ms.map(distance).max(cluster_ms.map(distance)).map(|lag_ms| lag_ms as f64 / 1_000.0)
    }

    fn error(&self) -> Option<Value> {
        let search_error = self.points.as_ref().and_then(|points| points.error.as_ref());
        self.access_error
            .as_ref()
            .or(self.journal_error.as_ref())
            .or(search_error)
            .or(self.gap_error.upgrade().as_deref())
            .map(describe_error)
    }

    fn restore(&self, error: Option<String>, is_importing: bool) -> Option<Value> {
        let (state, message) = match error {
            Some(error) => ("Waiting", error),
            None if is_importing => {
                let restored = self.restored.as_deref().unwrap_or("restored a backup");
                ("Importing", format!("{restored}; its objects are still being copied"))
            }
            None => ("Done", self.restored.clone()?),
        };
        Some(json!({"state": state, "message": message}))
    }
}

fn describe_error(error: &BucketError) -> Value {
    let reason = match error {
        BucketError::Denied(_) => "Denied",
        BucketError::Full(_) => "Full",
        _ => "Unreachable",
    };
    json!({"reason": reason, "message": error.to_string()})
}

fn describe(plan: &Plan) -> String {
    let verb = if plan.is_partial { "partially restored" } else { "restored" };
    format!("{verb} timeline {} to {}", plan.source, format_time(plan.point.time))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object_storage::tests::mk_remote;
    use milena_bucket::MemoryBucket;

    #[tokio::test]
    async fn only_a_long_wait_for_the_timeline_is_an_error() {
        let remote = mk_remote(Arc::new(MemoryBucket::new(1))).await;
        let mut reports = remote.retry_backoff();
        remote.report_wait(false, &mut reports);
        remote.report_wait(true, &mut reports);
        assert_eq!(remote.status.lock().error(), None);
        reports.reset(Duration::ZERO);
        remote.report_wait(true, &mut reports);
        assert!(remote.status.lock().error().unwrap().to_string().contains("object.storage.url"));
    }

    #[test]
    fn lag_of_a_broker_grows_until_a_journal_covers_all_its_partitions() {
        let mut state = State::default();
        state.record_journal(Ok(Some(Timestamp(1_000))));
        state.record_journal(Err(&BucketError::Full("quota".into())));
        assert_eq!(state.error(), Some(json!({"reason": "Full", "message": "the bucket is full: quota"})));
        state.record_journal(Ok(None));
        assert_eq!((state.error(), state.lag_seconds(true, Timestamp(3_500))), (None, Some(2.5)));
        assert_eq!(state.lag_seconds(true, Timestamp(0)), Some(0.0));
        assert_eq!(state.lag_seconds(false, Timestamp(3_500)), None);
    }

    #[test]
    fn lag_of_the_controller_is_the_age_of_the_newest_point_at_the_last_search() {
        let mut state = State { journaled: Timestamp(99_500), ..State::default() };
        for (time, result, lag_seconds) in [
            (1_000, Ok(None), 0.5),
            (4_000, Ok(None), 3.0),
            (6_000, Ok(Some((Timestamp(4_500), Timestamp(5_000)))), 1.0),
            (9_000, Err(BucketError::Denied("key".into())), 4.0),
        ] {
            state.record_search(Timestamp(time), result);
            assert_eq!(state.lag_seconds(true, Timestamp(100_000)), Some(lag_seconds));
        }
        assert_eq!(state.error().unwrap()["reason"], "Denied");
    }

    #[test]
    fn lag_of_a_broker_grows_after_its_clock_is_set_back() {
        let mut state = State::default();
        state.record_journal(Ok(Some(Timestamp(9_000))));
        state.journaled_at = state.journaled_at.map(|at| at - Duration::from_secs(2));
        assert!(state.lag_seconds(true, state.corrected_time(Timestamp(1_000))) >= Some(2.0));
    }

    #[test]
    fn journal_or_point_in_the_future_counts_as_lag() {
        let mut state = State { journaled: Timestamp(90_000), ..State::default() };
        assert_eq!(state.lag_seconds(true, Timestamp(0)), Some(90.0));
        state.record_search(Timestamp(0), Ok(Some((Timestamp(0), Timestamp(80_000)))));
        assert_eq!(state.lag_seconds(false, Timestamp(0)), Some(80.0));
    }

    #[test]
    fn restore_waits_imports_and_is_done() {
        let mut state = State::default();
        assert_eq!(state.restore(None, false), None);
        assert_eq!(
            state.restore(Some("cause".into()), false),
            Some(json!({"state": "Waiting", "message": "cause"}))
        );
        state.restored = Some("restored".into());
        assert_eq!(state.restore(None, true).unwrap()["state"], "Importing");
        assert_eq!(state.restore(None, false), Some(json!({"state": "Done", "message": "restored"})));
    }
}
