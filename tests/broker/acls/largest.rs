//! Sends each API with the largest arrays and strings that the broker accepts, with all permissions and with none.
//!
//! The requests grow from the valid ones in `calls`, and from the golden vectors that fill every field. `make largest-requests`
//! prints the times.

#![allow(clippy::print_stdout, reason = "the test prints a report")]

use std::io::Write as _;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use milena_protocol::catalogue::{Entry, Kind};
use milena_protocol::{Encoder, Message as _};
use milena_tests::{eventually, frame, paths};

use super::*;

const LINES_MAX: usize = 10;
const STRING_BYTES_MAX: usize = 32_700;

/// A request body of one version.
#[derive(Clone)]
struct Body {
    entry: &'static Entry,
    version: i16,
    bytes: Vec<u8>,
}

/// A string, byte field or array: the position of its length, and its first element.
#[derive(Debug, Clone)]
struct Sequence {
    length_at: usize,
    first: Range<usize>,
}

impl Body {
    fn is_flexible(&self) -> bool {
        self.entry.flexible.is_some_and(|first| self.version >= first)
    }

    fn is_valid(&self) -> bool {
        (self.entry.recode)(self.bytes.clone().into(), self.version)
            .is_ok_and(|(bytes, _)| bytes == self.bytes)
    }

    /// Inserts `count` elements at the start of a sequence.
    fn grown(&self, at: &Sequence, count: usize, element: impl Fn(usize) -> Vec<u8>) -> Self {
        let length = u32::try_from(count).unwrap() + u32::from(self.bytes[at.first.start - 1]);
        let mut encoder = Encoder::new();
        encoder.slice(&self.bytes[..at.length_at]);
        match at.first.start - at.length_at {
            1 => encoder.uvarint(length),
            width => encoder.slice(&length.to_be_bytes()[4 - width..]),
        }
        (0..count).for_each(|index| encoder.slice(&element(index)));
        encoder.slice(&self.bytes[at.first.start..]);
        Self { bytes: encoder.into_bytes().unwrap().into(), ..*self }
    }

    /// An element of one byte is replaced with a letter, so that a string stays valid.
    fn repeated(&self, at: &Sequence, count: usize) -> Self {
        self.grown(at, count, |_| {
            if at.first.len() == 1 { vec![b'x'] } else { self.bytes[at.first.clone()].to_vec() }
        })
    }

    /// Makes the elements differ in their first string, or else in their first four bytes.
    fn distinct(&self, at: &Sequence, all: &[Sequence], count: usize) -> Self {
        let name = all
            .iter()
            .find(|it| it.first.len() == 1 && (at.first.start..at.first.end).contains(&it.length_at));
        self.grown(at, count, |index| {
            let mut element = self.bytes[at.first.clone()].to_vec();
            if let Some(start) = name.map(|name| name.first.start - at.first.start) {
                element[start - 1] += 5;
                element.splice(start..start, format!("{index:05x}").into_bytes());
            } else if let Some(number) = element.first_chunk_mut::<4>() {
                *number = u32::try_from(index).unwrap().to_be_bytes();
            }
            element
        })
    }

    /// Finds the sequences by trial: the codec still accepts the body when one of them has grown.
    fn sequences(&self) -> Vec<Sequence> {
        let starting_at = |start: usize| {
            let candidate = |end: usize| {
                let width = if self.is_flexible() {
                    1
                } else if end == start + 1 {
                    2
                } else {
                    4
                };
                Some(Sequence { length_at: start.checked_sub(width)?, first: start..end })
            };
            let mut candidates = (start + 1..=self.bytes.len()).filter_map(candidate);
            candidates.find(|it| [1, 2, 131].iter().all(|count| self.repeated(it, *count).is_valid()))
        };
        (1..self.bytes.len())
            .filter(|start| (1..100).contains(&self.bytes[start - 1]))
            .filter_map(starting_at)
            .collect()
    }
}

fn golden(entry: &'static Entry, version: i16) -> Option<Vec<u8>> {
    let text =
        std::fs::read_to_string(paths::repository().join(format!("tests/golden/vectors/{}.txt", entry.name)))
            .ok()?;
    let mut full = text.lines().rev().filter_map(|line| line.split_once(" full "));
    let (_, hex) =
        full.find(|(versions, _)| versions.split('-').next().unwrap().parse::<i16>().unwrap() <= version)?;
    Some((0..hex.len() / 2).map(|at| u8::from_str_radix(&hex[2 * at..2 * at + 2], 16).unwrap()).collect())
}

struct Run {
    broker: TestBroker,
    address: String,
    key: i16,
    count_max: usize,
    slowest: (Duration, String),
    failures: Vec<String>,
}

impl Run {
    /// Returns false if the broker has closed the connection.
    fn send(&mut self, body: &Body, what: &str) -> bool {
        let (before, mut stream) = (self.lines().len(), frame::connect(&self.address).unwrap());
        let tags = &[0][..usize::from(body.is_flexible())];
        let bytes = frame::raw_request(self.key, body.version, &[tags, &body.bytes].concat());
        let started = Instant::now();
        let response = stream.write_all(&bytes).and_then(|()| frame::read_frame(&mut stream));
        self.slowest = self.slowest.clone().max((started.elapsed(), what.to_owned()));
        let lines = self.lines().split_off(before);
        if lines.len() > LINES_MAX || lines.iter().any(|line| line.len() > 4_000 || line.contains("panicked"))
        {
            let longest = lines.iter().max_by_key(|line| line.len()).unwrap();
            self.failures.push(format!(
                "{} {what}: {} lines, such as {longest:.300}",
                body.entry.name,
                lines.len()
            ));
        }
        if response.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock) {
            self.failures.push(format!("{} {what}: no response", body.entry.name));
            return true;
        }
        response.is_ok()
    }

    /// Returns the log up to now. The line of a broken connection marks its end.
    fn lines(&mut self) -> Vec<String> {
        let is_mark = |line: &String| line.contains("request of -7 bytes");
        let before = self.broker.process().lines().len();
        frame::connect(&self.address).unwrap().write_all(&(-7_i32).to_be_bytes()).unwrap();
        let deadline = Instant::now() + TIMEOUT;
        while !self.broker.process().lines()[before..].iter().any(is_mark) {
            assert!(Instant::now() < deadline, "the log has stopped");
            std::thread::yield_now();
        }
        self.broker.process().lines().into_iter().filter(|line| !is_mark(line)).collect()
    }

    /// Reduces the number of elements until the broker responds.
    fn send_largest(&mut self, what: &str, element_bytes: usize, build: impl Fn(usize) -> Body) {
        let mut count = self.count_max * 256 / (256 + element_bytes);
        while !self.send(&build(count), &format!("{count} {what}")) && count > 0 {
            count = count * 2 / 3;
        }
    }

    fn send_all(&mut self, body: &Body) {
        let all = body.sequences();
        let strings = || all.iter().rev().filter(|it| it.first.len() == 1);
        for string in strings() {
            self.send(&body.repeated(string, STRING_BYTES_MAX), &format!("string at {}", string.length_at));
        }
        for array in all.iter().filter(|it| it.first.len() > 1) {
            let (at, bytes) = (array.length_at, array.first.len());
            self.send_largest(&format!("equal at {at}"), bytes, |count| body.repeated(array, count));
            self.send_largest(&format!("distinct at {at}"), bytes, |count| body.distinct(array, &all, count));
            if let Some(name) = strings().find(|it| it.length_at < at) {
                let build = |count| body.distinct(array, &all, count).repeated(name, STRING_BYTES_MAX);
                self.send_largest(&format!("after a long name at {at}"), STRING_BYTES_MAX, build);
            }
        }
    }
}

/// Starts a broker with the topic and the coordinators that `calls` use.
fn start(limit_bytes: usize, is_allowed: bool) -> (TestBroker, Uuid) {
    let limit = limit_bytes.to_string();
    let settings = [
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("allow.everyone.if.no.acl.found", "true"),
        ("memory.limit.bytes", &limit),
        ("transaction.state.log.num.partitions", "2"),
        // New partitions are stored state, which the budget does not limit.
        ("topic.names", "there"),
    ];
    let mut broker = TestBroker::start_with(Flavor::Milena, &settings).unwrap();
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    let created = frame::exchange(
        &mut stream,
        7,
        &request::create_topics([request::topic("there", 1, 1, &[])], 30_000),
    );
    for kind in [0, 1] {
        let found = || {
            frame::exchange(&mut stream, 3, &request::find_coordinator(kind, "a"))
                .ok()
                .filter(|it| it.error_code == 0)
        };
        eventually("a coordinator", TIMEOUT, found);
    }
    if !is_allowed {
        broker.restart_with(&[("allow.everyone.if.no.acl.found", "false")]).unwrap();
    }
    (broker, created.unwrap().topics[0].topic_id)
}

/// Returns the longest response time of another client until `is_done`.
fn observe(address: &str, is_done: &AtomicBool) -> Duration {
    let (mut stream, mut longest) = (frame::connect(address).unwrap(), Duration::ZERO);
    while !is_done.load(Ordering::Relaxed) {
        let started = Instant::now();
        frame::exchange(&mut stream, 12, &MetadataRequest { topics: None, ..Default::default() }).unwrap();
        longest = longest.max(started.elapsed());
        std::thread::sleep(Duration::from_millis(10));
    }
    longest
}

fn run(entry: &'static Entry, (key, version, listener): (i16, i16, usize), is_allowed: bool) -> Vec<String> {
    let limit_bytes =
        std::env::var("MILENA_MEMORY_MIB").map_or(128, |mib| mib.parse::<usize>().unwrap()) << 20;
    let (broker, topic_id) = start(limit_bytes, is_allowed);
    let valid = calls::calls(topic_id).into_iter().filter(|call| call.key == key).map(|call| {
        let version = call.max_version.min(version);
        Body { entry, version, bytes: (call.encode)(version).into() }
    });
    let mut bodies: Vec<_> = valid.filter(|body| !body.bytes.windows(7).any(|it| it == b"missing")).collect();
    let full = golden(entry, version).unwrap_or_else(|| (entry.default_bytes)(version).into());
    bodies.push(Body { entry, version, bytes: full });
    let (address, bootstrap) = (format!("127.0.0.1:{}", broker.ports()[listener]), broker.bootstrap());
    let mut run = Run {
        broker,
        address,
        key,
        count_max: limit_bytes >> 12,
        slowest: Default::default(),
        failures: Vec::new(),
    };
    let is_done = std::sync::Arc::new(AtomicBool::new(false));
    let ends_other = is_done.clone();
    let other = std::thread::spawn(move || observe(&bootstrap, &is_done));
    let before = run.broker.process().resident_bytes();
    bodies.iter().for_each(|body| run.send_all(body));
    ends_other.store(true, Ordering::Relaxed);
    // The peak can be below `before`, because Linux does not record it before it reclaims pages.
    let grown = run.broker.process().peak_resident_bytes().saturating_sub(before);
    let other = other.join().unwrap();
    let (name, (time, what)) = (entry.name, &run.slowest);
    println!(
        "{name} allowed={is_allowed} grown_mib={} other_ms={} slowest_ms={} ({what})",
        grown >> 20,
        other.as_millis(),
        time.as_millis()
    );
    run.failures.extend((grown > limit_bytes as u64 / 2).then(|| format!("{name}: grew by {grown} bytes")));
    run.failures
}

fn run_all(is_selected: impl Fn(&str) -> bool, is_allowed: bool) {
    let mut apis = BTreeMap::new();
    let broker = TestBroker::start_with(Flavor::Milena, &[]).unwrap();
    for (listener, port) in broker.ports().into_iter().enumerate().rev() {
        let mut stream = frame::connect(&format!("127.0.0.1:{port}")).unwrap();
        let served = frame::exchange(&mut stream, 0, &ApiVersionsRequest::default()).unwrap().api_keys;
        apis.extend(served.iter().map(|api| (api.api_key, (api.api_key, api.max_version, listener))));
    }
    let mut failures = Vec::new();
    for entry in CATALOGUE.iter().chain(EXTENSIONS).filter(|entry| is_selected(entry.name)) {
        if let Kind::Request(key) = entry.kind
            && let Some(api) = apis.get(&key)
        {
            failures.extend(run(entry, *api, is_allowed));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn largest_list_of_denied_groups_needs_little_memory_and_few_log_lines() {
    run_all(|name| name == DescribeGroupsRequest::NAME, false);
}

mod slow {
    fn is_selected(name: &str) -> bool {
        std::env::var("MILENA_APIS").ok().is_none_or(|names| names.split(' ').any(|it| name.starts_with(it)))
    }

    #[test]
    fn largest_requests_without_permissions_stay_within_the_limits() {
        super::run_all(is_selected, false);
    }

    #[test]
    fn largest_requests_with_all_permissions_stay_within_the_limits() {
        super::run_all(is_selected, true);
    }
}
