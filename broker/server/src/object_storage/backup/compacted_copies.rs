//! Lists the compacted copies of a partition, and checks whether a replica can rely on the newest one.
//!
//! Only the newest complete copy is used, because older ones may be partly deleted. A replica checks only the copy's last chunk
//! against its history. Earlier chunks could be correct and still not match: if the replica fetched an already compacted log, its
//! history can lack their epochs, or show those epochs starting later.
//!
//! While a topic is not tiered, its leader deletes the chunks that a copy supersedes. Such a DELETE can take effect late, after
//! the topic has become tiered. A replica therefore does not offload the records of a superseded chunk until the leader has
//! stored that chunk again under a new key.

use milena_bucket::{BucketError, Object};
use milena_core::fetcher::Key;
use milena_core::remote::{CHUNKS_MAX, Catalog, Chunk, CompactedCopy, History, Span};
use milena_protocol::{LeaderEpoch, Offset, Timestamp};

use crate::object_storage::RemoteStorage;

/// A copy's id is a time in ms, rounded up until `id % ID_STEP_MS == leader_epoch % ID_STEP_MS`. This keeps a former leader from
/// choosing the same id as the current one.
const ID_STEP_MS: i64 = 64;

/// A compacted copy, with the total size of its chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StoredCopy {
    pub(crate) compacted_copy: CompactedCopy,
    pub(crate) size_bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct CompactedCopies {
    /// The highest id of all listed copies, including incomplete ones.
    id_max: i64,
    pub(crate) newest: Option<CompactedCopy>,
    /// The chunks of `newest`, in ascending order.
    pub(crate) chunks: Vec<Chunk>,
}

impl RemoteStorage {
    pub(crate) async fn load_compacted_copies(&self, key: Key) -> Result<CompactedCopies, BucketError> {
        let prefix = self.timeline()?.partition_compacted_copies_prefix(key);
        let objects = self.bucket.list(&prefix, None, CHUNKS_MAX + 1).await?;
        if objects.len() > CHUNKS_MAX {
            return Err(self.failed_check(format!("{prefix} has more than {CHUNKS_MAX} objects")));
        }
        Ok(CompactedCopies::new(&objects))
    }

    /// Like [`Self::load_compacted_copies`], but skips the request if no copy is expected: backups are off, and none was seen.
    pub(crate) async fn compacted_copies_if_any(&self, key: Key) -> Result<CompactedCopies, BucketError> {
        if self.backs_up || self.topics_with_compacted_copies.load().contains(&key.topic_id) {
            return self.load_compacted_copies(key).await;
        }
        Ok(CompactedCopies::default())
    }
}

impl CompactedCopies {
    fn new(objects: &[Object]) -> Self {
        let parsed = objects.iter().filter_map(|object| {
            let (id, name) = object.name.split_once('/')?;
            Some((Timestamp(id.parse().ok()?), name, object.size_bytes))
        });
        let complete = parsed.clone().filter_map(|(id, name, _)| {
            Some(CompactedCopy { id, end: Offset(name.strip_prefix("end-")?.parse().ok()?) })
        });
        let newest = complete.max_by_key(|it| (it.id, it.end));
        let id_max = parsed.clone().map(|(id, ..)| id.0).max().unwrap_or(0);
        let of_newest = parsed.filter(|(id, ..)| newest.is_some_and(|it| it.id == *id));
        let mut chunks: Vec<_> = of_newest
            .filter_map(|(_, name, size)| Chunk::parse(name, size).filter(Chunk::is_complete))
            .collect();
        chunks.sort();
        Self { id_max, newest, chunks }
    }

    /// Returns the spans whose chunks the newest copy supersedes, even partly. Ignores spans that end at or below `from`.
    pub(crate) fn superseded(&self, catalog: &Catalog, from: Offset) -> Vec<Span> {
        let Some(CompactedCopy { id, end }) = self.newest.filter(|it| it.end > from) else {
            return Vec::new();
        };
        let spans = catalog.spans().iter().copied();
        spans.filter(|span| span.end > from && span.chunk.base < end && span.chunk.written <= id).collect()
    }

    /// Returns the id for a new compacted copy. It is above all listed ids.
    pub(crate) fn next_id(&self, now: Timestamp, epoch: LeaderEpoch) -> Timestamp {
        let lowest = now.0.max(self.id_max.saturating_add(1));
        Timestamp(lowest.saturating_add(i64::from(epoch.0).wrapping_sub(lowest).rem_euclid(ID_STEP_MS)))
    }

    /// Returns the newest copy if it is valid: it has no gap from `start` to its end, and its last chunk matches `history`.
    pub(crate) fn valid(&self, start: Offset, history: &History) -> Option<StoredCopy> {
        let (compacted_copy, last) = (self.newest.filter(|it| it.end > start)?, *self.chunks.last()?);
        let extend = |end: Offset, chunk: &Chunk| if chunk.base <= end { end.max(chunk.end) } else { end };
        // A log that Apache Kafka wrote can have no leader epoch until its next append. Then compare only the end offsets.
        let is_in_history = (history.epochs.is_empty() && history.end == compacted_copy.end)
            || Catalog::new(vec![last], history).covered_end(last.base) == compacted_copy.end;
        let is_valid = is_in_history && self.chunks.iter().fold(start, extend) == compacted_copy.end;
        let size_bytes = self.chunks.iter().map(|chunk| chunk.size_bytes).fold(0, u64::saturating_add);
        is_valid.then_some(StoredCopy { compacted_copy, size_bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_complete_compacted_copy_counts_if_it_has_no_gap_and_its_end_is_in_the_history() {
        let chunk = |base: i64, end: i64, epoch: i32| format!("7/{base:020}-{end:020}-{epoch}-1-7");
        let names = [chunk(10, 20, 3), chunk(5, 10, 2), "7/end-20".into(), "6/end-30".into(), "900/x".into()];
        let listed = CompactedCopies::new(&names.map(|name| Object { name, size_bytes: 1 }));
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
