//! Derives the status of a directory from its running disk calls.
//!
//! | change | trigger |
//! |---|---|
//! | becomes slow | a call has lasted a fifth of the timeout |
//! | stalls | a call has lasted the timeout |
//! | the stall ends | the directory is no longer slow |
//! | becomes stable | the directory has not stalled for the backoff, which starts at the timeout and doubles with each stall |
//!
//! The sync or removal of a large file can exceed the timeout on a healthy disk. While such a call runs, the monitor writes and
//! syncs a small file. The call's age counts only from the last of these probes that returned.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use milena_storage::{Disk, Open};
use tokio::task::JoinHandle;

use super::{DirIo, DirStatus};
use crate::runtime::task;

/// `log.dir.stall.timeout.ms` in ticks.
pub(super) const STALL_TICKS: usize = 20;
const SLOW_TICKS: usize = STALL_TICKS / 5;
/// The age of a sync or removal at which probes start.
const PROBE_TICKS: usize = SLOW_TICKS / 2;
const BACKOFF_TICKS_MAX: usize = 64 * STALL_TICKS;
/// The backoff is reset after this time without a stall.
const RESET_TICKS: usize = 2 * BACKOFF_TICKS_MAX;
const _: () = assert!(STALL_TICKS < super::calls::SLOTS);

pub(crate) const PROBE_FILE: &str = ".milena_probe";

pub(super) async fn run(dir: Arc<DirIo>, disk: Arc<dyn Disk>, timeout: Duration) {
    let (mut detector, mut since_probe) = (Detector::default(), 0_usize);
    let mut probing: Option<JoinHandle<_>> = None;
    let tick = timeout / u32::try_from(STALL_TICKS).expect("the constant is small");
    loop {
        tokio::time::sleep(tick).await;
        dir.writers.grow_if_late();
        // A probe that fails also shows that the disk responds.
        let has_responded = probing.take_if(|probe| probe.is_finished()).is_some();
        since_probe = if has_responded { 0 } else { since_probe.saturating_add(1) };
        let bulk_age = dir.bulk_calls.tick();
        if bulk_age >= PROBE_TICKS && probing.is_none() {
            let (disk, path) = (disk.clone(), dir.path.join(PROBE_FILE));
            probing = Some(task::spawn_blocking(move || probe(&*disk, &path)));
        }
        let status = detector.on_tick(dir.with_dependencies(dir.calls.tick().max(bulk_age.min(since_probe))));
        let path = dir.path.display();
        match (dir.is_stalled(), status.is_stalled) {
            (false, true) => {
                tracing::error!(%path, ?timeout, "log directory is stalled: a disk call has not returned")
            }
            (true, false) => tracing::info!(%path, "stalled log directory responds again"),
            _ => {}
        }
        dir.set_status(status);
    }
}

/// The file is overwritten in place, so that its sync does not wait for the file system's journal.
fn probe(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let file = disk.open(path, Open::Create)?;
    file.write_all_at(&[b"\n"], 0)?;
    file.sync()
}

#[derive(Default)]
pub(super) struct Detector {
    is_stalled: bool,
    ticks_since_stall: usize,
    backoff_ticks: usize,
}

impl Detector {
    /// `age` is the age of the oldest running call, in ticks.
    pub(super) fn on_tick(&mut self, age: usize) -> DirStatus {
        let is_slow = age >= SLOW_TICKS;
        let is_stalled = age >= STALL_TICKS || self.is_stalled && is_slow;
        if is_stalled && !self.is_stalled {
            let before = if self.ticks_since_stall < RESET_TICKS { self.backoff_ticks } else { 0 };
            self.backoff_ticks = (2 * before).clamp(STALL_TICKS, BACKOFF_TICKS_MAX);
        }
        self.is_stalled = is_stalled;
        self.ticks_since_stall = if is_stalled { 0 } else { self.ticks_since_stall.saturating_add(1) };
        DirStatus { is_slow, is_stalled, is_unstable: self.ticks_since_stall < self.backoff_ticks }
    }
}
