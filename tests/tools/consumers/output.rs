//! Signals, and output that is closed, full or slow. No tool commits a record that it has not printed.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{ChildStdout, Command};
use std::thread;
use std::time::Duration;

use milena_tests::KillOnDrop;
use milena_tests::wait::{eventually, within};

use super::{Fixture, TIMEOUT};

/// The prefix of each tool's group names, and its call.
const TOOLS: [(&str, &str); 3] = [
    ("console", "kafka-console-consumer {b} --topic events"),
    ("share", "kafka-console-share-consumer {b} --topic events"),
    ("milena", "consume events"),
];
const PERF_TEST: &str = "kafka-consumer-perf-test {b} --topic events --timeout 60000";
/// Starts the line that a tool prints if a loaded machine delays a connection.
const WARNING: &str = "warning: ";
const RECORDS: usize = 600;
/// More records than a pipe and its reader's buffer hold, and fewer than one poll returns.
const PIPE_RECORDS_MAX: usize = 100;

fn lines(count: usize) -> String {
    (0..count).map(|number| format!("{number:0999}\n")).collect()
}

fn fixture() -> Fixture {
    Fixture::new(&lines(RECORDS).lines().collect::<Vec<_>>())
}

/// A running tool whose output the test reads only on request.
struct Tool {
    child: KillOnDrop,
    stdout: Option<BufReader<ChildStdout>>,
}

impl Tool {
    /// Starts a member of `group` at offset 0, and waits for its first output or the end of its output.
    fn start(fixture: &Fixture, line: &str, group: &str) -> Self {
        fixture.set_offset(group, 0, 0);
        let mut command = fixture.command(&format!("{line} --group {group}"));
        let mut tool = Self { child: KillOnDrop(command.spawn().unwrap()), stdout: None };
        let stdout = tool.stdout.insert(BufReader::new(tool.child.0.stdout.take().unwrap()));
        while stdout.fill_buf().unwrap().starts_with(WARNING.as_bytes()) {
            stdout.skip_until(b'\n').unwrap();
        }
        tool
    }

    fn signal(&self, name: &str) {
        let line = format!("kill -{name} {}", self.child.0.id());
        assert!(Command::new("sh").arg("-c").arg(line).status().unwrap().success());
    }

    fn exit_code(&mut self) -> Option<i32> {
        eventually("the tool exits", TIMEOUT, || self.child.0.try_wait().unwrap()).code()
    }

    fn printed(&mut self) -> String {
        let mut text = String::new();
        self.stdout.take().unwrap().read_to_string(&mut text).unwrap();
        text.split_inclusive('\n').filter(|line| !line.starts_with(WARNING)).collect()
    }
}

/// Runs `check` concurrently for each tool, with and without `2>&1`. Each run has its own group.
fn for_each_tool(fixture: &Fixture, case: &str, redirection: &str, check: impl Fn(Tool, &str) + Sync) {
    let check = &check;
    thread::scope(|scope| {
        for (prefix, line) in TOOLS {
            for (suffix, stderr) in [("apart", "2>/dev/null"), ("merged", "2>&1")] {
                let (group, line) =
                    (format!("{prefix}-{case}-{suffix}"), format!("{line} {redirection} {stderr}"));
                scope.spawn(move || check(Tool::start(fixture, &line, &group), &group));
            }
        }
    });
}

#[test]
fn signal_during_blocked_output_commits_exactly_the_printed_records() {
    let fixture = fixture();
    for (signal, code) in [("INT", 130), ("TERM", 143)] {
        for_each_tool(&fixture, signal, "", |mut tool, group| {
            tool.signal(signal);
            let code = if signal == "INT" && !group.starts_with("milena") { 0 } else { code };
            assert_eq!(tool.exit_code(), Some(code), "{group}");
            let (printed, committed) = (tool.printed(), fixture.committed(group));
            assert!((1..PIPE_RECORDS_MAX).contains(&committed), "{group}: {committed}");
            let records = printed.replace(&format!("Processed a total of {committed} messages\n"), "");
            assert!(records == lines(committed), "{group}: {} bytes for {committed} records", records.len());
        });
    }
}

#[test]
fn signal_at_the_end_of_the_topic_commits_all_records() {
    let fixture = Fixture::new(&["one"]);
    for signal in ["INT", "TERM"] {
        for_each_tool(&fixture, signal, "", |mut tool, group| {
            tool.signal(signal);
            assert!(tool.exit_code().is_some(), "{group}");
            assert_eq!(fixture.committed(group), 1, "{group}");
        });
    }
}

#[test]
fn closed_or_full_output_commits_no_unwritten_record() {
    let fixture = fixture();
    for_each_tool(&fixture, "closed", "", |mut tool, group| {
        tool.stdout = None;
        assert_eq!(tool.exit_code(), Some(0), "{group}");
        let committed = fixture.committed(group);
        assert!((1..PIPE_RECORDS_MAX).contains(&committed), "{group}: {committed}");
    });
    for_each_tool(&fixture, "full", ">/dev/full", |mut tool, group| {
        assert_eq!((tool.exit_code(), fixture.committed(group)), (Some(1), 0), "{group}");
    });
}

#[test]
fn blocked_output_keeps_the_membership_and_the_locks() {
    let fixture = fixture();
    fixture.run("kafka-configs {b} --alter --group share --add-config share.record.lock.duration.ms=5000");
    let tools = [TOOLS[0], TOOLS[1]].map(|(group, line)| {
        let line = format!("{line} --max-messages {RECORDS} --command-property session.timeout.ms=5000");
        (group, Tool::start(&fixture, &line, group))
    });
    // The session and the locks last five seconds.
    let expired = within(Duration::from_secs(6), || fixture.member_ids("console").is_empty().then_some(()));
    assert!(expired.is_none());
    for (group, mut tool) in tools {
        assert!(tool.printed() == lines(RECORDS), "{group}");
        assert_eq!((tool.exit_code(), fixture.committed(group)), (Some(0), RECORDS), "{group}");
    }
}

#[test]
fn signal_ends_a_blocked_tool_whose_broker_does_not_respond() {
    let mut fixture = fixture();
    let mut tools = TOOLS.map(|(group, line)| Tool::start(&fixture, line, group));
    fixture.broker.process().signal("STOP");
    // The share consumer starts to renew its locks in this time.
    assert!(within(Duration::from_secs(1), || tools[1].child.0.try_wait().unwrap()).is_none());
    for tool in &tools {
        tool.signal("INT");
    }
    for mut tool in tools {
        let status = eventually("the tool exits", TIMEOUT / 2, || tool.child.0.try_wait().unwrap());
        assert_eq!(status.code(), Some(1));
    }
    fixture.broker.process().signal("CONT");
}

#[test]
fn record_that_cannot_be_formatted_is_not_committed() {
    let fixture = Fixture::new(&["ab", "too long", "ab"]);
    for (group, line) in [TOOLS[0], TOOLS[1]] {
        let line = format!("{line} --value-deserializer Short --formatter-property print.offset=true");
        let mut tool = Tool::start(&fixture, &line, group);
        assert_eq!((tool.exit_code(), fixture.committed(group)), (Some(1), 1), "{group}");
        assert_eq!(tool.printed(), "Offset:0\t24930\n");
    }
}

#[test]
fn perf_test_reports_and_leaves_its_group() {
    let fixture = Fixture::new(&["one"]);
    let line = format!("{PERF_TEST} --num-records 2 --command-property auto.commit.interval.ms=10");
    for (signal, code) in [("INT", 130), ("TERM", 143)] {
        let mut tool = Tool::start(&fixture, &line, signal);
        eventually("a commit", TIMEOUT, || (fixture.committed(signal) == 1).then_some(()));
        tool.signal(signal);
        assert_eq!(tool.exit_code(), Some(code));
        assert_eq!(tool.printed().lines().last().unwrap().split(", ").nth(4), Some("1"));
        assert!(fixture.member_ids(signal).is_empty());
    }
    for (group, stderr) in [("apart", ""), ("merged", "2>&1")] {
        let mut tool = Tool::start(&fixture, &format!("{line} >/dev/full {stderr}"), group);
        assert_eq!((tool.exit_code(), fixture.committed(group)), (Some(1), 0));
        let line = format!("{line} --show-detailed-stats --reporting-interval 1 {stderr}");
        let mut tool = Tool::start(&fixture, &line, group);
        tool.stdout = None;
        assert_eq!(tool.exit_code(), Some(0));
        assert!(fixture.member_ids(group).is_empty());
    }
}
