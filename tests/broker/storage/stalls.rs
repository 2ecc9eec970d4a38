//! A broker with two log directories, one of which is frozen. The metadata log is in the other directory.

use std::io::Write as _;
use std::net::TcpStream;

use milena_protocol::messages::DescribeLogDirsRequest;
use milena_protocol::{ProducerEpoch, ProducerId, frames};
use milena_tests::LoopDisk;

use super::*;

/// Number of requests that a producer sends before it reads a response.
const IN_FLIGHT: i32 = 5;

/// The fields are dropped in this order.
struct Fixture {
    broker: TestBroker,
    disk: LoopDisk,
    _parent: TempDir,
    /// The mount point of `disk`.
    dir: String,
    /// A topic on `disk`.
    stalled: &'static str,
    /// A topic in the other directory.
    healthy: &'static str,
}

fn start(stall_timeout_ms: &str) -> Fixture {
    let parent = TempDir::with_prefix("milena-disk-").unwrap();
    let dir = parent.path().join("second");
    let disk = LoopDisk::mount(&dir, 512 * MIB);
    let log_dirs = format!("{{directory}}/data,{}", dir.display());
    let settings = [("log.dirs", log_dirs.as_str()), ("log.dir.stall.timeout.ms", stall_timeout_ms)];
    let broker = TestBroker::start_with(Flavor::Milena, &settings).unwrap();
    let mut topics = ["first", "second"];
    for topic in topics {
        create_topic(&broker, topic, &[]);
        assert_eq!(produce(&broker, topic, &numbered(0)), Ok(0));
    }
    let is_on_disk = |topic: &str| dir.join(format!("{topic}-0")).exists();
    topics.sort_by_key(|topic| is_on_disk(topic));
    let [healthy, stalled] = topics;
    assert!(is_on_disk(stalled) && !is_on_disk(healthy));
    Fixture { broker, disk, _parent: parent, dir: dir.display().to_string(), stalled, healthy }
}

impl Fixture {
    fn await_metric(&self, name: &str, value: u32) {
        let sample = format!(r#"milena_log_directory_{name}{{directory="{}"}} {value}"#, self.dir);
        eventually(&sample, TIMEOUT, || has_metric(&self.broker, &sample).then_some(()));
    }

    /// Sends batches to both topics in turn, on one connection. Reads no response.
    fn send_pipelined(&self) -> TcpStream {
        let mut stream = frame::connect(&self.broker.bootstrap()).unwrap();
        for sequence in 1..=IN_FLIGHT {
            for topic in [self.stalled, self.healthy] {
                let request = produce_request(topic, &numbered(sequence));
                stream.write_all(&frame::request_bytes(sequence, 9, &request)).unwrap();
            }
        }
        stream
    }
}

/// A batch with one record of an idempotent producer.
fn numbered(sequence: i32) -> Bytes {
    let mut builder = BatchBuilder::default().producer(ProducerId(7), ProducerEpoch(0), sequence);
    builder.push(NewRecord { timestamp: TIMESTAMP, value: Some(b"value"), ..NewRecord::default() });
    builder.build().into_bytes()
}

fn receive(stream: &mut TcpStream, topic: &str) -> Result<i64, ErrorCode> {
    let response = frames::decode_response::<ProduceRequest>(frame::read_frame(stream).unwrap(), 9).unwrap();
    assert_eq!(&*response.responses[0].name, topic);
    let partition = &response.responses[0].partition_responses[0];
    if partition.error_code == 0 { Ok(partition.base_offset) } else { Err(partition.error_code.into()) }
}

#[test]
fn broker_serves_its_other_directory_during_a_stall() {
    let fixture = start("1000");
    let broker = &fixture.broker;
    let frozen = fixture.disk.freeze();
    assert_eq!(produce(broker, fixture.stalled, &numbered(1)), Err(ErrorCode::KafkaStorageError));
    fixture.await_metric("stalled", 1);
    fixture.await_metric("stalls_total", 1);
    assert_eq!(produce(broker, fixture.healthy, &numbered(1)), Ok(1));
    assert_eq!(offsets(broker, fixture.healthy, 0), [0, 1]);
    for probe in ["/livez", "/readyz"] {
        assert_eq!(broker.http_status(probe).unwrap(), 200, "{probe}");
    }
    let described = call(broker, 4, &DescribeLogDirsRequest { topics: None }).results;
    let other = described.iter().find(|result| *result.log_dir != *fixture.dir).unwrap();
    assert_eq!((described.len(), other.error_code, &*other.topics[0].name), (2, 0, fixture.healthy));
    // Placement by the number of partitions alone would put one of these topics on the frozen disk.
    for topic in ["third", "fourth"] {
        create_topic(broker, topic, &[]);
        assert_eq!(produce(broker, topic, &numbered(0)), Ok(0));
    }

    drop(frozen);
    fixture.await_metric("stalled", 0);
    assert_eq!(eventually("an append", TIMEOUT, || produce(broker, fixture.stalled, &numbered(1)).ok()), 1);
    assert_eq!(offsets(broker, fixture.stalled, 0), [0, 1]);
}

#[test]
fn pipelined_batches_that_a_stall_rejected_are_stored_once_and_in_order_after_a_retry() {
    let fixture = start("1000");
    let frozen = fixture.disk.freeze();
    let mut stream = fixture.send_pipelined();
    for offset in 1..=i64::from(IN_FLIGHT) {
        assert_eq!(receive(&mut stream, fixture.stalled), Err(ErrorCode::KafkaStorageError));
        assert_eq!(receive(&mut stream, fixture.healthy), Ok(offset));
    }

    drop(frozen);
    for sequence in 1..=IN_FLIGHT {
        let retry = || produce(&fixture.broker, fixture.stalled, &numbered(sequence)).ok();
        assert_eq!(eventually("an append", TIMEOUT, retry), i64::from(sequence));
    }
    assert_eq!(offsets(&fixture.broker, fixture.stalled, 0), Vec::from_iter(0..=i64::from(IN_FLIGHT)));
}

#[test]
fn pipelined_batches_wait_in_order_for_a_disk_that_returns_before_the_timeout() {
    let fixture = start("600000");
    let frozen = fixture.disk.freeze();
    let mut stream = fixture.send_pipelined();
    eventually("an append behind the blocked one", TIMEOUT, || {
        (offsets(&fixture.broker, fixture.healthy, 0).len() > 1).then_some(())
    });
    assert_eq!(offsets(&fixture.broker, fixture.stalled, 0), [0]);

    drop(frozen);
    for offset in 1..=i64::from(IN_FLIGHT) {
        assert_eq!(receive(&mut stream, fixture.stalled), Ok(offset));
        assert_eq!(receive(&mut stream, fixture.healthy), Ok(offset));
    }
    fixture.await_metric("stalls_total", 0);
}
