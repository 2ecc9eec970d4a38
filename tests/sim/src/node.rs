//! One node: a host, its disk, and the broker process on it.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use milena_broker::{Config, inspect};
use milena_storage::disk::Volume;
use milena_storage::{Disk, MemDisk, Survival};
use milena_world::{HostId, State, task};
use tokio_util::sync::CancellationToken;

use crate::disk::{DATA, Forgetful};
use crate::shape::{Shape, name};

/// How a process came to its end by itself.
type Ended = Arc<Mutex<Option<Result<(), String>>>>;

/// One node of the cluster.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: usize,
    pub(crate) host: HostId,
    pub(crate) disk: MemDisk,
    pub(crate) shape: Shape,
    /// What a disk held that is not mounted, or that comes back as it was then.
    pub(crate) kept: Option<(&'static str, Volume)>,
    stop: CancellationToken,
    ended: Ended,
    /// It has a process.
    pub(crate) is_up: bool,
    /// It was told to stop.
    pub(crate) is_leaving: bool,
    /// Its disk has refused something since its process began.
    pub(crate) had_errors: bool,
    /// Counts its processes.
    pub(crate) process: u64,
}

impl Node {
    pub(crate) fn new(id: usize, shape: Shape) -> Self {
        Self {
            id,
            host: milena_world::add_host(&name(id)),
            disk: MemDisk::new(),
            shape,
            kept: None,
            stop: CancellationToken::new(),
            ended: Ended::default(),
            is_up: false,
            is_leaving: false,
            had_errors: false,
            process: 0,
        }
    }

    /// Starts a process on the disk as it is.
    pub(crate) fn start(&mut self) {
        self.process += 1;
        let keys = self.shape.keys(self.id, self.process);
        let config = Config::load(None, &keys, std::iter::empty()).expect("the configuration is valid");
        let (stop, ended) = (CancellationToken::new(), Ended::default());
        (self.stop, self.ended) = (stop.clone(), ended.clone());
        (self.is_up, self.is_leaving, self.had_errors) = (true, false, false);
        let disk: Arc<dyn Disk> = match self.shape.forgets_votes {
            true => Arc::new(Forgetful(self.disk.clone())),
            false => Arc::new(self.disk.clone()),
        };
        let run = async move {
            let end =
                milena_broker::run(config, disk, None, Duration::ZERO, async || stop.cancelled().await).await;
            let end = end.map_err(|error| format!("{error:#}"));
            *ended.lock().unwrap_or_else(PoisonError::into_inner) = Some(end);
        };
        task::spawn_on(self.host, OneThread(Box::pin(run)));
    }

    /// Asks the process to end in order.
    pub(crate) fn leave(&mut self) {
        self.is_leaving = true;
        self.stop.cancel();
    }

    /// How the process ended, if it did so by itself.
    pub(crate) fn ended(&self) -> Option<Result<(), String>> {
        self.ended.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// It ended by itself, and nobody has asked how yet.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Ends the process; the machine stays, with all that was written.
    pub(crate) async fn kill(&mut self) {
        milena_world::kill(self.host).await;
        self.is_up = false;
        // What tasks of the former process still hold is not this disk.
        self.disk = self.disk.crash(Survival::All);
    }

    /// Takes the power; of what was not synced, `survival` is left.
    pub(crate) async fn power_off(&mut self, survival: Survival) {
        let disk = self.disk.crash(survival);
        milena_world::power_off(self.host).await;
        self.is_up = false;
        self.disk = disk;
        // A voter cannot tell a snapshot of an earlier boot from a loss of power: docs/identity.md.
        self.kept = self.kept.take().map(|(at, kept)| (at, if at == DATA { kept.copied() } else { kept }));
    }

    pub(crate) fn is_stopped(&self) -> bool {
        milena_world::state(self.host) == State::Stopped
    }

    pub(crate) fn sight(&self) -> Option<inspect::Sight> {
        inspect::broker(self.host).filter(|_| self.is_up)
    }
}

/// A future that never leaves its thread, as nothing here does.
pub(crate) struct OneThread(pub(crate) Pin<Box<dyn Future<Output = ()>>>);

#[expect(unsafe_code, reason = "a world has one thread")]
// SAFETY: the runtime of a world has no other thread to send it to.
unsafe impl Send for OneThread {}

impl Future for OneThread {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().poll(context)
    }
}
