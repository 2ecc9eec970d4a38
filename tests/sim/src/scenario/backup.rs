//! Restores the backup of the first cluster on new hosts, after all other checks.
//!
//! A loss of all disks leaves only the bucket. A snapshot of the bucket therefore stands for a loss at that instant, and the
//! first cluster can complete its run.
//!
//! | invariant | checked in |
//! |---|---|
//! | the backup has a recent point once the faults have ended | here, also for restored clusters and a mirror's target |
//! | a restore has all writes that were acknowledged before its point | `writes/restore.rs` |
//! | records keep their offsets, transactions are whole or absent, and no deleted key returns | `writes/scan.rs` |
//! | group offsets are not above the restored ends, and agree with their transactions | `clients` |
//! | a restored cluster accepts writes, ends its import, and then does not need its source | `restored` |

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use milena_backup::{RestoreSettings, plan_restore};
use milena_core::remote::Timeline;
use milena_protocol::Timestamp;
use milena_sim_runtime::{Random, task};
use tokio::time::{Instant, sleep};

use super::{DRAIN_TIMEOUT, LEDGER, Nodes, RECOVERY_TIMEOUT, TOPIC, eventually};
use crate::checks::{self, Checks};
use crate::clients::Client;
use crate::clock;
use crate::counters::{count, counted};
use crate::faults::Faults;
use crate::node::{Node, OneThread};
use crate::storage::{DISCARD_MS_MAX, SMALL_SKEW_MS_MAX, Tier, Workload};
use crate::writes::Source;

mod clients;
mod restored;

use clients::Auditor;
use restored::Restore;

/// Salt for the random stream of the restores.
const BACKUPS: u64 = 0xbac0_0000_0000;
const PAUSE: Duration = Duration::from_millis(200);
/// The age of a recent point, in addition to the clock error and up to two backup intervals.
const UPLOAD_MS_MAX: i64 = 100;
/// A clone is at most this much later than the oldest point, so that it is usually from a time with writes.
const CLONE_SPAN_MS: u64 = 15_000;
/// An attempt to interrupt a commit fails if a coordinator has an unreplicated write at that instant.
const COMMIT_ATTEMPTS_MAX: u32 = 4;
/// Longer than the longest pause of a writer.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// More than two margins of a cluster without clock errors.
const TWO_MARGINS_MS: u64 = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    LossDuringFaults,
    /// The clients still write.
    LossAfterFaults,
    /// Like `LossAfterFaults`, between the decision to commit a transaction and its markers.
    LossDuringCommit,
    /// Garbage collection has had the most time.
    LossAtEnd,
    /// The first cluster keeps running.
    Clone,
}

/// The backup of the first cluster.
pub(super) struct Backup {
    nodes: Nodes,
    client: Client,
    workload: Workload,
    observed: Rc<RefCell<Checks>>,
    tier: Tier,
    event: Event,
    /// Snapshots of the bucket, with their times.
    during_faults: Cell<Option<(Tier, Timestamp)>>,
    after_faults: Cell<Option<(Tier, Timestamp)>>,
    /// A point from after the faults.
    recent: Cell<Option<Timestamp>>,
}

impl Backup {
    /// Returns `None` if the cluster has no backup.
    pub(super) fn new(
        nodes: &Nodes,
        client: &Client,
        workload: &Workload,
        observed: &Rc<RefCell<Checks>>,
    ) -> Option<Self> {
        let tier = nodes.borrow()[0].shape.tier.clone().filter(|tier| tier.backup.is_some())?;
        let event = match Random::new(client.seed ^ BACKUPS).below(8) {
            0..=2 => Event::LossDuringFaults,
            3 => Event::LossDuringCommit,
            4 => Event::LossAfterFaults,
            5 => Event::LossAtEnd,
            _ => Event::Clone,
        };
        tracing::info!(?event, settings = ?tier.backup, keys = ?tier.keys, "simulation: backup");
        Some(Self {
            nodes: nodes.clone(),
            client: client.clone(),
            workload: workload.clone(),
            observed: observed.clone(),
            tier,
            event,
            during_faults: Cell::new(None),
            after_faults: Cell::new(None),
            recent: Cell::new(None),
        })
    }

    /// Runs while the cluster has faults for the duration `length`.
    pub(super) async fn watch(&self, length: Duration) {
        sleep(length * self.random(1).between(400, 1_000) as u32 / 1_000).await;
        self.during_faults.set(Some((self.tier.snapshot(), clock::now())));
        // The backup retention is too short to keep the points until the clone has written its own pin.
        let until = Instant::now() + DRAIN_TIMEOUT;
        while self.event == Event::Clone && self.pin().await.is_none() && Instant::now() < until {
            sleep(PAUSE).await;
        }
    }

    /// Runs after the faults, while the clients write.
    pub(super) async fn catch_up(&self, faults: &mut Faults) {
        match await_point(&self.nodes, faults).await {
            Ok(point) => self.recent.set(point),
            Err(violation) => self.client.history.violated(violation),
        }
        self.after_faults.set(Some((self.tier.snapshot(), clock::now())));
        if self.event == Event::LossDuringCommit
            && self.recent.get().is_some()
            && let Err(violation) = self.interrupt_commit(faults).await
        {
            self.client.history.violated(violation);
        }
    }

    /// Replaces the snapshot with one whose newest point needs an added commit marker. A marker must be two margins late for
    /// this, while all coordinators respond. Random faults that delay a marker usually also block a coordinator.
    async fn interrupt_commit(&self, faults: &mut Faults) -> Result<(), String> {
        let Some(settings) = self.tier.backup else { return Ok(()) };
        let timeline = self.backup().ok_or("the cluster has no timeline")?.timeline;
        // Each margin includes the errors of two clocks.
        let length_ms =
            TWO_MARGINS_MS + 4 * settings.skew_ms_max.min(SMALL_SKEW_MS_MAX) + settings.interval_ms;
        for _ in 0..COMMIT_ATTEMPTS_MAX {
            await_commit().await;
            faults.suspend_network(length_ms).await;
            self.after_faults.set(Some((self.tier.snapshot(), clock::now())));
            let backup =
                milena_backup::Backup { bucket: self.tier.snapshot().objects(), timeline: timeline.clone() };
            let point = backup.last_point(None).await.map_err(|error| error.to_string())?;
            let point = point.ok_or("the backup has lost its points")?;
            // Delayed data still arrives during this time.
            eventually(Duration::from_millis(length_ms), faults, || false).await;
            await_point(&self.nodes, faults).await?;
            if point.partitions.values().flat_map(|cut| &cut.added).any(|(_, is_commit)| *is_commit) {
                break;
            }
        }
        Ok(())
    }

    /// Restores the backup and reports the violations.
    pub(super) async fn finish(&self, faults: &mut Faults) {
        if self.client.history.violations().is_empty()
            && let Err(violation) = self.restore(faults).await
        {
            self.client.history.violated(format!("backup, {:?}: {violation}", self.event));
        }
    }

    async fn restore(&self, faults: &mut Faults) -> Result<(), String> {
        faults.heal().await;
        self.read_outcomes(faults).await?;
        if self.event == Event::LossAtEnd {
            self.recent.set(await_point(&self.nodes, faults).await?);
        }
        let (event, tier, until) = self.choose().await?;
        tracing::info!(?event, until = clock::format(until), "simulation: the backup is restored");
        let image = self.observed.borrow().newest_image().ok_or("the cluster has no metadata")?;
        let skew_ms_max = self.tier.backup.map_or(0, |it| it.skew_ms_max);
        let writes = self.client.history.writes(|writes| writes.clone()).unwrap_or_default();
        let recent = self.recent.get().filter(|_| matches!(event, Event::LossAfterFaults | Event::LossAtEnd));
        let shape = self.nodes.borrow()[0].shape.clone();
        let restore = Restore {
            shape,
            tier,
            workload: self.workload.clone(),
            random: self.random(2),
            required: Timeline::of(&image).zip(recent),
            sources: vec![Source { writes, image, skew_ms_max: skew_ms_max.cast_signed(), until }],
            pinned: self.backup().filter(|_| event == Event::Clone),
        };
        if event == Event::Clone {
            restore.run().await?;
            count("clones verified", 1);
            return await_point(&self.nodes, faults).await.map(drop);
        }
        faults.destroy().await;
        // Journals from the future would look like a cluster that is alive.
        sleep(Duration::from_millis(skew_ms_max)).await;
        count(
            if event == Event::LossDuringFaults {
                "total losses during faults"
            } else {
                "total losses after faults"
            },
            1,
        );
        restore.run().await
    }

    /// Reads the outcomes that the writers did not get. A restore must not commit a transaction that its source has aborted.
    async fn read_outcomes(&self, faults: &mut Faults) -> Result<(), String> {
        let auditor = Auditor::new(&self.client, &self.workload, &self.observed);
        let reader = auditor.clone();
        let read = OneThread(Box::pin(async move {
            reader.clone().read_all(vec![LEDGER.to_owned()]).await;
            // The faults during a promotion come after the administrator has stopped.
            reader.elect_single_replicas().await;
        }));
        let read = task::spawn_on(milena_sim_runtime::add_host("auditor"), read);
        let is_read = eventually(DRAIN_TIMEOUT, faults, || read.is_finished()).await;
        if is_read { Ok(()) } else { Err(auditor.problem()) }
    }

    /// Returns the event, the bucket of the new cluster, and the time of the loss or of the clone. If the backup does not have
    /// the main topics at that time, the loss happens after the faults instead.
    async fn choose(&self) -> Result<(Event, Tier, Timestamp), String> {
        let (tier, until) = match self.event {
            Event::LossDuringFaults => self.during_faults.take().ok_or("the bucket has no snapshot")?,
            Event::LossAfterFaults | Event::LossDuringCommit => return self.loss_after_faults(),
            Event::LossAtEnd => return Ok((self.event, self.tier.clone(), clock::now())),
            Event::Clone => (self.tier.clone(), self.earlier_time().await?),
        };
        let time = (self.event == Event::Clone).then_some(until);
        let settings =
            RestoreSettings { time, discard_ms_max: Some(DISCARD_MS_MAX), ..RestoreSettings::default() };
        let planned = plan_restore(&tier.snapshot().objects(), &tier.opener(), &settings).await;
        let planned = planned.map_err(|error| format!("no plan at {}: {error}", clock::format(until)))?;
        if planned.is_none_or(|(_, image)| [TOPIC, LEDGER].iter().any(|name| image.topic(name).is_none())) {
            count("losses before the first point", 1);
            return self.loss_after_faults();
        }
        Ok((self.event, if time.is_some() { tier.for_clone(until) } else { tier }, until))
    }

    fn loss_after_faults(&self) -> Result<(Event, Tier, Timestamp), String> {
        let (tier, until) = self.after_faults.take().ok_or("the bucket has no snapshot")?;
        Ok((Event::LossAfterFaults, tier, until))
    }

    /// Selects a time from the range that `milena backup list` shows.
    async fn earlier_time(&self) -> Result<Timestamp, String> {
        // A horizon from before the pin can still be pending.
        self.tier.bucket.complete_late_writes();
        let backup = self.backup().ok_or("the cluster has no timeline")?;
        let range = backup.range().await.map_err(|error| error.to_string())?;
        let (from, until) = range.ok_or("the backup has no point")?;
        let later_ms = self.random(3).below(until.ms_since(from).unsigned_abs().min(CLONE_SPAN_MS));
        Ok(from.plus_ms(later_ms.cast_signed()))
    }

    async fn pin(&self) -> Option<()> {
        self.backup()?.pin(&pin_owner(), clock::now()).await.ok()
    }

    fn backup(&self) -> Option<milena_backup::Backup> {
        let image = self.observed.borrow().newest_image()?;
        Some(milena_backup::Backup { bucket: self.tier.objects(), timeline: Timeline::of(&image)? })
    }

    fn random(&self, stream: u64) -> Random {
        Random::new(self.client.seed ^ BACKUPS ^ (stream << 56))
    }
}

/// Waits for the next successful commit of a writer, or for [`COMMIT_TIMEOUT`]. EndTxn does not wait for the markers.
async fn await_commit() {
    let commits = || counted("transactions committed");
    let (before, until) = (commits(), Instant::now() + COMMIT_TIMEOUT);
    while commits() == before && Instant::now() < until {
        sleep(Duration::from_millis(1)).await;
    }
}

/// Returns the name of the simulation's own pin.
fn pin_owner() -> Timeline {
    Timeline::new(Timestamp(0), 0)
}

/// Corrects large clock errors, and waits for a recent point. Returns its time, or `None` if the cluster has no backup.
pub(super) async fn await_point(nodes: &Nodes, faults: &mut Faults) -> Result<Option<Timestamp>, String> {
    let Some(tier) = nodes.borrow()[0].shape.tier.clone() else { return Ok(None) };
    let Some(settings) = tier.backup else { return Ok(None) };
    if settings.skew_ms_max > SMALL_SKEW_MS_MAX {
        nodes.borrow().iter().for_each(|node| milena_sim_runtime::skew(node.host, 0));
    }
    let interval_ms = settings.interval_ms.cast_signed();
    let age_ms = settings.skew_ms_max.min(SMALL_SKEW_MS_MAX).cast_signed() + interval_ms + UPLOAD_MS_MAX;
    let (began, until) = (clock::now(), Instant::now() + RECOVERY_TIMEOUT);
    let mut reason = "the cluster has no timeline".to_owned();
    while Instant::now() < until {
        eventually(PAUSE, faults, || false).await;
        let time = Timestamp((clock::now().0 - age_ms) / interval_ms * interval_ms);
        let timeline = nodes.borrow().iter().filter_map(Node::probe).find_map(|it| Timeline::of(&it.image()));
        let Some(timeline) = timeline.filter(|_| time >= began) else { continue };
        let backup = milena_backup::Backup { bucket: tier.snapshot().objects(), timeline };
        match backup.point_at(time).await {
            Ok(_) => return Ok(Some(time)),
            Err(error) => reason = error.to_string(),
        }
    }
    let problems = checks::describe_problems(&nodes.borrow());
    Err(format!("the backup has no recent point although the faults have ended: {reason}; {problems}"))
}
