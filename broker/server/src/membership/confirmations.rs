//! Tells a leader when it may have been fenced as silent without knowing it yet, as after a pause of its machine.
//!
//! It would then acknowledge records with `acks=1` that its successor lacks. Kafka has this risk only after the session timeout.

use std::time::Duration;

use tokio::time::Instant;

use super::failure_detector::SILENCE;

/// A heartbeat can unfence a broker before that broker has applied the metadata with its successors.
const METADATA_TIME: Duration = Duration::from_secs(1);

/// The heartbeats that the controller has accepted.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    /// When the last one was sent, and when the broker's session would end without another one.
    last: Option<(Instant, Instant)>,
    /// The end of the doubt after a gap.
    doubt_until: Option<Instant>,
}

impl Confirmations {
    pub(super) fn add(&mut self, sent: Instant, now: Instant, session: Duration) {
        if self.last.replace((sent, sent + session)).is_some_and(|(before, _)| now - before > SILENCE) {
            self.doubt_until = Some(now + METADATA_TIME);
        }
    }

    /// Returns the time until which a record needs the followers, to show that this broker still leads.
    pub(super) fn doubt_until(&self, now: Instant) -> Option<Instant> {
        let session_end = self.last.filter(|(sent, _)| now - *sent > SILENCE).map(|(_, end)| end);
        session_end.max(self.doubt_until).filter(|end| *end > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubt_lasts_from_a_gap_until_after_the_next_heartbeat_or_the_session() {
        let (start, mut it) = (Instant::now(), Confirmations::default());
        let at = |ms| start + Duration::from_millis(ms);
        it.add(at(0), at(5), Duration::from_secs(9));
        assert_eq!([600, 601, 9_000].map(|ms| it.doubt_until(at(ms))), [None, Some(at(9_000)), None]);
        it.add(at(2_000), at(2_005), Duration::from_secs(9));
        assert_eq!(it.doubt_until(at(2_100)), Some(at(3_005)));
        (11..=15).for_each(|step| it.add(at(200 * step), at(200 * step + 5), Duration::from_secs(9)));
        assert_eq!(it.doubt_until(at(3_100)), None);
    }
}
