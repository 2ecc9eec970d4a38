//! Mutes a connection whose client exceeds its quota: responses are still sent, but nothing is read (KIP-219).
//!
//! A muted connection does not count as idle. It is unmuted immediately when quotas change or the client disconnects. The
//! requests that a disconnected client has already sent are served; the socket buffer limits their size.

use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::{Connection, Step, front};

impl Connection<'_> {
    /// Waits for the next event: the response to the oldest request is ready, `stop` is cancelled, or the throttle time ends.
    pub(super) async fn step_muted(&mut self, until: Instant, stop: &CancellationToken) -> Step {
        let mut quotas = self.broker.quotas.subscribe();
        let Self { stream, in_flight, account, origin, .. } = self;
        tokio::select! {
            biased;
            response = front(in_flight, account) => return Step::Respond(response),
            () = stop.cancelled() => return Step::Stop,
            () = sleep_until(until) => {}
            _ = quotas.changed() => {}
            () = stream.peer_closed() => {}
        }
        origin.meter.unmute();
        Step::Resume
    }
}
