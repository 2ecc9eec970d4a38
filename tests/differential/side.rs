//! One of the two brokers: its connections, and the ids and names that differ from the other broker's.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::net::TcpStream;

use bytes::Bytes;
use milena_core::controller::PRODUCER_ID_BLOCK;
use milena_protocol::{Request, Uuid, frames};
use milena_tests::{Flavor, TestBroker, frame, now_ms};

use crate::sessions::Session;
use crate::{START_MS, pending, transactions};

/// Settings of both brokers.
const SETTINGS: &[(&str, &str)] = &[
    ("num.partitions", "2"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("log.segment.bytes", "1048576"),
    ("transaction.state.log.num.partitions", "2"),
    // Disable timer-driven work, which would not happen at the same step on both brokers.
    ("log.cleaner.backoff.ms", "86400000"),
    ("log.initial.task.delay.ms", "86400000"),
];

/// A broker's reaction to a request.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Reply<R> {
    Response(R),
    Closed,
}

/// The current producer of a transactional id.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TxnProducer {
    pub(crate) producer: i64,
    pub(crate) epoch: i16,
    /// The sequence of its next batch.
    pub(crate) sequence: i32,
    pub(crate) last_offset: i64,
}

/// One of the two brokers.
pub(crate) struct Side {
    pub(crate) broker: TestBroker,
    stream: TcpStream,
    topic_ids: BTreeMap<String, Uuid>,
    /// Maps broker-specific words, such as ids and ports, to the common names that are compared.
    words: BTreeMap<String, String>,
    members: BTreeMap<usize, String>,
    generations: BTreeMap<&'static str, i32>,
    clients: BTreeMap<usize, TcpStream>,
    producers: BTreeMap<&'static str, TxnProducer>,
    /// The blocks of producer ids that Milena has taken from its clock.
    producer_blocks: RefCell<BTreeSet<i64>>,
    /// The fetch session of the only reader that uses one.
    pub(crate) session: Session,
}

impl Side {
    pub(crate) fn start(flavor: Flavor) -> anyhow::Result<Self> {
        let broker = TestBroker::start_with(flavor, SETTINGS)?;
        let stream = frame::connect(&broker.bootstrap())?;
        let mut words = BTreeMap::new();
        words.insert(broker.data().to_string_lossy().into_owned(), "<data>".to_owned());
        for port in broker.ports() {
            words.insert(port.to_string(), "<port>".to_owned());
        }
        let (topic_ids, members, generations, clients, producers, session) = Default::default();
        let producer_blocks = RefCell::default();
        Ok(Self {
            broker,
            stream,
            topic_ids,
            words,
            members,
            generations,
            clients,
            producers,
            producer_blocks,
            session,
        })
    }

    pub(crate) fn flavor(&self) -> Flavor {
        self.broker.flavor()
    }

    /// Sends a request and waits for the response. Reconnects if the broker closes the connection.
    pub(crate) fn exchange<R: Request>(&mut self, version: i16, request: &R) -> Reply<R::Response> {
        self.exchange_bytes::<R>(&frame::request_bytes(7, version, request), version)
    }

    /// Like `exchange`, for an encoded request.
    pub(crate) fn exchange_bytes<R: Request>(&mut self, request: &[u8], version: i16) -> Reply<R::Response> {
        match self.round_trip(request) {
            Ok(bytes) => Reply::Response(decode::<R>(bytes, version, self.flavor())),
            Err(_) => {
                self.reconnect();
                Reply::Closed
            }
        }
    }

    /// Sends bytes that need not be a valid request, and returns the raw response as text.
    pub(crate) fn exchange_raw(&mut self, request: &[u8]) -> String {
        match self.round_trip(request) {
            Ok(bytes) => format!("{bytes:?}"),
            Err(_) => {
                self.reconnect();
                "closed".to_owned()
            }
        }
    }

    /// Sends a request that has no response.
    pub(crate) fn send(&mut self, request: &[u8]) {
        // A connection that breaks here is seen as closed by the next request.
        self.stream.write_all(request).ok();
    }

    fn round_trip(&mut self, request: &[u8]) -> io::Result<Bytes> {
        self.stream.write_all(request)?;
        frame::read_frame(&mut self.stream)
    }

    fn reconnect(&mut self) {
        self.stream = frame::connect(&self.broker.bootstrap()).expect("connect to the broker");
    }

    /// Returns the id of the topic with this name. For a deleted topic, returns its last id.
    pub(crate) fn topic_id(&self, name: &str) -> Uuid {
        self.topic_ids.get(name).copied().unwrap_or_else(|| Uuid::from_u128(0x00de_ad00 + name.len() as u128))
    }

    /// Records the current id of a topic.
    pub(crate) fn learn_topic(&mut self, name: &str, id: Uuid) {
        if self.topic_ids.insert(name.to_owned(), id) != Some(id) {
            let count =
                self.words.values().filter(|word| word.starts_with(&format!("<id of {name:?}"))).count();
            self.words.insert(id.to_string(), format!("<id of {name:?}, {count}>"));
        }
    }

    /// Returns the member id that was assigned to the client in `slot`.
    pub(crate) fn member(&self, slot: usize) -> String {
        self.members.get(&slot).cloned().unwrap_or_default()
    }

    /// Records the member id of the client in `slot`.
    pub(crate) fn learn_member(&mut self, slot: usize, member: &str) {
        if !member.is_empty() && self.members.insert(slot, member.to_owned()).as_deref() != Some(member) {
            let count =
                self.words.values().filter(|word| word.starts_with(&format!("<member {slot},"))).count();
            self.words.insert(member.to_owned(), format!("<member {slot}, {count}>"));
        }
    }

    /// Returns the last generation that a client of the group joined.
    pub(crate) fn generation(&self, group: &str) -> i32 {
        self.generations.get(group).copied().unwrap_or(1)
    }

    /// Records the generation of a group.
    pub(crate) fn learn_generation(&mut self, group: &'static str, generation: i32) {
        self.generations.insert(group, generation);
    }

    /// Returns the current producer of a transactional id.
    pub(crate) fn txn_producer(&self, id: &str) -> TxnProducer {
        self.producers.get(id).copied().unwrap_or(transactions::NO_PRODUCER)
    }

    /// Records the producer of a transactional id. The sequence restarts in a new epoch.
    pub(crate) fn learn_producer(&mut self, id: &'static str, producer: i64, epoch: i16) {
        let current = self.txn_producer(id);
        if (current.producer, current.epoch) != (producer, epoch) {
            self.producers.insert(id, TxnProducer { producer, epoch, sequence: 0, ..current });
        }
    }

    /// Advances the sequence after a one-record batch was accepted, unless the batch was a duplicate.
    pub(crate) fn advance_sequence(&mut self, id: &'static str, offset: i64) {
        let current = self.txn_producer(id);
        if offset > current.last_offset {
            self.producers
                .insert(id, TxnProducer { sequence: current.sequence + 1, last_offset: offset, ..current });
        }
    }

    /// Sends a request over the connection of the client in `slot`.
    pub(crate) fn send_as(&mut self, slot: usize, request: &[u8]) {
        let address = self.broker.bootstrap();
        let stream = self
            .clients
            .entry(slot)
            .or_insert_with(|| frame::connect(&address).expect("connect to the broker"));
        // A write error shows up as a closed connection when the response is read.
        stream.write_all(request).ok();
    }

    /// Polls the connection of the client in `slot`. Returns `None` if nothing has arrived, and `Some(None)` if it was closed.
    pub(crate) fn arrived(&mut self, slot: usize) -> Option<Option<Bytes>> {
        match pending::poll(self.clients.get_mut(&slot)?) {
            Ok(None) => None,
            Ok(Some(frame)) => Some(Some(frame)),
            Err(_) => {
                self.disconnect(slot);
                Some(None)
            }
        }
    }

    /// Closes the connection of the client in `slot`.
    pub(crate) fn disconnect(&mut self, slot: usize) {
        self.clients.remove(&slot);
    }

    /// Returns the common name for `word`.
    pub(crate) fn common_name(&self, word: &str) -> String {
        self.words.get(word).cloned().unwrap_or_else(|| word.to_owned())
    }

    /// Returns `text` with broker-specific words replaced by their common names.
    pub(crate) fn common_text(&self, text: &str) -> String {
        let mut common = String::with_capacity(text.len());
        let mut rest = text;
        // Words are looked up whole, so that a port does not match inside a longer number.
        while let Some(start) = rest.find(|c: char| c.is_ascii_alphanumeric() || c == '/') {
            let is_inside = |c: char| c.is_ascii_alphanumeric() || "/-_.".contains(c);
            let end = rest[start..].find(|c: char| !is_inside(c)).map_or(rest.len(), |end| start + end);
            common.push_str(&rest[..start]);
            common.push_str(&self.common_word(&rest[start..end]));
            rest = &rest[end..];
        }
        common.push_str(rest);
        common
    }

    fn common_word(&self, word: &str) -> String {
        match self.words.get(word) {
            Some(common) => common.clone(),
            None if is_uuid(word) && word != NIL => "<new id>".to_owned(),
            None if ends_with_uuid(word) => "<new member>".to_owned(),
            None => self.common_producer_id(word).map_or_else(|| word.to_owned(), |id| id.to_string()),
        }
    }

    /// If `word` is a producer id of Milena, returns the one that Apache Kafka assigns instead. Its blocks follow each other from 0.
    fn common_producer_id(&self, word: &str) -> Option<i64> {
        let id: i64 = word.parse().ok()?;
        let block = id / PRODUCER_ID_BLOCK;
        (*START_MS..=now_ms()).contains(&block).then(|| {
            let mut blocks = self.producer_blocks.borrow_mut();
            blocks.insert(block);
            blocks.range(..block).count() as i64 * PRODUCER_ID_BLOCK + id % PRODUCER_ID_BLOCK
        })
    }
}

const NIL: &str = "00000000-0000-0000-0000-000000000000";

/// Returns true if `word` looks like a member id: a client id followed by a UUID.
fn ends_with_uuid(word: &str) -> bool {
    word.len()
        .checked_sub(NIL.len())
        .and_then(|start| word.get(start..))
        .is_some_and(|end| end != NIL && is_uuid(end))
}

fn is_uuid(word: &str) -> bool {
    word.len() == NIL.len() && Uuid::parse_str(word).is_ok()
}

pub(crate) fn decode<R: Request>(bytes: Bytes, version: i16, flavor: Flavor) -> R::Response {
    let original = bytes.clone();
    frames::decode_response::<R>(bytes, version)
        .unwrap_or_else(|error| panic!("{} {version} of {flavor:?}: {error} in {original:?}", R::NAME))
}
