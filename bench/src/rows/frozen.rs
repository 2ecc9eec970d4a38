//! Disks that hang: one of a broker's two log directories, or the only disk of one of three brokers.

use std::io::Write as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use milena_tests::frame;

use super::Bench;
use crate::cluster::wait_for;
use crate::failover::hung_disk;
use crate::frames::{ProduceFrame, Shape};
use crate::report::{ABSENT, Goal, Measure};
use crate::server::{Peer, Server};
use crate::volume::Volume;

/// Longer than the defaults of `log.dir.stall.timeout.ms` and `broker.session.timeout.ms`.
const FROZEN: Duration = Duration::from_secs(12);
const FLOOR_FROZEN: Duration = Duration::from_secs(2);
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// A broker places each new partition in the directory that has the fewest, so each directory gets one of these topics.
const TOPICS: [&str; 2] = ["first", "second"];
/// The default timeout of a Kubernetes probe.
const ANSWERS: Goal = Goal::AtMost(1000.0);
const MEASURES: [Measure; 6] = [
    ("longest wait for a write to the other directory, ms", ANSWERS),
    ("longest wait for any response to a write to the frozen directory, ms", Goal::AtMost(8000.0)),
    ("longest wait for a Metadata response, ms", ANSWERS),
    ("longest wait for status 200 of /livez, ms", ANSWERS),
    ("longest wait for any response of /readyz, ms", ANSWERS),
    ("ms from the thaw until the directory accepts a write", Goal::None),
];

/// Sends one request on a new connection and returns true if it succeeded.
type Probe<'a> = &'a (dyn Fn() -> bool + Sync);

pub(super) fn data_directory(bench: &mut Bench) -> anyhow::Result<()> {
    let (label, floor) = ("one of two directories frozen, without the metadata log", floor(&bench.data)?);
    bench.compare(label, &MEASURES, floor, |peer, data| one_of_two(peer, data, 1))
}

pub(super) fn metadata_directory(bench: &mut Bench) -> anyhow::Result<()> {
    let (label, floor) = ("one of two directories frozen, with the metadata log", floor(&bench.data)?);
    bench.compare(label, &MEASURES, floor, |peer, data| one_of_two(peer, data, 0))
}

pub(super) fn broker(bench: &mut Bench) -> anyhow::Result<()> {
    let label = "disk of a leader frozen for 40 s";
    bench
        .compare(label, &hung_disk::MEASURES, [ABSENT; 7], |peer, data| hung_disk::measure(peer, data, false))
}

pub(super) fn controller(bench: &mut Bench) -> anyhow::Result<()> {
    let label = "disk of leader and active controller frozen for 40 s";
    bench.compare(label, &hung_disk::MEASURES, [ABSENT; 7], |peer, data| hung_disk::measure(peer, data, true))
}

/// Freezes the directory with the index `frozen`. Directory 0 contains the metadata log.
fn one_of_two(peer: Peer, data: &Path, frozen: usize) -> anyhow::Result<[f64; 6]> {
    let volumes = [Volume::mount(data)?, Volume::mount(data)?];
    let dirs = volumes.each_ref().map(|volume| &volume.path);
    let server = Server::start_with(peer, data, &[], |_| {
        format!("log.dirs={},{}\n", dirs[0].display(), dirs[1].display())
    })?;
    let (address, node) = (server.address.as_str(), server.broker()?.node(1));
    let is_written =
        |topic: &str| write(address, topic).is_ok_and(|response| ProduceFrame::check(&response).is_ok());
    for topic in TOPICS {
        server.create_topic(topic, 1)?;
        wait_for("the first write", || is_written(topic).then_some(()))?;
    }
    let topic_in = |index: usize| {
        let found = TOPICS.into_iter().find(|topic| dirs[index].join(format!("{topic}-0")).exists());
        found.context("a log directory has no partition")
    };
    let (blocked, other) = (topic_in(frozen)?, topic_in(1 - frozen)?);
    let probes: [Probe<'_>; 5] = [
        &|| is_written(other),
        &|| write(address, blocked).is_ok(),
        &|| node.brokers().is_ok(),
        &|| node.page("/livez").is_ok_and(|(status, _)| status == 200),
        &|| node.page("/readyz").is_ok(),
    ];
    // Kafka has no HTTP endpoints.
    let count = if peer == Peer::Kafka { 3 } else { probes.len() };
    let (mut values, thawed) = probe_frozen(&volumes[frozen], FROZEN, &probes[..count])?;
    wait_for("a write after the thaw", || is_written(blocked).then_some(()))?;
    values[probes.len()] = thawed.elapsed().as_secs_f64() * 1000.0;
    Ok(values)
}

/// The floor writes to one volume while another is frozen.
fn floor(data: &Path) -> anyhow::Result<[f64; 6]> {
    let (frozen, other) = (Volume::mount(data)?, Volume::mount(data)?);
    let server = Server::floor("produce", &other.path)?;
    let address = server.address.as_str();
    let probe: Probe<'_> = &|| write(address, "floor").is_ok();
    Ok(probe_frozen(&frozen, FLOOR_FROZEN, &[probe])?.0)
}

/// Runs all probes at once while the volume is frozen. Returns their longest waits and the time of the thaw.
fn probe_frozen(
    volume: &Volume,
    duration: Duration,
    probes: &[Probe<'_>],
) -> anyhow::Result<([f64; 6], Instant)> {
    let frozen = volume.disk.freeze();
    let end = Instant::now() + duration;
    thread::scope(|scope| {
        let threads: Vec<_> =
            probes.iter().map(|&probe| scope.spawn(move || longest_wait_ms(probe, end))).collect();
        thread::sleep(duration);
        drop(frozen);
        let (mut values, thawed) = ([ABSENT; 6], Instant::now());
        for (value, thread) in values.iter_mut().zip(threads) {
            *value = thread.join().ok().context("a probe panicked")?;
        }
        Ok((values, thawed))
    })
}

/// Repeats `probe` until `end`. A wait lasts until the next success, so it includes failed attempts.
fn longest_wait_ms(probe: Probe<'_>, end: Instant) -> f64 {
    let (mut longest, mut since) = (Duration::ZERO, Instant::now());
    while Instant::now() < end {
        let has_succeeded = probe();
        longest = longest.max(since.elapsed());
        thread::sleep(PROBE_INTERVAL);
        if has_succeeded {
            since = Instant::now();
        }
    }
    longest.as_secs_f64() * 1000.0
}

/// Sends one record and returns the response.
fn write(address: &str, topic: &str) -> anyhow::Result<Bytes> {
    let mut stream = frame::connect(address)?;
    stream.write_all(&ProduceFrame::new(topic, 0, 1, &Shape::ONE_KILOBYTE)?.bytes)?;
    Ok(frame::read_frame(&mut stream)?)
}
