//! sarama and kafka-go produce, consume in a group, and read the offsets from which KEDA's two Kafka scalers compute the lag.
//!
//! KEDA itself does not run. The program in `keda/` makes the library calls of its scalers `kafka` and `apache-kafka`.

use std::collections::BTreeSet;
use std::ops::Range;
use std::process::Command;

use milena_tests::{Process, TestCluster, eventually, java, request, within};

use crate::{TIMEOUT, installed};

/// The topic of `keda/main.go`.
const TOPIC: &str = "jobs";
const PARTITIONS: i32 = 3;
const WITH_TOPIC: &[&str] = &[TOPIC];
const WITHOUT_TOPIC: &[&str] = &[];
const NO_OFFSET: i64 = -1;

struct Fixture {
    cluster: TestCluster,
    library: &'static str,
}

impl Fixture {
    fn start(library: &'static str) -> Self {
        let cluster = TestCluster::start(3, &[]).unwrap();
        let request = request::create_topics([request::topic(TOPIC, PARTITIONS, 3, &[])], 30_000);
        let created = cluster.node(1).send(7, &request).unwrap();
        assert_eq!(created.topics[0].error_code, 0, "{created:?}");
        for node in cluster.nodes() {
            eventually("leaders", TIMEOUT, || node.reports_all(TOPIC, |it| it.leader_id >= 0).then_some(()));
        }
        Self { cluster, library }
    }

    fn command(&self, name: &str) -> Command {
        let mut command = Command::new(installed("keda/client"));
        command.arg(self.library).arg(self.cluster.bootstrap()).arg(name);
        command
    }

    fn produce(&self, values: Range<usize>) {
        let mut command = self.command("produce");
        command.args(values.map(|value| value.to_string()));
        java::run(command, "").unwrap();
    }

    /// Starts a member that must read exactly these values. It commits them, and then stays in the group.
    fn consume(&self, values: Range<usize>) -> Process {
        let mut command = self.command("consume");
        command.arg(values.len().to_string());
        let mut member = Process::start_held(command).unwrap();
        member.line_with("committed", TIMEOUT);
        let lines = member.lines();
        let read = lines.iter().filter_map(|line| line.strip_prefix("value ")?.parse::<usize>().ok());
        assert_eq!(BTreeSet::from_iter(read), BTreeSet::from_iter(values));
        member
    }

    /// Polls as KEDA does, until the scaler reads these offsets for each partition.
    fn await_offsets(&self, trigger: &[&str], committed: i64, end: i64) {
        let line = |index: i32| format!("{TOPIC}-{index} committed={committed} end={end}\n");
        let mut printed = String::new();
        let found = within(TIMEOUT, || {
            let mut command = self.command("lag");
            command.args(trigger);
            let result = java::run(command, "");
            let is_ok = result.is_ok();
            printed = result.unwrap_or_else(|error| error.to_string());
            (is_ok && (0..PARTITIONS).all(|index| printed.contains(&line(index)))).then_some(())
        });
        assert!(found.is_some(), "expected committed={committed} end={end} for {trigger:?}:\n{printed}");
    }
}

/// Scales a group from zero members to one, back to zero, and to one again.
fn scale_group(library: &'static str) {
    let fixture = Fixture::start(library);
    fixture.produce(0..30);
    fixture.await_offsets(WITH_TOPIC, NO_OFFSET, 10);

    let mut member = fixture.consume(0..30);
    fixture.await_offsets(WITH_TOPIC, 10, 10);
    fixture.produce(30..42);
    fixture.await_offsets(WITHOUT_TOPIC, 10, 14);

    member.release();
    assert!(eventually("the member's exit", TIMEOUT, || member.ended()).success());
    fixture.await_offsets(WITH_TOPIC, 10, 14);

    let _member = fixture.consume(30..42);
    fixture.await_offsets(WITH_TOPIC, 14, 14);
}

#[test]
fn sarama_reads_the_lag_with_the_default_version_of_keda() {
    scale_group("sarama-1.0.0");
}

#[test]
fn sarama_reads_the_lag_with_its_newest_version() {
    scale_group("sarama-4.3.1");
}

#[test]
fn kafka_go_reads_the_lag() {
    scale_group("kafka-go");
}
