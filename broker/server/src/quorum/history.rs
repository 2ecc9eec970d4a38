//! Compares this node's metadata history with that of another node, before it sends other requests there.
//!
//! Every sender checks, so no vote, fetch or registration passes between two histories. A node without a history joins any.
//! Apache Kafka and earlier versions lack the request, and are not checked.

use std::time::Duration;

use bytestring::ByteString;
use milena_client::{ClientError, Connection, Refused};
use milena_core::metadata::history::{Activation, MetadataHistory};
use milena_core::raft::{LogEnd, ReplicaKey};
use milena_protocol::ids::base64;
use milena_protocol::{LeaderEpoch, Message, Offset};
use tokio::sync::watch;
use tokio::time::timeout;

use super::peer_reader::ReplicaState;

/// A reason is logged once it has lasted longer than an election, and then at the interval.
const REPORT_DELAY: Duration = Duration::from_secs(5);
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(20);

/// The end of each message about a controller that lacks this node's metadata.
pub(super) const REMEDIES: &str = "if that controller has started on an empty or old volume, give it its current metadata log with `milena recover`; \
    to discard this node's data instead, start this node with empty directories; see docs/operations/recover-a-node.md";

#[derive(Debug, Clone, PartialEq, Message)]
#[message(key = 20001, response = DescribeHistoryResponse, versions = "0", flexible = "0+")]
pub(crate) struct DescribeHistoryRequest {}

#[derive(Debug, Clone, PartialEq, Message)]
#[message(versions = "0", flexible = "0+")]
pub(crate) struct DescribeHistoryResponse {
    pub(crate) error_code: i16,
    pub(crate) node_id: i32,
    pub(crate) activations: ByteString,
    pub(crate) committed_end: Offset,
    pub(crate) log_end_offset: Offset,
    pub(crate) log_end_epoch: i32,
}

impl DescribeHistoryResponse {
    pub(super) fn history(&self) -> MetadataHistory {
        MetadataHistory::parse(&self.activations, self.committed_end)
    }

    pub(super) fn log_end(&self) -> LogEnd {
        LogEnd { offset: self.log_end_offset, epoch: LeaderEpoch(self.log_end_epoch) }
    }
}

/// Reads the history of the local replica, even while its thread is blocked.
#[derive(Clone)]
pub(crate) struct LocalHistory(pub(super) watch::Receiver<ReplicaState>);

impl LocalHistory {
    pub(crate) fn empty() -> Self {
        Self(watch::Sender::default().subscribe())
    }

    pub(super) fn current(&self) -> MetadataHistory {
        MetadataHistory::of(self.0.borrow().replayed.loader.published())
    }

    pub(crate) fn describe(&self, node_id: i32) -> DescribeHistoryResponse {
        let (history, log_end) = (self.current(), self.0.borrow().log_end);
        DescribeHistoryResponse {
            error_code: 0,
            node_id,
            activations: history.encode().into(),
            committed_end: history.end,
            log_end_offset: log_end.offset,
            log_end_epoch: log_end.epoch.0,
        }
    }

    /// Returns the other node's last activation, if it is known. For another history, the error is [`ClientError::Dial`].
    pub(crate) async fn check(&self, connection: &Connection) -> Result<Option<Activation>, ClientError> {
        if self.current().last().is_none() {
            return Ok(None);
        }
        let Some(response) = describe(connection).await? else { return Ok(None) };
        let (own, other) = (self.current(), response.history());
        if own.conflicts_with(&other) {
            let reason = format!("it has another metadata history ({other}) than this node ({own})");
            return Err(ClientError::Dial { address: connection.address().to_owned(), reason });
        }
        Ok(other.last())
    }
}

/// Returns `None` if the node does not support the request.
pub(super) async fn describe(
    connection: &Connection,
) -> Result<Option<DescribeHistoryResponse>, ClientError> {
    match connection.send(&DescribeHistoryRequest {}).await {
        Ok(response) if response.error_code != 0 => {
            Err(Refused { code: response.error_code.into(), message: None }.into())
        }
        Err(ClientError::Version { .. }) => Ok(None),
        response => response.map(Some),
    }
}

/// Returns the reason why `voter` cannot vote after the loss of its volume.
pub(super) fn replaced_directory(voter: ReplicaKey) -> String {
    format!(
        "voter {} has a new directory and cannot vote; start all other voters; if a majority has lost its volume, stop that \
         voter and run: milena recover identity {}",
        voter.id,
        base64(voter.directory_id)
    )
}

/// Logs why this node has no quorum. Runs until the quorum stops.
pub(super) async fn report(mut blocked: watch::Receiver<Option<String>>) {
    while blocked.wait_for(Option::is_some).await.is_ok() && blocked.has_changed().is_ok() {
        let mut pause = REPORT_DELAY;
        while timeout(pause, blocked.wait_for(Option::is_none)).await.is_err() {
            let error = blocked.borrow().clone();
            tracing::error!(error, "this node cannot join or form a metadata quorum");
            pause = REPORT_INTERVAL;
        }
    }
}
