//! Replaces the chunks that a check found damaged. It deletes nothing: a newer chunk or compacted copy supersedes them.

use std::sync::Arc;
use std::time::Duration;

use milena_bucket::BucketError;
use milena_core::remote::Chunk;

use super::{Job, Outcome};
use crate::object_storage::TaskError;
use crate::object_storage::chunk::ChunkKind;
use crate::object_storage::stored::{StoredChunk, StoredChunks};
use crate::replica::partition::{Partition, TierState};

/// A chunk that is still in use after this time is shown with an error, although its replacement may be under way.
const REPLACEMENT_TIME_MAX: Duration = Duration::from_secs(60);

impl Job {
    pub(super) async fn replace_damaged(&mut self, partition: &Arc<Partition>) -> Result<Outcome, TaskError> {
        let objects: Vec<_> = self.entry.damaged.lock().keys().cloned().collect();
        if objects.is_empty() {
            return Ok(Outcome::Done);
        }
        let (stored, mut outcome) = (self.remote.stored_chunks(partition).await, Ok(Outcome::Done));
        for object in objects {
            let result = match &stored {
                Ok(stored) => self.advance(partition, stored, &object).await,
                Err(error) => Err(error.clone().into()),
            };
            match result {
                Ok(Outcome::Done) => {}
                Ok(more) => outcome = outcome.and(Ok(more)),
                Err(cause) => {
                    let error = Arc::new(self.remote.rejected(format!("{object} is damaged: {cause:#}")));
                    self.remote.report_gap(&error);
                    outcome = Err(BucketError::clone(&error).into());
                    self.entry.damaged.lock().entry(object).and_modify(|it| it.error = Some(error));
                }
            }
        }
        outcome
    }

    /// An object counts as damaged until a listing shows that it is not needed.
    async fn advance(
        &self,
        partition: &Arc<Partition>,
        stored: &StoredChunks,
        object: &str,
    ) -> anyhow::Result<Outcome> {
        let state = self.entry.damaged.lock().get(object).map(|it| (it.is_replaced, it.since));
        let Some((is_replaced, since)) = state else { return Ok(Outcome::Done) };
        match stored.chunks.iter().find(|it| it.object == object) {
            Some(_) if is_replaced || partition.damage().is_being_repaired() => {
                anyhow::ensure!(
                    since.elapsed() < REPLACEMENT_TIME_MAX,
                    "its replacement is not complete yet"
                );
                return Ok(Outcome::Done);
            }
            Some(chunk) if self.replace(partition, chunk).await? => {
                self.entry
                    .damaged
                    .lock()
                    .entry(object.to_owned())
                    .and_modify(|it| (it.is_replaced, it.error) = (true, None));
                return Ok(Outcome::More);
            }
            Some(chunk) => anyhow::ensure!(
                chunk.check(&self.remote.bucket, partition.key()).await.is_ok(),
                "the log has only some or none of its records; restore the object, or save the readable records below {} and \
                 delete them with kafka-delete-records",
                chunk.offsets.end
            ),
            None => self
                .remote
                .on_replaced
                .get()
                .filter(|_| is_replaced)
                .into_iter()
                .for_each(|it| it(partition, object)),
        }
        self.entry.damaged.lock().remove(object);
        Ok(Outcome::Done)
    }

    /// Returns false if the log cannot supply the records of the chunk.
    async fn replace(&self, partition: &Arc<Partition>, stored: &StoredChunk) -> Result<bool, TaskError> {
        let (old, from) = (stored.chunk, stored.chunk.base.max(partition.log_start_offset()));
        if from < partition.local_start_offset() {
            return Ok(false);
        }
        if stored.is_compacted
            || partition.config().cleanup_compact
            || partition.cleaner().cleaned_to() > from
        {
            // The log has no coverage until the new compacted copy is complete, which the status of the backup shows.
            let is_allowed = TierState::of(partition).allows_compacted_copies();
            let mut baseline = self.entry.lock_baseline();
            return Ok(baseline
                .as_mut()
                .filter(|_| is_allowed)
                .map(|it| it.required_end = it.required_end.max(old.end))
                .is_some());
        }
        let _permit = self.resources.uploads.acquire().await;
        let built = self.build(partition, from, ChunkKind::Like(old)).await?;
        let Some(built) = built.filter(|it| (it.chunk.base, it.chunk.end) == (old.base, old.end)) else {
            return Ok(false);
        };
        let chunk = self.remote.name_chunk(Chunk { written: old.written.plus_ms(1), ..built.chunk }).await?;
        self.put(&self.remote.timeline()?.chunk_key(partition.key(), &chunk), built.parts).await?;
        self.entry.add(partition, &[chunk]);
        Ok(true)
    }
}
