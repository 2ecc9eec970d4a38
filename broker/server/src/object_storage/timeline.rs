//! Creates the cluster's timeline, and checks that the bucket has it.
//!
//! The active controller first writes the `start` object, and then commits the timeline to the metadata log. If a committed
//! timeline has no `start` object, the node is therefore using the wrong bucket. It must not treat that bucket as empty.

use std::ops::Range;
use std::time::Duration;

use milena_bucket::BucketError;
use milena_core::config::broker::tier::BACKUP_ENABLE;
use milena_core::config::topic::REMOTE_STORAGE_ENABLE;
use milena_core::controller::RecordTimeline;
use milena_core::metadata::{MetadataImage, ResourceType};
use milena_core::remote::Timeline;
use milena_storage::pack;
use tokio::time::sleep;

use super::{Backoff, RemoteStorage, TaskError};
use crate::quorum::QuorumHandle;
use crate::runtime::clock::now;

/// Longest time between two checks for the first tiered topic.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Replaces `POLL_INTERVAL_MAX` if backups are on. It is short because no journal can be written without the timeline.
const BACKUP_POLL_INTERVAL_MAX: Duration = Duration::from_millis(50);
/// The shortest and the longest pause between two `NO_TIMELINE` warnings.
const REPORT_DELAY_MIN: Duration = Duration::from_secs(10);
const REPORT_DELAY_MAX: Duration = Duration::from_secs(5 * 60);
const NO_TIMELINE: &str = "the active controller has not created a timeline; check its log, and set object.storage.url and \
                           backup.enable to the same values on all brokers and controllers";

/// The last bytes of the verified `start` object. They include its checksum.
pub(super) struct Trailer {
    range: Range<u64>,
    bytes: Vec<u8>,
}

impl Trailer {
    fn of(object: &[u8]) -> Self {
        let start = object.len().saturating_sub(pack::TRAILER_BYTES);
        Self { range: start as u64..object.len() as u64, bytes: object[start..].to_vec() }
    }
}

impl RemoteStorage {
    /// Returns the cluster's timeline. Fails until this process has verified the timeline's `start` object.
    pub(crate) fn timeline(&self) -> Result<Timeline, BucketError> {
        let unverified = || BucketError::Unreachable("the cluster's timeline is not verified yet".to_owned());
        self.timeline.get().cloned().ok_or_else(unverified)
    }

    /// Completes when the cluster has a timeline and this process has verified it.
    pub(super) async fn open_timeline(&self, quorum: &QuorumHandle) {
        let timeline = self.committed_timeline(quorum).await;
        let mut backoff = self.retry_backoff();
        while let Err(error) = self.verify_start(&timeline).await {
            self.report_access(Some(&error));
            tracing::warn!(%timeline, %error, "cannot open the timeline in object storage; retrying");
            sleep(backoff.advance()).await;
        }
        tracing::info!(%timeline, "object storage is ready");
        self.report_access(None);
        self.timeline.get_or_init(|| timeline);
    }

    /// Checks that the bucket has the `start` object of this cluster.
    pub(super) async fn verify_start(&self, timeline: &Timeline) -> Result<(), BucketError> {
        let key = timeline.start_key();
        // Read only the trailer if possible. Each listing runs this check, and a restore's plan can make the object large.
        if let Some(trailer) = self.start_trailer.get() {
            match self.bucket.get(&key, Some(trailer.range.clone())).await {
                Ok(bytes) if bytes == trailer.bytes => return Ok(()),
                Ok(_) | Err(BucketError::NotFound | BucketError::Damaged(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let problem = match self.bucket.get(&key, None).await {
            Ok(object) => match pack::decode_start(&object) {
                Ok(cluster_id) if *cluster_id == *self.cluster_id => {
                    self.start_trailer.get_or_init(|| Trailer::of(&object));
                    return Ok(());
                }
                Ok(cluster_id) => format!("belongs to cluster {cluster_id:?}"),
                Err(error) => format!("cannot be decoded: {error}"),
            },
            Err(BucketError::NotFound) => {
                "is missing; object.storage.url must name the same storage on all nodes".to_owned()
            }
            Err(error) => return Err(error),
        };
        Err(self.failed_check(format!("{key} {problem}")))
    }

    /// Waits until the metadata has a timeline. On the active controller, creates it if backups are enabled or a topic is tiered.
    async fn committed_timeline(&self, quorum: &QuorumHandle) -> Timeline {
        let (mut backoff, mut proposal) = (self.retry_backoff(), None);
        let backs_up = self.live.current().boolean(&BACKUP_ENABLE);
        let poll_interval_max = if backs_up { BACKUP_POLL_INTERVAL_MAX } else { POLL_INTERVAL_MAX };
        let mut reports = Backoff::new(REPORT_DELAY_MIN, REPORT_DELAY_MAX);
        reports.advance();
        loop {
            let image = quorum.committed();
            if let Some(timeline) = Timeline::of(&image) {
                return timeline;
            }
            let is_active = quorum.leader().borrow().is_local;
            // Wait for the first feature records. A restore commits its own timeline with them, so none may be created earlier.
            let is_bootstrapped = !image.features().is_empty();
            let is_needed = is_bootstrapped && (backs_up || has_tiered_topic(&image));
            self.report_wait(is_needed && !is_active, &mut reports);
            let should_create = is_needed && is_active && backoff.is_due();
            if !should_create {
                sleep(self.interval.min(poll_interval_max)).await;
                continue;
            }
            if let Err(error) = self.create_timeline(quorum, &mut proposal).await {
                if let TaskError::Bucket(error) = &error {
                    self.report_access(Some(error));
                }
                tracing::warn!(%error, "cannot create the timeline in object storage; retrying");
            }
            backoff.advance();
        }
    }

    /// Warns if the active controller takes long to create the timeline. The waiting node must report this, because a controller
    /// without a configured bucket logs nothing.
    pub(super) fn report_wait(&self, is_waiting: bool, reports: &mut Backoff) {
        if !is_waiting {
            reports.reset(REPORT_DELAY_MIN);
        } else if reports.is_due() {
            reports.advance();
            tracing::warn!("{NO_TIMELINE}");
            self.report_access(Some(&BucketError::Unreachable(NO_TIMELINE.to_owned())));
        }
    }

    /// Writes the `start` object and commits the timeline. If the PUT fails, `proposal` keeps the timeline for the retry.
    async fn create_timeline(
        &self,
        quorum: &QuorumHandle,
        proposal: &mut Option<Timeline>,
    ) -> Result<(), TaskError> {
        let proposed = proposal.get_or_insert_with(|| Timeline::new(now(), rand::random())).clone();
        self.bucket.put(&proposed.start_key(), vec![pack::encode_start(&self.cluster_id)]).await?;
        *proposal = None;
        quorum.submit(RecordTimeline { proposed }).await.map_err(|rejection| rejection.code.into())
    }
}

fn has_tiered_topic(image: &MetadataImage) -> bool {
    image
        .configs()
        .filter(|(resource, _)| resource.resource_type == ResourceType::Topic)
        .filter_map(|(_, values)| values.get(REMOTE_STORAGE_ENABLE.name))
        .any(|value| value.trim().eq_ignore_ascii_case("true"))
}
