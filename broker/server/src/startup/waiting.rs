//! Logs why a node is not ready, while its start lasts longer than an election.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::broker::Broker;

const FIRST_DELAY: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_secs(20);

/// Decides when a lasting wait is logged.
#[derive(Default)]
pub(super) struct Reminder(Option<Instant>);

impl Reminder {
    pub(super) fn is_due(&mut self, is_waiting: bool) -> bool {
        let now = Instant::now();
        // A time that is long past belongs to an earlier wait.
        let due = self.0.filter(|due| now < *due + FIRST_DELAY).unwrap_or(now + FIRST_DELAY);
        self.0 = is_waiting.then_some(if due <= now { now + INTERVAL } else { due });
        is_waiting && due <= now
    }
}

/// Ends when the node is ready. The quorum logs its own reason for a block.
pub(super) async fn report(broker: &Broker) {
    let mut reminder = Reminder::default();
    while broker.readiness().is_err() {
        let reason = broker.quorum.missing_leader().filter(|_| broker.quorum.blocked_reason().is_none());
        if reminder.is_due(reason.is_some()) {
            tracing::warn!(reason, "this node is not ready");
        }
        sleep(Duration::from_secs(1)).await;
    }
}
