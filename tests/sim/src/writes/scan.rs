//! Compares a `read_committed` read of a whole replica with the acknowledged writes.
//!
//! - Each record is at its offset. Compaction may remove it only if it is aborted, or if the replica delivers a later record of
//!   its key. This includes tombstones, so no deleted key returns.
//! - Without compaction, the offsets have no gap.
//! - Exactly the batches from the restored end on are from the restored cluster's leaders.

use std::collections::BTreeMap;
use std::ops::Range;

use milena_core::fetcher::Key;
use milena_protocol::records::{Record, RecordBatch};
use milena_protocol::{Offset, Timestamp};

use super::{Log, Writes, records_of};
use crate::counters::count;

/// The batches of a replica, from its log start to its last stable offset.
#[derive(Debug)]
pub(crate) struct Scan {
    /// The partition and the node, for messages.
    pub(crate) name: String,
    pub(crate) key: Key,
    pub(crate) compacts: bool,
    pub(crate) has_size_limit: bool,
    /// Retention by time may have deleted the records up to this time. A restore pauses it until a disk is full.
    pub(crate) expired_until: Option<Timestamp>,
    pub(crate) offsets: Range<Offset>,
    /// Each batch, and whether a consumer delivers its records.
    pub(crate) batches: Vec<(RecordBatch, bool)>,
}

impl Writes {
    pub(crate) fn check_scan(&mut self, scan: &Scan) -> Result<(), String> {
        let log = self.logs.remove(&scan.key).unwrap_or_default();
        let result = self
            .compare(&log, scan)
            .map_err(|error| format!("{}: {error}; read {:?}; {:?}", scan.name, scan.offsets, log.restored));
        self.logs.insert(scan.key, log);
        result
    }

    fn compare(&mut self, log: &Log, scan: &Scan) -> Result<(), String> {
        let found = scan.records(log)?;
        let start = if scan.has_size_limit { scan.offsets.start } else { Offset::ZERO };
        for (&offset, written) in log.records.range(start..scan.offsets.end) {
            let (expected, transaction) = (&written.record, written.transaction.as_ref());
            let is_replaced = || {
                found
                    .range(offset..)
                    .any(|(_, (later, is_delivered))| *is_delivered && later.key == expected.key)
            };
            let (is_commit, verb) = match found.get(&offset) {
                Some((record, _)) if record != expected => {
                    return Err(format!("it has {record:?} instead of {expected:?}"));
                }
                Some((_, true)) => (true, "delivers"),
                Some((_, false)) => (false, "hides"),
                None if offset < scan.offsets.start && Some(expected.timestamp) <= scan.expired_until => {
                    continue;
                }
                None if scan.compacts && is_replaced() => continue,
                None if scan.compacts && transaction.is_some() => (false, "has removed and not replaced"),
                None => {
                    let kind = if expected.value.is_none() { "tombstone" } else { "record" };
                    return Err(format!(
                        "the {kind} at {offset:?} with the key {:?} is missing",
                        expected.key
                    ));
                }
            };
            if let Some(transaction) = transaction {
                self.observe(transaction, is_commit, format!("{} {verb} {offset:?}", scan.name))?;
            }
        }
        found.range(..log.restored_end()).for_each(|_| count("restored records read", 1));
        Ok(())
    }
}

impl Scan {
    /// Checks the batches. Returns their records, and whether each one is delivered.
    fn records(&self, log: &Log) -> Result<BTreeMap<Offset, (Record, bool)>, String> {
        let (mut found, mut next) = (BTreeMap::new(), self.offsets.start);
        for (batch, is_delivered) in &self.batches {
            let (header, base) = (batch.header(), batch.header().base_offset);
            if !self.compacts && base.max(self.offsets.start) != next {
                return Err(format!("a batch begins at {base:?} instead of {next:?}"));
            }
            next = header.next_offset();
            if let Some((cut, epoch)) = &log.restored
                && (base >= cut.restored_end()) != (header.leader_epoch > *epoch)
            {
                return Err(format!("the batch at {base:?} has {:?}", header.leader_epoch));
            }
            let records = records_of(batch).ok_or_else(|| format!("the batch at {base:?} is corrupt"))?;
            if !header.attributes.is_control() {
                found.extend(records.into_iter().map(|record| (record.offset, (record, *is_delivered))));
            }
        }
        Ok(found)
    }
}
