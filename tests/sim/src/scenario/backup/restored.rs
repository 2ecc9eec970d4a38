//! A cluster that starts from a backup, with faults from its first moment and with its own clients. In some runs it loses all
//! disks too, during its import or afterwards, and another cluster starts from the same bucket.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use milena_backup::Backup;
use milena_core::metadata::MetadataImage;
use milena_core::remote::{Timeline, is_importing};
use milena_protocol::Timestamp;
use milena_sim_runtime::{HostId, Random, task};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::clients::Auditor;
use super::{await_point, pin_owner};
use crate::checks::{self, Checks};
use crate::clients::Client;
use crate::counters::count;
use crate::faults::Faults;
use crate::features::{Feature, occur};
use crate::history::History;
use crate::node::{Node, OneThread};
use crate::scenario::{Nodes, RECOVERY_TIMEOUT, create_nodes, end, eventually};
use crate::shape::Shape;
use crate::storage::{BackgroundWork, Model, Tier, Workload};
use crate::writes::{Source, Writes};
use crate::{clock, counters};

/// The longest phases of faults, in milliseconds. They are short, because only the first seconds differ from other clusters.
const FAULTS_MS_MAX: u64 = 2_500;
const BUCKET_FAULTS_MS_MAX: u64 = 4_000;

/// The state that one restored cluster passes to the next.
pub(super) struct Restore {
    /// The shape of the first cluster.
    pub(super) shape: Shape,
    pub(super) tier: Tier,
    pub(super) workload: Workload,
    pub(super) random: Random,
    /// The earlier clusters.
    pub(super) sources: Vec<Source>,
    /// A point that is known to exist. The next restore must not use an older one.
    pub(super) required: Option<(Timeline, Timestamp)>,
    /// The source of a clone, while it has the simulation's pin.
    pub(super) pinned: Option<Backup>,
}

impl Restore {
    /// Returns the first violation.
    pub(super) async fn run(mut self) -> Result<(), String> {
        let drawn = self.random.below(8);
        let (is_lost_early, is_lost) = (drawn < 2, drawn < 3);
        self.run_cluster("restored", is_lost_early).await?;
        if is_lost {
            count("repeated total losses", 1);
            self.run_cluster("restored-again", false).await?;
        }
        occur(Feature::Backup, "restores verified");
        Ok(())
    }

    async fn run_cluster(&mut self, name: &'static str, is_lost_early: bool) -> Result<(), String> {
        let mut cluster = Cluster::start(self, name);
        let result = cluster.run(self, is_lost_early).await;
        // A violation is often the cause of a later timeout.
        if let Some(violation) = cluster.client.history.violations().into_iter().next().or(result.err()) {
            return Err(format!("{violation} [{}]", cluster.description));
        }
        milena_sim_runtime::kill(cluster.client_host).await;
        cluster.faults.destroy().await;
        let image = cluster.image()?;
        if is_importing(&image) {
            count("total losses during an import", 1);
        }
        let writes = cluster.client.history.writes(|writes| writes.clone()).unwrap_or_default();
        let skew_ms_max = self.tier.backup.map_or(0, |it| it.skew_ms_max.cast_signed());
        self.sources.push(Source { writes, image, skew_ms_max, until: clock::now() });
        // The next cluster restores the clone, not the clone's source.
        self.tier.clone_time = None;
        Ok(())
    }
}

struct Cluster {
    nodes: Nodes,
    faults: Faults,
    client: Client,
    client_host: HostId,
    observed: Rc<RefCell<Checks>>,
    auditor: Rc<Auditor>,
    /// The hosts and the plan, for messages.
    description: String,
}

impl Cluster {
    fn start(restore: &mut Restore, name: &'static str) -> Self {
        let (seed, history) = (restore.random.draw(), History::default());
        let (model, background) = (Model::new(history.clone()), BackgroundWork::default());
        let workload = Workload { model, background, ..restore.workload.clone() };
        restore.tier.begin_restore(seed);
        let shape = restore.shape.restored(name, restore.tier.clone());
        let nodes = create_nodes(&shape, seed, &workload);
        let observed = Rc::<RefCell<Checks>>::default();
        // Restored records are not on the disks, so only clients check the contents.
        let (watched, checks, violations) = (nodes.clone(), observed.clone(), history.clone());
        milena_sim_runtime::on_step(move || {
            if let Ok(nodes) = watched.try_borrow() {
                checks.borrow_mut().step(&nodes, &violations, (&[], &[]));
            }
        });
        let first_host = nodes.borrow()[0].host.0 + 1;
        let description =
            format!("cluster {name}, node 1 is host={first_host}, started {}", clock::format(clock::now()));
        tracing::info!("simulation: {description}");
        nodes.borrow_mut().iter_mut().for_each(Node::start);
        let faults = Faults::new(Random::new(seed), nodes.clone(), history.clone(), workload.clone(), false);
        let client =
            Client { bootstrap: shape.bootstrap(), history, stop: CancellationToken::new(), seed, acks: -1 };
        let auditor = Auditor::new(&client, &workload, &observed);
        let client_host = milena_sim_runtime::add_host(&format!("{name}-clients"));
        Self { nodes, faults, client, client_host, observed, auditor, description }
    }

    async fn run(&mut self, restore: &mut Restore, is_lost_early: bool) -> Result<(), String> {
        let (tier, length) =
            (restore.tier.clone(), Duration::from_millis(restore.random.below(BUCKET_FAULTS_MS_MAX)));
        let bucket_faults = self.spawn(async move { tier.disturb(length).await });
        self.faults.interrupt_start().await;
        self.wait_for_image("the restored metadata", |image| Timeline::of(image).is_some()).await?;
        self.check_plan(restore).await?;
        let running: Vec<_> =
            self.auditor.clients(&restore.shape).into_iter().map(|it| self.spawn(it)).collect();
        self.faults.interrupt_start().await;
        self.faults.run_until_end(Duration::from_millis(restore.random.below(FAULTS_MS_MAX))).await;
        if is_lost_early {
            return Ok(());
        }
        self.faults.heal().await;
        let deletion = self.spawn(self.auditor.clone().delete_extra_topics());
        self.wait_for("the deletion of topics", || deletion.is_finished() && bucket_faults.is_finished())
            .await?;
        self.verify(restore, running).await
    }

    /// Derives the expected contents from the plan that the cluster has committed.
    async fn check_plan(&mut self, restore: &mut Restore) -> Result<(), String> {
        let backup = Backup { bucket: restore.tier.snapshot().objects(), timeline: self.timeline()? };
        let plan = backup.plan().await.map_err(|error| error.to_string())?;
        let plan = plan.ok_or("the cluster has started empty although there is a backup")?;
        let (time, margin_ms) = (plan.point.time, plan.point.margin_ms);
        let source = restore.sources.iter().find(|it| Timeline::of(&it.image).as_ref() == Some(&plan.source));
        let source =
            source.ok_or_else(|| format!("no cluster has used the source timeline {}", plan.source))?;
        self.description += &format!(
            ", source {} until {} with clock errors up to {} ms, point {} with margin {margin_ms} ms",
            plan.source,
            clock::format(source.until),
            source.skew_ms_max,
            clock::format(time)
        );
        tracing::info!(?plan, "simulation: {}", self.description);
        if let Some((timeline, known)) = restore.required.take()
            && (plan.source != timeline || time < known)
        {
            return Err(format!("the restore ignores the point {} of {timeline}", clock::format(known)));
        }
        if restore.tier.clone_time.is_some_and(|limit| time > limit) {
            return Err("the point is after restore.time".to_owned());
        }
        let image = self.image()?;
        if let Some(key) = plan.point.partitions.keys().find(|key| image.topic_by_id(key.topic_id).is_none())
        {
            return Err(format!("the restored metadata lacks {key:?}"));
        }
        let mut writes = Writes::restore(source, &plan)?;
        // The cluster is already running, so retention may have raised log starts before the recording begins.
        for key in plan.point.partitions.keys() {
            writes.log_start_rose(*key, self.observed.borrow().extent(key.topic_id, key.partition).log_start);
        }
        self.client.history.record_writes(writes);
        let Some(pinned) = restore.pinned.take() else { return Ok(()) };
        pinned.unpin(&pin_owner()).await.map_err(|error| error.to_string())
    }

    async fn verify(&mut self, restore: &mut Restore, running: Vec<JoinHandle<()>>) -> Result<(), String> {
        let auditor = self.auditor.clone();
        let written = self.wait_for("a write to each partition", || auditor.unwritten().is_empty()).await;
        written.map_err(|error| format!("{:?}: {error}", auditor.unwritten()))?;
        if !end(&self.nodes, &self.client, running, &mut self.faults).await {
            return Err("the clients do not stop".to_owned());
        }
        let point = await_point(&self.nodes, &mut self.faults).await?;
        restore.required = Some(self.timeline()?).zip(point);
        self.wait_for_image("the end of the import", |image| !is_importing(image)).await?;
        let sources: Vec<_> =
            restore.sources.iter().filter_map(|source| Timeline::of(&source.image)).collect();
        restore.tier.remove_sources(&sources).await.map_err(|error| error.to_string())?;
        let read = self.spawn(auditor.clone().read_all(auditor.topics()));
        self.wait_for("the reads of all replicas", || read.is_finished()).await
    }

    async fn wait_for_image(
        &mut self,
        event: &str,
        condition: impl Fn(&MetadataImage) -> bool,
    ) -> Result<(), String> {
        let observed = self.observed.clone();
        self.wait_for(event, || observed.borrow().newest_image().is_some_and(|image| condition(&image))).await
    }

    /// Ends early after a violation, so that the log ends near its cause.
    async fn wait_for(&mut self, event: &str, condition: impl Fn() -> bool) -> Result<(), String> {
        let history = &self.client.history;
        eventually(RECOVERY_TIMEOUT, &mut self.faults, || condition() || !history.violations().is_empty())
            .await;
        if condition() {
            return Ok(());
        }
        let nodes = self.nodes.borrow();
        let warnings: Vec<_> = nodes.iter().map(|node| counters::last_warning(node.host)).collect();
        let (read, problems) = (self.auditor.problem(), checks::describe_problems(&nodes));
        Err(format!("timed out waiting for {event}; {read}; last warnings: {warnings:?}; {problems}"))
    }

    fn image(&self) -> Result<Arc<MetadataImage>, &'static str> {
        self.observed.borrow().newest_image().ok_or("the cluster has no metadata")
    }

    fn timeline(&self) -> Result<Timeline, &'static str> {
        let image = self.image()?;
        Timeline::of(&image).ok_or("the cluster has no timeline")
    }

    fn spawn(&self, client: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
        task::spawn_on(self.client_host, OneThread(Box::pin(client)))
    }
}
