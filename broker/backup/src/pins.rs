//! Pins, which stop all deletion in a timeline while another timeline needs its objects.
//!
//! Garbage collection first stores a horizon and then lists the pins. A restore first stores a pin and then reads the horizon.
//! If both run at the same time, at least one of them therefore sees the other's object.

use bytes::Bytes;
use milena_core::remote::Timeline;
use milena_protocol::Timestamp;

use super::{Backup, BackupError, LATEST, REQUESTS_MAX, concurrently};

/// A pin expires this long after its last renewal.
const PIN_LIFETIME_MS: i64 = 7 * 24 * 3_600_000;
/// A renewal stores a new pin object, and deletes the previous ones only if they are older than this. A concurrent listing can
/// miss the new object, so a previous one should remain.
const PIN_OVERLAP_MS: i64 = 3_600_000;

impl Backup {
    /// Returns whether the timeline has a pin that has not expired.
    pub async fn is_pinned(&self, now: Timestamp) -> Result<bool, BackupError> {
        Ok(self.pinned_by(now).await?.is_some())
    }

    pub(super) async fn pinned_by(&self, now: Timestamp) -> Result<Option<Timeline>, BackupError> {
        let pins = self.pins().await?;
        Ok(pins.into_iter().find(|(_, renewed)| now.ms_since(*renewed) < PIN_LIFETIME_MS).map(|it| it.0))
    }

    /// Pins this timeline for the importing timeline `by`, or renews that pin.
    pub async fn pin(&self, by: &Timeline, now: Timestamp) -> Result<(), BackupError> {
        self.bucket.put(&self.timeline.pin_key(by, now), vec![Bytes::new()]).await?;
        self.remove_pins(by, now.plus_ms(-PIN_OVERLAP_MS)).await
    }

    /// Removes the pin that the timeline `by` has stored in this timeline.
    pub async fn unpin(&self, by: &Timeline) -> Result<(), BackupError> {
        self.remove_pins(by, LATEST).await
    }

    async fn remove_pins(&self, by: &Timeline, before: Timestamp) -> Result<(), BackupError> {
        let mut pins = self.pins().await?;
        pins.retain(|(owner, renewed)| owner == by && *renewed < before);
        concurrently(
            REQUESTS_MAX,
            pins.iter().map(|pin| self.bucket.delete(&self.timeline.pin_key(by, pin.1))),
        )
        .await?;
        Ok(())
    }

    async fn pins(&self) -> Result<Vec<(Timeline, Timestamp)>, BackupError> {
        let objects = self.list(&self.timeline.pins_prefix()).await?;
        let pins = objects.iter().filter_map(|object| {
            let (owner, renewed) = object.name.rsplit_once('-')?;
            Some((Timeline::parse(owner)?, Timestamp(renewed.parse().ok()?)))
        });
        Ok(pins.collect())
    }
}
