//! Measures each quota over time. The rate must not exceed the limit. `make quotas` measures each quota for one minute and also
//! requires that the rate reaches the limit. Apache Kafka expires usage one whole window at a time, so it is up to 10% less
//! exact.

use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use milena_tests::{Process, java};

use super::*;

/// The size in a request of one record from the performance tools.
const RECORD_BYTES: f64 = 1_010.0;
/// The total length of both quota windows, as configured by [`start`].
const BURST_SECONDS_MAX: f64 = 2.0;
/// If the measurement lasts at least this long, the rate must also reach the limit.
const LONG: Duration = Duration::from_secs(30);

/// Returns the duration of a measurement, from `MILENA_QUOTA_SECONDS`.
fn measurement_time() -> Duration {
    let seconds = std::env::var("MILENA_QUOTA_SECONDS").ok();
    Duration::from_secs(seconds.map_or(3, |seconds| seconds.parse().unwrap()))
}

/// Checks the rate of `progress` after the initial one-second burst. `progress` increases by at most `step` at a time.
fn assert_rate(broker: &TestBroker, limit: f64, step: f64, mut progress: impl FnMut() -> f64) {
    eventually("the end of the burst", TIMEOUT, || (progress() >= 2.0 * limit).then_some(()));
    let (started, before) = (Instant::now(), progress());
    thread::sleep(measurement_time());
    let (passed, seconds) = (progress() - before, started.elapsed().as_secs_f64());
    let allowed = limit * seconds;
    let tolerance = if broker.flavor() == Flavor::Kafka { 0.15 } else { 0.05 };
    eprintln!("{:.1} % of a limit of {limit} a second in {seconds:.1} s", 100.0 * passed / allowed);
    // A client that is delayed by a busy machine can burst again. Long measurements assume a quiet machine.
    let burst = if measurement_time() < LONG { limit * BURST_SECONDS_MAX } else { 0.0 };
    assert!(passed <= allowed * (1.0 + tolerance) + burst + step, "{passed} of {allowed}");
    assert!(measurement_time() < LONG || passed >= allowed * (1.0 - tolerance), "{passed} of {allowed}");
}

fn performance(broker: &TestBroker, tool: &str, arguments: &[&str]) -> Process {
    let mut command: Command = java::java();
    command.arg(format!("org.apache.kafka.tools.{tool}Performance"));
    command.args(["--bootstrap-server", &broker.bootstrap(), "--topic", TOPIC]).args(arguments);
    Process::start(command).unwrap()
}

fn end_offset(watcher: &mut Client) -> i64 {
    watcher.call(7, &request::list_offsets((TOPIC, 0), -1)).topics[0].partitions[0].offset
}

#[test]
fn java_producer_is_held_to_its_bytes() {
    const LIMIT: f64 = 500_000.0;
    let broker = start(Flavor::from_env(), &[]);
    set_quota(&broker, "client-id", "writer", PRODUCER_RATE, Some(LIMIT));
    let arguments = ["--num-records", "1000000", "--record-size", "1000", "--throughput", "-1"];
    let client = ["--command-property", "client.id=writer"];
    let _producer = performance(&broker, "Producer", &[&arguments[..], &client].concat());
    let mut watcher = Client::new(&broker, "watcher");
    // Up to five requests may be in flight.
    assert_rate(&broker, LIMIT, 100_000.0, || end_offset(&mut watcher) as f64 * RECORD_BYTES);
}

#[test]
fn java_consumer_is_held_to_its_bytes() {
    const LIMIT: f64 = 500_000.0;
    let broker = start(Flavor::from_env(), &[]);
    let mut writer = Client::new(&broker, "writer");
    let needed = LIMIT * (measurement_time().as_secs_f64() * 1.1 + 10.0);
    while end_offset(&mut writer) as f64 * 50_000.0 < needed {
        writer.produce(50_000);
    }
    set_quota(&broker, "client-id", "reader", CONSUMER_RATE, Some(LIMIT));
    let arguments = ["--num-records", "1000000", "--timeout", "100000", "--show-detailed-stats"];
    let client = ["--reporting-interval", "1", "--command-property", "client.id=reader"];
    let size = ["--command-property", "max.partition.fetch.bytes=100000"];
    let consumer = performance(&broker, "Consumer", &[&arguments[..], &client, &size].concat());
    assert_rate(&broker, LIMIT, 200_000.0, || {
        let consumed = |line: &String| line.split(", ").nth(2)?.parse::<f64>().ok();
        consumer.lines().iter().filter_map(consumed).next_back().unwrap_or(0.0) * 1024.0 * 1024.0
    });
}

/// Runs `clients` client threads until `watch` returns.
fn with_clients<T>(clients: usize, client: impl Fn(&AtomicBool) + Sync, watch: impl FnOnce() -> T) -> T {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..clients {
            scope.spawn(|| client(&is_over));
        }
        // The scope waits for the clients, also after a failure.
        let watched = std::panic::catch_unwind(std::panic::AssertUnwindSafe(watch));
        is_over.store(true, Ordering::Relaxed);
        watched.unwrap_or_else(|failure| std::panic::resume_unwind(failure))
    })
}

/// Returns a metric that is measured in seconds, multiplied by 100 to match `request_percentage`.
fn time_of(broker: &TestBroker, series: &str) -> f64 {
    let page = broker.metrics().unwrap();
    let seconds = page.lines().find_map(|line| line.strip_prefix(series)?.rsplit(' ').next());
    seconds.map_or(0.0, |seconds| seconds.parse::<f64>().unwrap() * 100.0)
}

#[test]
fn requests_are_held_to_their_time() {
    const LIMIT: f64 = 20.0;
    let broker = start(Flavor::Milena, &[("compression.type", "gzip")]);
    set_quota(&broker, "client-id", "busy", REQUEST_PERCENTAGE, Some(LIMIT));
    let busy = |is_over: &AtomicBool| {
        let mut client = Client::new(&broker, "busy");
        while !is_over.load(Ordering::Relaxed) {
            client.produce(50_000);
        }
    };
    let charged = || time_of(&broker, "milena_client_request_time_seconds_total{");
    // A request may take a tenth of a second on a busy machine.
    with_clients(2, busy, || assert_rate(&broker, LIMIT, 20.0, charged));
    // The quota covers the handlers, and the reads and writes of the connection.
    let handled = time_of(&broker, "milena_request_local_time_seconds_sum{api=\"Produce\"}");
    eprintln!("handlers took {handled:.0} of {:.0}", charged());
    assert!(handled > 0.0 && handled <= charged() * 1.05 + 20.0, "{handled} of {}", charged());
}

#[test]
fn changes_are_held_to_their_rate() {
    const LIMIT: f64 = 5.0;
    let broker = start(Flavor::from_env(), &[]);
    set_quota(&broker, "client-id", "maker", MUTATIONS, Some(LIMIT));
    let created = AtomicU64::new(0);
    let maker = |is_over: &AtomicBool| {
        let mut client = Client::new(&broker, "maker");
        while !is_over.load(Ordering::Relaxed) {
            let number = created.load(Ordering::Relaxed);
            let response = client.call(7, &topic(&format!("made-{number}"), 1));
            created.fetch_add(u64::from(response.topics[0].error_code == 0), Ordering::Relaxed);
        }
    };
    with_clients(1, maker, || assert_rate(&broker, LIMIT, 2.0, || created.load(Ordering::Relaxed) as f64));
}

#[test]
fn connections_are_held_to_their_rate() {
    const LIMIT: f64 = 20.0;
    let broker = start(Flavor::from_env(), &[]);
    set_quota(&broker, "ip", "127.0.0.1", "connection_creation_rate", Some(LIMIT));
    let served = AtomicU64::new(0);
    let connect_loop = |is_over: &AtomicBool| {
        while !is_over.load(Ordering::Relaxed) {
            let Ok(mut stream) = frame::connect(&broker.bootstrap()) else { continue };
            let response = frame::exchange(&mut stream, 0, &ApiVersionsRequest::default());
            served.fetch_add(u64::from(response.is_ok()), Ordering::Relaxed);
        }
    };
    with_clients(2, connect_loop, || {
        assert_rate(&broker, LIMIT, 2.0, || served.load(Ordering::Relaxed) as f64)
    });
}
