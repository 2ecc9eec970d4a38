//! The history of the transactional programs: their requests, results and reads, one step per line.
//!
//! | line | step |
//! |---|---|
//! | `i writer time` | a session of a transactional id begins |
//! | `b writer transaction time` | it begins a transaction |
//! | `w writer transaction number partition` | it passes a record to its producer |
//! | `c writer transaction time` | it is about to request the commit |
//! | `o writer transaction` | the commit is confirmed |
//! | `v reader partition offset writer transaction number time` | a `read_committed` consumer received this record |
//! | `p copier records` | a copier committed this many copies together with its offsets |
//! | `y reader copier partition offset` | a reader found the copy of the record at this offset |
//! | `g copier partition offset` | the group of a copier has committed this offset at the end |
//! | `u copier partition` | a transaction stays open after the last fault |
//! | `z copier` | the copier does not reach the end of the log after the last fault |
//!
//! A writer is a session: a transactional id and an increasing number, with [`SESSIONS`] numbers per id. A reader has the id of
//! the first session of its process, or is an auditor. Times are milliseconds on a single clock.

use crate::history::Position;

/// The number of sessions that are reserved for each transactional id.
pub(crate) const SESSIONS: u32 = 10_000;

/// Identifies a transaction by its session and its number within that session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Transaction {
    pub(crate) writer: u32,
    pub(crate) number: u32,
}

/// A record of a transaction; numbers ascend within a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TxnRecord {
    pub(crate) transaction: Transaction,
    pub(crate) number: u32,
}

/// One line of a transactional program's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    SessionBegan { writer: u32, at: i64 },
    Began { transaction: Transaction, at: i64 },
    Wrote { written: TxnRecord, partition: u32 },
    CommitRequested { transaction: Transaction, at: i64 },
    Committed { transaction: Transaction },
    Polled { reader: u32, place: Position, written: TxnRecord, at: i64 },
    Copied { copier: u32, records: u64 },
    FoundCopy { reader: u32, copier: u32, place: Position },
    Reached { copier: u32, place: Position },
    StaysOpen { copier: u32, partition: u32 },
    Stalled { copier: u32 },
}

impl Step {
    /// Parses a line. Returns `None` if it is not a valid step.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let (kind, rest) = line.split_once(' ')?;
        let fields: Option<Vec<i64>> = rest.split(' ').map(|field| field.parse().ok()).collect();
        let fields = fields?;
        let id = |at: usize| u32::try_from(*fields.get(at)?).ok();
        let transaction = |at: usize| Some(Transaction { writer: id(at)?, number: id(at + 1)? });
        let written = |at: usize| Some(TxnRecord { transaction: transaction(at)?, number: id(at + 2)? });
        let place = |at: usize| Some(Position { partition: id(at)?, offset: *fields.get(at + 1)? });
        let step = match (kind, fields.as_slice()) {
            ("i", &[_, at]) => Self::SessionBegan { writer: id(0)?, at },
            ("b", &[_, _, at]) => Self::Began { transaction: transaction(0)?, at },
            ("w", &[_, _, _, _]) => Self::Wrote { written: written(0)?, partition: id(3)? },
            ("c", &[_, _, at]) => Self::CommitRequested { transaction: transaction(0)?, at },
            ("o", &[_, _]) => Self::Committed { transaction: transaction(0)? },
            ("v", &[_, _, _, _, _, _, at]) => {
                Self::Polled { reader: id(0)?, place: place(1)?, written: written(3)?, at }
            }
            ("p", &[_, _]) => Self::Copied { copier: id(0)?, records: id(1)?.into() },
            ("y", &[_, _, _, _]) => Self::FoundCopy { reader: id(0)?, copier: id(1)?, place: place(2)? },
            ("g", &[_, _, _]) => Self::Reached { copier: id(0)?, place: place(1)? },
            ("u", &[_, _]) => Self::StaysOpen { copier: id(0)?, partition: id(1)? },
            ("z", &[_]) => Self::Stalled { copier: id(0)? },
            _ => return None,
        };
        Some(step)
    }
}

#[test]
fn lines_of_programs_are_steps() {
    let transaction = Transaction { writer: 3_000_001, number: 7 };
    let written = TxnRecord { transaction, number: 40 };
    let place = Position { partition: 2, offset: 90 };
    assert_eq!(Step::parse("b 3000001 7 1234"), Some(Step::Began { transaction, at: 1234 }));
    assert_eq!(Step::parse("w 3000001 7 40 2"), Some(Step::Wrote { written, partition: 2 }));
    let polled = Step::Polled { reader: 0, place, written, at: 99 };
    assert_eq!(Step::parse("v 0 2 90 3000001 7 40 99"), Some(polled));
    assert_eq!(Step::parse("y 0 300 2 90"), Some(Step::FoundCopy { reader: 0, copier: 300, place }));
    for invalid in ["", "b", "b 1 2", "b 1 2 x", "w -1 7 40 2", "q 1 2", "z 1 ", "S 3 17 2"] {
        assert_eq!(Step::parse(invalid), None, "{invalid}");
    }
}
