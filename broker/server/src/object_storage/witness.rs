//! Witnesses let a cluster see that its volumes were rolled back while its bucket was not.
//!
//! A witness is an empty object whose name is a position in the metadata history. A node stores one before it uploads records of
//! a new partition or leader epoch. A cluster whose metadata contains all witnesses therefore cannot repeat an epoch of the
//! timeline's chunks. Any other cluster must not use that timeline.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join;
use milena_bucket::BucketError;
use milena_core::controller::RecordTimeline;
use milena_core::metadata::MetadataImage;
use milena_core::metadata::history::{MetadataHistory, Position};
use milena_core::remote::Timeline;
use tokio::time::sleep;

use super::RemoteStorage;
use crate::quorum::QuorumHandle;

/// A listing fails above this number of witnesses.
const WITNESSES_MAX: usize = 1 << 20;

/// Returns true if `image` has all the metadata that the witnesses name.
pub(super) fn contains_all(image: &MetadataImage, witnesses: &[Position]) -> bool {
    let history = MetadataHistory::of(image);
    witnesses.iter().all(|it| it.end <= history.end && !history.excludes(*it))
}

impl RemoteStorage {
    pub(super) async fn stored_witnesses(&self, timeline: &Timeline) -> Result<Vec<Position>, BucketError> {
        let prefix = timeline.witnesses_prefix();
        let objects = self.bucket.list(&prefix, None, WITNESSES_MAX).await?;
        if objects.len() >= WITNESSES_MAX {
            return Err(self.failed_check(format!("{prefix} has {WITNESSES_MAX} objects or more")));
        }
        Ok(objects.iter().filter_map(|it| Position::parse(&it.name)).collect())
    }

    /// Lists the witnesses, and verifies the `start` object.
    pub(super) async fn list_witnesses(&self, timeline: &Timeline) -> Result<Vec<Position>, BucketError> {
        let (witnesses, verified) = join(self.stored_witnesses(timeline), self.verify_start(timeline)).await;
        verified.and(witnesses)
    }

    /// Makes sure that a witness covers all partitions and leader epochs that this node knows. Call it before an upload.
    pub(super) async fn ensure_witness(&self) -> Result<(), BucketError> {
        let Some(quorum) = self.quorum.get() else { return Ok(()) };
        let (timeline, needed) = (self.timeline()?, quorum.committed());
        let covers = |it: &Arc<MetadataImage>| {
            it.next_offset() >= needed.next_offset() || it.shares_partitions_with(&needed)
        };
        let _permit = self.witness_uploads.acquire().await;
        if !self.witnessed.load().as_ref().is_some_and(covers) {
            self.store_witness(&timeline, quorum, false).await?;
        }
        Ok(())
    }

    /// Returns the keys of the witnesses that the new one makes unnecessary.
    ///
    /// A renewal first commits a record. Any earlier copy of the volumes then lacks the witness, even if the cluster is idle.
    async fn store_witness(
        &self,
        timeline: &Timeline,
        quorum: &QuorumHandle,
        is_renewal: bool,
    ) -> Result<Vec<String>, BucketError> {
        let mut older = self.list_witnesses(timeline).await?;
        let is_newest = is_renewal
            && quorum.submit_for_image(RecordTimeline { proposed: timeline.clone() }).await.is_ok();
        let image = quorum.committed();
        let history = MetadataHistory::of(&image);
        let key = |position: Position| format!("{}{position}", timeline.witnesses_prefix());
        match history.position() {
            Some(position) => self.bucket.put(&key(position), vec![Bytes::new()]).await?,
            None => older.clear(),
        }
        // The PUT comes first, so that the other cluster stops too.
        if older.iter().any(|it| history.excludes(*it) || (is_newest && it.end > history.end)) {
            let reason = format!(
                "a copy of this cluster has written to timeline {timeline}; stop that copy, and restart all nodes of this cluster"
            );
            return Err(self.failed_check(self.conflict.get_or_init(|| reason).clone()));
        }
        self.witnessed.store(Some(image));
        Ok(older.into_iter().filter(|it| it.end < history.end).map(key).collect())
    }

    /// On the active controller, replaces the witnesses once in each task interval. Runs until the future is dropped.
    pub(super) async fn renew_witnesses(&self, quorum: &QuorumHandle) {
        loop {
            sleep(self.interval).await;
            let renewal = async {
                self.delete_objects(&self.store_witness(&self.timeline()?, quorum, true).await?).await
            };
            let is_active = quorum.leader().borrow().is_local;
            if is_active && let Err(error) = renewal.await {
                tracing::warn!(%error, "cannot renew the witness in object storage; retrying");
            }
        }
    }
}
