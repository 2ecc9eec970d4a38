//! Makes a running producer refresh its metadata after a topic has grown. Until then, it sends the keys of the new partitions to
//! the old ones, by default for up to five minutes. A [`Silence`] uses the same means.
//!
//! Producers refresh only after an error. So on each older connection, one partition of the topic rejects batches as in a leader
//! change, until the producer sends the first of them again. A batch for a new partition shows that this is not needed.
//!
//! | producer | effect |
//! |---|---|
//! | idempotent | It is rejected. |
//! | librdkafka, whose limit of retries does not count this error | It is rejected when a batch arrives at once; see `rejected`. |
//! | librdkafka with its own timestamps, or Java without idempotence | A retry could reorder it, so the coordinators wait for its own refresh. |
//! | any other | None, because it may not retry. |
//!
//! An idle producer gets no error. The Java client also refreshes when it loses a connection, so that is closed, even if it has only
//! asked for the topic's metadata. librdkafka would report that all brokers are down, which ends programs such as kcat.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use milena_protocol::messages::{
    ApiVersionsRequest, FindCoordinatorRequest, InitProducerIdRequest, MetadataRequest, ProduceRequest,
    SaslAuthenticateRequest, SaslHandshakeRequest,
};
use milena_protocol::records::{BatchHeader, CodecBudget};
use milena_protocol::{PartitionIndex, Request as _, Timestamp, TopicId};
use milena_sync::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use self::rejected::{RETURN_TIME, Rejected};

mod rejected;
mod silence;

pub(crate) use silence::{Rebootstraps, Silence};

/// Produce, and the requests that can precede it.
const PRODUCER_APIS: [i16; 7] = [
    ProduceRequest::KEY,
    MetadataRequest::KEY,
    ApiVersionsRequest::KEY,
    SaslHandshakeRequest::KEY,
    SaslAuthenticateRequest::KEY,
    InitProducerIdRequest::KEY,
    FindCoordinatorRequest::KEY,
];
/// The age of a batch that has waited neither in a queue nor in the network. A round trip is then shorter than the producer's pause.
const FRESH_MS: i64 = 25;
/// A timestamp that is further from the broker's clock counts as the application's own.
const CLOCK_MS: i64 = 5_000;
/// The time after its retry in which a producer sends its other buffered records.
const DRAIN_TIME: Duration = Duration::from_millis(700);
/// franz-go refreshes its metadata at most every five seconds.
const SWITCH_TIME_MAX: Duration = Duration::from_secs(6);
/// A connection without a batch for this long is idle. Its producer must refresh before the coordinators take their barriers.
const IDLE_TIME: Duration = Duration::from_millis(300);

/// The refreshes of one connection. Clones share the state.
#[derive(Debug, Clone)]
pub(crate) struct Refreshes(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    opened: Instant,
    /// `None` until the client has named its software.
    software: Option<Software>,
    /// Closes the connection after the responses to its requests.
    stop: Option<CancellationToken>,
    /// The [`bits`] of the topics that the connection has written to.
    written: u64,
    /// The same for its Metadata requests. `None` after a request that a producer does not send before its first batch.
    described: Option<u64>,
    is_registered: bool,
    has_new_batch: bool,
    is_idempotent: bool,
    /// True if the client has closed its bootstrap connection, or will be made to; see [`silence::BootstrapConnections`].
    names_node: bool,
    /// The time of the last [`Silence`] that the client was told about.
    told: Option<Instant>,
    /// The last refresh for each topic, with the time of the growth that has caused it.
    topics: HashMap<ByteString, (Instant, Refresh)>,
}

/// The library of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Software {
    Java,
    Librdkafka,
    Other,
}

#[derive(Debug)]
enum Refresh {
    /// Holds a clone of [`TopicChange::unswitched`].
    Awaited { _token: Arc<()> },
    /// Holds a clone of [`TopicChange::last_retry`].
    Forced(Rejected, Arc<Mutex<Instant>>),
    /// The producer has sent the rejected batch again.
    Retried,
    /// The producer has refreshed by itself, and has written to a new partition at this time.
    Switched(Timestamp),
}

/// A batch for a topic that has grown.
pub(crate) struct Arrival<'a> {
    pub(crate) topic: &'a ByteString,
    pub(crate) index: PartitionIndex,
    pub(crate) records: &'a Bytes,
    /// True if no earlier request of the connection waits for its response.
    pub(crate) is_first: bool,
    pub(crate) at: Instant,
    /// The same time by the wall clock.
    pub(crate) now: Timestamp,
}

impl State {
    /// Returns true if the connection belongs to a producer that may use one of the topics with these [`bits`].
    fn knows(&self, topics: u64) -> bool {
        (self.written | self.described.unwrap_or(0)) & topics != 0
    }
}

impl Default for Refreshes {
    fn default() -> Self {
        let (opened, topics) = (Instant::now(), HashMap::new());
        let state = State {
            opened,
            software: None,
            stop: None,
            written: 0,
            described: Some(0),
            is_registered: false,
            has_new_batch: false,
            is_idempotent: false,
            names_node: false,
            told: None,
            topics,
        };
        Self(Arc::new(Mutex::new(state)))
    }
}

impl Refreshes {
    /// Stores the software of an ApiVersions request. The bindings of librdkafka have names of their own.
    pub(crate) fn set_software(&self, name: &str, version: &str) {
        let is_librdkafka =
            name.starts_with("confluent-kafka") || [name, version].iter().any(|it| it.contains("rdkafka"));
        self.0.lock().software = match name {
            "" => None,
            "apache-kafka-java" => Some(Software::Java),
            _ if is_librdkafka => Some(Software::Librdkafka),
            _ => Some(Software::Other),
        };
    }

    /// Stores the token that closes the connection.
    pub(crate) fn set_stop(&self, stop: CancellationToken) {
        self.0.lock().stop = Some(stop);
    }

    /// Prevents that, because a producer with `acks=0` would lose the batches that it is sending.
    pub(crate) fn keep_open(&self) {
        self.0.lock().stop = None;
    }

    /// Records the API of a request.
    pub(crate) fn received(&self, key: i16) {
        if !PRODUCER_APIS.contains(&key) {
            self.0.lock().described = None;
        }
    }

    /// Records the topics of a Metadata response.
    pub(crate) fn described(&self, topics: impl Iterator<Item = TopicId>, producers: &ProducerConnections) {
        let bits = bits(topics);
        self.change(producers, |state| state.described = state.described.map(|known| known | bits));
    }

    /// Records a batch that gets a response.
    pub(crate) fn wrote(&self, topic: TopicId, records: &[u8], producers: &ProducerConnections) {
        self.change(producers, |state| {
            if state.written == 0 {
                state.is_idempotent = BatchHeader::parse(records).is_ok_and(|it| it.has_producer_id());
            }
            (state.written, state.has_new_batch) = (state.written | bits([topic]), true)
        });
    }

    fn change(&self, producers: &ProducerConnections, change: impl FnOnce(&mut State)) {
        let mut state = self.0.lock();
        change(&mut state);
        if state.software == Some(Software::Java) && !std::mem::replace(&mut state.is_registered, true) {
            drop(state);
            let mut all = producers.0.lock();
            if all.len() == all.capacity() {
                all.retain(|it| it.strong_count() > 0);
                let open = all.len();
                all.reserve(open);
            }
            all.push(Arc::downgrade(&self.0));
        }
    }

    /// Returns true if the batch must be rejected. Do not ask again for a rejected batch, because that counts as its retry.
    pub(crate) fn rejects(
        &self,
        arrival: &Arrival<'_>,
        grown: &TopicChange,
        budget: &mut CodecBudget,
    ) -> bool {
        let Ok(batch) = BatchHeader::parse(arrival.records) else { return false };
        let mut state = self.0.lock();
        let Some(software) = state.software.filter(|_| state.opened < grown.at) else { return false };
        match state.topics.get_mut(arrival.topic) {
            Some((_, refresh @ Refresh::Forced(..))) => {
                return refresh.continues(arrival, &batch, grown, budget);
            }
            Some((at, Refresh::Retried)) if *at == grown.at => return false,
            Some((at, Refresh::Switched(switched))) if *at == grown.at => {
                // A long queue still has records that the producer has assigned by the old count.
                let is_older = (0..CLOCK_MS).contains(&switched.ms_since(batch.base_timestamp));
                if is_older && arrival.now.ms_since(*switched) < CLOCK_MS && arrival.index < grown.first_new {
                    grown.delay(arrival.at);
                }
                return false;
            }
            _ => {}
        }
        let Some(refresh) = Refresh::begin(software, arrival, &batch, grown, budget) else { return false };
        let is_forced = matches!(refresh, Refresh::Forced(..));
        state.topics.insert(arrival.topic.clone(), (grown.at, refresh));
        is_forced
    }
}

impl Refresh {
    /// Rejections begin only with a request that is first on its connection, so that few batches follow it. A busy
    /// producer may have no such request. If sequence numbers keep its order, it is rejected after [`IDLE_TIME`] anyway.
    fn begin(
        software: Software,
        arrival: &Arrival<'_>,
        batch: &BatchHeader,
        grown: &TopicChange,
        budget: &mut CodecBudget,
    ) -> Option<Self> {
        if arrival.index >= grown.first_new {
            *grown.last_retry.lock() = arrival.at;
            return Some(Self::Switched(arrival.now));
        }
        let is_within = |ms: i64| (-ms..ms).contains(&arrival.now.ms_since(batch.max_timestamp));
        let is_safe = match software {
            _ if batch.has_producer_id() => true,
            Software::Librdkafka if is_within(CLOCK_MS) => is_within(FRESH_MS),
            Software::Librdkafka | Software::Java => {
                return Some(Self::Awaited { _token: grown.unswitched.clone() });
            }
            Software::Other => return None,
        };
        let is_late = arrival.at - grown.at >= IDLE_TIME;
        if is_safe && (arrival.is_first || is_late && batch.has_producer_id()) {
            return Some(Self::Forced(Rejected::new(arrival, batch, budget), grown.last_retry.clone()));
        }
        if is_late {
            grown.delay(arrival.at);
        }
        None
    }

    /// Returns true if a forced refresh rejects this batch too.
    fn continues(
        &mut self,
        arrival: &Arrival<'_>,
        batch: &BatchHeader,
        grown: &TopicChange,
        budget: &mut CodecBudget,
    ) -> bool {
        let Self::Forced(rejected, last_retry) = self else { return false };
        if rejected.is_late(arrival.at) {
            grown.delay(arrival.at);
        }
        if !rejected.ends_with(arrival, batch, budget) {
            return rejected.index == arrival.index;
        }
        *last_retry.lock() = arrival.at;
        *self = Self::Retried;
        false
    }
}

/// The connections of Java producers.
#[derive(Debug, Default)]
pub(crate) struct ProducerConnections(Mutex<Vec<Weak<Mutex<State>>>>);

impl ProducerConnections {
    /// Closes the idle connections of producers that know one of `topics`. Others stay, because a client that is sending can lose
    /// the last responses.
    pub(crate) async fn close_idle(&self, topics: &HashSet<TopicId>) {
        let changed = bits(topics.iter().copied());
        let knows = |it: &State| it.knows(changed);
        let mut writers = Vec::from_iter(self.0.lock().iter().filter_map(Weak::upgrade));
        writers.retain(|it| knows(&it.lock()));
        writers.iter().for_each(|it| it.lock().has_new_batch = false);
        sleep(IDLE_TIME).await;
        for state in writers.iter().map(|it| it.lock()).filter(|it| !it.has_new_batch && knows(it)) {
            state.stop.iter().for_each(CancellationToken::cancel);
        }
    }
}

/// Topic ids are random. If two share a bit, an idle producer of the other topic has to connect again.
fn bits(topics: impl IntoIterator<Item = TopicId>) -> u64 {
    topics.into_iter().fold(0, |bits, topic| bits | 1 << (topic.0.as_bytes()[15] % 64))
}

/// A topic that has recently grown, or has lost a silent leader.
#[derive(Debug)]
pub(crate) struct TopicChange {
    pub(crate) at: Instant,
    first_new: PartitionIndex,
    /// Each connection that waits for a retry has a clone.
    last_retry: Arc<Mutex<Instant>>,
    /// The last batch of a producer whose refresh is delayed.
    last_delay: Mutex<Option<Instant>>,
    /// Each connection that must refresh by itself has a clone.
    unswitched: Arc<()>,
}

impl TopicChange {
    pub(crate) fn new(at: Instant, first_new: PartitionIndex) -> Self {
        Self {
            at,
            first_new,
            last_retry: Arc::new(Mutex::new(at)),
            last_delay: Mutex::default(),
            unswitched: Arc::default(),
        }
    }

    fn delay(&self, now: Instant) {
        *self.last_delay.lock() = Some(now);
    }

    /// Returns true while active producers can still have records that they assigned by the old partition count.
    pub(crate) fn is_switching(&self, now: Instant) -> bool {
        let is_awaited = Arc::strong_count(&self.last_retry) > 1;
        now - self.at < SWITCH_TIME_MAX && (is_awaited || now - *self.last_retry.lock() < DRAIN_TIME)
            || self.last_delay.lock().is_some_and(|at| now - at < RETURN_TIME)
            || Arc::strong_count(&self.unswitched) > 1
    }
}

#[cfg(test)]
mod tests;
