//! Compares the plan of a restore with the writes of its source.
//!
//! | for the point T, its margin m and the largest clock error s | the restored cluster |
//! |---|---|
//! | a record was acknowledged before T - s | has it, unless the source's log start had passed it |
//! | a transaction or a group offset was acknowledged before T - 2m - s | has it |
//! | a commit was requested after T + s, or a record of the transaction is above the restored end | has aborted the transaction |

use std::sync::Arc;

use milena_core::fetcher::Key;
use milena_core::metadata::MetadataImage;
use milena_core::remote::Plan;
use milena_protocol::{Offset, PartitionIndex, Timestamp};

use super::{Log, Writes};
use crate::clock;
use crate::counters::count;

/// The time of restored writes. It is before every point.
const RESTORED: Timestamp = Timestamp(0);
/// Times that must rise strictly can be this far ahead of their clock.
const AHEAD_MS_MAX: i64 = 20;
/// The checks see a log start only at the next step of the simulation.
const STEP_MS_MAX: i64 = 500;

/// A cluster whose backup can be restored.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) writes: Writes,
    /// Its last metadata.
    pub(crate) image: Arc<MetadataImage>,
    /// The largest error that any of its clocks has had.
    pub(crate) skew_ms_max: i64,
    /// The time of its loss, or `restore.time`.
    pub(crate) until: Timestamp,
}

impl Writes {
    /// Returns the writes that a cluster has after it has restored `plan`. Fails if the plan loses writes.
    pub(crate) fn restore(source: &Source, plan: &Plan) -> Result<Self, String> {
        let (mut writes, point) = (source.writes.clone(), &plan.point);
        let error_ms = source.skew_ms_max + AHEAD_MS_MAX;
        let decided_by = point.time.plus_ms(-2 * point.margin_ms - error_ms);
        for transaction in writes.transactions.values_mut().filter(|it| !it.is_restored) {
            transaction.outcome.take_if(|it| it.is_commit && it.known_since >= decided_by);
            transaction.commit_requested.take_if(|time| *time > point.time.plus_ms(error_ms));
            transaction.is_restored = true;
        }
        for key in point.partitions.keys() {
            writes.logs.entry(*key).or_default();
        }
        for (key, log) in std::mem::take(&mut writes.logs) {
            let (name, cut) =
                (source.image.topic_by_id(key.topic_id).map(|it| &it.name), point.partitions.get(&key));
            if name.is_some() || cut.is_some() {
                let restored = writes.restore_log(source, plan, key, log);
                restored.map_err(|error| format!("{name:?} {key:?}: {error}; {cut:?}"))?;
            }
        }
        for ((topic, index), commits) in std::mem::take(&mut writes.commits) {
            let Some(topic_id) = source.image.topic(&topic).map(|it| it.id) else { continue };
            let end = writes.restored_end(Key { topic_id, partition: PartitionIndex(index) }).0;
            let kept = commits.iter().filter(|(time, _)| *time < decided_by);
            writes
                .commits
                .insert((topic, index), kept.map(|(_, offset)| (RESTORED, end.min(*offset))).collect());
        }
        Ok(writes)
    }

    fn restore_log(&mut self, source: &Source, plan: &Plan, key: Key, mut log: Log) -> Result<(), String> {
        let cut = plan.point.partitions.get(&key);
        let written_by = plan.point.time.plus_ms(-source.skew_ms_max - AHEAD_MS_MAX);
        for (offset, written) in log.records.split_off(&cut.map_or(Offset::ZERO, |cut| cut.end)) {
            let evidence = format!("the plan omits {offset:?}");
            if written.acknowledged < written_by {
                return Err(format!(
                    "{evidence}, which was acknowledged at {}",
                    clock::format(written.acknowledged)
                ));
            }
            if let Some(transaction) = &written.transaction {
                self.observe(transaction, false, format!("{evidence} of partition {}", key.partition))?;
            }
        }
        let Some(cut) = cut else { return Ok(()) };
        let seen_by = source.until.plus_ms(source.skew_ms_max + STEP_MS_MAX);
        let starts = log.starts.iter().filter(|(time, _)| *time <= seen_by).map(|(_, start)| *start);
        let start = starts.max().unwrap_or(Offset::ZERO);
        if cut.log_start > start && !log.records.is_empty() {
            return Err(format!("the plan starts the log above the source's start {start:?}"));
        }
        log.records = log.records.split_off(&cut.log_start);
        log.records.values_mut().for_each(|written| written.acknowledged = RESTORED);
        (log.starts, log.restored) = (vec![(RESTORED, cut.log_start)], Some((cut.clone(), plan.epoch)));
        self.logs.insert(key, log);
        cut.compacted_copy.iter().for_each(|_| count("compacted copies restored", 1));
        cut.reverted.iter().for_each(|_| count("commit markers reverted", 1));
        for (_, is_commit) in &cut.added {
            count(if *is_commit { "commit markers added" } else { "abort markers added" }, 1);
        }
        Ok(())
    }
}
