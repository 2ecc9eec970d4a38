//! The tools that produce lose no record through signals, unusable output or invalid lines.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use milena_tests::{KillOnDrop, TestBroker, eventually, paths};
use tempfile::NamedTempFile;

const TIMEOUT: Duration = Duration::from_secs(30);
const PRODUCE: &str = "produce";
/// Sends a batch only when it is full or flushed.
const CONSOLE: &str = "kafka-console-producer --timeout 100000 --topic";
const PERF: &str = "kafka-producer-perf-test --payload-monotonic --reporting-interval 1 --topic";
const SIGNALS: [(&str, i32); 3] = [("INT", 130), ("TERM", 143), ("HUP", 129)];
const SINKS: [Sink; 4] = [Sink::File, Sink::ClosedPipe, Sink::FullDisk, Sink::Blocked];

/// The target of both standard output and standard error.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Sink {
    File,
    ClosedPipe,
    FullDisk,
    /// Every write blocks, as in a full pipe.
    Blocked,
}

/// A running tool with a topic of its own.
struct Tool {
    child: KillOnDrop,
    bootstrap: String,
    topic: String,
    log: NamedTempFile,
    _unread: UnixStream,
}

fn milena(bootstrap: &str, line: &str) -> Command {
    // The tests may run under `nohup`.
    let mut command = Command::new("env");
    command.arg("--default-signal=HUP").arg(paths::binary("milena"));
    command.args(line.split_whitespace()).args(["--bootstrap-server", bootstrap]);
    command
}

impl Tool {
    fn start(bootstrap: &str, tool: &str, options: &str, sink: Sink) -> Self {
        let topic = uuid::Uuid::new_v4().to_string();
        let created = milena(bootstrap, &format!("topic create {topic} --partitions 1")).output().unwrap();
        assert!(created.status.success(), "{created:?}");
        let (log, (mut socket, unread)) = (NamedTempFile::new().unwrap(), UnixStream::pair().unwrap());
        let output: OwnedFd = match sink {
            Sink::File => log.reopen().unwrap().into(),
            Sink::ClosedPipe => io::pipe().unwrap().1.into(),
            Sink::FullDisk => File::options().write(true).open("/dev/full").unwrap().into(),
            Sink::Blocked => {
                socket.set_nonblocking(true).unwrap();
                while socket.write_all(&[0; 1024]).is_ok() {}
                socket.set_nonblocking(false).unwrap();
                socket.into()
            }
        };
        let mut command = milena(bootstrap, &format!("{tool} {topic} {options}"));
        command.stdin(Stdio::piped()).stdout(output.try_clone().unwrap()).stderr(output);
        Self {
            child: KillOnDrop(command.spawn().unwrap()),
            bootstrap: bootstrap.to_owned(),
            topic,
            log,
            _unread: unread,
        }
    }

    fn write(&mut self, input: &str) {
        self.child.0.stdin.as_mut().unwrap().write_all(input.as_bytes()).unwrap();
    }

    fn signal(&self, name: &str) {
        let status = Command::new("kill").args([format!("-{name}"), self.child.0.id().to_string()]).status();
        assert!(status.unwrap().success());
    }

    fn exit_code(&mut self) -> Option<i32> {
        eventually("the exit of the tool", TIMEOUT, || self.child.0.try_wait().unwrap()).code()
    }

    /// Waits until the tool has printed `text`.
    fn assert_prints(&self, text: &str) {
        eventually(text, TIMEOUT, || {
            std::fs::read_to_string(&self.log).unwrap().contains(text).then_some(())
        });
    }

    /// Returns the values in the topic, one on each line.
    fn stored(&self) -> String {
        let line = format!("consume {} --offset start --exit-at-end", self.topic);
        String::from_utf8(milena(&self.bootstrap, &line).output().unwrap().stdout).unwrap()
    }

    fn await_record(&self) {
        let line = format!(
            "kafka-console-consumer --topic {} --from-beginning --max-messages 1 --timeout-ms {}",
            self.topic,
            TIMEOUT.as_millis()
        );
        let output = milena(&self.bootstrap, &line).output().unwrap();
        assert!(!output.stdout.is_empty(), "no stored record: {output:?}");
    }
}

fn numbers(count: usize) -> String {
    (0..count).map(|number| number.to_string() + "\n").collect()
}

/// Runs `check` in parallel for each sink and each signal with its exit code.
fn for_each_interruption(check: impl Fn(Sink, &str, i32) + Sync) {
    let check = &check;
    thread::scope(|scope| {
        for sink in SINKS {
            for (signal, code) in SIGNALS {
                scope.spawn(move || check(sink, signal, code));
            }
        }
    });
}

#[test]
fn signal_flushes_every_complete_line_with_any_output() {
    let broker = TestBroker::start().unwrap();
    let bootstrap = broker.bootstrap();
    for_each_interruption(|sink, signal, code| {
        for name in [PRODUCE, CONSOLE] {
            let (mut tool, lines) = (Tool::start(&bootstrap, name, "", sink), numbers(500));
            tool.write(&lines);
            tool.await_record();
            tool.write("last\nincomplete");
            tool.signal(signal);
            assert_eq!(tool.exit_code(), Some(code), "{name} {sink:?}");
            assert_eq!(tool.stored(), lines + "last\n", "{name} {sink:?} {signal}");
            if sink == Sink::File {
                tool.assert_prints("line 502: not sent");
            }
        }
    });
}

#[test]
fn signal_that_also_ends_the_input_stores_no_partial_line() {
    let broker = TestBroker::start().unwrap();
    let bootstrap = broker.bootstrap();
    for_each_interruption(|sink, signal, code| {
        let mut tool = Tool::start(&bootstrap, PRODUCE, "", sink);
        tool.write("whole\npart");
        tool.await_record();
        // The tool sees the signal and the end of its input at the same time.
        tool.signal("STOP");
        tool.signal(signal);
        tool.child.0.stdin = None;
        tool.signal("CONT");
        assert_eq!(tool.exit_code(), Some(code), "{sink:?}");
        assert_eq!(tool.stored(), "whole\n", "{sink:?} {signal}");
    });
}

#[test]
fn signal_flushes_the_performance_test_with_any_output() {
    let broker = TestBroker::start().unwrap();
    let bootstrap = broker.bootstrap();
    // Each record stays in the producer until the next one arrives, so a stored record shows that another one is queued.
    let options = "--num-records 1000 --throughput 2 --command-property linger.ms=100000 --command-property batch.size=1";
    for_each_interruption(|sink, signal, code| {
        let mut tool = Tool::start(&bootstrap, PERF, options, sink);
        tool.await_record();
        let before = tool.stored().lines().count();
        tool.signal(signal);
        assert_eq!(tool.exit_code(), Some(code), "{sink:?}");
        let count = tool.stored().lines().count();
        assert!(count > before, "{sink:?} {signal}");
        if sink == Sink::File {
            tool.assert_prints(&format!("{count} records sent"));
            tool.assert_prints("99.9th");
        }
    });
}

#[test]
fn failing_output_does_not_stop_a_producer() {
    let broker = TestBroker::start().unwrap();
    for (sink, code) in [(Sink::ClosedPipe, 0), (Sink::FullDisk, 1)] {
        let mut perf = Tool::start(&broker.bootstrap(), PERF, "--num-records 200 --throughput 1000", sink);
        assert_eq!((perf.exit_code(), perf.stored()), (Some(code), numbers(200)), "{sink:?}");
        for name in [PRODUCE, CONSOLE] {
            let mut tool = Tool::start(&broker.bootstrap(), name, "", sink);
            tool.write("0\n1");
            tool.child.0.stdin = None;
            assert_eq!((tool.exit_code(), tool.stored()), (Some(0), numbers(2)), "{name} {sink:?}");
        }
    }
}

#[test]
fn lines_before_a_bad_line_are_stored() {
    let broker = TestBroker::start().unwrap();
    let (rejected, endless) =
        (format!("0\n{}\n", "x".repeat(2 << 20)), format!("0\n{}", "x".repeat((64 << 20) + 2)));
    for (name, options, input, cause) in [
        (
            PRODUCE,
            "--json",
            "{\"value\":0}\n{\"payload\":1}\n{\"value\":2}\n",
            "line 2: unknown field `payload`",
        ),
        (PRODUCE, "--separator :", "k:0\n1\nk:2\n", "line 2: missing separator"),
        (PRODUCE, "", rejected.as_str(), "line 2: record not delivered"),
        (PRODUCE, "", endless.as_str(), "line 2: longer than the limit of 67108864 bytes"),
        (CONSOLE, "--reader-property parse.key=true", "k\t0\n1\nk\t2\n", "on line number 2"),
        (CONSOLE, "--sync", rejected.as_str(), "line 2: record not delivered"),
    ] {
        let mut tool = Tool::start(&broker.bootstrap(), name, options, Sink::File);
        tool.write(input);
        assert_eq!((tool.exit_code(), tool.stored()), (Some(1), numbers(1)), "{name}: {cause}");
        tool.assert_prints(cause);
        if name == PRODUCE {
            tool.assert_prints(&format!("Wrote 1 record to {}.", tool.topic));
        }
    }
    let mut tool = Tool::start(&broker.bootstrap(), CONSOLE, "", Sink::File);
    tool.write(&format!("{rejected}1\n"));
    tool.child.0.stdin = None;
    assert_eq!((tool.exit_code(), tool.stored()), (Some(1), numbers(2)), "the tool continues, as in Kafka");
    tool.assert_prints("line 2: record not delivered");
}

#[test]
fn records_without_acknowledgements_are_sent_before_the_exit() {
    let broker = TestBroker::start().unwrap();
    let options = "--num-records 40 --record-size 300000 --throughput -1 --command-property acks=0";
    let mut tool = Tool::start(&broker.bootstrap(), "kafka-producer-perf-test --topic", options, Sink::File);
    assert_eq!(tool.exit_code(), Some(0));
    eventually("all records", TIMEOUT, || (tool.stored().lines().count() == 40).then_some(()));
}

#[test]
fn payload_delimiter_is_a_pattern_or_literal_text() {
    let (broker, file) = (TestBroker::start().unwrap(), NamedTempFile::new().unwrap());
    for (delimiter, text) in [(r"\r?\n", "0\r\n1\n"), (r"\|", "0|1"), ("|", "0|1|")] {
        std::fs::write(&file, text).unwrap();
        let path = file.path().display();
        let options =
            format!("--num-records 3 --throughput -1 --payload-file {path} --payload-delimiter {delimiter}");
        let mut tool =
            Tool::start(&broker.bootstrap(), "kafka-producer-perf-test --topic", &options, Sink::File);
        assert_eq!(tool.exit_code(), Some(0), "{delimiter}");
        assert_eq!(tool.stored(), "0\n1\n0\n", "{delimiter}");
    }
}

#[test]
fn second_signal_ends_the_wait_for_a_broker() {
    let mut broker = TestBroker::start().unwrap();
    let mut tool = Tool::start(&broker.bootstrap(), PRODUCE, "", Sink::File);
    tool.write("one\n");
    tool.await_record();
    broker.process().signal("STOP");
    tool.write("two\n");
    tool.signal("INT");
    tool.assert_prints("press Ctrl-C again");
    tool.signal("INT");
    assert_eq!(tool.exit_code(), Some(130));
    tool.assert_prints("may be lost");
    broker.process().signal("CONT");
}

#[test]
fn input_is_closed_before_the_wait_for_a_broker() {
    let mut broker = TestBroker::start().unwrap();
    let mut tool = Tool::start(&broker.bootstrap(), PRODUCE, "", Sink::File);
    tool.write("one\n");
    tool.await_record();
    broker.process().signal("STOP");
    tool.write("two\n");
    tool.signal("INT");
    // A consumer would commit each record that the pipe accepts.
    let mut input = tool.child.0.stdin.take().unwrap();
    eventually("a closed pipe", TIMEOUT, || input.write_all(b"x").err());
    broker.process().signal("CONT");
    assert_eq!(tool.exit_code(), Some(130));
    assert_eq!(tool.stored(), "one\ntwo\n");
}
