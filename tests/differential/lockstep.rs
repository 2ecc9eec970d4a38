//! Sends equivalent requests to both brokers, normalizes the responses and compares them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use milena_protocol::messages::{
    ApiVersionsRequest, FindCoordinatorRequest, HeartbeatRequest, InitProducerIdRequest, MetadataRequest,
};
use milena_protocol::{ByteString, ErrorCode, Request, Uuid, frames};
use milena_tests::{Flavor, Random, eventually, frame, request};

use crate::differences::Exchange;
use crate::pending::PendingRequest;
use crate::side::{Reply, Side};
use crate::{groups, streams, text};

/// How long to retry until the responses agree, because Apache Kafka applies metadata with a short delay. Only a real mismatch
/// takes this long.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Percentage of read-only requests that are sent with one corrupted byte.
const DAMAGED_PERCENT: usize = 4;
/// The earliest position of the request body: after the size, key, version, correlation id and client id.
const BODY_AT: usize = 21;
/// Requests that are never corrupted, because one wrong byte can make a broker wait for a long time or create topics.
const NEVER_DAMAGED: &[&str] = &["FetchRequest", "MetadataRequest", "FindCoordinatorRequest"];
/// The run stops after this many kinds of mismatches.
const MISMATCHES_MAX: usize = 40;
/// A topic whose config shows how much metadata a broker has applied.
pub(crate) const SENTINEL: &str = "zz-sentinel";
const TIMEOUT: Duration = Duration::from_secs(30);

/// The side effect of a request, which affects how later requests are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// No side effect, so the request can be repeated.
    Reads,
    /// The request changes state immediately.
    Writes,
    /// The request changes metadata, which an Apache Kafka broker applies with a short delay.
    ChangesMetadata,
}

/// A request whose request and response types implement `Debug`. This is true for all requests.
pub(crate) trait DebugRequest: Request<Response: Clone + Debug> + Debug {}

impl<R: Request<Response: Clone + Debug> + Debug> DebugRequest for R {}

/// Both brokers and the results of comparing them.
pub(crate) struct Lockstep {
    pub(crate) ours: Side,
    pub(crate) theirs: Side,
    seed: u64,
    step: u64,
    versions: BTreeMap<i16, RangeInclusive<i16>>,
    markers: u64,
    pub(crate) pending: BTreeMap<usize, PendingRequest>,
    /// Requests sent, by API.
    pub(crate) sent: BTreeMap<&'static str, usize>,
    /// Number of responses that differed intentionally, by difference.
    pub(crate) known_differences: BTreeMap<&'static str, usize>,
    /// Unexpected differences by kind: the report of the first one, and their count.
    pub(crate) mismatches: BTreeMap<String, (String, usize)>,
}

impl Lockstep {
    pub(crate) fn start(seed: u64) -> anyhow::Result<Self> {
        let theirs = Side::start(Flavor::Kafka)?;
        let ours = Side::start(Flavor::Milena)?;
        let (sent, known_differences, mismatches, pending) = Default::default();
        let versions = BTreeMap::new();
        let mut lockstep = Self {
            ours,
            theirs,
            seed,
            step: 0,
            versions,
            markers: 0,
            sent,
            known_differences,
            mismatches,
            pending,
        };
        let (ours, theirs) = (advertised(&mut lockstep.ours), advertised(&mut lockstep.theirs));
        for (key, versions) in ours {
            let other =
                theirs.get(&key).unwrap_or_else(|| panic!("Apache Kafka does not support API key {key}"));
            let common = *versions.start().max(other.start())..=*versions.end().min(other.end());
            lockstep.versions.insert(key, common);
        }
        for side in [&mut lockstep.ours, &mut lockstep.theirs] {
            create_sentinel(side);
            warm_up(side);
        }
        lockstep.settle();
        Ok(lockstep)
    }

    /// Returns the random generator for the next step.
    pub(crate) fn next_step(&mut self) -> Random {
        self.step += 1;
        Random::new(self.seed, self.step)
    }

    /// Returns true if the maximum number of mismatches is reached.
    pub(crate) fn is_over(&self) -> bool {
        self.mismatches.len() >= MISMATCHES_MAX
    }

    /// Sends a request to both brokers and compares the responses, after `tidy` has removed the parts that may differ.
    pub(crate) fn compare<R: DebugRequest>(
        &mut self,
        random: &mut Random,
        effect: Effect,
        make: impl Fn(&mut Random, &Side) -> R,
        tidy: impl Fn(&Side, &mut R::Response),
    ) -> Option<(R::Response, R::Response)> {
        let version = self.version::<R>(random);
        self.compare_at(version, effect, random, make, tidy)
    }

    /// Returns a random version of `R` that both brokers advertise and that the message type supports.
    pub(crate) fn version<R: DebugRequest>(&self, random: &mut Random) -> i16 {
        let versions = &self.versions[&R::KEY];
        let first = *versions.start().max(R::VERSIONS.start());
        let last = *versions.end().min(R::VERSIONS.end());
        random.between(first.into(), last.into()) as i16
    }

    /// Returns a random API key that both brokers serve, and its common versions.
    pub(crate) fn served(&self, random: &mut Random) -> (i16, RangeInclusive<i16>) {
        let keys: Vec<i16> = self.versions.keys().copied().collect();
        let key = random.choose(&keys);
        (key, self.versions[&key].clone())
    }

    pub(crate) fn compare_at<R: DebugRequest>(
        &mut self,
        version: i16,
        effect: Effect,
        random: &mut Random,
        make: impl Fn(&mut Random, &Side) -> R,
        tidy: impl Fn(&Side, &mut R::Response),
    ) -> Option<(R::Response, R::Response)> {
        *self.sent.entry(short_name::<R>()).or_default() += 1;
        let is_safe = effect == Effect::Reads && !NEVER_DAMAGED.contains(&R::NAME);
        let damage = (is_safe && random.percent(DAMAGED_PERCENT)).then(|| Damage::any(random));
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            let (request, theirs) = send_to::<R>(&mut self.theirs, (version, damage), random, &make);
            let (_, ours) = send_to::<R>(&mut self.ours, (version, damage), random, &make);
            let texts = (
                normalized_text::<R>(&self.theirs, &theirs, &tidy),
                normalized_text::<R>(&self.ours, &ours, &tidy),
            );
            let request = self.theirs.common_text(&request);
            let exchange = Exchange { api: short_name::<R>(), version, request, responses: texts };
            if !exchange.agrees() && effect == Effect::Reads && Instant::now() < deadline {
                thread::sleep(Duration::from_millis(20));
                continue;
            }
            self.record_difference(&exchange);
            // The leading space matches the error code of a topic or resource, but not `topic_config_error_code`.
            if effect == Effect::ChangesMetadata && exchange.theirs().contains(" error_code: 0,") {
                self.settle();
            }
            return match (theirs, ours) {
                (Reply::Response(theirs), Reply::Response(ours)) => Some((theirs, ours)),
                _ => None,
            };
        }
    }

    /// Records a difference between the responses, either as intentional or as a mismatch.
    pub(crate) fn record_difference(&mut self, exchange: &Exchange) {
        if exchange.is_same() {
            return;
        }
        if let Some(difference) = exchange.known_difference() {
            *self.known_differences.entry(difference).or_default() += 1;
            return;
        }
        let Exchange { api, version, request, .. } = exchange;
        let (kind, places) = text::difference(exchange.theirs(), exchange.ours());
        let (seed, step) = (self.seed, self.step);
        let report = || format!("seed {seed} step {step}: {api} version {version}\n  {request}\n{places}");
        self.mismatches.entry(format!("{api} {kind}")).or_insert_with(|| (report(), 0)).1 += 1;
    }

    /// Waits until both brokers have the same topics and have applied them.
    pub(crate) fn await_same_topics(&mut self) {
        eventually("the same topics", TIMEOUT, || {
            (topic_names(&mut self.theirs) == topic_names(&mut self.ours)).then_some(())
        });
        self.settle();
    }

    /// Waits until both brokers have created the topics `names` and have applied them.
    pub(crate) fn await_topics(&mut self, names: &[&str]) {
        eventually("the new topics", TIMEOUT, || {
            let topics = all_topics(&mut self.theirs);
            names.iter().all(|name| topics.iter().any(|(topic, _)| **topic == **name)).then_some(())
        });
        self.await_same_topics();
    }

    /// Waits until both brokers have applied all metadata that they acknowledged, then records the topic ids.
    pub(crate) fn settle(&mut self) {
        // The first marker may become visible in the same metadata update as earlier changes. The second follows that update.
        for _ in 0..2 {
            self.markers += 1;
            for side in [&mut self.theirs, &mut self.ours] {
                write_marker(side, self.markers);
            }
        }
        for side in [&mut self.theirs, &mut self.ours] {
            learn_topics(side);
        }
    }
}

/// Returns the name of an API without the `Request` suffix.
pub(crate) fn short_name<R: DebugRequest>() -> &'static str {
    R::NAME.trim_end_matches("Request")
}

/// A corruption of one byte of the request body: its position, and the amount that is added to it.
#[derive(Debug, Clone, Copy)]
struct Damage {
    at: usize,
    by: u8,
}

impl Damage {
    fn any(random: &mut Random) -> Self {
        Self { at: random.below(64), by: random.choose(&[1, 2, 16, 127, 128, 255]) }
    }

    fn apply(self, request: &mut [u8]) {
        let body = &mut request[BODY_AT..];
        let at = self.at % body.len();
        body[at] = body[at].wrapping_add(self.by);
    }
}

fn send_to<R: DebugRequest>(
    side: &mut Side,
    (version, damage): (i16, Option<Damage>),
    random: &Random,
    make: &impl Fn(&mut Random, &Side) -> R,
) -> (String, Reply<R::Response>) {
    let request = make(&mut random.clone(), side);
    let mut bytes = frame::request_bytes(7, version, &request).to_vec();
    let mut text = format!("{request:?}");
    if let Some(damage) = damage.filter(|_| bytes.len() > BODY_AT) {
        damage.apply(&mut bytes);
        let damaged = frames::parse_request(Bytes::copy_from_slice(&bytes[4..]));
        let damaged = damaged.and_then(|frame| frames::decode_request::<R>(&frame));
        text =
            damaged.map_or_else(|error| format!("{text} damaged: {error}"), |damaged| format!("{damaged:?}"));
    }
    (text, side.exchange_bytes::<R>(&bytes, version))
}

pub(crate) fn normalized_text<R: DebugRequest>(
    side: &Side,
    reply: &Reply<R::Response>,
    tidy: &impl Fn(&Side, &mut R::Response),
) -> String {
    match reply {
        Reply::Closed => "closed".to_owned(),
        Reply::Response(response) => {
            let mut response = response.clone();
            tidy(side, &mut response);
            text::masked(&side.common_text(&format!("{response:?}")))
        }
    }
}

fn advertised(side: &mut Side) -> BTreeMap<i16, RangeInclusive<i16>> {
    let request = ApiVersionsRequest {
        client_software_name: "harness".into(),
        client_software_version: "1".into(),
        ..Default::default()
    };
    let Reply::Response(response) = side.exchange(4, &request) else { panic!("no ApiVersions") };
    response.api_keys.iter().map(|api| (api.api_key, api.min_version..=api.max_version)).collect()
}

fn create_sentinel(side: &mut Side) {
    let request = request::create_topics([request::topic(SENTINEL, 1, 1, &[(MARKER_KEY, "1")])], 30_000);
    let Reply::Response(response) = side.exchange(7, &request) else { panic!("no sentinel") };
    assert_eq!(response.topics[0].error_code, 0, "{response:?}");
}

/// Triggers Apache Kafka's lazy setup: it fetches producer ids and creates its internal topics on first use.
fn warm_up(side: &mut Side) {
    let request = InitProducerIdRequest { transactional_id: None, ..Default::default() };
    eventually("a producer id", TIMEOUT, || {
        let Reply::Response(response) = side.exchange(4, &request) else { return None };
        (response.error_code == 0).then_some(())
    });
    let find = FindCoordinatorRequest { key: "transfer".into(), key_type: 1, ..Default::default() };
    eventually("a coordinator of transactions", TIMEOUT, || {
        let Reply::Response(found) = side.exchange(2, &find) else { return None };
        (found.error_code == 0).then_some(())
    });
    let all = groups::GROUPS.iter().chain(groups::ODD_GROUPS).chain(streams::GROUPS);
    for group in all.filter(|group| !group.is_empty()) {
        let find = FindCoordinatorRequest { key: (*group).into(), ..Default::default() };
        let beat =
            HeartbeatRequest { group_id: (*group).into(), member_id: "none".into(), ..Default::default() };
        eventually("a coordinator", TIMEOUT, || {
            let Reply::Response(found) = side.exchange(2, &find) else { return None };
            let Reply::Response(heartbeat_response) = side.exchange(2, &beat) else { return None };
            (found.error_code == 0 && heartbeat_response.error_code == ErrorCode::UnknownMemberId.code())
                .then_some(())
        });
    }
}

/// The config key whose value is the marker number.
const MARKER_KEY: &str = "retention.bytes";

fn write_marker(side: &mut Side, number: u64) {
    let request = request::set_config(2, SENTINEL, MARKER_KEY, &number.to_string());
    let Reply::Response(response) = side.exchange(1, &request) else { panic!("no response to the marker") };
    assert_eq!(response.responses[0].error_code, 0, "{response:?}");
    let request = request::describe_config(2, SENTINEL, Some(MARKER_KEY));
    eventually("the marker", TIMEOUT, || {
        let Reply::Response(response) = side.exchange(4, &request) else { return None };
        let value = response.results[0].configs.first().and_then(|config| config.value.clone());
        (value.as_deref() == Some(&number.to_string())).then_some(())
    });
}

fn all_topics(side: &mut Side) -> Vec<(ByteString, Uuid)> {
    let request = MetadataRequest { topics: None, allow_auto_topic_creation: false, ..Default::default() };
    let Reply::Response(response) = side.exchange(12, &request) else { panic!("no metadata") };
    response.topics.into_iter().filter_map(|topic| Some((topic.name?, topic.topic_id))).collect()
}

fn learn_topics(side: &mut Side) {
    for (name, id) in all_topics(side) {
        side.learn_topic(&name, id);
    }
}

fn topic_names(side: &mut Side) -> BTreeSet<ByteString> {
    all_topics(side).into_iter().map(|(name, _)| name).collect()
}
