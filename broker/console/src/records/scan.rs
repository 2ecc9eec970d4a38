//! Fills one page with the matching records of all partitions, ordered by timestamp.
//!
//! Partitions are read round-robin, one window (a range of offsets) at a time. A partition's window doubles as long as reads are
//! fast. Each row has a sort key, its `Rank`, and the page keeps the rows with the lowest ranks. Once a row of a partition no
//! longer fits, that partition is finished for this page, and the next page resumes at that row.
//!
//! Timestamps can decrease within a partition, so a rank uses the highest timestamp of the partition's rows so far (the lowest in
//! a backward search). Ranks therefore never decrease within a partition, and every record appears on exactly one page.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::{Duration, Instant};

use milena_protocol::records::{Excerpt, Field};
use milena_protocol::{Bytes, PartitionIndex};

use super::reader::{FIELD_BYTES_MAX, Mode, Reader};
use super::search::Search;
use crate::failure::Failure;
use crate::page::ROWS_MAX;
use crate::user::ConsoleUser;

/// Time limit for filling one page. After it, no further window (range of offsets) is read.
const SEARCH_MAX: Duration = Duration::from_secs(3);
/// A partition's window (the number of offsets read at a time) doubles only if the last read took less than this.
const WINDOW_TIME: Duration = Duration::from_millis(50);
/// The size of the first window, and the maximum number of rows kept from one window. It is one more than a page holds, so that
/// the scan can detect that the partition has more rows.
const WINDOW_ROWS: usize = ROWS_MAX + 1;
/// Maximum number of headers that a row keeps, and the maximum size of each name and value.
const HEADERS_MAX: usize = 20;
const HEADER_BYTES_MAX: usize = 256;

/// Sort key of a row: timestamp, partition and offset. Timestamp and offset are negated in a backward search.
type Rank = (i64, PartitionIndex, i64);

/// The scan position in one partition.
struct Cursor {
    /// Offsets still to scan: they are not on the page and may match the filter.
    left: Range<i64>,
    window: i64,
    /// The timestamp part of the `Rank` of the row that was last added from this partition.
    time: i64,
    is_finished: bool,
}

pub(super) struct Scan<'a> {
    user: &'a ConsoleUser,
    search: &'a Search,
    cursors: BTreeMap<PartitionIndex, Cursor>,
    rows: BTreeMap<Rank, Excerpt>,
    /// Number of records that were compared with the filter.
    pub(super) searched: usize,
}

impl<'a> Scan<'a> {
    pub(super) async fn run(user: &'a ConsoleUser, search: &'a Search) -> Result<Self, Failure> {
        let cursor = |left| Cursor { left, window: WINDOW_ROWS as i64, time: i64::MIN, is_finished: false };
        let cursors = search.ranges.iter().map(|(index, range)| (*index, cursor(range.clone()))).collect();
        let mut scan = Self { user, search, cursors, rows: BTreeMap::new(), searched: 0 };
        let (likely, others): (VecDeque<_>, _) =
            search.ranges.keys().copied().partition(|index| search.likely_partitions.contains(index));
        let deadline = Instant::now() + SEARCH_MAX;
        for mut queue in [likely, others] {
            while let Some(index) = queue.pop_front().filter(|_| Instant::now() < deadline) {
                let cursor = &scan.cursors[&index];
                if !cursor.is_finished && !cursor.left.is_empty() {
                    scan.read_window(index, deadline).await?;
                    queue.push_back(index);
                }
            }
        }
        Ok(scan)
    }

    /// Returns the rows of the page, with the beginning of their first headers.
    pub(super) fn rows(&self) -> Vec<(PartitionIndex, &Excerpt)> {
        self.rows.iter().map(|((_, partition, _), record)| (*partition, record)).collect()
    }

    /// Returns the start position of the next page for each partition that has more records.
    pub(super) fn next_positions(&self) -> impl Iterator<Item = (PartitionIndex, i64)> {
        let open = self.cursors.iter().filter(|(_, cursor)| !cursor.left.is_empty());
        open.map(|(index, cursor)| {
            (*index, if self.search.is_backward { cursor.left.end } else { cursor.left.start })
        })
    }

    async fn read_window(&mut self, index: PartitionIndex, deadline: Instant) -> Result<(), Failure> {
        let (search, started_at) = (self.search, Instant::now());
        let Cursor { left, window, .. } = &self.cursors[&index];
        let (length, is_first) = ((*window).min(left.end - left.start), *window == WINDOW_ROWS as i64);
        let mut range =
            if search.is_backward { left.end - length..left.end } else { left.start..left.start + length };
        let mode = Mode { read_committed: search.read_committed, reads_all_bytes: search.reads_all_bytes() };
        let mut reader = Reader::new(self.user, (search.topic.clone(), index), range.clone(), mode);
        let mut found = VecDeque::new();
        while let Some(record) = reader.next().await? {
            // Check the deadline for each record, because a window can be huge: offsets that compaction removed are fast to read,
            // so the window keeps doubling there. The first window is always completed, so that every page makes progress.
            if !is_first && Instant::now() > deadline {
                return Ok(());
            }
            self.searched += 1;
            if !search.matches(&record).await {
                continue;
            }
            if search.is_backward {
                found.push_front(detached(&record));
                found.truncate(WINDOW_ROWS);
            } else if found.len() < WINDOW_ROWS {
                found.push_back(detached(&record));
            } else {
                range.end = record.offset.0;
                break;
            }
        }
        let cursor = self.cursor(index);
        cursor.left =
            if search.is_backward { cursor.left.start..range.start } else { range.end..cursor.left.end };
        if started_at.elapsed() < WINDOW_TIME {
            cursor.window = cursor.window.saturating_mul(2);
        }
        found.into_iter().for_each(|record| self.offer(index, record));
        Ok(())
    }

    fn offer(&mut self, index: PartitionIndex, record: Excerpt) {
        let is_backward = self.search.is_backward;
        let directed = |number: i64| if is_backward { number.saturating_neg() } else { number };
        let cursor = self.cursor(index);
        cursor.time = cursor.time.max(directed(record.timestamp.0));
        let rank = (cursor.time, index, directed(record.offset.0));
        self.rows.insert(rank, record);
        if self.rows.len() > ROWS_MAX
            && let Some(((_, index, _), record)) = self.rows.pop_last()
        {
            let Cursor { left, is_finished, .. } = self.cursor(index);
            *is_finished = true;
            match is_backward {
                true => left.end = left.end.max(record.offset.0 + 1),
                false => left.start = left.start.min(record.offset.0),
            }
        }
    }

    fn cursor(&mut self, index: PartitionIndex) -> &mut Cursor {
        self.cursors.get_mut(&index).expect("every partition of the search has a cursor")
    }
}

/// Copies the key, value and headers, because a slice would keep the whole batch in memory.
fn detached(record: &Excerpt) -> Excerpt {
    let copy = |field: &Field, bytes_max: usize| Field {
        bytes: Bytes::copy_from_slice(&field.bytes[..field.bytes.len().min(bytes_max)]),
        ..*field
    };
    let headers = record.headers.iter().take(HEADERS_MAX).map(|(name, value)| {
        (copy(name, HEADER_BYTES_MAX), value.as_ref().map(|value| copy(value, HEADER_BYTES_MAX)))
    });
    Excerpt {
        key: record.key.as_ref().map(|key| copy(key, FIELD_BYTES_MAX)),
        value: record.value.as_ref().map(|value| copy(value, FIELD_BYTES_MAX)),
        headers: headers.collect(),
        ..*record
    }
}
