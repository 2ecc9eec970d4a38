//! Kafka's tools, the Java client, librdkafka and franz-go read remote records with `read_committed`.

use std::process::Command;

use milena_tests::{Process, java, paths, within};

use super::fixture::{Tiered, old};
use super::reads::write_old_transaction;
use super::{PARTITION, TOPIC};
use crate::TIMEOUT;

struct Reader {
    name: &'static str,
    first: usize,
    process: Process,
}

#[test]
fn remote_records_are_read_from_the_start_and_by_time_through_elections() {
    let mut tiered = Tiered::start(3, &[("backup.enable", "true")]);
    tiered.create_offloaded(TOPIC, 30);
    tiered.alter(TOPIC, &[("retention.ms", "-1"), ("local.retention.ms", "1")]);
    write_old_transaction(&tiered.cluster, 30, false);
    write_old_transaction(&tiered.cluster, 32, true);
    tiered.await_remote(PARTITION, 0..34);
    let mut values: Vec<i64> = (0..30).chain([10]).collect();
    for end in 34_i64..36 {
        let leader = tiered.leader();
        let bootstrap = tiered.cluster.node(leader % 3 + 1).bootstrap();
        assert_eq!(look_up(&bootstrap, "earliest-local"), end);
        assert_eq!(look_up(&bootstrap, "latest-tiered"), end - 1);
        let mut readers: Vec<Reader> =
            [0, 15].into_iter().flat_map(|first| start(&bootstrap, first)).collect();
        await_values(&mut readers, &values);

        // The readers pause, so that they get the next record from the bucket too.
        readers.iter().for_each(|reader| reader.process.signal("STOP"));
        tiered.cluster.kill(leader);
        assert_eq!(tiered.cluster.append(PARTITION, &[end.to_string()]), end);
        values.push(end);
        tiered.await_remote(PARTITION, 0..end + 1);
        readers.iter().for_each(|reader| reader.process.signal("CONT"));
        await_values(&mut readers, &values);
        tiered.restart(leader);
        tiered.await_remote(PARTITION, 0..end + 1);
    }
}

/// Starts a reader of each client. It begins at the log start if `first` is 0, and otherwise at the time of that offset.
fn start(bootstrap: &str, first: i64) -> [Reader; 4] {
    let time = (first > 0).then(|| old(first).0.to_string());
    let mut console = java::java();
    console.args(["org.apache.kafka.tools.consumer.ConsoleConsumer", "--bootstrap-server", bootstrap]);
    console.args(["--topic", TOPIC, "--partition", "0", "--isolation-level", "read_committed", "--offset"]);
    console.arg(look_up(bootstrap, time.as_deref().unwrap_or("earliest")).to_string());
    let mut consumer = java::java_with(&paths::cache().join("clients/java"));
    consumer.args(["Follow", bootstrap, TOPIC]).args(time.as_deref());
    let mut kcat = Command::new("kcat");
    kcat.args(["-C", "-u", "-q", "-E", "-m", "60", "-b", bootstrap, "-t", TOPIC, "-p", "0"]);
    kcat.args(["-X", "isolation.level=read_committed", "-o"]);
    kcat.arg(time.as_ref().map_or("beginning".to_owned(), |time| format!("s@{time}")));
    let mut franz = Command::new(paths::cache().join("clients/franz"));
    franz.args([bootstrap, TOPIC, "follow"]).args(time);
    [("ConsoleConsumer", console), ("Java", consumer), ("librdkafka", kcat), ("franz-go", franz)].map(
        |(name, command)| Reader { name, first: first as usize, process: Process::start(command).unwrap() },
    )
}

fn await_values(readers: &mut [Reader], values: &[i64]) {
    for Reader { name, first, process } in readers {
        let (expected, mut read) = (&values[*first..], Vec::<i64>::new());
        within(TIMEOUT, || {
            read = process.lines().iter().filter_map(|line| line.parse().ok()).collect();
            (read.len() >= expected.len() || process.ended().is_some()).then_some(())
        });
        assert_eq!(read, expected, "{name} from {first}");
    }
}

fn look_up(bootstrap: &str, time: &str) -> i64 {
    let arguments = ["--bootstrap-server", bootstrap, "--topic", TOPIC, "--time", time];
    let printed = java::tool("org.apache.kafka.tools.GetOffsetShell", &arguments).unwrap();
    let offset = printed.lines().find_map(|line| line.strip_prefix(TOPIC)?.strip_prefix(":0:")?.parse().ok());
    offset.unwrap_or_else(|| panic!("no offset for {time}: {printed}"))
}
