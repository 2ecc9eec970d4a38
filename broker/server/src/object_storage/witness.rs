//! Witnesses let a cluster see that its volumes were rolled back while its bucket was not.
//!
//! A witness is an empty object whose name is a position in the metadata history. A node stores one before it uploads records of
//! a new partition or leader epoch. A cluster whose metadata contains all witnesses therefore cannot repeat an epoch of the
//! timeline's chunks. Any other cluster must not use that timeline.
//!
//! Journals and the names of chunks have positions too. They show a copy of the cluster before the next renewal of the witness.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{join, try_join};
use milena_bucket::BucketError;
use milena_core::controller::RecordTimeline;
use milena_core::metadata::MetadataImage;
use milena_core::metadata::history::{MetadataHistory, Position};
use milena_core::remote::{Chunk, Timeline};
use tokio::time::sleep;

use super::{RemoteStorage, TaskError};
use crate::quorum::QuorumHandle;

/// A listing fails above this number of witnesses.
const WITNESSES_MAX: usize = 1 << 20;

/// Returns true if `image` has all the metadata that the witnesses name.
pub(super) fn contains_all(image: &MetadataImage, witnesses: &[Position]) -> bool {
    let history = MetadataHistory::of(image);
    witnesses.iter().all(|it| it.end <= history.end && !history.excludes(*it))
}

fn witness_key(timeline: &Timeline, position: Position) -> String {
    format!("{}{position}", timeline.witnesses_prefix())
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
            let image = quorum.committed();
            let history = MetadataHistory::of(&image);
            // The listing follows the PUT. Of two copies that begin at the same time, at least one therefore sees the other.
            self.store_witness(&timeline, &history).await?;
            if self.list_witnesses(&timeline).await?.iter().any(|it| history.excludes(*it)) {
                return self.stop_for_conflict(&timeline).await;
            }
            self.witnessed.store(Some(image));
        }
        Ok(())
    }

    /// Returns a new chunk whose name has the timeline and the position of the witness.
    pub(super) async fn name_chunk(&self, chunk: Chunk) -> Result<Chunk, BucketError> {
        self.ensure_witness().await?;
        let Some(position) = self.witnessed.load_full().and_then(|it| MetadataHistory::of(&it).position())
        else {
            return Ok(chunk);
        };
        Ok(chunk.with_upload(&self.timeline()?, position))
    }

    /// Fails if another metadata history has uploaded one of the chunks, or may have.
    pub(super) async fn check_uploaders(
        &self,
        timeline: &Timeline,
        chunks: &[Chunk],
    ) -> Result<(), BucketError> {
        let Some(quorum) = self.quorum.get() else { return Ok(()) };
        let history = MetadataHistory::of(&quorum.committed());
        let mut positions = chunks.iter().filter_map(|it| it.position_in(timeline));
        if positions.clone().any(|it| history.excludes(it)) {
            return self.stop_for_conflict(timeline).await;
        }
        if positions.any(|it| it.activation.offset >= history.end) {
            return Err(BucketError::Rejected("a chunk is newer than this node's metadata".to_owned()));
        }
        Ok(())
    }

    /// Marks the timeline, so that no node opens it again and no restore trusts its last point. Always returns an error.
    async fn stop_for_conflict(&self, timeline: &Timeline) -> Result<(), BucketError> {
        // If the PUT fails, each upload repeats the check.
        self.witnessed.store(None);
        self.bucket.put(&timeline.conflict_key(), vec![Bytes::new()]).await?;
        let reason = format!(
            "a copy of this cluster has written to timeline {timeline}; stop that copy, and restart all nodes of this cluster"
        );
        Err(self.rejected(self.conflict.get_or_init(|| reason).clone()))
    }

    async fn store_witness(&self, timeline: &Timeline, history: &MetadataHistory) -> Result<(), BucketError> {
        let Some(position) = history.position() else { return Ok(()) };
        self.bucket.put(&witness_key(timeline, position), vec![Bytes::new()]).await
    }

    /// First commits a record. Any earlier copy of the volumes then lacks the new witness, even if the cluster is idle. `last` is
    /// the witness of the previous call.
    async fn renew_witness(
        &self,
        quorum: &QuorumHandle,
        last: &mut Option<Position>,
    ) -> Result<(), TaskError> {
        let timeline = self.timeline()?;
        let (older, has_conflict) =
            try_join(self.list_witnesses(&timeline), self.has_object(&timeline.conflict_key())).await?;
        quorum.submit_for_image(RecordTimeline { proposed: timeline.clone() }).await.map_err(|it| it.code)?;
        let image = quorum.committed();
        let history = MetadataHistory::of(&image);
        self.store_witness(&timeline, &history).await?;
        if has_conflict || !contains_all(&image, &older) {
            self.stop_for_conflict(&timeline).await?;
        }
        if std::mem::replace(last, history.position()) > older.iter().copied().max() {
            self.report_lost_objects();
        }
        let replaced = older.into_iter().filter(|it| history.position().is_some_and(|new| it.end < new.end));
        let keys: Vec<_> = replaced.map(|it| witness_key(&timeline, it)).collect();
        Ok(self.delete_objects(&keys).await?)
    }

    /// On the active controller, replaces the witnesses once in each task interval. Runs until the future is dropped.
    pub(super) async fn renew_witnesses(&self, quorum: &QuorumHandle) {
        let mut last = None;
        loop {
            sleep(self.interval).await;
            let is_active = quorum.leader().borrow().is_local;
            last = last.filter(|_| is_active);
            if is_active && let Err(error) = self.renew_witness(quorum, &mut last).await {
                tracing::warn!(%error, "cannot renew the witness in object storage; retrying");
            }
        }
    }
}
