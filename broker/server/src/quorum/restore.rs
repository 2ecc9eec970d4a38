//! Looks for a backup before a new cluster writes its first records.
//!
//! The leader of an empty metadata log keeps its controller inactive until this task has a result. The task does not run on the
//! quorum's thread, so elections and fetches continue. It retries every error of the bucket: only a search that succeeds can
//! show that there is no backup. A loss of leadership cancels the search, and the next leader starts its own.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytestring::ByteString;
use milena_core::metadata::MetadataImage;
use milena_core::remote::{Restoration, Timeline, restored_records};
use milena_protocol::{LeaderEpoch, MetadataRecord};
use tokio::sync::{mpsc, watch};

use super::worker::wall_clock;
use super::{Command, registration};
use crate::archive::{self, Archive};
use crate::config::Config;
use crate::runtime::task;

/// The pause after a failed search doubles between these limits.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(200);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// The state of the task.
pub(super) struct Restorer {
    pub(super) config: Arc<Config>,
    pub(super) cluster_id: ByteString,
    pub(super) mailbox: mpsc::WeakSender<Command>,
    /// The reason why the current search has no result.
    pub(super) error: watch::Sender<Option<String>>,
}

impl Restorer {
    /// Runs until the quorum stops. `requests` has the epoch in which this node waits for a result.
    pub(super) async fn run(self, mut requests: watch::Receiver<Option<LeaderEpoch>>) {
        loop {
            let epoch = *requests.borrow_and_update();
            let changed = tokio::select! {
                biased;
                changed = requests.changed() => changed,
                () = self.serve(epoch) => requests.changed().await,
            };
            self.error.send_replace(None);
            if changed.is_err() {
                return;
            }
        }
    }

    async fn serve(&self, epoch: Option<LeaderEpoch>) {
        let Some(epoch) = epoch else { return };
        let found = self.search().await;
        let built =
            task::spawn_blocking(move || found.map(|(backup, to)| checked_records(&backup, &to)).transpose());
        match built.await.unwrap_or_else(|error| Err(error.into())) {
            Ok(restored) => {
                self.error.send_replace(None);
                // Both calls fail only after the quorum has stopped.
                if let Some(mailbox) = self.mailbox.upgrade() {
                    mailbox.send(Command::Bootstrap { epoch, restored }).await.ok();
                }
            }
            // Another search would find the same metadata, and would leave one more timeline and pin.
            Err(error) => self.report(&error.context("restart with another restore.time or another version")),
        }
    }

    async fn search(&self) -> Option<(MetadataImage, Restoration)> {
        let mut pause = RETRY_PAUSE_MIN;
        loop {
            match self.prepare().await {
                Ok(found) => return found,
                Err(error) => self.report(&error),
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(RETRY_PAUSE_MAX);
        }
    }

    /// Each attempt has its own timeline. Otherwise a late PUT of an earlier attempt could replace the committed plan.
    async fn prepare(&self) -> anyhow::Result<Option<(MetadataImage, Restoration)>> {
        let (settings, brokers) = (self.config.restore_settings()?, self.config.restore_brokers()?);
        let (opener, now) = (self.config.opener(), wall_clock());
        let bucket = self.config.open_bucket()?.context("object.storage.url is not set")?;
        let own = Archive { bucket, timeline: Timeline::new(now, rand::random()) };
        let Some((plan, backup)) = archive::prepare(&own, &opener, &settings, &self.cluster_id, now).await?
        else {
            tracing::info!("object storage has no backup; creating an empty cluster");
            return Ok(None);
        };
        let (timeline, epoch, next_producer_id) = (own.timeline, plan.epoch, plan.next_producer_id);
        tracing::info!(source = %plan.source, time_ms = plan.point.time.0, %timeline, "restoring the cluster from a backup");
        Ok(Some((backup, Restoration { timeline, now, epoch, next_producer_id, brokers })))
    }

    fn report(&self, error: &anyhow::Error) {
        let error = format!("{error:#}");
        tracing::error!(error, "cannot restore from object storage; the cluster waits");
        self.error.send_replace(Some(error));
    }
}

/// A committed feature level that this version does not support would stop every node.
fn checked_records(backup: &MetadataImage, restoration: &Restoration) -> anyhow::Result<Vec<MetadataRecord>> {
    registration::check_current(backup)?;
    restored_records(backup, restoration).map_err(anyhow::Error::msg)
}
