//! The one owner of damage in open logs. Any reader reports to its partition, which wakes the task of its directory here.
//!
//! | module | job |
//! |---|---|
//! | `scrub` | reads logs to find damage, slowly or on request |
//! | `metadata` | does so for the metadata log |
//! | `sources` | reads the other replicas and the bucket |
//! | `plan` | chooses the source of each offset |
//! | `rewrite` | inspects and rewrites the segments of one replica |
//!
//! A damaged replica stays in the ISR and serves its intact offsets, so that two damaged replicas can repair each other.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use milena_core::check_logs::{LostOffsets, ReplicaDamage};
use milena_protocol::Offset;
use milena_sync::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::LiveProperties;
use crate::object_storage::RemoteStorage;
use crate::quorum::QuorumHandle;
use crate::replica::log_dir::LogDir;
use crate::replica::partition::Partition;
use crate::replica::registry::Partitions;
use crate::rpc::broker_channel::BrokerChannel;
use crate::rpc::update_queue::Key;
use crate::runtime::backoff::Backoff;
use crate::runtime::clock::now;
use crate::runtime::task;

mod metadata;
pub(crate) mod plan;
pub(crate) mod rewrite;
mod scrub;
pub(crate) mod sources;

use rewrite::{Attempt, Worker};
use sources::Copies;

/// Limit for the replicas of one directory that are repaired at the same time.
const ATTEMPTS_MAX: usize = 4;
/// The pause after a failed attempt grows by the first value, up to the second. It is also longer than the attempt.
const PAUSE_STEP: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// An error is shown after this many attempts. Before that, another replica may still be inspecting its own damage.
const QUIET_ATTEMPTS: u32 = 4;
/// A failed read can be temporary, so known damage is inspected again at least once in this many attempts.
const ATTEMPTS_PER_INSPECTION_MAX: u32 = 128;
/// A leader resigns if its repair takes this long.
const RESIGN_AFTER: Duration = Duration::from_secs(2);
/// Limit for the finished repairs that the broker remembers.
const HISTORY_MAX: usize = 100;

/// The repairs and checks of a broker.
pub(crate) struct Repairs {
    quorum: QuorumHandle,
    partitions: Partitions,
    remote: Option<Arc<RemoteStorage>>,
    channel: BrokerChannel,
    failed: Mutex<BTreeMap<Key, Failed>>,
    history: Mutex<VecDeque<ReplicaDamage>>,
    metadata_damage: Mutex<Option<ReplicaDamage>>,
    checks: scrub::Checks,
    pub(crate) repair_count: AtomicU64,
    pub(crate) scrubbed_bytes: AtomicU64,
}

/// The result of the last attempt. Each replica that is being repaired has one.
#[derive(Debug, Default, Clone)]
struct Failed {
    attempts: u32,
    error: Option<String>,
    lost: Vec<Range<Offset>>,
    accepted: Vec<Range<Offset>>,
    /// The result of [`places`] before the attempt.
    covered: BTreeSet<Offset>,
}

impl Repairs {
    pub(crate) fn new(
        quorum: QuorumHandle,
        partitions: Partitions,
        remote: Option<Arc<RemoteStorage>>,
        channel: BrokerChannel,
    ) -> Arc<Self> {
        let (failed, history, checks, repair_count, scrubbed_bytes) = Default::default();
        Arc::new(Self {
            quorum,
            metadata_damage: Mutex::default(),
            partitions,
            remote,
            channel,
            failed,
            history,
            checks,
            repair_count,
            scrubbed_bytes,
        })
    }

    pub(crate) fn start(
        self: &Arc<Self>,
        live: &LiveProperties,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) {
        if let Some(remote) = &self.remote {
            let this = Arc::downgrade(self);
            remote.on_replaced.get_or_init(|| {
                Box::new(move |partition, object| {
                    this.upgrade()
                        .into_iter()
                        .for_each(|it| it.record_repair(describe_chunk(partition, object)));
                })
            });
        }
        for dir in self.partitions.dirs() {
            let (this, dir, live, tracker) = (self.clone(), dir.clone(), live.clone(), tasks.clone());
            let run = async move {
                futures::join!(this.repair_in(&dir, &tracker), this.scrub_in(&dir, &live, &tracker))
            };
            let stop = stop.clone();
            task::spawn_essential(
                "repairs",
                tasks.track_future(async move { _ = stop.run_until_cancelled(run).await }),
            );
        }
        let (this, live, tracker, stop) = (self.clone(), live.clone(), tasks.clone(), stop.clone());
        let run = async move {
            futures::join!(this.run_checks(&tracker), this.sample_bucket(&live), this.scrub_metadata(&live))
        };
        task::spawn_essential(
            "log checks",
            tasks.track_future(async move { _ = stop.run_until_cancelled(run).await }),
        );
    }

    /// Returns the damaged replicas.
    pub(crate) fn damaged(&self) -> Vec<ReplicaDamage> {
        let mut all = self.failed.lock().clone();
        for dir in self.partitions.dirs() {
            dir.activity.reported.lock().iter().for_each(|id| _ = all.entry(*id).or_default());
        }
        let described = all.into_iter().filter_map(|(id, failed)| {
            let partition = self.find(id)?;
            // Damage that was found since then is still being repaired, and can add to the loss.
            let failed =
                if places(&partition).is_subset(&failed.covered) { failed } else { Failed::default() };
            let damage = describe(&partition, &partition.log().damage().first()?.reason, &failed.lost);
            Some(ReplicaDamage { error: failed.error.map(Into::into), ..damage })
        });
        let chunks =
            self.remote.iter().flat_map(|it| it.damaged_chunks()).map(|(partition, object, error)| {
                ReplicaDamage {
                    error: error.map(|it| it.to_string().into()),
                    ..describe_chunk(&partition, &object)
                }
            });
        described.chain(chunks).chain(self.metadata_damage.lock().clone()).collect()
    }

    pub(crate) fn history(&self) -> Vec<ReplicaDamage> {
        self.history.lock().iter().cloned().collect()
    }

    /// Lets the next attempts give up the offsets of `loss`, if they still have no copy.
    pub(crate) fn accept(&self, loss: &ReplicaDamage) {
        if !loss.lost.is_empty()
            && let Ok(partition) = self.partitions.by_name(&loss.topic, loss.partition)
            && let Some(failed) = self.failed.lock().get_mut(&partition.id())
        {
            let is_named =
                |it: &Range<Offset>| loss.lost.contains(&LostOffsets { start: it.start, end: it.end });
            *failed =
                Failed { accepted: failed.lost.drain(..).filter(is_named).collect(), ..Failed::default() };
        }
    }

    fn find(&self, (topic, index): Key) -> Option<Arc<Partition>> {
        self.partitions.by_id(topic, index).ok()
    }

    async fn repair_in(&self, dir: &LogDir, tasks: &TaskTracker) {
        let permits = Semaphore::new(ATTEMPTS_MAX);
        let (mut running, mut ids) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            {
                let mut failed = self.failed.lock();
                for id in dir.activity.reported.lock().extract_if(.., |id| ids.insert(*id)) {
                    failed.entry(id).or_default();
                    running.push(self.repair(id, &permits, tasks));
                }
            }
            tokio::select! {
                () = dir.activity.on_report.notified() => {}
                Some(id) = running.next() => {
                    ids.remove(&id);
                    self.failed.lock().remove(&id);
                    self.find(id).inspect(|it| it.failures().has_failing_repair.store(false, Ordering::Relaxed));
                }
            }
        }
    }

    /// Runs until the replica has no damage, or is no longer hosted.
    async fn repair(&self, id: Key, permits: &Semaphore, tasks: &TaskTracker) -> Key {
        let attempts = async {
            while let Some(partition) = self.find(id).filter(|it| it.damage().is_known_or_suspected()) {
                let (permit, begun) = (permits.acquire().await, Instant::now());
                let failures =
                    self.attempt(Worker { partition: partition.clone(), tasks: tasks.clone() }).await;
                partition.failures().has_failing_repair.store(failures >= QUIET_ATTEMPTS, Ordering::Relaxed);
                drop(permit);
                sleep(
                    PAUSE_STEP
                        .saturating_mul(failures.max(1))
                        .min(PAUSE_MAX)
                        .max(begun.elapsed() * failures.min(1)),
                )
                .await;
            }
        };
        let resignations = async {
            let mut backoff = Backoff::new(RESIGN_AFTER, Duration::MAX);
            let mut pause = backoff.advance();
            loop {
                sleep(pause).await;
                if let Some(partition) =
                    self.find(id).filter(|it| it.progress().is_leader && it.damage().is_known_or_suspected())
                    && Copies::new(self, &partition).has_intact_follower().await
                {
                    tracing::warn!(partition = %partition.name(), "log is damaged; giving up the leadership");
                    let partitions = self.partitions.clone();
                    task::spawn_blocking(move || partitions.resign_damaged(&partition)).await.ok();
                    // The controller can elect another damaged replica, which returns the leadership.
                    pause = backoff.advance();
                }
            }
        };
        tokio::select! {
            () = attempts => id,
            () = resignations => id,
        }
    }

    /// Returns the number of consecutive failures.
    async fn attempt(&self, worker: Worker) -> u32 {
        let partition = &worker.partition;
        let before = self.failed.lock().get(&partition.id()).cloned().unwrap_or_default();
        let (count, covered) = (before.attempts % ATTEMPTS_PER_INSPECTION_MAX, places(partition));
        let mut attempt =
            Attempt::new(&self.partitions, &worker, Copies::new(self, partition), &before.accepted);
        let result = attempt.run(count == 0 || count > QUIET_ATTEMPTS && count.is_power_of_two()).await;
        attempt
            .repaired
            .iter()
            .for_each(|(reason, lost)| self.record_repair(describe(partition, reason, lost)));
        let mut all = self.failed.lock();
        let failed = all.entry(partition.id()).or_default();
        let has_backup = self.remote.as_ref().is_some_and(|it| it.backs_up);
        let journals =
            if has_backup { " in a replica or chunk, but a clone of the backup may have them" } else { "" };
        let error = match (describe(partition, "", &attempt.lost).lost_text(), result) {
            (Some(lost), _) => format!(
                "offsets {lost} have no usable copy{journals}; look for them in the .truncated files of all replicas; to let consumers pass them, run: milena check --topic {} --accept-loss",
                partition.topic()
            ),
            (None, Err(error)) => format!("{error:#}"),
            (None, Ok(())) => {
                *failed = Failed::default();
                return 0;
            }
        };
        (failed.attempts, failed.covered) = (failed.attempts.saturating_add(1), covered);
        if failed.attempts >= QUIET_ATTEMPTS && failed.error.as_ref() != Some(&error) {
            let reason = partition.log().damage().into_iter().next().map(|it| it.reason);
            tracing::error!(partition = %partition.name(), reason, error, "cannot repair the log; retrying");
            (failed.error, failed.lost) = (Some(error), attempt.lost);
        }
        failed.attempts
    }

    fn record_repair(&self, repair: ReplicaDamage) {
        let (topic, partition, reason, lost) =
            (&repair.topic, repair.partition.0, &repair.reason, repair.lost_text());
        tracing::warn!(%topic, partition, %reason, lost, "repaired a damaged log");
        self.repair_count.fetch_add(1, Ordering::Relaxed);
        let mut history = self.history.lock();
        history.push_back(ReplicaDamage { repaired_ms: now().0, ..repair });
        if history.len() > HISTORY_MAX {
            history.pop_front();
        }
    }
}

/// Returns the first offset of each suspect or damaged segment, and of each hole.
fn places(partition: &Partition) -> BTreeSet<Offset> {
    let log = partition.log();
    let holes = log.damage().into_iter().flat_map(|it| it.holes).map(|it| it.offsets.start);
    holes.chain(log.suspects(true)).collect()
}

fn describe(partition: &Partition, reason: &str, lost: &[Range<Offset>]) -> ReplicaDamage {
    let lost = lost.iter().map(|it| LostOffsets { start: it.start, end: it.end }).collect();
    ReplicaDamage {
        topic: partition.topic().clone(),
        partition: partition.index(),
        reason: reason.into(),
        lost,
        ..Default::default()
    }
}

fn describe_chunk(partition: &Partition, object: &str) -> ReplicaDamage {
    describe(partition, &format!("{object} is damaged or missing in the bucket"), &[])
}
