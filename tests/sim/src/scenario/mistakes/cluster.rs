//! The administrator's cluster, and a supervisor that restarts each process that exits.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use milena_broker::Config;
use milena_broker::recover_tool::{Step, StoppedNode};
use milena_core::metadata::MetadataImage;
use milena_sim_runtime::{HostId, Random, task};
use milena_storage::disk::Volume;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::clients::{self, TIERED_LANE, TOPICS};
use super::keys::{self, Keys};
use super::records::Records;
use crate::Flaw;
use crate::clients::Client;
use crate::counters::clear_warnings;
use crate::disk::{DATA, SECOND, Value};
use crate::faults::Faults;
use crate::features::{Feature, Switches};
use crate::history::History;
use crate::node::{Node, OneThread};
use crate::scenario::{FEATURES, Nodes, create_nodes};
use crate::shape::Shape;
use crate::storage::{BackgroundWork, Model, Tier, Workload};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RESTART_DELAY: Duration = Duration::from_secs(2);
/// A process that has not exited this long after the request for a shutdown is killed.
const SHUTDOWN_MS_MAX: u64 = 10_000;
const CALL_MS_MAX: u64 = 45_000;
/// The number of the first record in a second cluster.
const SECOND_NUMBERS: u32 = 1_000_000;

pub(super) struct Cluster {
    pub(super) nodes: Nodes,
    pub(super) client: Client,
    pub(super) records: Rc<RefCell<Records>>,
    /// The cluster's layout, and all that the administrator has done. `|` separates the rounds.
    pub(super) steps: String,
    /// The last error with which each node has exited.
    pub(super) exits: BTreeMap<usize, String>,
    /// The copies that were put back in this round, by node and directory.
    pub(super) restored: BTreeMap<(usize, &'static str), Volume>,
    restarts: BTreeMap<usize, Instant>,
    client_host: HostId,
    workload: Workload,
    faults: Faults,
}

impl Cluster {
    /// Creates the nodes of `seed` without starting them.
    pub(super) fn plan(
        seed: u64,
        flaw: Option<Flaw>,
        switches: &Switches,
        history: &History,
        has_old_copies: bool,
    ) -> Self {
        let mut random = Random::new(seed ^ FEATURES);
        let features = [Feature::Tiering, Feature::Backup].into_iter();
        let features = features.filter(|it| switches.decide(*it, random.one_in(2))).collect();
        let mut shape = Shape::small(flaw, features, &mut random);
        while has_old_copies && shape.nodes < 3 {
            shape = Shape::small(flaw, features, &mut random);
        }
        let tiered = features.has(Feature::Tiering).then(|| TOPICS[TIERED_LANE as usize].to_owned());
        shape.tier = Tier::new(tiered, features, &mut random);
        if let Some(Tier { backup: Some(backup), keys, .. }) = &mut shape.tier {
            backup.skew_ms_max = 0;
            if random.one_in(2) {
                keys.remove("backup.retention.ms");
            }
        }
        let (model, background) = (Model::new(history.clone()), BackgroundWork::default());
        Self::new(&shape, seed, Workload { features, topics: Vec::new(), model, background }, history)
    }

    /// Creates a cluster with the same configuration on other hosts, and starts its producers.
    pub(super) fn second(&self, has_same_id: bool) -> Self {
        let shape = self.shape().second(has_same_id);
        let second = Self::new(&shape, !self.client.seed, self.workload.clone(), &self.client.history);
        second.start_producers(SECOND_NUMBERS);
        second
    }

    fn new(shape: &Shape, seed: u64, workload: Workload, history: &History) -> Self {
        let (nodes, stop) = (create_nodes(shape, seed, &workload), CancellationToken::new());
        let Shape { nodes: count, voters, controllers, .. } = shape;
        let features = workload.features.names();
        let acks = if shape.flaw == Some(Flaw::Acks) { 1 } else { -1 };
        Self {
            client: Client { bootstrap: shape.bootstrap(), history: history.clone(), stop, seed, acks },
            records: Rc::default(),
            steps: format!("{count} nodes, {controllers} controllers, {voters} initial voters, [{features}]"),
            exits: BTreeMap::new(),
            restored: BTreeMap::new(),
            restarts: BTreeMap::new(),
            client_host: milena_sim_runtime::add_host(&shape.host_name(0)),
            faults: Faults::new(Random::new(seed), nodes.clone(), history.clone(), workload.clone(), false),
            nodes,
            workload,
        }
    }

    /// Starts one producer for each topic. Their first records have this `number`.
    pub(super) fn start_producers(&self, number: u32) {
        for lane in self.lanes() {
            let producer =
                clients::produce(self.client.clone(), Value { lane, number }, self.records.clone());
            task::spawn_on(self.client_host, OneThread(Box::pin(producer)));
        }
    }

    pub(super) fn start_writer(&self, keys: Rc<Keys>) {
        task::spawn_on(self.client_host, OneThread(Box::pin(keys::write(self.client.clone(), keys))));
    }

    /// Runs `milena recover` on a stopped node.
    pub(super) fn recover(&self, id: usize, action: impl Fn(&StoppedNode) -> anyhow::Result<Vec<Step<'_>>>) {
        let node = self.node(id);
        let config = Config::load(None, &node.shape.keys(id, node.process), std::iter::empty())
            .expect("the configuration is valid");
        let stopped = StoppedNode::on(config, Arc::new(node.disk.clone()));
        stopped.and_then(|it| it.perform(action(&it)?)).expect("the disk has no faults");
    }

    /// The manual asks for this after the snapshot of a voter was mounted, because no file shows it.
    pub(super) fn declare_snapshot(&self, id: usize, dir: &str) {
        if dir == DATA && id <= self.shape().controllers {
            self.recover(id, StoppedNode::declare_restored);
        }
    }

    pub(super) fn lanes(&self) -> RangeInclusive<u32> {
        0..=if self.workload.features.has(Feature::Tiering) { TIERED_LANE } else { 0 }
    }

    pub(super) fn ids(&self) -> Vec<usize> {
        self.nodes.borrow().iter().map(|node| node.id).collect()
    }

    pub(super) fn node(&self, id: usize) -> RefMut<'_, Node> {
        RefMut::map(self.nodes.borrow_mut(), |nodes| &mut nodes[id - 1])
    }

    pub(super) fn shape(&self) -> Shape {
        self.node(1).shape.clone()
    }

    pub(super) fn backup_tier(&self) -> Option<Tier> {
        self.shape().tier.filter(|tier| tier.backup.is_some())
    }

    /// Empties directories of stopped nodes.
    pub(super) fn wipe(&self, ids: &[usize], dirs: &[&str]) {
        for id in ids {
            dirs.iter().for_each(|dir| self.node(*id).disk.mount(Path::new(dir), None));
        }
    }

    /// Returns the log directories of each node.
    pub(super) fn dirs(&self) -> &'static [&'static str] {
        if self.shape().has_second_disk { &[DATA, SECOND] } else { &[DATA] }
    }

    /// Returns the metadata of an active controller.
    pub(super) fn image(&self) -> Option<Arc<MetadataImage>> {
        self.nodes
            .borrow()
            .iter()
            .filter_map(Node::probe)
            .find(|it| it.quorum().is_local)
            .map(|it| it.image())
    }

    /// Changes the settings of object storage for the next start of each node.
    pub(super) fn configure(&self, change: impl Fn(&mut Tier)) {
        self.nodes.borrow_mut().iter_mut().filter_map(|node| node.shape.tier.as_mut()).for_each(change);
    }

    pub(super) fn record_step(&mut self, step: &str) {
        tracing::info!("simulation: {step}");
        self.steps += &format!(" {step};");
    }

    /// Starts those nodes of `ids` that are not running.
    pub(super) fn start(&mut self, ids: &[usize]) {
        for &id in ids {
            self.restarts.remove(&id);
            if !self.node(id).is_up {
                self.node(id).start();
            }
        }
    }

    /// Shuts the nodes down at the same time, or kills them. They stay down.
    pub(super) async fn stop(&mut self, ids: &[usize], is_clean: bool) {
        self.restarts.retain(|id, _| !ids.contains(id));
        if is_clean {
            ids.iter().for_each(|id| self.node(*id).request_shutdown());
            self.wait_for(SHUTDOWN_MS_MAX, |it| ids.iter().all(|id| !it.node(*id).is_up)).await;
        }
        for id in ids {
            self.faults.kill(id - 1).await;
            clear_warnings(self.node(*id).host);
        }
    }

    /// Restarts a node after a power loss.
    pub(super) async fn cycle_power(&mut self, id: usize) {
        self.record_step(&format!("power loss of {id}"));
        self.faults.cycle_power(id - 1).await;
    }

    /// Injects faults that lose no data for `length_ms`, and ends them.
    pub(super) async fn disturb(&mut self, length_ms: u64) {
        let until = Instant::now() + Duration::from_millis(length_ms);
        while Instant::now() < until {
            self.faults.interrupt().await;
            self.supervise().await;
        }
        self.faults.end_interruptions().await;
    }

    pub(super) async fn wait(&mut self, length_ms: u64) {
        self.wait_for(length_ms, |_| false).await;
    }

    /// Returns true if the condition became true within `limit_ms`.
    pub(super) async fn wait_for(&mut self, limit_ms: u64, condition: impl Fn(&Self) -> bool) -> bool {
        let until = Instant::now() + Duration::from_millis(limit_ms);
        while !condition(self) {
            if Instant::now() >= until {
                return false;
            }
            self.supervise().await;
        }
        true
    }

    /// Runs `call` on the host of the clients. Returns `None` if it does not end in time.
    pub(super) async fn call<T: Send + 'static>(
        &mut self,
        call: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let running = task::spawn_on(self.client_host, call);
        self.wait_for(CALL_MS_MAX, |_| running.is_finished()).await;
        running.abort();
        running.await.ok()
    }

    async fn supervise(&mut self) {
        sleep(POLL_INTERVAL).await;
        for id in self.ids() {
            if self.restarts.get(&id).is_some_and(|due| *due <= Instant::now()) {
                self.start(&[id]);
            }
            let Some(result) = self.node(id).ended() else { continue };
            tracing::info!(node = id, ?result, "simulation: process has exited");
            self.faults.kill(id - 1).await;
            if !self.node(id).is_stopping {
                self.exits.insert(id, result.err().unwrap_or_default());
                self.restarts.insert(id, Instant::now() + RESTART_DELAY);
            }
        }
    }
}
