//! Chooses the source of each offset of a damaged segment. It reads the missing batches once, but writes nothing.
//!
//! The replicas of a compacted log have different records. A mixture of two can have a value without its tombstone, or a
//! transaction without its marker. A hole of such a log is therefore filled only with batches of exactly its size, which come from
//! the same state of compaction, or if nothing was removed from the hole to the log end. Otherwise the whole log is copied from
//! one replica.

use std::ops::Range;

use milena_protocol::{NodeId, Offset};
use milena_storage::log::{DamagedSegment, Hole, gaps};

use crate::replica::partition::Copied;

/// Limit for the lost ranges of a hole. The last one then includes the further ones.
const LOST_MAX: usize = 1_000;

/// Decides which copies can fill a hole, besides one of the same size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LogKind {
    /// One that has a record at each offset.
    Plain,
    /// Any, if the size is unknown. The source of a mirror can have gaps.
    Mirrored,
    /// Like `Plain` for a hole that ends at or above this offset, from which the log has all records.
    Compacted { complete_from: Offset },
}

/// Another copy of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Replica(NodeId),
    Chunks,
    CompactedCopy,
}

/// The other copies of one log.
pub(crate) trait Sources: Sync {
    /// In the order of preference.
    fn all(&self) -> Vec<Source>;
    /// The result ends above the start of `offsets`, and not above their end.
    fn read(
        &self,
        source: Source,
        offsets: Range<Offset>,
    ) -> impl Future<Output = anyhow::Result<Copied>> + Send;
    /// Returns true if the damaged replica has all committed records.
    fn is_in_sync(&self) -> bool;
}

/// Consecutive offsets with one origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) offsets: Range<Offset>,
    pub(super) origin: Origin,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Local,
    /// The source had this many bytes.
    Copy(Source, u64),
    /// All of a compacted log.
    Whole(Source),
    Lost,
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) pieces: Vec<Piece>,
    /// The offsets that have no copy, or only one in another state of compaction.
    pub(super) lost: Vec<Range<Offset>>,
    /// The error of a source that may have some of `lost`.
    pub(super) error: Option<anyhow::Error>,
}

pub(super) async fn plan(sources: &impl Sources, damage: &DamagedSegment, kind: LogKind) -> Plan {
    let (mut plan, mut next) = (Plan::default(), damage.offsets.start);
    for hole in &damage.holes {
        let mut order = sources.all();
        let mut filled = fill(sources, &order, hole, kind).await;
        for _ in 1..order.len() {
            if filled.lost.is_empty() {
                break;
            }
            order.rotate_left(1);
            let mut other = fill(sources, &order, hole, kind).await;
            let error = filled.error.take().or(other.error.take());
            let best = std::cmp::min_by_key(filled, other, |it| {
                it.lost.iter().map(|it| it.end - it.start).sum::<i64>()
            });
            filled = Plan { error, ..best };
        }
        plan.pieces.push(Piece { offsets: next..hole.offsets.start, origin: Origin::Local });
        plan.pieces.extend(filled.pieces);
        plan.error = plan.error.or(filled.error.filter(|_| !filled.lost.is_empty()));
        plan.lost.extend(filled.lost);
        next = hole.offsets.end;
    }
    plan.pieces.push(Piece { offsets: next..damage.offsets.end, origin: Origin::Local });
    plan
}

async fn fill(sources: &impl Sources, order: &[Source], hole: &Hole, kind: LogKind) -> Plan {
    let (mut plan, mut rest, mut total, mut order) =
        (Plan::default(), hole.offsets.clone(), 0, order.to_vec());
    while !rest.is_empty() {
        let mut piece = Piece { offsets: rest.clone(), origin: Origin::Lost };
        let mut missing = Vec::new();
        for source in order.clone() {
            match sources.read(source, rest.clone()).await {
                Ok(Copied { batches: Some(batches), end, .. }) => {
                    total += batches.len() as u64;
                    piece = Piece {
                        offsets: rest.start..end,
                        origin: Origin::Copy(source, batches.len() as u64),
                    };
                    missing = if kind == LogKind::Mirrored && hole.size_bytes.is_none() {
                        missing
                    } else {
                        gaps(&batches, rest.start..end)
                    };
                    break;
                }
                Ok(Copied { end, .. }) => piece.offsets.end = piece.offsets.end.min(end),
                Err(error) => {
                    order.retain(|it| *it != source);
                    plan.error = Some(error);
                }
            }
        }
        rest.start = piece.offsets.end;
        missing.extend((piece.origin == Origin::Lost).then(|| piece.offsets.clone()));
        for gap in missing {
            let is_full = plan.lost.len() >= LOST_MAX;
            let start =
                plan.lost.pop_if(|it| is_full || it.end == gap.start).map_or(gap.start, |it| it.start);
            plan.lost.push(start..gap.end);
        }
        plan.pieces.push(piece);
    }
    if hole.size_bytes == Some(total) && plan.pieces.iter().all(|it| it.origin != Origin::Lost) {
        plan.lost.clear();
    } else if matches!(kind, LogKind::Compacted { complete_from } if hole.offsets.end < complete_from || !plan.lost.is_empty())
    {
        plan.lost = vec![hole.offsets.clone()];
    }
    plan
}

/// Returns a replica without known damage that has the first and the last of `offsets`.
pub(super) async fn intact_replica(
    sources: &impl Sources,
    offsets: &Range<Offset>,
) -> anyhow::Result<Option<Source>> {
    let mut found = Ok(None);
    for source in sources.all().into_iter().filter(|it| matches!(it, Source::Replica(_))) {
        let has = |offsets| async move {
            sources.read(source, offsets).await.map(|it| it.is_intact && it.batches.is_some())
        };
        match async { Ok(has(offsets.clone()).await? && has(offsets.end + -1..offsets.end).await?) }.await {
            Ok(true) => return Ok(Some(source)),
            Ok(false) => {}
            Err(error) => found = Err(error),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use milena_protocol::records::{BatchBuilder, NewRecord};

    use super::*;

    /// The offsets of each replica's batches.
    struct Replicas<'a>(&'a [&'a [i64]]);

    fn batches(offsets: &[i64]) -> Vec<u8> {
        let batch = |offset: &i64| {
            let mut batch = BatchBuilder::new(Offset(*offset));
            batch.push(NewRecord::default());
            batch.build().into_bytes()
        };
        offsets.iter().flat_map(batch).collect()
    }

    impl Sources for Replicas<'_> {
        fn all(&self) -> Vec<Source> {
            (0..).take(self.0.len()).map(|it| Source::Replica(NodeId(it))).collect()
        }

        async fn read(&self, source: Source, offsets: Range<Offset>) -> anyhow::Result<Copied> {
            let stored = self.0[self.all().iter().position(|it| *it == source).unwrap()];
            Ok(Copied {
                batches: Some(batches(stored).into()),
                end: offsets.end,
                is_intact: true,
                cleaned_to: None,
            })
        }

        fn is_in_sync(&self) -> bool {
            true
        }
    }

    /// Returns the chosen replica and the number of lost offsets, for a hole of three offsets that had the batches `known`.
    fn choose(kind: LogKind, known: Option<&[i64]>, replicas: &[&[i64]]) -> (i32, i64) {
        let hole =
            Hole { offsets: Offset(0)..Offset(3), size_bytes: known.map(|it| batches(it).len() as u64) };
        let damage =
            DamagedSegment { offsets: hole.offsets.clone(), holes: vec![hole], reason: String::new() };
        let plan = plan(&Replicas(replicas), &damage, kind).now_or_never().unwrap();
        let Origin::Copy(Source::Replica(node), _) = plan.pieces[1].origin else { panic!("{plan:?}") };
        (node.0, plan.lost.iter().map(|it| it.end - it.start).sum())
    }

    #[test]
    fn gap_of_a_source_is_a_loss_unless_the_hole_had_it_too() {
        assert_eq!(choose(LogKind::Plain, None, &[&[], &[0, 1, 2]]), (1, 0));
        assert_eq!(choose(LogKind::Plain, None, &[&[], &[0, 2]]), (1, 1));
        assert_eq!(choose(LogKind::Plain, Some(&[0, 2]), &[&[0, 2]]), (0, 0));
        assert_eq!(choose(LogKind::Mirrored, Some(&[0, 2]), &[&[0], &[0, 2]]), (1, 0));
    }

    #[test]
    fn compacted_log_takes_the_same_batches_or_complete_ones_before_complete_ones() {
        let compacted = |offset| LogKind::Compacted { complete_from: Offset(offset) };
        assert_eq!(choose(compacted(9), Some(&[0, 2]), &[&[0, 1, 2], &[0, 2]]), (1, 0));
        assert_eq!(choose(compacted(9), None, &[&[0, 1, 2]]), (0, 3));
        assert_eq!(choose(compacted(3), None, &[&[0, 2], &[0, 1, 2]]), (1, 0));
    }
}
