//! Keeps a node stopped while its process runs, so that `milena recover` can run in its container.
//!
//! The file `stopped-nodes` beside the properties file lists node ids, separated by commas. A listed node shuts down. When it is
//! started again, it opens no directory until its id is removed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use milena_protocol::NodeId;
use tokio_util::sync::CancellationToken;

use crate::http::{self, HttpListen, HttpState};
use crate::metrics::Metrics;
use crate::runtime::task;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The entry of one node in the list.
pub(crate) struct StopRequest {
    file: Option<PathBuf>,
    node: NodeId,
}

impl StopRequest {
    pub(crate) fn new(properties: Option<&Path>, node: NodeId) -> Self {
        Self { file: properties.map(|it| it.with_file_name("stopped-nodes")), node }
    }

    /// Returns `None` if the file cannot be read now.
    async fn is_listed(&self) -> Option<bool> {
        let Some(file) = self.file.clone() else { return Some(false) };
        match task::spawn_blocking(move || std::fs::read_to_string(file)).await.ok()? {
            Ok(text) => Some(text.split([',', '\n']).any(|it| it.trim().parse() == Ok(self.node.0))),
            Err(error) => (error.kind() == std::io::ErrorKind::NotFound).then_some(false),
        }
    }

    /// Waits until the node is listed, or is no longer listed.
    pub(crate) async fn until(&self, is_listed: bool) {
        while self.is_listed().await != Some(is_listed) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Answers the probes while the node is listed.
    pub(crate) async fn wait_while_listed(&self, listen: &HttpListen) -> anyhow::Result<()> {
        if self.is_listed().await != Some(true) {
            return Ok(());
        }
        let reason = "this node is listed in stopped-nodes; to start it, remove its id there";
        tracing::warn!("{reason}");
        let state = HttpState {
            metrics: Metrics::new(std::iter::empty()),
            ends: Default::default(),
            broker: Default::default(),
            absence: reason,
        };
        let stop = CancellationToken::new();
        let serve = http::bind(listen).await?.map(|socket| http::serve(socket, state, stop.clone()));
        futures::join!(futures::future::OptionFuture::from(serve), async {
            self.until(false).await;
            stop.cancel();
        });
        Ok(())
    }
}
