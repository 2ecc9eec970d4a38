//! Fills one page with the matching records of all partitions, in the order of time.
//!
//! Partitions take turns, each reading a window of offsets that doubles while it is quick. The page keeps the best rows so far. A
//! partition is finished for this page once one of its rows finds no room, and the next page resumes at that row. Timestamps may go
//! back within a partition; ranks do not, so the pages of a search have every record exactly once.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::{Duration, Instant};

use milena_protocol::records::{Excerpt, Field};
use milena_protocol::{Bytes, PartitionIndex};

use super::reader::{FIELD_BYTES_MAX, Mode, Reader};
use super::search::Search;
use crate::failure::Failure;
use crate::page::ROWS_MAX;
use crate::user::Visitor;

/// No window begins after this time.
const SEARCH_MAX: Duration = Duration::from_secs(3);
/// A window that takes longer does not grow.
const WINDOW_TIME: Duration = Duration::from_millis(50);
/// One row more than a page shows that the partition has more.
const WINDOW_ROWS: usize = ROWS_MAX + 1;

/// Time, partition and offset, negated for a backward search.
type Rank = (i64, PartitionIndex, i64);

/// The progress in one partition.
struct Cursor {
    /// Offsets that are neither on the page nor known not to match.
    left: Range<i64>,
    window: i64,
    /// The time in the rank of its last row.
    time: i64,
    is_finished: bool,
}

pub(super) struct Scan<'a> {
    visitor: &'a Visitor,
    search: &'a Search,
    cursors: BTreeMap<PartitionIndex, Cursor>,
    rows: BTreeMap<Rank, Excerpt>,
    /// Records that were compared with the filter.
    pub(super) searched: usize,
}

impl<'a> Scan<'a> {
    pub(super) async fn run(visitor: &'a Visitor, search: &'a Search) -> Result<Self, Failure> {
        let cursor = |left| Cursor { left, window: WINDOW_ROWS as i64, time: i64::MIN, is_finished: false };
        let cursors = search.ranges.iter().map(|(index, range)| (*index, cursor(range.clone()))).collect();
        let mut scan = Self { visitor, search, cursors, rows: BTreeMap::new(), searched: 0 };
        let (likely, others): (VecDeque<_>, _) =
            search.ranges.keys().copied().partition(|index| search.likely.contains(index));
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

    /// The rows of the page, without their headers.
    pub(super) fn rows(&self) -> Vec<(PartitionIndex, &Excerpt)> {
        self.rows.iter().map(|((_, partition, _), record)| (*partition, record)).collect()
    }

    /// Where the next page begins, in each partition that has more.
    pub(super) fn rest(&self) -> impl Iterator<Item = (PartitionIndex, i64)> {
        let open = self.cursors.iter().filter(|(_, cursor)| !cursor.left.is_empty());
        open.map(|(index, cursor)| {
            (*index, if self.search.is_backward { cursor.left.end } else { cursor.left.start })
        })
    }

    async fn read_window(&mut self, index: PartitionIndex, deadline: Instant) -> Result<(), Failure> {
        let (search, began) = (self.search, Instant::now());
        let Cursor { left, window, .. } = &self.cursors[&index];
        let (length, is_first) = ((*window).min(left.end - left.start), *window == WINDOW_ROWS as i64);
        let mut range =
            if search.is_backward { left.end - length..left.end } else { left.start..left.start + length };
        let mode = Mode { read_committed: search.read_committed, reads_all_bytes: search.reads_all_bytes() };
        let mut reader = Reader::new(self.visitor, (search.topic.clone(), index), range.clone(), mode);
        let mut found = VecDeque::new();
        while let Some(record) = reader.next().await? {
            // A window that grew over a compacted gap can be huge. The first one always ends, so that every page makes progress.
            if !is_first && Instant::now() > deadline {
                return Ok(());
            }
            self.searched += 1;
            if !search.matches(&record) {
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
        if began.elapsed() < WINDOW_TIME {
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

/// A copy, because a slice would keep its whole batch in memory.
fn detached(record: &Excerpt) -> Excerpt {
    let copy = |field: &Field| Field {
        bytes: Bytes::copy_from_slice(&field.bytes[..field.bytes.len().min(FIELD_BYTES_MAX)]),
        ..*field
    };
    Excerpt {
        key: record.key.as_ref().map(copy),
        value: record.value.as_ref().map(copy),
        headers: Vec::new(),
        ..*record
    }
}
