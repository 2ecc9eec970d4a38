//! Client for share coordinators. Sends one request per share partition and retries it while the coordinator moves or loads.

use std::time::Duration;

use milena_core::metadata::topic_name::SHARE_GROUP_STATE;
use milena_core::share::{ShareKey, ShareStates, StateBatch, Stored};
use milena_core::state_batches;
use milena_protocol::messages::{
    FindCoordinatorRequest, InitializeShareGroupStateRequest, delete_share_group_state as delete,
    initialize_share_group_state as initialize, read_share_group_state as read,
    read_share_group_state_summary as summary, write_share_group_state as write,
};
use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Offset, Request};
use tokio::time::{sleep, timeout};

use crate::config::Config;
use crate::coordinator::Coordinators;
use crate::quorum::QuorumHandle;
use crate::request::LocalChannel;
use crate::rpc::broker_channel::BrokerChannel;

/// Time limit for an operation, including retries. Longer than the broker session timeout, shorter than the clients' request
/// timeout.
const TIMEOUT: Duration = Duration::from_secs(15);
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The FindCoordinator key type for share partitions.
const SHARE: i8 = 2;

/// Reads and writes share partition state at the share coordinators.
pub(crate) struct Persister {
    node_id: NodeId,
    quorum: QuorumHandle,
    channel: BrokerChannel,
}

/// Sends a request for one partition and returns that partition's result. All five APIs have the same structure.
macro_rules! call {
    ($persister:expr, $key:expr, $api:ident::{$request:ident, $topic:ident}, { $($fields:tt)* }) => {{
        let (topic, index) = $key.partition;
        let partitions = vec![$api::PartitionData { partition: index.0, $($fields)* }];
        let request = $api::$request { group_id: $key.group.clone(), topics: vec![$api::$topic { topic_id: topic.0, partitions }] };
        $persister.send($key, request, |mut response| {
            response.results.pop()?.partitions.pop().map(|result| (ErrorCode::from(result.error_code), result))
        })
    }};
}

impl Persister {
    pub(super) fn new(local: LocalChannel, quorum: QuorumHandle, config: &Config) -> Self {
        Self { node_id: config.node_id, channel: BrokerChannel::new(local, quorum.clone(), config), quorum }
    }

    pub(crate) async fn initialize(
        &self,
        key: &ShareKey,
        state_epoch: i32,
        start: Offset,
    ) -> Result<(), ErrorCode> {
        let start_offset = start.0;
        let sent = call!(self, key, initialize::{InitializeShareGroupStateRequest, InitializeStateData}, {
            state_epoch, start_offset
        });
        sent.await.map(drop)
    }

    pub(crate) async fn delete(&self, key: &ShareKey) -> Result<(), ErrorCode> {
        call!(self, key, delete::{DeleteShareGroupStateRequest, DeleteStateData}, {}).await.map(drop)
    }

    pub(crate) async fn summary(&self, key: &ShareKey) -> Result<summary::PartitionResult, ErrorCode> {
        call!(self, key, summary::{ReadShareGroupStateSummaryRequest, ReadStateSummaryData}, { leader_epoch: super::EXACT_SUMMARY }).await
    }

    /// Returns [`Stored::changed_in_epoch`], if the coordinator has it.
    pub(super) async fn changed_in_epoch(&self, key: &ShareKey) -> Result<Option<i32>, ErrorCode> {
        let leader_epoch = super::CHANGED_IN_EPOCH;
        let found = call!(self, key, summary::{ReadShareGroupStateSummaryRequest, ReadStateSummaryData}, { leader_epoch });
        Ok(Some((-2_i32).saturating_sub(found.await?.leader_epoch)).filter(|epoch| *epoch >= 0))
    }

    pub(super) async fn read(
        &self,
        key: &ShareKey,
        LeaderEpoch(leader_epoch): LeaderEpoch,
    ) -> Result<Stored, ErrorCode> {
        let found =
            call!(self, key, read::{ReadShareGroupStateRequest, ReadStateData}, { leader_epoch }).await?;
        Ok(Stored {
            state_epoch: found.state_epoch,
            leader_epoch,
            start_offset: found.start_offset,
            state_batches: state_batches!(found.state_batches => StateBatch),
            ..Stored::default()
        })
    }

    pub(super) async fn write(&self, key: &ShareKey, update: &Stored) -> Result<(), ErrorCode> {
        let Stored { state_epoch, leader_epoch, start_offset, delivery_complete_count, .. } = *update;
        let state_batches = state_batches!(update.state_batches => write::StateBatch);
        let sent = call!(self, key, write::{WriteShareGroupStateRequest, WriteStateData}, {
            state_epoch, leader_epoch, start_offset, delivery_complete_count, state_batches
        });
        sent.await.map(drop)
    }

    async fn send<R: Request, T>(
        &self,
        key: &ShareKey,
        request: R,
        result: fn(R::Response) -> Option<(ErrorCode, T)>,
    ) -> Result<T, ErrorCode> {
        let tries = async {
            let mut pause = FIRST_PAUSE;
            loop {
                if let Some(coordinator) = self.coordinator(key).await {
                    match self.channel.send(coordinator, &request).await.ok().and_then(result) {
                        Some((ErrorCode::None, result)) => return Ok(result),
                        Some((code, _)) if !self.is_retriable(code, key) => return Err(code),
                        // Do not resend an initialization that got no response. The first request may still arrive later and undo
                        // the work done after the retry. A new initialization, unlike a retry, fences the first request.
                        None if R::KEY == InitializeShareGroupStateRequest::KEY => {
                            return Err(ErrorCode::CoordinatorNotAvailable);
                        }
                        _ => {}
                    }
                }
                sleep(pause).await;
                pause = PAUSE_MAX.min(pause * 2);
            }
        };
        timeout(TIMEOUT, tries).await.unwrap_or(Err(ErrorCode::CoordinatorNotAvailable))
    }

    /// Returns true if a retry may succeed. The coordinator's metadata may not contain a new partition yet.
    fn is_retriable(&self, code: ErrorCode, ShareKey { partition: (topic, index), .. }: &ShareKey) -> bool {
        match code {
            ErrorCode::NotCoordinator
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress => true,
            ErrorCode::UnknownTopicOrPartition => {
                self.quorum.image().topic_by_id(*topic).is_some_and(|topic| topic.partition(*index).is_some())
            }
            _ => false,
        }
    }

    async fn coordinator(&self, key: &ShareKey) -> Option<NodeId> {
        let key = key.to_string();
        if self.quorum.image().topic(SHARE_GROUP_STATE).is_none() {
            // The first FindCoordinator request creates the topic.
            let coordinator_keys = vec![key.as_str().into()];
            let request = FindCoordinatorRequest { key_type: SHARE, coordinator_keys, ..Default::default() };
            self.channel.send(self.node_id, &request).await.ok()?;
        }
        let image = self.quorum.image();
        image.leader(SHARE_GROUP_STATE, Coordinators::<ShareStates>::partition_of(&image, &key)?)
    }
}
