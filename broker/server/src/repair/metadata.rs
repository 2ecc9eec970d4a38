//! Checks the metadata log, and reports its damage like that of a replica. The quorum repairs it.

use std::time::Duration;

use milena_client::backoff_delay;
use milena_core::check_logs::ReplicaDamage;
use milena_protocol::{PartitionIndex, TopicId};
use tokio::time::sleep;

use super::Repairs;
use super::scrub::throttle;
use crate::config::LiveProperties;
use crate::quorum::wire::{METADATA_TOPIC, METADATA_TOPIC_ID};
use crate::rpc::update_queue::Key;

pub(super) const ID: Key = (TopicId(METADATA_TOPIC_ID), PartitionIndex(0));
/// The log is read at full speed, so the scrubber waits as if it had this size.
const PASS_BYTES: u64 = 4 << 30;
/// A check waits for its repair this many times. The pause doubles.
const ATTEMPTS_MAX: u32 = 7;
const PAUSE_MIN: Duration = Duration::from_millis(250);

impl Repairs {
    pub(super) async fn scrub_metadata(&self, live: &LiveProperties) {
        self.quorum.committed_where(|image| !image.features().is_empty()).await;
        self.quorum.identity().replaced_for.iter().for_each(|it| self.record_repair(describe(it, None)));
        loop {
            throttle(live, PASS_BYTES).await;
            self.check_metadata().await;
        }
    }

    /// Also writes the checkpoint files again, because only a start reads them.
    pub(super) async fn check_metadata(&self) {
        self.partitions.dirs().iter().for_each(|dir| dir.checkpoints().mark_stale());
        let (mut reason, mut error) = (None, String::new());
        for attempt in 0..ATTEMPTS_MAX {
            match self.quorum.check_log().await {
                Ok(None) => {
                    reason.iter().for_each(|it: &String| self.record_repair(describe(it, None)));
                    *self.metadata_damage.lock() = None;
                    return;
                }
                Ok(found) => {
                    (reason, error) = (reason.or(found), "no snapshot has replaced the damage".to_owned())
                }
                Err(cause) => error = format!("{cause:#}"),
            }
            sleep(backoff_delay(PAUSE_MIN, Duration::MAX, attempt)).await;
        }
        let reason = reason.as_deref().unwrap_or("the log cannot be checked");
        tracing::error!(reason, error, "cannot repair the metadata log; the next check retries");
        *self.metadata_damage.lock() = Some(describe(reason, Some(error)));
    }
}

fn describe(reason: &str, error: Option<String>) -> ReplicaDamage {
    ReplicaDamage {
        topic: METADATA_TOPIC.into(),
        partition: ID.1,
        reason: reason.into(),
        error: error.map(Into::into),
        ..Default::default()
    }
}
