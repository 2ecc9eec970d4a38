//! One node: a host, its disk, and the broker process on it.

use std::cell::RefCell;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use milena_broker::{Config, inspect};
use milena_sim_runtime::{HostId, Random, State, task};
use milena_storage::disk::Volume;
use milena_storage::{Disk, MemDisk, Survival};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::counters::count;
use crate::disk::{DATA, FaultyDisk, Injector, damage_record};
use crate::shape::Shape;
use crate::{blocking, disk_waits};

/// The result of a process that exited without being killed.
type ExitResult = Arc<Mutex<Option<Result<(), String>>>>;

/// The progress of damage to one of a node's logs.
#[derive(Debug, Default)]
pub(crate) enum LogDamage {
    #[default]
    None,
    /// The log of this topic will be damaged before the next start.
    Planned { topic: String, seed: u64 },
    /// The log may be damaged until a check finds it intact. Readers and the scrubber have time to find the damage first.
    Inflicted { topic: String, next_poll: Instant, checking_process: Option<u64> },
}

impl LogDamage {
    pub(crate) fn inflicted(topic: &str) -> Self {
        Self::Inflicted {
            topic: topic.to_owned(),
            next_poll: Instant::now() + Duration::from_secs(2),
            checking_process: None,
        }
    }
}

/// One node of the cluster.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: usize,
    pub(crate) host: HostId,
    pub(crate) disk: MemDisk,
    pub(crate) injector: Injector,
    pub(crate) damage: RefCell<LogDamage>,
    pub(crate) shape: Shape,
    /// The saved content of a volume that is unmounted, or that will be restored to this earlier state.
    pub(crate) saved_volume: Option<(&'static str, Volume)>,
    stop: CancellationToken,
    ended: ExitResult,
    /// True if a broker process is running.
    pub(crate) is_up: bool,
    /// True if a clean shutdown was requested.
    pub(crate) is_stopping: bool,
    /// The number of processes that have been started on this node.
    pub(crate) process: u64,
}

impl Node {
    pub(crate) fn new(id: usize, shape: Shape, injector: Injector) -> Self {
        Self {
            id,
            host: milena_sim_runtime::add_host(&shape.host_name(id)),
            disk: MemDisk::new(),
            injector,
            damage: RefCell::default(),
            shape,
            saved_volume: None,
            stop: CancellationToken::new(),
            ended: ExitResult::default(),
            is_up: false,
            is_stopping: false,
            process: 0,
        }
    }

    /// Starts a broker process on the current content of the disk.
    pub(crate) fn start(&mut self) {
        self.process += 1;
        let keys = self.shape.keys(self.id, self.process);
        let mut config = Config::load(None, &keys, std::iter::empty()).expect("the configuration is valid");
        if let Some(tier) = &self.shape.tier {
            config.set_bucket(Arc::new(tier.clone()));
            config.set_opener(tier.opener());
        }
        if self.shape.backup().is_some() {
            milena_sim_runtime::start_process_clock(self.host);
        }
        // After the loss of a disk, a node formats itself at the highest level and must adopt the level of its cluster.
        if self.process == 1
            && let Some(levels) = self.shape.feature_levels()
        {
            let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
            inspect::format(&config, &disk, &levels).expect("the disk is empty and has no faults");
        }
        let (stop, ended) = (CancellationToken::new(), ExitResult::default());
        (self.stop, self.ended) = (stop.clone(), ended.clone());
        (self.is_up, self.is_stopping) = (true, false);
        let damage = self.damage.get_mut();
        if let LogDamage::Planned { topic, seed } = damage {
            let inflicted = damage_record(&self.disk, topic, &mut Random::new(*seed));
            tracing::info!(node = self.id, topic, "simulation: log is damaged");
            *damage = inflicted.map_or(LogDamage::None, |()| LogDamage::inflicted(topic));
        }
        self.injector.process_started();
        let (injector, flaw) = (self.injector.clone(), self.shape.flaw);
        let volume_bytes = self.shape.volume_bytes(self.id);
        let disk = Arc::new(FaultyDisk { disk: self.disk.clone(), injector, flaw, volume_bytes });
        let run = async move {
            let end =
                milena_broker::run(config, disk, None, Duration::ZERO, async || stop.cancelled().await).await;
            let end = end.map_err(|error| format!("{error:#}"));
            *ended.lock().unwrap_or_else(PoisonError::into_inner) = Some(end);
        };
        task::spawn_on(self.host, OneThread(Box::pin(run)));
    }

    /// Checks a damaged log until it is intact.
    pub(crate) fn follow_damage(&self, probe: &inspect::BrokerProbe) {
        let mut state = self.damage.borrow_mut();
        let LogDamage::Inflicted { topic, next_poll, checking_process } = &mut *state else { return };
        if Instant::now() < *next_poll || !probe.is_ready() {
            return;
        }
        *next_poll = Instant::now() + Duration::from_millis(200);
        let status = probe.check_logs(topic, checking_process.replace(self.process) != Some(self.process));
        if status.pending_logs == 0 && status.damaged.is_empty() && status.unavailable.is_empty() {
            count("damaged logs repaired", u64::from(!status.repaired.is_empty()));
            *state = LogDamage::None;
        } else if status.pending_logs == 0 {
            *checking_process = None;
        }
    }

    /// Returns true if the node may lack records although the metadata lists its replicas as in sync.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.injector.is_in_doubt() || !matches!(*self.damage.borrow(), LogDamage::None)
    }

    pub(crate) fn has_damaged(&self, name: &str) -> bool {
        matches!(&*self.damage.borrow(), LogDamage::Inflicted { topic, .. } if topic == name)
    }

    /// Requests a clean shutdown.
    pub(crate) fn request_shutdown(&mut self) {
        self.is_stopping = true;
        self.stop.cancel();
    }

    /// Takes the result of the process, if it exited without being killed.
    pub(crate) fn ended(&self) -> Option<Result<(), String>> {
        self.ended.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Returns true if the process has exited and its result has not been taken yet.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Kills the process. The machine keeps running, so all written data survives.
    pub(crate) async fn kill(&mut self) {
        tracing::info!(node = self.id, "simulation: process ends");
        self.detach_disk(Survival::All);
        milena_sim_runtime::kill(self.host).await;
    }

    /// Replaces the disk with a copy, so that no later call of the ending process reaches it.
    fn detach_disk(&mut self, survival: Survival) {
        self.disk = self.disk.crash(survival);
        self.is_up = false;
        inspect::unregister(self.host);
        self.injector.process_ended();
        disk_waits::set_serving(self.host, false);
        blocking::finish(self.host);
    }

    /// Simulates a power loss. `survival` decides which unsynced data remains.
    pub(crate) async fn power_off(&mut self, survival: Survival) {
        tracing::info!(node = self.id, ?survival, "simulation: power loss");
        self.detach_disk(survival);
        milena_sim_runtime::power_off(self.host).await;
        // A voter cannot distinguish a snapshot of an earlier boot from a power loss. See docs/operations/recover-a-node.md.
        self.saved_volume =
            self.saved_volume.take().map(|(at, saved)| (at, if at == DATA { saved.copied() } else { saved }));
    }

    pub(crate) fn is_stopped(&self) -> bool {
        milena_sim_runtime::state(self.host) == State::Stopped
    }

    pub(crate) fn probe(&self) -> Option<inspect::BrokerProbe> {
        inspect::broker(self.host).filter(|_| self.is_up)
    }
}

/// Makes a future `Send`. This is sound because the simulation runs on a single thread.
pub(crate) struct OneThread(pub(crate) Pin<Box<dyn Future<Output = ()>>>);

#[expect(unsafe_code, reason = "the simulation is single-threaded")]
// SAFETY: the simulation's runtime has no other thread that the future could be sent to.
unsafe impl Send for OneThread {}

impl Future for OneThread {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().poll(context)
    }
}
