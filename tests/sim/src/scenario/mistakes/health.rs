//! Waits until the cluster works. An error has the messages that an administrator would see.

use milena_backup::Backup;
use milena_core::remote::Timeline;

use super::clients::{self, TIERED_LANE, TOPICS};
use super::cluster::Cluster;
use crate::counters::{last_warning, recent_warnings};
use crate::{checks, clock};

/// The time limit of each condition. It is longer than the time for which a warning counts as recent.
const RECOVERY_MS_MAX: u64 = 45_000;
const BACKUP_POLL_MS: u64 = 500;

impl Cluster {
    /// Waits until writes, the quorum, tiering and the backup all work.
    pub(super) async fn await_working(&mut self) -> Result<(), String> {
        self.await_writes().await?;
        let voters = clients::await_voters(self.client.clone(), self.shape().controllers);
        self.call(voters).await.ok_or_else(|| self.problem("a controller is not a voter"))?;
        self.await_offload().await?;
        self.await_backup().await?;
        if self.must_abandon_timeline() {
            return Err(self.problem("the backup reports an error"));
        }
        self.await_writes().await
    }

    /// Waits until each topic has acknowledged a new record, and all replicas are in sync.
    pub(super) async fn await_writes(&mut self) -> Result<(), String> {
        self.exits.clear();
        let began = clock::now();
        let works = |it: &Self| {
            let is_written =
                |lane| it.records.borrow().newest(lane).is_some_and(|record| record.sent > began);
            it.lanes().all(is_written) && checks::is_healthy(&it.nodes.borrow())
        };
        if self.wait_for(RECOVERY_MS_MAX, works).await {
            return Ok(());
        }
        tracing::info!("simulation: {}", checks::describe_problems(&self.nodes.borrow()));
        Err(self.problem("the cluster does not accept and replicate writes"))
    }

    /// Waits until the present records of the tiered topic are only in the bucket.
    async fn await_offload(&mut self) -> Result<(), String> {
        let Some(newest) = self.records.borrow().newest(TIERED_LANE) else { return Ok(()) };
        let is_offloaded = |it: &Self| {
            let replicas =
                it.ids().into_iter().filter_map(|id| it.node(id).probe()).flat_map(|it| it.replicas());
            replicas
                .filter(|it| *it.topic == *TOPICS[TIERED_LANE as usize])
                .all(|it| it.local_start.0 > newest.offset)
        };
        let is_done = self.wait_for(RECOVERY_MS_MAX, is_offloaded).await;
        if is_done {
            return Ok(());
        }
        let replicas =
            self.ids().into_iter().filter_map(|id| self.node(id).probe()).flat_map(|it| it.replicas());
        let local = replicas
            .filter(|it| *it.topic == *TOPICS[TIERED_LANE as usize])
            .map(|it| it.local_start.0..it.log_end.0);
        Err(self.problem(&format!(
            "tiering does not continue; the local offsets are {:?}",
            Vec::from_iter(local)
        )))
    }

    /// Waits until the cluster's timeline has a point after the start of this call.
    pub(super) async fn await_backup(&mut self) -> Result<(), String> {
        let Some(tier) = self.backup_tier() else { return Ok(()) };
        let began = clock::now();
        for _ in 0..RECOVERY_MS_MAX / BACKUP_POLL_MS {
            self.wait(BACKUP_POLL_MS).await;
            let Some(timeline) = self.image().and_then(|image| Timeline::of(&image)) else { continue };
            let point = Backup { bucket: tier.snapshot().objects(), timeline }.last_point(None).await;
            if point.ok().flatten().is_some_and(|point| (began..=clock::now()).contains(&point.time)) {
                return Ok(());
            }
        }
        Err(self.problem("the backup does not continue"))
    }

    /// Returns the error of the node's last exit, and then its recent warnings.
    pub(super) fn messages(&self, id: usize) -> impl Iterator<Item = String> {
        let node = self.node(id);
        // A search for a backup can take so long that its previous error is no longer recent.
        let is_waiting = node.probe().is_some_and(|it| !it.is_ready());
        let restore =
            Some(last_warning(node.host)).filter(|it| is_waiting && it.contains("the cluster waits"));
        self.exits.get(&id).cloned().into_iter().chain(recent_warnings(node.host)).chain(restore)
    }

    /// Adds the first message of each node to `summary`.
    pub(super) fn problem(&self, summary: &str) -> String {
        let message = |id| Some(format!("; node {id}: {}", self.messages(id).next()?));
        std::iter::once(summary.to_owned()).chain(self.ids().into_iter().filter_map(message)).collect()
    }
}
