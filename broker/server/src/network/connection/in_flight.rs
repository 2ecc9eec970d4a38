//! The requests of a connection whose responses have not been sent. Only the oldest one is polled.

use std::collections::VecDeque;

use milena_protocol::{Encoder, Segment};
use tokio_util::task::AbortOnDropHandle;

use crate::memory::{Account, Charge, Purpose};
use crate::metrics::Timing;
use crate::request::{Close, Overlap, ResponseFuture};
use crate::runtime::task;

/// No further response joins a write of this size.
const JOINED_BYTES_MAX: usize = 8 * 1024;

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
    /// Later responses that are sent in the same write.
    pub(super) joined: Vec<Segment>,
    pub(super) charge: Charge,
}

impl Outgoing {
    fn new(account: &Account, response: Encoder) -> Self {
        Self {
            charge: account.charge(Purpose::Responses, response.bytes_in_memory()),
            response,
            joined: Vec::new(),
        }
    }

    pub(super) fn join(&mut self, next: Self) {
        self.charge.resize(self.charge.bytes() + next.charge.bytes());
        self.joined.extend(next.response.into_segments());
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

/// Takes the oldest response if it is ready, and can be sent together with `previous`. Never waits.
///
/// Only a Produce request whose batches are queued is polled. Any other could take a shared resource, and hold it during the write.
pub(super) async fn take_joinable(
    in_flight: &mut VecDeque<InFlight>,
    previous: &Outgoing,
) -> Option<(Outgoing, Timing)> {
    let has_room = previous.charge.bytes() < JOINED_BYTES_MAX;
    let first = in_flight.front_mut().filter(|it| has_room && it.overlap == Some(Overlap::Ordered))?;
    if first.done.is_none()
        && let std::task::Poll::Ready(result) = futures::poll!(&mut first.response)
    {
        first.done = Some(outgoing(result, &previous.charge.account));
    }
    let response = first.done.as_mut()?.as_mut().ok()?.take()?;
    first.timing.mark_completed();
    Some((response, in_flight.pop_front()?.timing))
}
