//! Tells the active controller where this broker's logs end while their partitions have no leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use milena_core::controller::ReportLogEndsRequest;
use milena_protocol::{LeaderEpoch, TopicId};
use tokio::time::{Instant, sleep};

use super::waiting::Reminder;
use crate::broker::Broker;

/// The pause between two reports. It grows with the time that a report takes.
const INTERVAL: Duration = Duration::from_millis(500);
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// Never completes.
pub(super) async fn report(broker: Arc<Broker>) {
    let (controller, mut reminder) = (broker.controller.with_separate_connection(), Reminder::default());
    let mut kept = BTreeSet::new();
    loop {
        broker.quorum.committed_where(|image| image.partition_counts().leaderless > 0).await;
        let (begun, (logs, awaited)) =
            (Instant::now(), broker.partitions.log_ends(&std::mem::take(&mut kept)));
        if reminder.is_due(!awaited.is_empty()) {
            tracing::warn!(
                brokers = ?Vec::from_iter(awaited.iter().map(|it| it.0)),
                "partitions have no leader, because this broker's logs may be old or incomplete and the other brokers may have \
                 more records; start them; to elect the longest available log instead, run: kafka-leader-election --election-type \
                 unclean --all-topic-partitions"
            );
        }
        if !logs.is_empty() {
            let request = ReportLogEndsRequest {
                broker_id: broker.node_id.0,
                broker_epoch: broker.lifecycle.epoch(),
                logs,
            };
            // The next report replaces a failed one.
            let response = controller.send_within(&request, SEND_TIMEOUT).await.unwrap_or_default();
            kept.extend(
                response
                    .kept
                    .iter()
                    .map(|it| (TopicId(it.topic_id), it.partition, LeaderEpoch(it.leader_epoch))),
            );
        }
        sleep(INTERVAL + begun.elapsed().min(SEND_TIMEOUT)).await;
    }
}
