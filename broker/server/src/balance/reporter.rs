//! Sends this broker's sizes, free space and traffic to the active controller.

use std::sync::atomic::Ordering;
use std::time::Duration;

use milena_client::ClientError;
use milena_core::balance::messages::{ReplicaLoad, ReportLoadRequest};
use milena_core::balance::{INTERNAL_FACTORS, OtherFiles, report_interval_ms};
use milena_core::clamp;
use tokio::time::{Instant, timeout};

use super::{Balance, since};
use crate::config::Config;
use crate::membership::lifecycle::Lifecycle;
use crate::metrics::UnreportedBytes;
use crate::object_storage::RemoteStorage;
use crate::quorum::QuorumHandle;
use crate::replica::registry::Partitions;
use crate::rpc::controller_channel::ControllerChannel;
use crate::runtime::turn::Turn;

/// A report that takes longer is replaced by a newer one.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Reporter<'a> {
    pub(crate) config: &'a Config,
    pub(crate) quorum: &'a QuorumHandle,
    pub(crate) controller: ControllerChannel,
    pub(crate) lifecycle: &'a Lifecycle,
    pub(crate) partitions: &'a Partitions,
    pub(crate) remote: Option<&'a RemoteStorage>,
    pub(crate) balance: &'a Balance,
}

impl Reporter<'_> {
    /// Never completes.
    pub(crate) async fn run(self) {
        let (mut leader, mut measured_at) = (self.quorum.leader(), Instant::now());
        let (start, mut other_files) = (measured_at, OtherFiles::default());
        loop {
            leader.mark_unchanged();
            let mut report =
                self.measure(std::mem::replace(&mut measured_at, Instant::now()).elapsed()).await;
            other_files.complete(since(start), &mut report);
            let result = self.controller.send_within(&report, SEND_TIMEOUT).await;
            let is_unsupported = matches!(result, Err(ClientError::Version { .. }));
            self.balance.is_unsupported.store(is_unsupported, Ordering::Relaxed);
            let is_urgent = result.map_or(!is_unsupported, |response| response.is_busy);
            let interval = clamp::millis(report_interval_ms(report.replicas.len(), is_urgent));
            // A new controller has no load, so it gets a report at once.
            if let Ok(Err(_)) = timeout(interval, leader.changed()).await {
                return std::future::pending().await;
            }
        }
    }

    async fn measure(&self, elapsed: Duration) -> ReportLoadRequest {
        let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        let (seconds, mut turn, mut replicas) = (elapsed.as_secs_f64().max(1.0), Turn::default(), Vec::new());
        for partition in self.partitions.all() {
            turn.step().await;
            let [produced, consumed] =
                UnreportedBytes::of(&partition).take().map(|bytes| (bytes as f64 / seconds) as i64);
            let (topic_id, size_bytes) = (partition.topic_id().0, signed(partition.size_bytes()));
            if size_bytes > 0 || consumed > 0 || produced > 0 {
                replicas.push(ReplicaLoad {
                    topic_id,
                    partition: partition.index(),
                    size_bytes,
                    skipped_bytes: self.remote.map_or(0, |it| signed(it.skipped_bytes(&partition))),
                    produced,
                    consumed,
                });
            }
        }
        let space = self.partitions.space().await;
        ReportLoadRequest {
            broker_id: self.config.node_id.0,
            broker_epoch: self.lifecycle.epoch(),
            total_bytes: space.map_or(-1, |it| signed(it.total_bytes)),
            usable_bytes: space.map_or(-1, |it| signed(it.usable_bytes)),
            other_bytes: 0,
            internal_factors: INTERNAL_FACTORS
                .iter()
                .map(|(_, key)| self.config.properties.int(key))
                .collect(),
            replicas,
        }
    }
}
