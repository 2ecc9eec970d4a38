//! Handles the failure of one log directory while the others keep working (KIP-112, KIP-858).
//!
//! The directory's logs are taken offline. Requests for these logs, including requests that are already waiting, get
//! KAFKA_STORAGE_ERROR until the controller has elected other leaders. Heartbeats report the failure to the controller, which
//! removes the directory from the broker's registration. If that does not happen within `log.dir.failure.timeout.ms`, the process
//! exits. The directory is examined again at the next startup.

use std::sync::Arc;

use anyhow::anyhow;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use milena_core::clamp;
use milena_core::config::broker::log;
use milena_protocol::Uuid;

use super::{LogDir, Partitions};
use crate::quorum::QuorumHandle;
use crate::runtime::task;

impl Partitions {
    /// Takes failed directories offline. Returns an error when the process cannot continue with the remaining directories. May be
    /// called more than once. `announce` adds a failed directory to the heartbeats.
    pub(crate) async fn watch_dirs<F: Future<Output = ()>>(
        &self,
        announce: impl Fn(Uuid) -> F,
        quorum: &QuorumHandle,
    ) -> anyhow::Error {
        let announce = &announce;
        let watched = self.dirs().iter().filter(|dir| dir.was_online).cloned();
        let watch = |dir: Arc<LogDir>| async move {
            dir.health.failed().await;
            let (partitions, failed) = (self.clone(), dir.clone());
            task::spawn_blocking(task::report_panic("failed log directory", move || {
                partitions.take_dir_offline(&failed)
            }))
            .await
            .ok();
            announce(dir.id).await;
            self.await_failure_in_metadata(&dir, quorum).await
        };
        let error = tokio::select! {
            error = first_error(watched.map(watch)) => error,
            reason = self.0.dirs.failed() => anyhow!("cannot continue with the remaining log directories: {reason}"),
        };
        let partitions = self.clone();
        crate::runtime::task::spawn_blocking(move || partitions.0.dirs.unmark_failed(&*partitions.0.disk))
            .await
            .ok();
        error
    }

    async fn await_failure_in_metadata(&self, dir: &LogDir, quorum: &QuorumHandle) -> anyhow::Result<()> {
        let node_id = self.0.node_id;
        let is_known = |ids: &[Uuid]| !ids.contains(&dir.id);
        let known =
            quorum.committed_where(|image| image.broker(node_id).is_none_or(|it| is_known(&it.log_dirs)));
        let timeout_ms = self.0.properties.long(&log::LOG_DIR_FAILURE_TIMEOUT_MS);
        let timeout = clamp::millis(timeout_ms);
        match tokio::time::timeout(timeout, known).await {
            Ok(_) => Ok(()),
            Err(_) => Err(anyhow!(
                "the controller did not acknowledge the failure of {} in time",
                dir.path.display()
            )),
        }
    }

    /// Takes all logs of a directory offline.
    pub(super) fn take_dir_offline(&self, dir: &LogDir) {
        self.0.dirs.unmark_failed(&*self.0.disk);
        let _changes = dir.changes.lock();
        let lost = self.0.take_offline(dir, |_| true);
        for partition in self.0.moves.partitions() {
            if partition.future_dir().is_some_and(|target| std::ptr::eq(&*target, dir)) {
                self.0.cancel_move(&partition);
            }
        }
        if lost > 0 {
            tracing::error!(path = %dir.path.display(), lost, "took the logs of a failed directory offline");
        }
    }
}

/// Returns the first error of any future, without waiting for the others. Never completes if none fails.
async fn first_error(all: impl Iterator<Item = impl Future<Output = anyhow::Result<()>>>) -> anyhow::Error {
    let mut all: FuturesUnordered<_> = all.collect();
    while let Some(ended) = all.next().await {
        if let Err(error) = ended {
            return error;
        }
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::future::{pending, ready};

    use super::*;

    #[test]
    fn unacknowledged_directory_failure_is_an_error_while_others_are_healthy() {
        let unacknowledged = || ready(Err(anyhow!("untold"))).boxed();
        let error = first_error([pending().boxed(), ready(Ok(())).boxed(), unacknowledged()].into_iter());
        assert_eq!(error.now_or_never().map(|error| error.to_string()), Some("untold".to_owned()));
        let healthy = first_error([pending().boxed(), ready(Ok(())).boxed()].into_iter());
        assert!(healthy.now_or_never().is_none());
    }
}
