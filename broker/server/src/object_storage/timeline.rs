//! Creates the cluster's timeline, and checks that the bucket has it.
//!
//! The active controller first writes the `start` object, and then commits the timeline to the metadata log. If a committed
//! timeline has no `start` object, the node is therefore using the wrong bucket. It must not treat that bucket as empty.
//!
//! The active controller replaces the timeline if a witness shows a rollback, or if `object.storage.abandon.timeline` names it.
//! Both follow a restart of the nodes, so a process opens only one timeline.

use std::ops::Range;
use std::time::Duration;

use futures::TryFutureExt as _;
use futures::future::{try_join, try_join3};
use milena_backup::OtherWriters;
use milena_bucket::BucketError;
use milena_core::config::broker::tier::{BACKUP_ENABLE, BACKUP_INTERVAL_MS, OBJECT_STORAGE_ABANDON_TIMELINE};
use milena_core::config::topic::REMOTE_STORAGE_ENABLE;
use milena_core::controller::{FinishImport, RecordTimeline, ReplaceTimeline};
use milena_core::metadata::{MetadataImage, ResourceType};
use milena_core::remote::{Timeline, is_importing};
use milena_storage::pack;
use tokio::time::{sleep, timeout};

use super::witness::contains_all;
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
/// Running brokers retry a failed upload within this time.
const WRITER_RETRY_MAX: Duration = Duration::from_secs(6);
const NO_TIMELINE: &str = "the active controller has not created a timeline; check its log, and set object.storage.url and \
                           backup.enable to the same values on all brokers and controllers";

/// The last bytes of the verified `start` object. They include its checksum.
pub(super) struct Trailer {
    range: Range<u64>,
    bytes: Vec<u8>,
}

/// The state between two attempts to begin a timeline.
#[derive(Default)]
struct Proposal {
    /// A failed PUT may have stored the `start` object of this timeline.
    timeline: Option<Timeline>,
    /// Extends the check for other writers after a failed attempt.
    extra_wait: Duration,
    writers: OtherWriters,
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
        self.check_current()?;
        self.timeline.get().cloned().ok_or_else(unverified)
    }

    /// Returns true if the cluster has never stored an object.
    pub(super) fn has_no_timeline(&self) -> bool {
        self.quorum.get().is_some_and(|quorum| Timeline::of(&quorum.committed()).is_none())
    }

    /// Fails if this process must no longer use the timeline that it has opened.
    fn check_current(&self) -> Result<(), BucketError> {
        let committed = self.quorum.get().and_then(|quorum| Timeline::of(&quorum.committed()));
        if let Some((_, new)) = self.timeline.get().zip(committed).filter(|(open, new)| *open != new) {
            return Err(BucketError::Rejected(format!(
                "the cluster has begun timeline {new}; restart this node to use it"
            )));
        }
        self.conflict.get().map_or(Ok(()), |reason| Err(BucketError::Rejected(reason.clone())))
    }

    /// Completes when the cluster has a timeline and this process has verified it.
    pub(super) async fn open_timeline(&self, quorum: &QuorumHandle) {
        let (mut backoff, mut proposal) = (self.retry_backoff(), Proposal::default());
        let timeline = loop {
            let timeline = self.committed_timeline(quorum).await;
            match self.verify_or_replace(&timeline, quorum, &mut proposal).await {
                Ok(()) if Timeline::of(&quorum.committed()).as_ref() == Some(&timeline) => break timeline,
                Ok(()) => continue,
                Err(error) => self.report_failure(&error),
            }
            let replaced = quorum.committed_where(|image| Timeline::of(image).as_ref() != Some(&timeline));
            timeout(backoff.advance(), replaced).await.ok();
        };
        tracing::info!(%timeline, "object storage is ready");
        self.report_access(None);
        self.timeline.get_or_init(|| timeline);
    }

    fn report_failure(&self, error: &TaskError) {
        if let TaskError::Bucket(error) = error {
            self.report_access(Some(error));
        }
        tracing::warn!(%error, "cannot open the timeline in object storage; retrying");
    }

    /// Succeeds if this node may use `timeline`, or has replaced it.
    async fn verify_or_replace(
        &self,
        timeline: &Timeline,
        quorum: &QuorumHandle,
        proposal: &mut Proposal,
    ) -> Result<(), TaskError> {
        let is_active = quorum.leader().borrow().is_local;
        let Some(reason) = self.reason_to_replace(timeline, quorum, is_active).await? else { return Ok(()) };
        if !is_active {
            let waiting =
                format!("waiting for the active controller to replace timeline {timeline}, because {reason}");
            return Err(BucketError::Rejected(waiting).into());
        }
        self.begin_timeline(quorum, Some(timeline), proposal).await?;
        tracing::warn!(%timeline, reason, "replaced the timeline; its objects stay in the bucket");
        Ok(())
    }

    fn abandoned(&self) -> Option<Timeline> {
        self.live.current().text(&OBJECT_STORAGE_ABANDON_TIMELINE).and_then(Timeline::parse)
    }

    async fn reason_to_replace(
        &self,
        timeline: &Timeline,
        quorum: &QuorumHandle,
        is_active: bool,
    ) -> Result<Option<&'static str>, TaskError> {
        if self.abandoned().as_ref() == Some(timeline) {
            return Ok(Some("object.storage.abandon.timeline names it"));
        }
        let (backup, conflict) = (self.backup(timeline), timeline.conflict_key());
        let journals = backup.journal_positions().map_err(|error| self.count_backup_error(error));
        let (mut positions, journaled, has_conflict) =
            try_join3(self.list_witnesses(timeline), journals, self.has_object(&conflict)).await?;
        if has_conflict {
            return Ok(Some(
                "a copy of this cluster has written to it; stop that copy, and restart all nodes of this cluster",
            ));
        }
        positions.extend(journaled);
        if is_active && !contains_all(&quorum.committed(), &positions) {
            // After this commit, the image is newer than the listing.
            quorum
                .submit_for_image(RecordTimeline { proposed: timeline.clone() })
                .await
                .map_err(|it| it.code)?;
        }
        let caught_up = quorum.committed_where(|image| contains_all(image, &positions));
        let is_behind =
            timeout(if is_active { Duration::ZERO } else { POLL_INTERVAL_MAX }, caught_up).await.is_err();
        Ok(is_behind
            .then_some("it has newer data than this node's metadata, as after a rollback of the volumes"))
    }

    /// Checks that the bucket has the `start` object of this cluster.
    pub(super) async fn verify_start(&self, timeline: &Timeline) -> Result<(), BucketError> {
        self.check_current()?;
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
                format!(
                    "is missing; object.storage.url must name the same storage on all nodes; to continue without the objects that \
                 it lacks, restart all nodes with object.storage.abandon.timeline={timeline}"
                )
            }
            Err(error) => return Err(error),
        };
        Err(self.failed_check(format!("{key} {problem}")))
    }

    /// Waits until the metadata has a timeline. On the active controller, creates it if backups are enabled or a topic is tiered.
    async fn committed_timeline(&self, quorum: &QuorumHandle) -> Timeline {
        let (mut backoff, mut proposal) = (self.retry_backoff(), Proposal::default());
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
            if let Err(error) = self.begin_timeline(quorum, None, &mut proposal).await {
                self.report_failure(&error);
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

    /// Writes the `start` object of a new timeline, and commits the timeline. Fails while another cluster writes a backup here.
    async fn begin_timeline(
        &self,
        quorum: &QuorumHandle,
        parent: Option<&Timeline>,
        proposal: &mut Proposal,
    ) -> Result<(), TaskError> {
        if parent.is_some() && parent == self.abandoned().as_ref() {
            // In a rolling restart with that key, the other writers are this cluster's own brokers.
            proposal.writers = OtherWriters::default();
        }
        let new = self.backup(&Timeline::new(now(), rand::random()));
        let interval_ms = self.live.current().long(&BACKUP_INTERVAL_MS);
        let checked =
            try_join(proposal.writers.check(&new, interval_ms, proposal.extra_wait), new.sorted_last()).await;
        let (ancestry, new) = checked.map_err(|error| {
            (proposal.timeline, proposal.extra_wait) = (None, WRITER_RETRY_MAX);
            self.count_backup_error(error)
        })?;
        let proposed = proposal.timeline.get_or_insert_with(|| new.timeline.after(parent)).clone();
        self.backup(&proposed)
            .store_ancestry(&ancestry)
            .await
            .map_err(|error| self.count_backup_error(error))?;
        let stored_parent = match parent {
            Some(parent) if self.has_object(&parent.start_key()).await? => Some(self.backup(parent)),
            _ => None,
        };
        if let Some(parent) = &stored_parent {
            parent.pin(&proposed, now()).await.map_err(|error| self.count_backup_error(error))?;
        }
        let is_importing = is_importing(&quorum.committed());
        if let Some(parent) = stored_parent.filter(|_| is_importing) {
            // The import starts again, with the same plan.
            self.bucket.copy(&parent.timeline.start_key(), &proposed.start_key()).await?;
        } else {
            self.bucket.put(&proposed.start_key(), vec![pack::encode_start(&self.cluster_id)]).await?;
            if is_importing {
                tracing::warn!("the import ends without its remaining records, because its plan is lost");
                quorum.submit_for_image(FinishImport).await.map_err(|it| it.code)?;
            }
        }
        proposal.timeline = None;
        let committed = match parent.cloned() {
            Some(parent) => quorum.submit_for_image(ReplaceTimeline { parent, proposed }).await,
            None => quorum.submit_for_image(RecordTimeline { proposed }).await,
        };
        committed.map(drop).map_err(|rejection| rejection.code.into())
    }
}

pub(super) fn has_tiered_topic(image: &MetadataImage) -> bool {
    image
        .configs()
        .filter(|(resource, _)| resource.resource_type == ResourceType::Topic)
        .filter_map(|(_, values)| values.get(REMOTE_STORAGE_ENABLE.name))
        .any(|value| value.trim().eq_ignore_ascii_case("true"))
}
