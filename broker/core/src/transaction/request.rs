//! What the coordinator of transactions is asked and what it answers, free of wire versions.

use std::collections::BTreeSet;

use bytestring::ByteString;
use milena_protocol::{ErrorCode, ProducerEpoch, ProducerId};

use super::{Transaction, Transactions};
use crate::machine::questions;

/// A partition by the name of its topic and its index.
pub type TopicPartition = (ByteString, i32);

/// A producer in one of its epochs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Producer {
    /// Its id.
    pub id: ProducerId,
    /// Its epoch.
    pub epoch: ProducerEpoch,
}

/// Everything a coordinator can be asked.
#[derive(Debug, Clone, PartialEq)]
pub enum Request {
    /// Give the id to a producer, and end what an earlier one left.
    Init(Init),
    /// Take partitions into the transaction, which begins with the first of them.
    Add(AddPartitions),
    /// Say whether partitions are in it.
    Verify(AddPartitions),
    /// Decide it.
    End(End),
    /// Every marker of the decided transaction is written.
    Marked(ByteString, Producer),
    /// The answer to [`Effect::TimeOut`].
    TimeOut(TimeOut),
    /// Show an id.
    Describe(ByteString),
    /// Name the ids.
    List(ListFilter),
}

/// The answer to the [`Request`] of the same name.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// The producer that has the id from here on; `None` where the step needs the id of a producer that nobody has: ask again
    /// with one.
    Init(Result<Option<Producer>, ErrorCode>),
    /// The partitions are in the transaction.
    Add(Result<(), ErrorCode>),
    /// What is true of each partition.
    Verify(Result<Vec<(TopicPartition, ErrorCode)>, ErrorCode>),
    /// It is decided; the producer of the next transaction. `None` as in `Init`.
    End(Result<Option<Producer>, ErrorCode>),
    /// To those who ask for no result.
    Done,
    /// The id as it stands.
    Describe(Option<Transaction>),
    /// The ids that pass the filter.
    List(Vec<(ByteString, ProducerId, &'static str)>),
}

questions! {
    Transactions:
    Init(it) => Request::Init(it), Reply::Init(answer) => answer, Result<Option<Producer>, ErrorCode>;
    AddPartitions(it) => Request::Add(it), Reply::Add(answer) => answer, Result<(), ErrorCode>;
    Verify(it) => Request::Verify(it.0), Reply::Verify(answer) => answer,
        Result<Vec<(TopicPartition, ErrorCode)>, ErrorCode>;
    End(it) => Request::End(it), Reply::End(answer) => answer, Result<Option<Producer>, ErrorCode>;
    Marked(it) => Request::Marked(it.0, it.1), Reply::Done => (), ();
    TimeOut(it) => Request::TimeOut(it), Reply::Done => (), ();
    DescribeId(it) => Request::Describe(it.0), Reply::Describe(answer) => answer, Option<Transaction>;
    ListFilter(it) => Request::List(it), Reply::List(answer) => answer,
        Vec<(ByteString, ProducerId, &'static str)>;
}

/// Say whether partitions are in the transaction.
#[derive(Debug, Clone, PartialEq)]
pub struct Verify(pub AddPartitions);

/// Every marker of the decided transaction is written.
#[derive(Debug, Clone, PartialEq)]
pub struct Marked(pub ByteString, pub Producer);

/// Show an id.
#[derive(Debug, Clone, PartialEq)]
pub struct DescribeId(pub ByteString);

/// What follows from a committed decision, or from time.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Write the markers of a decided transaction, then say [`Request::Marked`].
    WriteMarkers(Markers),
    /// The transaction takes too long: send [`Request::TimeOut`].
    TimeOut(ByteString, Producer),
}

/// The end of a transaction, for every partition in it.
#[derive(Debug, Clone, PartialEq)]
pub struct Markers {
    /// The transactional id.
    pub id: ByteString,
    /// Whose transaction it is.
    pub producer_id: ProducerId,
    /// The epoch of the markers.
    pub epoch: ProducerEpoch,
    /// The epoch of this coordinator.
    pub coordinator_epoch: i32,
    /// Or an abort.
    pub is_commit: bool,
    /// The version of the protocol in which it was decided.
    pub version: i16,
    /// Where.
    pub partitions: BTreeSet<TopicPartition>,
}

/// A request for the id.
#[derive(Debug, Clone, PartialEq)]
pub struct Init {
    /// The transactional id.
    pub id: ByteString,
    /// How long a transaction may take.
    pub timeout_ms: i32,
    /// The producer that the caller was until now (version 3 on, KIP-360).
    pub expected: Option<Producer>,
    /// The id of a producer that nobody has, where the first answer asked for one.
    pub fresh: Option<ProducerId>,
    /// The finalized `transaction.version`.
    pub level: i16,
}

/// Partitions of a transaction.
#[derive(Debug, Clone, PartialEq)]
pub struct AddPartitions {
    /// The transactional id.
    pub id: ByteString,
    /// Who speaks.
    pub producer: Producer,
    /// Which.
    pub partitions: BTreeSet<TopicPartition>,
    /// The version of the protocol that the producer speaks.
    pub version: i16,
}

/// A decision.
#[derive(Debug, Clone, PartialEq)]
pub struct End {
    /// The transactional id.
    pub id: ByteString,
    /// Who speaks.
    pub producer: Producer,
    /// Or an abort.
    pub is_commit: bool,
    /// The version of the protocol that the producer speaks.
    pub version: i16,
    /// The id of a producer that nobody has, where the first answer asked for one.
    pub fresh: Option<ProducerId>,
}

/// The end of the time that a transaction had.
#[derive(Debug, Clone, PartialEq)]
pub struct TimeOut {
    /// The transactional id.
    pub id: ByteString,
    /// Whose transaction it is.
    pub producer: Producer,
    /// The id of a producer that nobody has.
    pub fresh: ProducerId,
    /// The finalized `transaction.version`.
    pub level: i16,
}

/// Which ids to list.
#[derive(Debug, Clone, Default)]
pub struct ListFilter {
    /// Names of states; empty for all.
    pub states: Vec<ByteString>,
    /// Ids of producers; empty for all.
    pub producers: Vec<ProducerId>,
    /// Only transactions that began longer ago; below 0 for all.
    pub longer_than_ms: i64,
    /// What the whole id matches.
    pub pattern: Option<regex::Regex>,
}

impl ListFilter {
    /// With ids that `pattern` matches as a whole; none, or an empty one, matches all.
    ///
    /// # Errors
    /// The pattern is no regular expression, or one that is too large.
    pub fn matching(self, pattern: Option<&str>) -> Result<Self, String> {
        let pattern = pattern.filter(|pattern| !pattern.is_empty());
        let pattern = pattern.map(crate::group::compile_pattern).transpose()?;
        Ok(Self { pattern, ..self })
    }
}

impl PartialEq for ListFilter {
    fn eq(&self, other: &Self) -> bool {
        let pattern = |filter: &Self| filter.pattern.as_ref().map(|pattern| pattern.as_str().to_owned());
        (&self.states, &self.producers, self.longer_than_ms, pattern(self))
            == (&other.states, &other.producers, other.longer_than_ms, pattern(other))
    }
}
