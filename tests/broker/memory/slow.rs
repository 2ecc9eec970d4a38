//! A broker in a small cgroup survives all kinds of load at once, and serves a well-behaved client. `make memory` prints figures.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use milena_protocol::records::batches;
use milena_tests::disk::{LoopDisk, privileged};
use milena_tests::object_storage::ObjectStorage;
use milena_tests::ports::free_port;
use milena_tests::process::Guard;
use milena_tests::{Role, TestCluster, paths};
use tempfile::TempDir;

use super::*;

const CONNECTIONS: usize = 5_000;
/// The number of these that are stalled readers, and also of those that have sent half a frame.
const STALLED: usize = 250;
const PARTITIONS: i32 = 2_000;
/// Moves this shell into the cgroup `$0`, and runs the broker.
const ENTER: &str =
    r#"echo $$ | $([ "$(id -u)" = 0 ] || echo sudo -n) tee "$0/cgroup.procs" > /dev/null && exec "$@""#;

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

fn start(dir: &Path, cgroup: &Path, bucket: &ObjectStorage) -> (TestCluster, String) {
    let mut cluster = TestCluster::prepare(&[(Role::Combined, Flavor::Milena)], &bucket.keys()).unwrap();
    let address = format!("127.0.0.1:{}", free_port().unwrap());
    let advertised = format!("PLAINTEXT://{},LOGIN://{address}", cluster.bootstrap());
    let [fast, slow] = ["fast", "slow"].map(|name| dir.join(name).display().to_string());
    let settings = [
        ("listeners", &*format!("{advertised},CONTROLLER://{}", cluster.node(1).controller_address())),
        ("advertised.listeners", &advertised),
        ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LOGIN:SASL_PLAINTEXT"),
        ("log.dirs", &format!("{fast},{slow}")),
        ("offsets.topic.replication.factor", "1"),
        ("transaction.state.log.replication.factor", "1"),
        ("transaction.state.log.min.isr", "1"),
        ("remote.log.storage.system.enable", "true"),
        ("remote.log.manager.task.interval.ms", "2000"),
        ("connections.max.idle.ms", "86400000"),
        ("log.cleaner.backoff.ms", "1000"),
        ("log.retention.check.interval.ms", "5000"),
    ];
    cluster.configure(1, &[&settings[..], &USERS].concat()).unwrap();
    cluster.set_command_line(
        1,
        vec!["sh".into(), "-c".into(), ENTER.into(), cgroup.into(), paths::binary("milena-broker").into()],
    );
    cluster.start_all().unwrap();
    let stream = &mut login(&address, "good");
    let cordon = |stream: &mut TcpStream, dir| {
        let response =
            frame::exchange(stream, 1, &request::set_config(4, "1", "cordoned.log.dirs", dir)).unwrap();
        assert_eq!(response.responses[0].error_code, 0);
    };
    cordon(stream, &fast);
    create(stream, "slow", 1, &[]);
    cordon(stream, &slow);
    create_coordinators(stream);
    create(stream, "good", 1, &[]);
    create(stream, "t", PARTITIONS, &[]);
    create(stream, "compacted", 1, &[("cleanup.policy", "compact"), ("segment.bytes", "4000000")]);
    let tiered =
        [("remote.storage.enable", "true"), ("segment.bytes", "20000000"), ("local.retention.bytes", "1")];
    create(stream, "tiered", 1, &tiered);
    assert!(dir.join("slow/slow-0").exists() && dir.join("fast/good-0").exists());
    (cluster, address)
}

struct Load {
    address: String,
    end: Instant,
}

impl Load {
    /// Counts up until the end, with a pause before each number.
    fn ticks(&self, pause_ms: u64) -> impl Iterator<Item = i32> {
        (0..)
            .inspect(move |_| sleep(Duration::from_millis(pause_ms)))
            .take_while(|_| Instant::now() < self.end)
    }

    /// Runs `step` at each tick, and connects again after an error.
    fn repeat(&self, user: &str, pause_ms: u64, mut step: impl FnMut(&mut TcpStream, i32) -> io::Result<()>) {
        let mut stream = None;
        for tick in self.ticks(pause_ms) {
            stream = stream.or_else(|| frame::connect_as(&self.address, user, "a").ok());
            stream.take_if(|stream| step(stream, tick).is_err());
        }
    }

    /// Keeps connections that have sent one of `frames` and never read. One after the other is replaced.
    fn stall(&self, frames: &[Vec<u8>]) {
        let mut held = BTreeMap::new();
        for index in self.ticks(20).map(|tick| usize::try_from(tick).unwrap()) {
            let Ok(mut stream) = frame::connect_as(&self.address, "greedy", "a") else { continue };
            stream.set_nonblocking(true).unwrap();
            stream.write_all(&frames[index % frames.len()]).ok();
            held.insert(index % STALLED, stream);
        }
    }

    /// Returns the offset and the number of each acknowledged batch.
    fn write(&self, topic: &str, pause_ms: u64, (count, value_bytes): (i32, usize)) -> Vec<(i64, i32)> {
        let mut acknowledged = Vec::new();
        self.repeat("busy", pause_ms, |stream, tick| {
            let (mut batch, value) = (BatchBuilder::default(), tick.to_be_bytes().repeat(value_bytes / 4));
            for key in (0..count).map(|index| (tick % 1_000 * count + index).to_be_bytes()) {
                batch.push(NewRecord {
                    timestamp: Timestamp(-1),
                    key: Some(&key),
                    value: Some(&value),
                    headers: &[],
                });
            }
            let response =
                frame::exchange(stream, 9, &request::produce((topic, 0), -1, batch.build().into_bytes()))?;
            let result = &response.responses[0].partition_responses[0];
            acknowledged.extend((result.error_code == 0).then_some((result.base_offset, tick)));
            Ok(())
        });
        acknowledged
    }

    fn ask_for_ids(&self) {
        self.repeat("greedy", 1, |stream, tick| {
            let id = frame::exchange(
                stream,
                4,
                &InitProducerIdRequest { transactional_id: None, ..Default::default() },
            )?;
            frame::exchange(stream, 9, &idempotent(("t", tick % PARTITIONS), id.producer_id, 0))?;
            frame::exchange(stream, 4, &transactional::init(&tick.to_string(), 60_000))?;
            frame::exchange(stream, 8, &request::commit(&tick.to_string(), ("t", 0), 0, "")).map(drop)
        });
    }

    /// Writes, reads and commits one record at a time. Returns the time of each round.
    fn behave(&self, stream: &mut TcpStream) -> Vec<Duration> {
        let round = |tick: i32| {
            let started = Instant::now();
            assert_eq!(produce(stream, &idempotent(("good", 0), 1 << 40, tick)).base_offset, i64::from(tick));
            assert_eq!(read(stream, "good", tick.into()).unwrap(), [(tick.into(), tick)]);
            let committed =
                frame::exchange(stream, 8, &request::commit("good", ("good", 0), tick.into(), "")).unwrap();
            assert_eq!(committed.topics[0].partitions[0].error_code, 0);
            started.elapsed()
        };
        self.ticks(20).map(round).collect()
    }

    /// Returns the highest value of each memory metric, and of the cgroup's anonymous memory.
    fn peaks(&self, cluster: &TestCluster, cgroup: &Path) -> BTreeMap<String, u64> {
        let mut peaks = BTreeMap::<String, u64>::new();
        for _ in self.ticks(2_000) {
            let page = cluster.node(1).page("/metrics").unwrap().1
                + &std::fs::read_to_string(cgroup.join("memory.stat")).unwrap();
            let is_shown = |line: &&str| {
                ["milena_memory_", "milena_cleaner_read", "rss ", "anon "]
                    .iter()
                    .any(|it| line.starts_with(it))
            };
            for (series, value) in page.lines().filter(is_shown).filter_map(|line| line.rsplit_once(' ')) {
                let peak = peaks.entry(series.to_owned()).or_default();
                *peak = value.parse::<u64>().unwrap().max(*peak);
            }
        }
        peaks
    }
}

fn fetch(topic: &str, offset: i64) -> FetchRequest {
    FetchRequest { max_wait_ms: 500, min_bytes: 1, ..request::fetch((topic, 0), offset, 50 << 20) }
}

/// Returns the offset and the number of each record of one fetch.
fn read(stream: &mut TcpStream, topic: &str, offset: i64) -> io::Result<Vec<(i64, i32)>> {
    let records =
        frame::exchange(stream, 11, &fetch(topic, offset))?.responses.remove(0).partitions.remove(0).records;
    let records = batches(records.unwrap().into_bytes()?).flat_map(|batch| batch.unwrap().records().unwrap());
    let number = |value: &[u8]| i32::from_be_bytes(*value.first_chunk().unwrap());
    Ok(records.map(Result::unwrap).map(|record| (record.offset.0, number(&record.value.unwrap()))).collect())
}

fn assert_stored(stream: &mut TcpStream, topic: &str, acknowledged: &[(i64, i32)]) {
    assert!(!acknowledged.is_empty(), "{topic} has accepted no batch");
    let mut found = BTreeMap::new();
    for (offset, number) in acknowledged {
        if !found.contains_key(offset) {
            let records = eventually("records", TIMEOUT, || {
                Some(read(stream, topic, *offset).unwrap()).filter(|it| !it.is_empty())
            });
            found = records.into_iter().collect();
        }
        assert_eq!(found.get(offset), Some(number), "offset {offset} of {topic}");
    }
}

fn limit_memory(dir: &Path, bytes: u64) -> (Guard, PathBuf) {
    let mut command = privileged("bash");
    command
        .arg(paths::repository().join("tests/broker/memory/cgroup.sh"))
        .arg(bytes.to_string())
        .arg(dir.join("cgroup"));
    let guard = Guard::start(command, "is-limited").unwrap();
    (guard, std::fs::read_to_string(dir.join("cgroup")).unwrap().trim().into())
}

#[test]
fn broker_in_a_small_cgroup_survives_every_load_and_loses_nothing() {
    let files = ["--nofile=16000".to_owned(), format!("--pid={}", std::process::id())];
    assert!(privileged("prlimit").args(files).status().unwrap().success());
    let (dir, limit_bytes) = (TempDir::new().unwrap(), variable("MILENA_MEMORY_MIB", 128) << 20);
    let (_limit, cgroup) = limit_memory(dir.path(), limit_bytes);
    let (disk, bucket) =
        (LoopDisk::mount(&dir.path().join("slow"), 8 << 30), ObjectStorage::directory().unwrap());
    let (mut cluster, address) = start(dir.path(), &cgroup, &bucket);
    let mut good = login(&address, "good");
    let mut idle: Vec<_> = (0..CONNECTIONS - 2 * STALLED).map(|_| login(&address, "greedy")).collect();
    let load =
        &Load { address, end: Instant::now() + Duration::from_secs(variable("MILENA_MEMORY_SECONDS", 60)) };
    let everything = frame::request_bytes(1, 12, &MetadataRequest { topics: None, ..Default::default() });
    let reads = ["slow", "tiered"].map(|topic| frame::request_bytes(1, 11, &fetch(topic, 0)));
    let reads = [&reads[0], &reads[1], &everything].map(|request| request.repeat(20));
    let halves = [100, 40_000, 900_000, 7_000_000]
        .map(|size: u32| [&size.to_be_bytes()[..], &vec![0; size as usize / 2]].concat());
    let writes = [
        ("slow", 1_000, (1, 900_000)),
        ("slow", 100, (1, 50_000)),
        ("tiered", 200, (1, 400_000)),
        ("compacted", 200, (2_000, 20)),
    ];
    let (mut times, peaks, written) = thread::scope(|scope| {
        scope.spawn(|| load.stall(&reads));
        scope.spawn(|| load.stall(&halves));
        scope.spawn(|| load.ask_for_ids());
        scope.spawn(|| {
            load.repeat("busy", 300, |stream, tick| {
                read(stream, "tiered", (tick % 50 * tick / 100).into()).map(drop)
            })
        });
        scope.spawn(|| {
            load.ticks(2_000).map(|_| disk.freeze()).for_each(|_frozen| sleep(Duration::from_secs(1)))
        });
        let writers = writes
            .map(|(topic, pause_ms, shape)| scope.spawn(move || (topic, load.write(topic, pause_ms, shape))));
        let times = scope.spawn(|| load.behave(&mut good));
        let peaks = load.peaks(&cluster, &cgroup);
        (times.join().unwrap(), peaks, writers.map(|writer| writer.join().unwrap()))
    });
    times.sort();
    peaks.iter().filter(|(_, peak)| **peak > 0).for_each(|(series, peak)| println!("{series} {peak}"));
    let [median, p99, max] = [50, 99, 100].map(|percent| times[(times.len() - 1) * percent / 100]);
    println!(
        "{} rounds of Produce, Fetch and OffsetCommit: median {median:?}, p99 {p99:?}, max {max:?}",
        times.len()
    );
    assert!(!cluster.has_ended(1));
    assert_eq!(peaks["milena_memory_limit_bytes"], limit_bytes);
    for series in ["milena_cleaner_read_bytes_total", r#"milena_memory_used_bytes{purpose="bucket_cache"}"#] {
        assert!(peaks[series] > 0, "the load did not reach {series}");
    }
    for stream in &mut idle {
        frame::exchange(stream, 12, &request::metadata("good", false)).unwrap();
    }
    assert_stored(&mut good, "good", &(0..).zip(0..).take(times.len()).collect::<Vec<_>>());
    for (topic, acknowledged) in written {
        println!("{topic}: {} batches", acknowledged.len());
        // The keys repeat after 1,000 batches.
        let replaced = if topic == "compacted" { acknowledged.len().saturating_sub(500) } else { 0 };
        assert_stored(&mut good, topic, &acknowledged[replaced..]);
    }
}
