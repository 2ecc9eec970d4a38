//! Faults of processes and of the network, which lose no data. The caller handles the processes that exit by themselves.

use std::cmp::Reverse;

use tokio::time::Instant;

use super::Faults;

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
            _ => {}
        }
    }

    pub(crate) async fn end_interruptions(&mut self) {
        while !self.undo.is_empty() {
            self.heal_one().await;
        }
    }
}
