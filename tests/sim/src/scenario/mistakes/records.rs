//! The records that a cluster must have. Each value is sent only once, so it identifies its record in all histories.

use std::collections::{BTreeMap, BTreeSet};

use milena_protocol::Timestamp;

use crate::disk::Value;

/// The values of one partition by offset. The lane of a value is the index of its topic.
pub(super) type Log = BTreeMap<i64, Value>;
/// Records with their offsets.
pub(super) type Required = BTreeSet<(Value, i64)>;

#[derive(Debug, Default)]
pub(super) struct Records {
    /// The records that were acknowledged or read, without those whose loss the administrator has caused or confirmed.
    pub(super) required: Required,
    /// The last acknowledged record of each lane: the time at which it was sent, and its offset.
    pub(super) newest: BTreeMap<u32, (Timestamp, i64)>,
    predecessors: BTreeMap<Value, Value>,
}

impl Records {
    pub(super) fn acknowledged(&mut self, value: Value, offset: i64, sent: Timestamp) {
        self.required.insert((value, offset));
        self.newest.insert(value.lane, (sent, offset));
    }

    /// Permits the loss of all records except `kept`.
    pub(super) fn keep_only(&mut self, kept: &Required) {
        self.required.retain(|record| kept.contains(record));
    }

    /// Checks that `log` has the records of `lane` in `required`, and that it agrees with all logs of earlier calls.
    pub(super) fn check(&mut self, lane: u32, log: &Log, required: &Required) -> Result<(), String> {
        for (value, offset) in required.iter().filter(|(value, _)| value.lane == lane) {
            let problem = match log.get(offset) {
                Some(found) if found == value => continue,
                Some(found) if found < value => format!("was replaced by the older record {}", found.number),
                _ => "is lost".to_owned(),
            };
            return Err(format!("record {} at offset {offset} {problem}", value.number));
        }
        for (offset, value) in log {
            let Some(found) = log.get(&(offset - 1)) else { continue };
            let known = self.predecessors.entry(*value).or_insert(*found);
            if known != found {
                return Err(format!(
                    "two histories are mixed: record {} at offset {offset} follows {} instead of {}",
                    value.number, found.number, known.number
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(numbers: &[u32]) -> Log {
        (0..).zip(numbers.iter().map(|&number| Value { lane: 0, number })).collect()
    }

    #[test]
    fn only_a_permitted_loss_without_a_mixture_passes() {
        for (numbers, kept, problem) in [
            (&[1, 3, 4, 5][..], 3, None),
            (&[1, 5], 1, None),
            (&[1, 3], 3, Some("record 4 at offset 2 is lost")),
            (&[1, 5], 2, Some("record 3 at offset 1 is lost")),
            (&[1, 2], 2, Some("record 3 at offset 1 was replaced by the older record 2")),
            (&[1, 5, 4], 1, Some("two histories are mixed: record 4 at offset 2 follows 5 instead of 3")),
        ] {
            let (mut records, first) = (Records::default(), log(&[1, 3, 4]));
            let required = first.iter().take(kept).map(|(offset, value)| (*value, *offset)).collect();
            assert_eq!(records.check(0, &first, &required), Ok(()));
            assert_eq!(records.check(0, &log(numbers), &required).err().as_deref(), problem);
        }
    }
}
