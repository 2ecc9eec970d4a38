//! The records that a cluster must have. Each value is sent only once, so it identifies its record in all histories.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use milena_protocol::Timestamp;

use crate::disk::Value;

/// The values of one partition by offset. The lane of a value is the index of its topic.
pub(super) type Log = BTreeMap<i64, Value>;
/// Records with their offsets.
pub(super) type Required = BTreeSet<(Value, i64)>;

#[derive(Debug, Clone, Copy)]
pub(super) struct Acknowledged {
    pub(super) sent: Timestamp,
    pub(super) offset: i64,
}

#[derive(Debug, Default)]
pub(super) struct Records {
    /// The records that were acknowledged or read, without those whose loss the administrator has caused or confirmed.
    pub(super) required: Required,
    acknowledged: BTreeMap<Value, Acknowledged>,
    predecessors: BTreeMap<Value, Value>,
}

impl Records {
    pub(super) fn acknowledged(&mut self, value: Value, offset: i64, sent: Timestamp) {
        self.required.insert((value, offset));
        self.acknowledged.insert(value, Acknowledged { sent, offset });
    }

    pub(super) fn newest(&self, lane: u32) -> Option<Acknowledged> {
        let all = Value { lane, number: 0 }..=Value { lane, number: u32::MAX };
        self.acknowledged.range(all).next_back().map(|(_, record)| *record)
    }

    /// Returns one of `values` that was sent during `times` and acknowledged.
    pub(super) fn sent_during(
        &self,
        mut values: impl Iterator<Item = Value>,
        times: &Range<Timestamp>,
    ) -> Option<Value> {
        values.find(|value| self.acknowledged.get(value).is_some_and(|it| times.contains(&it.sent)))
    }

    pub(super) fn permit_loss_except(&mut self, kept: &Required) {
        self.required.retain(|record| kept.contains(record));
    }

    /// Checks that `log` has the records of `lane` in `required`, and that it agrees with all logs of earlier calls.
    pub(super) fn check(&mut self, lane: u32, log: &Log, required: &Required) -> Result<(), String> {
        for (value, offset) in required.iter().filter(|(value, _)| value.lane == lane) {
            let problem = match log.get(offset) {
                Some(found) if found == value => continue,
                Some(found) if found < value => format!("was replaced by the older record {}", found.number),
                Some(found) => format!("was replaced by the newer record {}", found.number),
                None => "is lost".to_owned(),
            };
            return Err(format!("record {} at offset {offset} {problem}", value.number));
        }
        for (offset, value) in log.iter().skip(1) {
            let found =
                log.get(&(offset - 1)).ok_or_else(|| format!("there is a gap before offset {offset}"))?;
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
            (&[1, 5], 2, Some("record 3 at offset 1 was replaced by the newer record 5")),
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
