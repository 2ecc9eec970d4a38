//! A consumer of the replica, and the comparison of its records with the model.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use milena_protocol::records::{ControlRecordType, RecordBatch, batches, control_record_type};
use milena_protocol::{ErrorCode, Offset, ProducerId, Timestamp};

use super::expected::{Expected, OLD, Outcome};
use crate::replica::partition::{Isolation, Partition, ReadRequest};

/// About two batches, so that reads begin and end inside segments.
const READ_BYTES: usize = 200;

/// The result of reading the log from its local start.
#[derive(Debug)]
pub(super) struct Consumed {
    isolation: Isolation,
    start: i64,
    /// The high watermark or the last stable offset.
    end: i64,
    /// Key and value by offset.
    records: BTreeMap<i64, (u8, Option<u32>)>,
    /// The first record or marker that is not [`OLD`].
    first_young: Option<i64>,
}

/// Reads the log in the same way as Kafka's consumer.
pub(super) fn consume(partition: &Partition, isolation: Isolation) -> Result<Consumed, ErrorCode> {
    let (start, end) = (partition.local_start_offset().0, partition.latest(isolation).0.offset.0);
    let mut consumed = Consumed { isolation, start, end, records: BTreeMap::new(), first_young: None };
    let mut next = start;
    while next < end {
        let read = partition.read(&ReadRequest {
            isolation,
            leader_only: false,
            ..ReadRequest::new(Offset(next), READ_BYTES)
        })?;
        if read.is_remote {
            return Err(ErrorCode::OffsetMovedToTieredStorage);
        }
        let (mut aborted, mut aborting) = (read.aborted.into_iter().peekable(), BTreeSet::new());
        let from = next;
        for batch in batches(read.records.into_bytes().unwrap()).map(Result::unwrap) {
            batch.check_crc().unwrap();
            let header = *batch.header();
            assert!(header.next_offset().0 > next, "offsets ascend");
            next = header.next_offset().0;
            while let Some((producer, _)) = aborted.next_if(|(_, first)| *first <= header.last_offset()) {
                aborting.insert(producer);
            }
            let records = batch.records().unwrap().map(Result::unwrap);
            for record in records.filter(|record| record.offset.0 >= from) {
                if record.timestamp > OLD {
                    consumed.first_young.get_or_insert(record.offset.0);
                }
                if header.attributes.is_control() {
                    if control_record_type(&record) == Some(ControlRecordType::Abort) {
                        aborting.remove(&header.producer_id);
                    }
                } else if !aborting.contains(&header.producer_id) {
                    let value = record.value.map(|value| u32::from_be_bytes(value[..].try_into().unwrap()));
                    consumed.records.insert(record.offset.0, (record.key.unwrap()[0], value));
                }
            }
        }
        // A concurrent append may have moved the end.
        consumed.end = consumed.end.max(next.min(partition.latest(isolation).0.offset.0));
        if next == from {
            // Only a gap remains before the end. The comparison detects any missing record.
            break;
        }
    }
    Ok(consumed)
}

/// Returns the committed records of a restored log, and whether it has records of a transaction without a marker.
pub(super) fn consume_restored(batches: &[RecordBatch], offsets: Range<i64>) -> (Consumed, bool) {
    let (mut records, mut open, mut next) =
        (BTreeMap::new(), BTreeMap::<ProducerId, Vec<_>>::new(), Offset::ZERO);
    for batch in batches {
        let header = batch.header();
        assert!(header.base_offset >= next, "restored offsets ascend");
        next = header.next_offset();
        for record in batch.records().unwrap().map(Result::unwrap).filter(|it| it.offset.0 >= offsets.start) {
            if header.attributes.is_control() {
                let ended = open.remove(&header.producer_id).unwrap_or_default();
                if control_record_type(&record) == Some(ControlRecordType::Commit) {
                    records.append(&mut BTreeMap::from_iter(ended));
                }
                continue;
            }
            let value = record.value.map(|value| u32::from_be_bytes(value[..].try_into().unwrap()));
            let (offset, contents) = (record.offset.0, (record.key.unwrap()[0], value));
            if header.attributes.is_transactional() {
                open.entry(header.producer_id).or_default().push((offset, contents));
            } else {
                records.insert(offset, contents);
            }
        }
    }
    let Range { start, end } = offsets;
    (Consumed { isolation: Isolation::Committed, start, end, records, first_young: None }, !open.is_empty())
}

impl Consumed {
    pub(super) fn contains(&self, offset: i64) -> bool {
        self.records.contains_key(&offset)
    }

    pub(super) fn compare(&self, expected: &Expected, high_watermark: i64) {
        let (mut unexplained, isolation) = (self.records.clone(), self.isolation);
        let (mut table, mut expected_table) = (BTreeMap::new(), BTreeMap::new());
        for (offset, record, outcome) in expected.records(self.start..self.end, high_watermark) {
            let found = unexplained.remove(&offset);
            if outcome != Outcome::Committed && isolation == Isolation::Committed {
                assert_eq!(found, None, "read_committed returns offset {offset}, which is {outcome:?}");
                continue;
            }
            if found.is_some() || !record.has_lost_replacement {
                expected_table.insert(record.key, record.value);
            }
            match found {
                Some(found) => {
                    assert_eq!(found, (record.key, record.value), "{isolation:?} at offset {offset}");
                    table.insert(record.key, record.value);
                }
                None => assert!(record.may_be_gone, "{isolation:?} does not return offset {offset}"),
            }
        }
        assert_eq!(unexplained, BTreeMap::new(), "{isolation:?} returns records that are not in the log");
        // After a restart, the high watermark can be below the records that replaced compacted ones.
        let sees_replacements =
            (1..=high_watermark).contains(&expected.cleaned_end) && !expected.has_lost_cleaned_marker;
        if isolation == Isolation::Committed && sees_replacements {
            table.retain(|_, value| value.is_some());
            expected_table.retain(|_, value| value.is_some());
            assert_eq!(table, expected_table, "the last value of each key");
        }
    }

    pub(super) fn compare_search_by_time(&self, partition: &Partition) {
        let found = partition.offset_for_timestamp(Timestamp(OLD.0 + 1), Offset(self.end)).unwrap();
        assert_eq!(found.map(|found| found.offset.0), self.first_young, "search by time");
    }
}
