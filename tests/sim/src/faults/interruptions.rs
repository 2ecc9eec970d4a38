//! Faults of processes, the network and the bucket, which lose no data. The caller handles the processes that exit by themselves.

use std::cmp::Reverse;

use milena_bucket::Faults as BucketFaults;
use tokio::time::Instant;

use super::{Faults, Undo};

impl Faults {
    /// Ends the faults that are due. About one call in ten begins a new one.
    pub(crate) async fn interrupt(&mut self) {
        while self.undo.peek().is_some_and(|Reverse((due, _))| *due <= Instant::now()) {
            self.heal_one().await;
        }
        let at = self.random.below(self.count() as u64) as usize;
        match self.random.below(60) {
            0 | 1 => self.crash_briefly(at).await,
            2 if self.node(at, |node| node.is_up) => self.stop(at),
            3 => self.cut(at, false),
            4 => self.isolate(at),
            5 => self.reset(at),
            6 => {
                self.set_bucket_faults(BucketFaults { error_percent: 50, delay_ms_max: 300, late_percent: 0 })
            }
            _ => {}
        }
    }

    /// Other replicas must have all records of this node.
    pub(crate) async fn cycle_power(&mut self, at: usize) {
        let survival = self.survival();
        self.power_off(at, survival).await;
        self.end_one(Undo::Start(at)).await;
    }

    fn set_bucket_faults(&self, faults: BucketFaults) {
        self.node(0, |node| node.shape.tier.iter().for_each(|tier| tier.bucket.set_faults(faults)));
    }

    pub(crate) async fn end_interruptions(&mut self) {
        self.set_bucket_faults(BucketFaults::default());
        while !self.undo.is_empty() {
            self.heal_one().await;
        }
    }
}
