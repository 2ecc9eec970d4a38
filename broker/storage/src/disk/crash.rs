//! Crash testing: simulates a process crash and a machine crash at every disk change that a scenario makes.
//!
//! The scenario must make the same changes each time it runs: one thread, no clock, no randomness.

use super::{MemDisk, Survival};

/// The number of random subsets of the unsynced writes to test at each crash point.
const RANDOM_CRASHES_PER_STEP: u64 = 4;

/// The state of the disk after a crash.
#[derive(Debug)]
pub struct Crash {
    /// The number of changes made before the crash.
    pub step: u64,
    /// Which of the unsynced changes survived.
    pub survival: Survival,
    /// The disk.
    pub disk: MemDisk,
}

impl Crash {
    /// Returns whether only the process crashed, so that all writes survived.
    pub fn is_process_crash(&self) -> bool {
        self.survival == Survival::All
    }
}

/// Crashes `scenario` at every change that it makes to its disk. Returns the number of crashes tested.
///
/// The scenario first runs once on a disk from `prepare`, to count its changes. It then runs once per change, on a disk that
/// fails from that change on. Each run returns a description of the data that must survive the crash. `check` is called with that
/// description for each tested disk state after the crash.
pub fn crash_everywhere<P>(
    prepare: impl Fn() -> MemDisk,
    scenario: impl Fn(&MemDisk) -> P,
    check: impl Fn(&Crash, &P),
) -> usize {
    let disk = prepare();
    let before = disk.changes();
    scenario(&disk);
    let steps = disk.changes() - before;
    let mut crashes = 0;
    for step in 0..=steps {
        let disk = prepare();
        disk.fail_after(step);
        let guarantees = scenario(&disk);
        let random_subsets =
            (0..RANDOM_CRASHES_PER_STEP).map(|seed| Survival::Some(step * RANDOM_CRASHES_PER_STEP + seed));
        for survival in [Survival::All, Survival::None].into_iter().chain(random_subsets) {
            check(&Crash { step, survival, disk: disk.crash(survival) }, &guarantees);
            crashes += 1;
        }
    }
    crashes
}
