//! Draws conclusions about the coordinator's log from the epochs that one member receives.
//!
//! A former coordinator can still respond to a heartbeat that writes no record, so only committed writes count as evidence.

/// Retries of one heartbeat raise the member epoch at most twice. After that, the request's epoch is fenced.
const MISSED_EPOCHS_MAX: u8 = 2;

/// The epochs of one member id.
#[derive(Debug, Default)]
pub(super) struct Epochs {
    /// The highest epoch of any member when this id was created. The first join is a later write, so it gets at least this epoch.
    floor: i32,
    highest: i32,
    /// The number of higher epochs that failed heartbeats may have written.
    missed: u8,
}

impl Epochs {
    pub(super) fn new(floor: i32) -> Self {
        Self { floor, ..Self::default() }
    }

    pub(super) fn record_failure(&mut self) {
        self.missed = MISSED_EPOCHS_MAX.min(self.missed + 1);
    }

    /// Returns true if this heartbeat must have written `epoch`. Fails if the group has lost a committed epoch.
    pub(super) fn record_success(&mut self, epoch: i32) -> Result<bool, String> {
        if epoch < self.floor {
            return Err(format!("the streams group fell from epoch {} to {epoch}", self.floor));
        }
        if epoch <= self.highest {
            return Ok(false);
        }
        let is_written = self.missed == 0;
        (self.highest, self.missed) = (epoch, self.missed.saturating_sub(1));
        Ok(is_written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_group_is_detected() {
        assert!(Epochs::new(9).record_success(8).is_err());
        assert_eq!(Epochs::new(9).record_success(9), Ok(true));
    }

    #[test]
    fn former_coordinator_may_repeat_an_epoch() {
        let mut epochs = Epochs::new(2);
        assert_eq!(
            [3, 5, 3, 5].map(|epoch| epochs.record_success(epoch).unwrap()),
            [true, true, false, false]
        );
    }

    #[test]
    fn new_epoch_may_come_from_a_failed_heartbeat() {
        for (failures, expected) in [(1, [false, true, true]), (9, [false, false, true])] {
            let mut epochs = Epochs::new(2);
            (0..failures).for_each(|_| epochs.record_failure());
            assert_eq!([3, 4, 5].map(|epoch| epochs.record_success(epoch).unwrap()), expected);
        }
    }
}
