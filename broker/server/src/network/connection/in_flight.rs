//! The requests of a connection whose responses have not been sent. Only the oldest one is polled.

use std::collections::VecDeque;

use milena_protocol::Encoder;
use tokio_util::task::AbortOnDropHandle;

use crate::memory::{Account, Charge, Purpose};
use crate::metrics::Timing;
use crate::request::{Close, Overlap, ResponseFuture};
use crate::runtime::task;

/// A request whose response has not been sent yet.
pub(super) struct InFlight {
    pub(super) timing: Timing,
    pub(super) is_produce: bool,
    /// The requests that may start before this one has completed.
    pub(super) overlap: Option<Overlap>,
    pub(super) response: ResponseFuture,
    pub(super) done: Option<Result<Option<Outgoing>, Close>>,
}

/// A finished response.
pub(super) struct Outgoing {
    pub(super) response: Encoder,
    pub(super) charge: Charge,
}

impl Outgoing {
    fn new(account: &Account, response: Encoder) -> Self {
        Self { charge: account.charge(Purpose::Responses, response.bytes_in_memory()), response }
    }
}

impl InFlight {
    pub(super) fn finished(&self) -> Option<&Outgoing> {
        self.done.as_ref()?.as_ref().ok()?.as_ref()
    }

    /// Returns the size of the finished response, including file slices, or 0 if it is not finished.
    pub(super) fn response_bytes(&self) -> usize {
        self.finished().map_or(0, |outgoing| outgoing.response.len())
    }
}

/// The result of a request and its timestamps.
pub(super) struct Completed {
    pub(super) result: Result<Option<Outgoing>, Close>,
    pub(super) timing: Timing,
}

pub(super) fn outgoing(
    result: Result<Option<Encoder>, Close>,
    account: &Account,
) -> Result<Option<Outgoing>, Close> {
    result.map(|response| response.map(|response| Outgoing::new(account, response)))
}

/// Continues a handler in its own task, which ends with the connection.
pub(super) fn spawn(response: ResponseFuture) -> ResponseFuture {
    let task = AbortOnDropHandle::new(task::spawn(response));
    Box::pin(async { task.await.map_err(|error| Close::with_reason(error.to_string()))? })
}

/// Waits for the response at the front of the queue. Never completes if the queue is empty. Cancel safe.
pub(super) async fn front(in_flight: &mut VecDeque<InFlight>, account: &Account) -> Completed {
    match front_if_any(in_flight, account).await {
        Some(completed) => completed,
        None => std::future::pending().await,
    }
}

pub(super) async fn front_if_any(in_flight: &mut VecDeque<InFlight>, account: &Account) -> Option<Completed> {
    let first = in_flight.front_mut()?;
    let response = match first.done.take() {
        Some(done) => done,
        None => outgoing((&mut first.response).await, account),
    };
    let mut timing = first.timing;
    timing.mark_completed();
    in_flight.pop_front();
    Some(Completed { result: response, timing })
}
