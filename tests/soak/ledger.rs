//! The expected content of one partition: which records were sent, which were acknowledged, and which may have been removed.
//!
//! A sent batch is in doubt until it is acknowledged or found in the log. Such a batch may appear at most once, and only
//! completely. A producer that retries it must get the offset at which it was stored. A record that was legitimately removed is
//! dropped from the ledger and must not reappear.

use std::collections::{BTreeMap, HashMap};

use milena_sync::Mutex;

/// A record as it was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SentRecord {
    /// See [`crate::content::fingerprint`].
    pub(crate) content: u64,
    pub(crate) timestamp: i64,
    pub(crate) key: Option<u64>,
    pub(crate) is_tombstone: bool,
    /// The writer that sent the record. `number` increases with each record of that writer.
    pub(crate) writer: u32,
    pub(crate) number: u64,
}

/// A record as it was read from the log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogRecord {
    pub(crate) offset: i64,
    pub(crate) content: u64,
    pub(crate) timestamp: i64,
    pub(crate) key: Option<u64>,
}

/// A cache of decoded batches, by base offset and checksum.
pub(crate) type DecodeCache = HashMap<(i64, u32), Vec<LogRecord>>;

/// The records read from a partition, from its start offset to the end offset at the beginning of the read.
#[derive(Debug)]
pub(crate) struct LogContents {
    pub(crate) start: i64,
    pub(crate) end: i64,
    pub(crate) records: Vec<LogRecord>,
    pub(crate) now_ms: i64,
}

/// The topic settings that affect the log, especially those that allow records to be removed.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LogPolicy {
    pub(crate) compacts: bool,
    pub(crate) bounds_bytes: bool,
    pub(crate) age_ms_max: Option<i64>,
    /// The broker sets the timestamps.
    pub(crate) stamps: bool,
    /// The segment size, which is also the maximum batch size.
    pub(crate) segment_bytes: usize,
}

/// Identifies a sent batch.
pub(crate) type BatchId = u64;

/// Tracks the expected content of one partition.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    policy: LogPolicy,
    state: Mutex<State>,
    /// The batches that the last read decoded.
    pub(crate) decoded: Mutex<DecodeCache>,
}

#[derive(Debug, Default)]
struct State {
    /// Records that were acknowledged or found in the log, and not legitimately removed since.
    stored: BTreeMap<i64, SentRecord>,
    doubtful: BTreeMap<BatchId, InDoubtBatch>,
    /// Maps each record in doubt to its batch and its index in that batch.
    positions: HashMap<(u64, i64), (BatchId, usize)>,
    /// The base offsets of batches that were found in the log before they were acknowledged.
    found: HashMap<BatchId, i64>,
    sent: BatchId,
    /// The highest offset up to which deletion was requested. `deleted_to` is the highest confirmed one.
    deletable_to: i64,
    deleted_to: i64,
}

#[derive(Debug)]
struct InDoubtBatch {
    batch: Vec<SentRecord>,
    /// True if the producer will retry the batch.
    is_retried: bool,
}

impl Ledger {
    pub(crate) fn new(policy: LogPolicy) -> Self {
        Self { policy, ..Self::default() }
    }

    pub(crate) fn policy(&self) -> LogPolicy {
        self.policy
    }

    /// Registers a batch. Must be called before the batch is sent.
    pub(crate) fn send(&self, mut batch: Vec<SentRecord>, is_retried: bool) -> BatchId {
        let mut state = self.state.lock();
        state.sent += 1;
        let batch_id = state.sent;
        for (index, sent) in batch.iter_mut().enumerate() {
            if self.policy.stamps {
                sent.timestamp = 0;
            }
            state.positions.insert((sent.content, sent.timestamp), (batch_id, index));
        }
        state.doubtful.insert(batch_id, InDoubtBatch { batch, is_retried });
        batch_id
    }

    /// Records that the broker acknowledged the batch with this base offset.
    pub(crate) fn acknowledge(&self, batch_id: BatchId, base: i64) {
        let mut state = self.state.lock();
        match state.found.remove(&batch_id) {
            Some(found) => {
                assert_eq!(found, base, "the acknowledged offset differs from the offset in the log")
            }
            None => state.settle(batch_id, base),
        }
    }

    /// Records below `offset` are about to be deleted.
    pub(crate) fn deleting(&self, offset: i64) {
        let mut state = self.state.lock();
        state.deletable_to = state.deletable_to.max(offset);
    }

    /// Records that the broker confirmed the deletion below `offset`.
    pub(crate) fn deleted(&self, offset: i64) {
        let mut state = self.state.lock();
        state.deleted_to = state.deleted_to.max(offset);
    }

    /// Returns the number of records that are known to be in the log.
    pub(crate) fn len(&self) -> usize {
        self.state.lock().stored.len()
    }

    /// Returns the offset of the stored record at `percent` of the log's length.
    pub(crate) fn offset_at(&self, percent: usize) -> Option<i64> {
        let state = self.state.lock();
        state.stored.keys().nth(state.stored.len() * percent / 100).copied()
    }

    /// Compares the log with the ledger. No writer may be active. Returns an error for a record without a known sender, because
    /// the sender's report may still arrive. Panics on any other mismatch.
    pub(crate) fn compare(&self, contents: &LogContents) -> Result<(), String> {
        let mut state = self.state.lock();
        state.identify(contents, self.policy.stamps)?;
        let lost = state.stored.range(contents.end..).next();
        assert_eq!(lost, None, "lost: the log ends at {}", contents.end);
        state.assert_ascending(contents);
        state.remove_missing(contents, &self.policy);
        assert!(state.deleted_to <= contents.start, "deleted records below {} are back", state.deleted_to);
        Ok(())
    }

    /// Drops the batches in doubt that will not be retried. Call it only when no earlier request can still arrive.
    pub(crate) fn settle_doubts(&self) {
        let mut state = self.state.lock();
        let doubtful = state.doubtful.iter().filter(|(_, doubt)| !doubt.is_retried);
        let over: Vec<_> = doubtful.map(|(batch_id, _)| *batch_id).collect();
        for batch_id in over {
            state.drop_doubt(batch_id);
        }
    }
}

impl State {
    fn drop_doubt(&mut self, batch_id: BatchId) -> Option<InDoubtBatch> {
        let doubt = self.doubtful.remove(&batch_id)?;
        for sent in &doubt.batch {
            let key = (sent.content, sent.timestamp);
            if self.positions.get(&key).is_some_and(|(owner, _)| *owner == batch_id) {
                self.positions.remove(&key);
            }
        }
        Some(doubt)
    }

    /// Records that the batch is stored at offset `base`.
    fn settle(&mut self, batch_id: BatchId, base: i64) {
        let Some(doubt) = self.drop_doubt(batch_id) else { return };
        for (offset, sent) in (base..).zip(doubt.batch) {
            let before = self.stored.insert(offset, sent);
            assert_eq!(before, None, "offset {offset} was assigned twice, now to {sent:?}");
        }
    }

    fn identify(&mut self, contents: &LogContents, stamps: bool) -> Result<(), String> {
        for found in &contents.records {
            let timestamp = if stamps { 0 } else { found.timestamp };
            let (offset, actual) = (found.offset, (found.content, timestamp));
            if !self.stored.contains_key(&offset) {
                let Some((batch_id, index)) = self.positions.get(&actual).copied() else {
                    return Err(format!("no writer sent {found:?}"));
                };
                let base = offset - index as i64;
                let is_retried = self.doubtful[&batch_id].is_retried;
                self.settle(batch_id, base);
                if is_retried {
                    self.found.insert(batch_id, base);
                }
            }
            let sent = &self.stored[&offset];
            assert_eq!((sent.content, sent.timestamp), actual, "at {offset}: {found:?} instead of {sent:?}");
        }
        Ok(())
    }

    /// Asserts that each writer's records are in the order in which it sent them.
    fn assert_ascending(&self, contents: &LogContents) {
        let mut last: HashMap<u32, u64> = HashMap::new();
        for found in &contents.records {
            let sent = &self.stored[&found.offset];
            let before = last.insert(sent.writer, sent.number);
            assert!(before < Some(sent.number), "{sent:?} at {} after number {before:?}", found.offset);
        }
    }

    /// Removes the records that are missing from the log, and asserts that their removal was legitimate.
    fn remove_missing(&mut self, contents: &LogContents, policy: &LogPolicy) {
        let mut present = contents.records.iter().map(|found| found.offset).peekable();
        let mut missing = Vec::new();
        for offset in self.stored.range(..contents.end).map(|(offset, _)| *offset) {
            while present.next_if(|next| *next < offset).is_some() {}
            if present.next_if_eq(&offset).is_none() {
                missing.push(offset);
            }
        }
        let last: HashMap<u64, i64> =
            self.stored.iter().filter_map(|(offset, sent)| Some((sent.key?, *offset))).collect();
        for offset in &missing {
            let sent = &self.stored[offset];
            let is_legitimate = *offset < self.deletable_to
                || (policy.compacts && self.is_superseded(*offset, sent, &last))
                || (*offset < contents.start && policy.may_have_expired(sent, contents.now_ms));
            assert!(is_legitimate, "lost: {sent:?} at {offset}; the log starts at {}", contents.start);
        }
        if policy.compacts {
            for found in &contents.records {
                let newest = found.key.and_then(|key| last.get(&key)).copied().unwrap_or(found.offset);
                let is_back = newest > found.offset && missing.binary_search(&newest).is_ok();
                assert!(
                    !is_back,
                    "{found:?} is present, but the newer record with its key at {newest} is missing"
                );
            }
        }
        self.stored.retain(|offset, _| missing.binary_search(offset).is_err());
    }

    /// Returns true if compaction may remove the record: it is a tombstone, or a later record with its key exists or may have
    /// existed.
    fn is_superseded(&self, offset: i64, sent: &SentRecord, last: &HashMap<u64, i64>) -> bool {
        let Some(key) = sent.key else { return false };
        let mut doubtful = self.doubtful.values().flat_map(|doubt| &doubt.batch);
        sent.is_tombstone
            || last[&key] > offset
            || doubtful.any(|doubt| doubt.key == Some(key) && doubt.is_tombstone)
    }
}

impl LogPolicy {
    /// Returns true if retention may have deleted the record by now.
    fn may_have_expired(&self, sent: &SentRecord, now_ms: i64) -> bool {
        self.bounds_bytes || self.age_ms_max.is_some_and(|max| sent.timestamp < now_ms - max)
    }
}
