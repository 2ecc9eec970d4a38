//! The history of client requests and their results. The client programs print one event per line.
//!
//! | line                             | event |
//! |----------------------------------|-------|
//! | `S writer number partition`      | a record is passed to a producer |
//! | `A writer number partition offset` | it is acknowledged; a negative offset is unknown |
//! | `F writer number partition`      | the send failed; the record may or may not be stored |
//! | `B reader partition offset`      | a consumer starts reading a partition at this offset |
//! | `R reader partition offset writer number [session]` | the consumer received this record; `0 0` is an unknown record |
//! | `T broker partition epoch leader` | a broker reports the leader of an epoch; a negative id means no leader |
//! | `Q node epoch leader` | a node reports the leader of the metadata quorum |
//!
//! A session is a producer id and epoch, if the client reports them. Brokers deduplicate records only within one session.
//!
//! A record is identified by its writer, which is a single producer, and by an increasing number within that writer. The events
//! of one client are ordered. There is no order between the events of different clients.

use std::fmt::{self, Display};

/// Readers with a lower id are auditors. After all writes, each reads every partition completely, from different leaders.
pub(crate) const AUDITORS: u32 = 10;

/// Identifies a record by its producer and number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Record {
    pub(crate) writer: u32,
    pub(crate) number: u64,
}

/// A partition and an offset in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Position {
    pub(crate) partition: u32,
    pub(crate) offset: i64,
}

/// A partition and one of its leader epochs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Term {
    pub(crate) partition: u32,
    pub(crate) epoch: i64,
}

/// One line of a client program's output, or an event that the harness adds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    Sent {
        record: Record,
        partition: u32,
    },
    Acknowledged {
        record: Record,
        place: Position,
    },
    Failed {
        record: Record,
    },
    Began {
        reader: u32,
        place: Position,
    },
    Polled {
        reader: u32,
        place: Position,
        record: Record,
        session: Option<i64>,
    },
    LeaderReported {
        broker: u32,
        term: Term,
        leader: i64,
    },
    QuorumLeader {
        epoch: i64,
        leader: i64,
    },
    /// Added by the harness: all faults were healed, but the consumer never received the records from this position on.
    Stalled {
        reader: u32,
        place: Position,
    },
    /// Added by the harness: all faults were healed, but this node's replicas did not get in sync to become leaders.
    Lagged {
        node: i32,
    },
}

impl Event {
    /// Parses a line. Returns `None` if it is not a valid event.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let (kind, rest) = line.split_once(' ')?;
        let numbers: Option<Vec<i64>> = rest.split(' ').map(|field| field.parse().ok()).collect();
        let record = |writer: i64, number: i64| {
            Some(Record { writer: writer.try_into().ok()?, number: number.try_into().ok()? })
        };
        let place = |partition: i64, offset| Some(Position { partition: partition.try_into().ok()?, offset });
        Some(match (kind, numbers?.as_slice()) {
            ("S", &[writer, number, partition]) => {
                Self::Sent { record: record(writer, number)?, partition: partition.try_into().ok()? }
            }
            ("A", &[writer, number, partition, offset]) => {
                Self::Acknowledged { record: record(writer, number)?, place: place(partition, offset)? }
            }
            ("F", &[writer, number, _]) => Self::Failed { record: record(writer, number)? },
            ("B", &[reader, partition, offset]) => {
                Self::Began { reader: reader.try_into().ok()?, place: place(partition, offset)? }
            }
            ("R", &[reader, partition, offset, writer, number, ref session @ ..]) if session.len() < 2 => {
                Self::Polled {
                    reader: reader.try_into().ok()?,
                    place: place(partition, offset)?,
                    record: record(writer, number)?,
                    session: session.first().copied(),
                }
            }
            ("Q", &[_, epoch, leader]) => Self::QuorumLeader { epoch, leader },
            ("T", &[broker, partition, epoch, leader]) => Self::LeaderReported {
                broker: broker.try_into().ok()?,
                term: Term { partition: partition.try_into().ok()?, epoch },
                leader,
            },
            _ => return None,
        })
    }
}

impl Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "record {} of writer {}", self.number, self.writer)
    }
}

impl Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "offset {} of partition {}", self.offset, self.partition)
    }
}

#[test]
fn lines_of_clients_are_events() {
    let (record, place) = (Record { writer: 3, number: 17 }, Position { partition: 2, offset: 40 });
    assert_eq!(Event::parse("S 3 17 2"), Some(Event::Sent { record, partition: 2 }));
    assert_eq!(Event::parse("A 3 17 2 40"), Some(Event::Acknowledged { record, place }));
    assert_eq!(Event::parse("F 3 17 2"), Some(Event::Failed { record }));
    assert_eq!(Event::parse("B 9 2 40"), Some(Event::Began { reader: 9, place }));
    let polled = |session| Some(Event::Polled { reader: 9, place, record, session });
    assert_eq!(Event::parse("R 9 2 40 3 17"), polled(None));
    assert_eq!(Event::parse("R 9 2 40 3 17 65537"), polled(Some(65_537)));
    let term = Term { partition: 2, epoch: 5 };
    assert_eq!(Event::parse("T 1 2 5 3"), Some(Event::LeaderReported { broker: 1, term, leader: 3 }));
    assert_eq!(Event::parse("Q 3 9 3"), Some(Event::QuorumLeader { epoch: 9, leader: 3 }));
    for invalid in
        ["", "S", "S 3 17", "R 9 2 40 3 x", "R 9 2 40 3 1 1 1", "S -3 17 2", "Z 1 2 3", "S 3 17 2 "]
    {
        assert_eq!(Event::parse(invalid), None, "{invalid}");
    }
}
