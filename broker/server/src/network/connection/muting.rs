//! A connection whose client is over its quota: responses leave, and nothing is read (KIP-219).
//!
//! It is not idle. It goes on at once when quotas change, and when the client has left: what such a client sent before is served,
//! and can be no more than the socket holds.

use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::{Connection, Step, front};

impl Connection<'_> {
    /// Waits for the first of: a response at the front of the queue, the stop, the end of the pause.
    pub(super) async fn step_muted(&mut self, until: Instant, stop: &CancellationToken) -> Step {
        let mut quotas = self.broker.quotas.subscribe();
        let Self { stream, in_flight, broker, origin, .. } = self;
        tokio::select! {
            biased;
            response = front(in_flight, &broker.response_memory) => return Step::Respond(response),
            () = stop.cancelled() => return Step::Stop,
            () = sleep_until(until) => {}
            _ = quotas.changed() => {}
            () = stream.left() => {}
        }
        origin.meter.unmute();
        Step::Room
    }
}
