//! The listed generations of a partition. A *generation* is a copy of a compacted log, which replaces the chunks below its end.
//!
//! Only the complete generation with the highest id counts, because the others may be partly deleted. Only its last chunk
//! is compared with a replica's history: a replica that copied a cleaned log lacks epochs, or sees them begin later.
//!
//! A generation *supersedes* the older chunks below its end. Their DELETE can take effect at any later time, also after the topic
//! has become tiered. So no replica gives up local records because of them, until the leader has stored them under new names.

use milena_bucket::{BucketError, Object};
use milena_core::fetcher::Key;
use milena_core::remote::{CHUNKS_MAX, Catalog, Chunk, Generation, History, Span};
use milena_protocol::{LeaderEpoch, Offset, Timestamp};

use crate::object_storage::RemoteStorage;

/// The remainder of an id by this number is that of the leader epoch, so that a deposed leader does not choose the same id.
const ID_STEP_MS: i64 = 64;

/// A complete generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StoredGeneration {
    pub(crate) generation: Generation,
    pub(crate) size_bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Generations {
    /// Includes incomplete generations.
    id_max: i64,
    pub(crate) newest: Option<Generation>,
    /// The chunks of `newest`, in ascending order.
    chunks: Vec<Chunk>,
}

impl RemoteStorage {
    pub(crate) async fn load_generations(&self, key: Key) -> Result<Generations, BucketError> {
        let prefix = self.timeline()?.partition_generations_prefix(key);
        let objects = self.bucket.list(&prefix, None, CHUNKS_MAX + 1).await?;
        if objects.len() > CHUNKS_MAX {
            return Err(self.failed_check(format!("{prefix} has more than {CHUNKS_MAX} objects")));
        }
        Ok(Generations::new(&objects))
    }

    /// Like [`Self::load_generations`], but sends no request in a cluster that only tiers.
    pub(crate) async fn generations_if_any(&self, key: Key) -> Result<Generations, BucketError> {
        if self.backs_up || self.topics_with_generations.load().contains(&key.topic_id) {
            return self.load_generations(key).await;
        }
        Ok(Generations::default())
    }
}

impl Generations {
    fn new(objects: &[Object]) -> Self {
        let parsed = objects.iter().filter_map(|object| {
            let (id, name) = object.name.split_once('/')?;
            Some((Timestamp(id.parse().ok()?), name, object.size_bytes))
        });
        let complete = parsed.clone().filter_map(|(id, name, _)| {
            Some(Generation { id, end: Offset(name.strip_prefix("end-")?.parse().ok()?) })
        });
        let newest = complete.max_by_key(|it| (it.id, it.end));
        let id_max = parsed.clone().map(|(id, ..)| id.0).max().unwrap_or(0);
        let of_newest = parsed.filter(|(id, ..)| newest.is_some_and(|it| it.id == *id));
        let mut chunks: Vec<_> = of_newest.filter_map(|(_, name, size)| Chunk::parse(name, size)).collect();
        chunks.sort();
        Self { id_max, newest, chunks }
    }

    /// Returns the spans that end above `from`, and whose chunks this or an earlier generation may have superseded.
    pub(crate) fn superseded(&self, catalog: &Catalog, from: Offset) -> Vec<Span> {
        let Some(Generation { id, end }) = self.newest.filter(|it| it.end > from) else { return Vec::new() };
        let spans = catalog.spans().iter().copied();
        spans.filter(|span| span.end > from && span.chunk.base < end && span.chunk.written <= id).collect()
    }

    /// Returns an id above all listed ones.
    pub(crate) fn next_id(&self, now: Timestamp, epoch: LeaderEpoch) -> Timestamp {
        let lowest = now.0.max(self.id_max.saturating_add(1));
        Timestamp(lowest.saturating_add(i64::from(epoch.0).wrapping_sub(lowest).rem_euclid(ID_STEP_MS)))
    }

    /// Returns the newest generation if it has all offsets from `start` to its end, and `history` includes that end.
    pub(crate) fn valid(&self, start: Offset, history: &History) -> Option<StoredGeneration> {
        let (generation, last) = (self.newest.filter(|it| it.end > start)?, *self.chunks.last()?);
        let extend = |end: Offset, chunk: &Chunk| if chunk.base <= end { end.max(chunk.end) } else { end };
        // A log from Kafka can have no leader epoch until its next append.
        let is_in_history = (history.epochs.is_empty() && history.end == generation.end)
            || Catalog::new(vec![last], history).covered_end(last.base) == generation.end;
        let is_valid = is_in_history && self.chunks.iter().fold(start, extend) == generation.end;
        let size_bytes = self.chunks.iter().map(|chunk| chunk.size_bytes).fold(0, u64::saturating_add);
        is_valid.then_some(StoredGeneration { generation, size_bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_complete_generation_counts_if_it_has_no_gap_and_its_end_is_in_the_history() {
        let chunk = |base: i64, end: i64, epoch: i32| format!("7/{base:020}-{end:020}-{epoch}-1-7");
        let names = [chunk(10, 20, 3), chunk(5, 10, 2), "7/end-20".into(), "6/end-30".into(), "900/x".into()];
        let listed = Generations::new(&names.map(|name| Object { name, size_bytes: 1 }));
        let is_valid = |start: i64, epochs: &[(i32, i64)]| {
            let epochs = epochs.iter().map(|&(epoch, start)| (LeaderEpoch(epoch), Offset(start))).collect();
            listed.valid(Offset(start), &History { epochs, end: Offset(40) }).is_some()
        };
        assert!(is_valid(5, &[(2, 5), (3, 10)]));
        assert!(is_valid(5, &[(3, 17)]), "the replica copied a cleaned log");
        assert!(!is_valid(4, &[(2, 4), (3, 10)]), "the replica has a lower log start");
        assert!(!is_valid(5, &[(3, 10), (4, 19)]), "an unclean election removed the last record");
        assert_eq!([4, 5].map(|epoch| listed.next_id(Timestamp(1), LeaderEpoch(epoch)).0), [964, 901]);
    }
}
