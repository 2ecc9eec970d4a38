//! The five share coordinator APIs, which brokers call (KIP-932). Each request has a group id, and each response has a result per
//! partition.
//!
//! | API | key | versions |
//! |---|---|---|
//! | InitializeShareGroupState | 83 | 0 |
//! | ReadShareGroupState | 84 | 0 |
//! | WriteShareGroupState | 85 | 0-1 |
//! | DeleteShareGroupState | 86 | 0 |
//! | ReadShareGroupStateSummary | 87 | 0-1 |
//!
//! Version 1 adds the number of completed records after the start offset, which is used to compute the lag (KIP-1226).

use futures::{StreamExt as _, stream};
use milena_core::share::{Operation, ShareKey, StateBatch, StateStep, Stored};
use milena_core::state_batches;
use milena_protocol::messages;
use milena_protocol::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, Request, TopicId};

use crate::api::handlers::modern_groups::CONCURRENT_PARTITIONS_MAX;
use crate::broker::Broker;
use crate::request::RequestContext;
use crate::share::{CHANGED_IN_EPOCH, EXACT_SUMMARY};

pub(crate) async fn handle<R: StateApi>(
    broker: &Broker,
    _context: &RequestContext,
    request: R,
) -> R::Response {
    let results = stream::iter(request.steps())
        .map(|step| async move { broker.share_states.call(&step.0.to_string(), step).await.flatten() });
    request.respond(results.buffered(CONCURRENT_PARTITIONS_MAX).collect().await)
}

/// A share coordinator request.
pub(crate) trait StateApi: Request {
    /// Returns the operation that the share coordinator must execute for each partition in the request.
    fn steps(&self) -> Vec<StateStep>;

    /// Builds the response. `results` must be in the same order as the result of `steps`.
    fn respond(&self, results: Vec<Result<Stored, ErrorCode>>) -> Self::Response;
}

macro_rules! state_apis {
    ($($api:ident::{$request:ident, $topic:ident}: |$requested:ident| $operation:expr, |$stored:ident| { $($fields:tt)* };)*) => {
        $(impl StateApi for messages::$request {
            fn steps(&self) -> Vec<StateStep> {
                let all = self.topics.iter().flat_map(|topic| topic.partitions.iter().map(|it| (topic.topic_id, it)));
                let group = bytestring::ByteString::from(&*self.group_id);
                let key = |topic, index| ShareKey { group: group.clone(), partition: (TopicId(topic), PartitionIndex(index)) };
                all.map(|(topic, $requested)| StateStep(key(topic, $requested.partition), $operation)).collect()
            }

            fn respond(&self, results: Vec<Result<Stored, ErrorCode>>) -> Self::Response {
                use messages::$api::PartitionResult;
                let mut results = results.into_iter();
                let topics = self.topics.iter().map(|topic| {
                    let indexes = topic.partitions.iter().map(|requested| requested.partition);
                    let partitions = indexes.zip(&mut results).map(|(partition, result)| match result {
                        Ok($stored) => PartitionResult { partition, $($fields)* ..Default::default() },
                        Err(code) => PartitionResult { partition, error_code: code.code(), ..Default::default() },
                    });
                    messages::$api::$topic { topic_id: topic.topic_id, partitions: partitions.collect() }
                });
                Self::Response { results: topics.collect() }
            }
        })*
    };
}

state_apis! {
    initialize_share_group_state::{InitializeShareGroupStateRequest, InitializeStateResult}:
        |requested| Operation::Initialize(requested.state_epoch, Offset(requested.start_offset)), |_stored| {};
    read_share_group_state::{ReadShareGroupStateRequest, ReadStateResult}:
        |requested| Operation::Read(LeaderEpoch(requested.leader_epoch)),
        |stored| {
            state_epoch: stored.state_epoch,
            start_offset: stored.start_offset,
            state_batches: state_batches!(stored.state_batches => messages::read_share_group_state::StateBatch),
        };
    write_share_group_state::{WriteShareGroupStateRequest, WriteStateResult}:
        |requested| Operation::Write(Stored {
            state_epoch: requested.state_epoch,
            leader_epoch: requested.leader_epoch,
            start_offset: requested.start_offset,
            delivery_complete_count: requested.delivery_complete_count,
            state_batches: state_batches!(requested.state_batches => StateBatch),
            ..Stored::default()
        }),
        |_stored| {};
    delete_share_group_state::{DeleteShareGroupStateRequest, DeleteStateResult}: |requested| Operation::Delete, |_stored| {};
    read_share_group_state_summary::{ReadShareGroupStateSummaryRequest, ReadStateSummaryResult}:
        |requested| match requested.leader_epoch {
            EXACT_SUMMARY => Operation::ExactSummary,
            CHANGED_IN_EPOCH => Operation::ChangedInEpoch,
            _ => Operation::Summary,
        },
        |stored| {
            state_epoch: stored.state_epoch,
            leader_epoch: stored.leader_epoch,
            start_offset: stored.start_offset,
            delivery_complete_count: stored.delivery_complete_count,
        };
}
