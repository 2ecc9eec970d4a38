//! Charges a client's request for the memory that its handler will need, and delays it until there is room.
//!
//! The cost is estimated by decoding the request once in advance. It covers a response that has one result for each element of
//! the request. Other responses are charged when they are ready, so their requests wait while earlier responses fill the pool.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use milena_protocol::frames::RequestFrame;
use milena_protocol::messages::*;
use milena_protocol::{Decoder, Encoder, Request as _};

use crate::api::dispatch;
use crate::broker::Broker;
use crate::memory::{Account, Charge, Purpose};
use crate::request::session::AuthState;
use crate::request::{Close, RequestContext};

/// The charge of a connection covers one request of this cost.
const FREE_COST_MAX: usize = 4 << 10;
/// The cost of a handler's own state.
const HANDLER_COST: usize = 1 << 10;
/// A larger request can have a large response.
const SMALL_COST_MAX: usize = 64 << 10;
/// A larger request takes more than a few milliseconds.
const CHEAP_COST_MAX: usize = 4 << 20;
/// How long a request may wait for records or for a rebalance while it holds scarce memory.
const SCARCE_WAIT_MAX: Duration = Duration::from_millis(500);
/// How long it may wait for records while requests take turns for that memory.
const CONTENDED_WAIT_MAX: Duration = Duration::from_millis(20);

const READS: [i16; 3] = [FetchRequest::KEY, ShareFetchRequest::KEY, MetadataRequest::KEY];
/// The coordinator copies and counts the data of these requests, which then wait for other members.
const REBALANCES: [i16; 2] = [JoinGroupRequest::KEY, SyncGroupRequest::KEY];

/// Handles a request from a connection. `received` is the charge of its frame.
pub(crate) async fn serve(
    broker: Arc<Broker>,
    mut context: RequestContext,
    frame: RequestFrame,
    mut received: Option<Charge>,
) -> Result<Option<Encoder>, Close> {
    let (account, key) = (broker.account(&context), frame.key);
    // The requests of a login have no arrays.
    if account.is_node() || context.session.auth_state() != AuthState::Ready {
        return dispatch::dispatch(broker, context, frame)?.await;
    }
    // The batches of a Produce request stay in its frame.
    let frame_copies = if key == ProduceRequest::KEY { usize::from(received.is_none()) } else { 2 };
    let base = HANDLER_COST + context.client_id.len() + frame_copies * frame.body.len();
    let mut cost = base + measure(&frame, CHEAP_COST_MAX);
    if cost > CHEAP_COST_MAX {
        context.position.wait_until_first().await;
        cost = Box::pin(measure_expensive(&account, &frame, base)).await?;
    }
    let mut decoded = account.charge(Purpose::Decoded, 0);
    let is_query = dispatch::is_query(key);
    let is_limited = is_query && account.budget().limit().is_some();
    let _query = if is_limited { account.begin_query().await } else { None };
    let may_be_large = is_query || READS.contains(&key) || cost - base > SMALL_COST_MAX;
    if may_be_large
        && account.held(Purpose::Responses) > SMALL_COST_MAX
        && !account.has_room(Purpose::Responses, 0)
    {
        context.position.wait_until_first().await;
        Box::pin(account.wait_for_room(Purpose::Responses, 0, false)).await;
    }
    if account.has_room(Purpose::Decoded, cost) {
        decoded.resize(cost);
    } else {
        context.position.wait_until_first().await;
        if cost > FREE_COST_MAX {
            decoded.grow(cost).await;
            context.wait_max = CONTENDED_WAIT_MAX;
        }
    }
    if decoded.is_scarce() {
        context.wait_max =
            context.wait_max.min(if decoded.is_awaited() { CONTENDED_WAIT_MAX } else { SCARCE_WAIT_MAX });
    }
    received.take_if(|_| key != ProduceRequest::KEY);
    let start = || dispatch::dispatch(broker, context, frame);
    let mut response = if cost > CHEAP_COST_MAX {
        // Authorization and most handlers do their work in the first poll.
        let poll_once = || start().map(|mut response| ((&mut response).now_or_never(), response));
        match Box::pin(account.run_expensive(poll_once)).await? {
            (Some(done), _) => return done,
            (None, response) => response,
        }
    } else {
        start()?
    };
    if REBALANCES.contains(&key) {
        if let Ok(done) = Box::pin(tokio::time::timeout(SCARCE_WAIT_MAX, &mut response)).await {
            return done;
        }
        drop(decoded);
    }
    response.await
}

/// Returns the cost of the strings and arrays. Stops at the first value above `cost_max`.
fn measure(frame: &RequestFrame, cost_max: usize) -> usize {
    let mut decoder = Decoder::new(frame.body.clone()).with_cost_max(cost_max);
    dispatch::measure(frame, &mut decoder);
    decoder.cost()
}

/// Each element of these requests is work for another task. The limit keeps a request within a second.
fn cost_max_for_time(key: i16) -> usize {
    match key {
        AddPartitionsToTxnRequest::KEY
        | ConsumerGroupDescribeRequest::KEY
        | CreateAclsRequest::KEY
        | DeleteGroupsRequest::KEY
        | DescribeGroupsRequest::KEY
        | DescribeTransactionsRequest::KEY
        | ShareGroupDescribeRequest::KEY
        | StreamsGroupDescribeRequest::KEY => 32 << 20,
        OffsetFetchRequest::KEY | ProduceRequest::KEY => 64 << 20,
        _ => usize::MAX,
    }
}

async fn measure_expensive(account: &Account, frame: &RequestFrame, base: usize) -> Result<usize, Close> {
    let max = account.budget().decoded_request().min(cost_max_for_time(frame.key));
    let cost = base + account.run_expensive(|| measure(frame, max.saturating_sub(base))).await;
    let reason =
        || format!("a request with API key {} exceeds its limit of {max} bytes of memory", frame.key);
    if cost <= max { Ok(cost) } else { Err(Close::with_reason(reason())) }
}
