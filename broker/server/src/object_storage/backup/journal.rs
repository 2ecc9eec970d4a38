//! Writes the journals of the backup. At each tick, it uploads the batches that this broker's leaders have committed.
//!
//! | step of a tick | module |
//! |---|---|
//! | 1. ask the transaction coordinators for their commits | `commits` |
//! | 2. read the high watermarks of the changed partitions, then the metadata image | `leaders` |
//! | 3. upload the cluster metadata if it has changed | this one |
//! | 4. read the batches, on the reader threads of their log directories | `cursor` |
//! | 5. upload one or more journals, while the next ticks run | `upload` |
//!
//! A restore relies on this order in two ways. If step 1 reports a commit, its records are below the high watermarks of step 2.
//! If this broker accepted records as a leader, the image of step 2 already includes that election.
//!
//! Copying batches and visiting all partitions is slow, so neither runs in an async task.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use milena_bucket::BucketError;
use milena_core::clamp;
use milena_core::config::broker::tier::BACKUP_INTERVAL_MS;
use milena_core::metadata::MetadataImage;
use milena_core::metadata::history::MetadataHistory;
use milena_core::remote::{Journal, JournalName, Timeline, encode_metadata, has_durable_change};
use milena_core::transaction::Transactions;
use milena_protocol::{NodeId, Timestamp};
use milena_storage::pack::{self, Kind, PackError};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::coordinator::Coordinators;
use crate::object_storage::RemoteStorage;
use crate::quorum::QuorumHandle;
use crate::replica::registry::Partitions;
use crate::runtime::clock::now;
use crate::runtime::task;

mod commits;
mod cursor;
mod leaders;
mod upload;

use cursor::Tick;
use leaders::Leaders;
use upload::{Status, Store, Uploads};

/// One in this many ticks is a full tick, which lists all partitions that the broker leads.
const TICKS_PER_FULL: u64 = 20;
/// A tick is *late* if it is delayed by more than this. It then skips the batches that chunks already contain.
const TICK_DELAY_MAX: Duration = Duration::from_secs(10);
/// A long interval gets an extra tick, this long before the regular one. Long means more than twice this value.
///
/// The first tick after a long pause may not be a point: records may have been deleted before a journal had them, or a
/// coordinator's list of commits may have overflowed. The extra tick takes that risk, so the regular tick can be a point.
const EXTRA_TICK_LEAD_MS: i64 = 2_000;
const TIMELINE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The pause before a new run, after a journal could not be built.
const RESTART_PAUSE: Duration = Duration::from_secs(5);
/// Journals continue for this long at shutdown. A restore aborts transactions that committed just before its point, so the last
/// point must be somewhat later than the last commit.
const CLOSE_DELAY_MS: i64 = 250;
const CLOSE_INTERVAL_MS_MAX: i64 = 500;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The components of the broker from which a journal's contents are read.
pub(crate) struct JournalSources {
    pub(crate) node_id: NodeId,
    pub(crate) quorum: QuorumHandle,
    pub(crate) partitions: Partitions,
    pub(crate) transactions: Arc<Coordinators<Transactions>>,
}

/// Starts the journals of a broker, and waits for them at shutdown. Does nothing without backups.
#[derive(Clone)]
pub(crate) struct Journals {
    /// `None` without backups.
    remote: Option<Arc<RemoteStorage>>,
    sources: Arc<JournalSources>,
    status: watch::Sender<Status>,
    interval_ms: watch::Sender<i64>,
}

impl Journals {
    pub(crate) fn new(config: &Config, remote: Option<Arc<RemoteStorage>>, sources: JournalSources) -> Self {
        let interval_ms = config.properties.long(&BACKUP_INTERVAL_MS).max(1);
        Self {
            remote: remote.filter(|_| config.roles.is_broker && config.backs_up()),
            sources: Arc::new(sources),
            status: watch::Sender::default(),
            interval_ms: watch::Sender::new(interval_ms),
        }
    }

    pub(crate) fn start(&self, stop: &CancellationToken) {
        let Some(remote) = self.remote.clone() else { return };
        let (journals, stop) = (self.clone(), stop.clone());
        task::spawn_essential("backup journals", async move {
            stop.run_until_cancelled(journals.keep_running(remote)).await;
        });
    }

    /// At shutdown, shortens the interval and waits until journals contain all committed records. Returns earlier if an upload
    /// fails, or after [`CLOSE_TIMEOUT`]. It does not stop the ticks.
    pub(crate) async fn close(&self) {
        self.interval_ms.send_modify(|interval_ms| *interval_ms = CLOSE_INTERVAL_MS_MAX.min(*interval_ms));
        let (after, mut status) = (now().plus_ms(CLOSE_DELAY_MS), self.status.subscribe());
        let stored = status.wait_for(|status| !status.is_working || status.stored_until > after);
        if timeout(CLOSE_TIMEOUT, stored).await.is_err() {
            tracing::warn!("the last backup journal is not stored yet; the shutdown continues");
        }
    }

    async fn keep_running(&self, remote: Arc<RemoteStorage>) {
        let timeline = loop {
            if let Ok(timeline) = remote.timeline() {
                break timeline;
            }
            sleep(TIMELINE_POLL_INTERVAL).await;
        };
        let reporter = remote.clone();
        let store = Store {
            bucket: remote.bucket.clone(),
            status: self.status.clone(),
            report: Arc::new(move |result: Result<Option<Timestamp>, &BucketError>| {
                reporter.report_journal(result)
            }),
        };
        loop {
            let (uploads, uploading) = Uploads::new(store.clone(), remote.budget().journal());
            let run = Run {
                sources: self.sources.clone(),
                remote: remote.clone(),
                timeline: timeline.clone(),
                store: store.clone(),
                uploads,
                leaders: Leaders::new(self.sources.node_id, self.sources.partitions.clone(), remote.clone()),
                responded: commits::Responded::new(),
                name: JournalName {
                    node: self.sources.node_id,
                    time: now(),
                    run: rand::random(),
                    sequence: 0,
                },
                metadata: None,
            };
            let (result, ()) = tokio::join!(run.run(self.interval_ms.subscribe()), uploading);
            if let Err(error) = result {
                store.failed(&BucketError::Damaged(format!("cannot build a backup journal: {error:#}")));
            }
            sleep(RESTART_PAUSE).await;
        }
    }
}

/// Writes the journals of one run. Each journal depends on the earlier ones, so any error ends the run.
struct Run {
    sources: Arc<JournalSources>,
    remote: Arc<RemoteStorage>,
    timeline: Timeline,
    store: Store,
    uploads: Uploads,
    leaders: Leaders,
    responded: commits::Responded,
    /// The name of the next journal. Each tick sets its `time`.
    name: JournalName,
    /// The last uploaded metadata object: the time in its key, and an image with the same contents.
    metadata: Option<(Timestamp, Arc<MetadataImage>)>,
}

impl Run {
    async fn run(mut self, mut interval_ms: watch::Receiver<i64>) -> anyhow::Result<()> {
        let (mut count, mut previous) = (0_u64, Instant::now());
        let delay_max = clamp::millis(*interval_ms.borrow()).saturating_add(TICK_DELAY_MAX);
        loop {
            // Skip ticks while the upload queue is full.
            drop(self.uploads.reserve().await?);
            self.name.time = wait_for_tick(self.name.time, &mut interval_ms).await;
            let is_late = std::mem::replace(&mut previous, Instant::now()).elapsed() > delay_max;
            self.tick(Tick { time: self.name.time, is_full: count.is_multiple_of(TICKS_PER_FULL), is_late })
                .await?;
            count += 1;
        }
    }

    async fn tick(&mut self, tick: Tick) -> anyhow::Result<()> {
        let mut decided = commits::ask(&self.sources, &mut self.responded).await;
        // Use the newest committed image, not the one that the broker has applied. A replica can lead and accept records before
        // the applied image shows its election, and the tick's image must show it.
        let quorum = self.sources.quorum.clone();
        let image = self.leaders.begin(tick, self.responded.clone(), move || quorum.committed()).await?;
        let (taken, clock) = (now().max(tick.time), self.sources.quorum.clock_offset());
        if tick.is_late {
            // A copy of the cluster may have opened the timeline during the pause.
            self.remote.witnessed.store(None);
        }
        self.store.retry(|| self.remote.ensure_witness()).await;
        let metadata = self.store_metadata(image.clone()).await?;
        loop {
            let room = self.uploads.reserve().await?;
            let contents = self.leaders.copy(self.uploads.journal_bytes_max).await?;
            let is_partial = contents.is_partial;
            let covered = contents.is_covered.then_some(contents.uncommitted_since.unwrap_or(tick.time));
            let decided = if is_partial { Vec::new() } else { std::mem::take(&mut decided) };
            let (name, image, stored_below) =
                (self.name, image.clone(), self.store.status.borrow().stored_below);
            let parts = blocking(move || {
                let journal = Journal {
                    name,
                    taken,
                    is_full: tick.is_full,
                    is_partial,
                    stored_below,
                    metadata,
                    metadata_offset: image.next_offset(),
                    next_producer_id: image.next_producer_id(),
                    brokers: image.brokers().filter(|it| !it.fenced).map(|it| it.id).collect(),
                    clock,
                    commits: decided.iter().map(|it| commits::with_keys(it, &image)).collect(),
                    entries: contents.entries,
                };
                with_footer(contents.parts, &journal, &image)
            });
            let (key, parts) = (self.timeline.journal_key(name), parts.await??);
            room.fill(upload::Upload { key, parts, ends_tick: (!is_partial).then_some(tick.time), covered });
            self.name.sequence += 1;
            if !is_partial {
                return Ok(());
            }
        }
    }

    /// Uploads the cluster metadata if it has changed. Returns the time that identifies the current metadata object.
    async fn store_metadata(&mut self, image: Arc<MetadataImage>) -> anyhow::Result<Timestamp> {
        let (last, new, tick) = (self.metadata.take(), image.clone(), self.name.time);
        let encoded = blocking(move || match last {
            Some((time, old)) if !has_durable_change(&old, &new) => (time, None),
            _ => (tick, Some(pack::wrap(Kind::Metadata, &encode_metadata(&new)))),
        });
        let (time, object) = encoded.await?;
        if let Some(object) = object.transpose()? {
            self.store.put(&self.timeline.metadata_key(self.name.node, time), vec![object]).await;
        }
        self.metadata = Some((time, image));
        Ok(time)
    }
}

fn with_footer(
    mut parts: Vec<Bytes>,
    journal: &Journal,
    image: &MetadataImage,
) -> Result<Vec<Bytes>, PackError> {
    let position = MetadataHistory::of(image).position().map(|it| it.to_string());
    parts.push(pack::wrap_journal(&journal.encode(), &position.unwrap_or_default())?);
    Ok(parts)
}

/// Waits for a tick after `last`, and returns its time. If several ticks have passed, returns the latest one.
async fn wait_for_tick(last: Timestamp, interval_ms: &mut watch::Receiver<i64>) -> Timestamp {
    let mut has_warned = false;
    loop {
        let now = now();
        let (reached, next) = ticks_around(now, *interval_ms.borrow_and_update());
        if reached > last {
            return reached;
        }
        if now < last && !std::mem::replace(&mut has_warned, true) {
            tracing::warn!(
                pause_ms = last.ms_since(now),
                "the clock was set back; backup journals pause until it has caught up"
            );
        }
        timeout(clamp::millis(next.ms_since(now)), interval_ms.changed()).await.ok();
    }
}

/// Returns the time of the last tick at or before `time`, and that of the next tick.
fn ticks_around(time: Timestamp, interval_ms: i64) -> (Timestamp, Timestamp) {
    let start = time.plus_ms(-time.0.rem_euclid(interval_ms));
    let end = start.plus_ms(interval_ms);
    let extra = if interval_ms > 2 * EXTRA_TICK_LEAD_MS { end.plus_ms(-EXTRA_TICK_LEAD_MS) } else { end };
    if time < extra { (start, extra) } else { (extra, end) }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> anyhow::Result<T> {
    Ok(task::spawn_blocking(task::report_panic("backup journals", work)).await?)
}

#[cfg(test)]
pub(crate) mod tests;
