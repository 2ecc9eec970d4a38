//! Kafka Connect with its file connectors, in standalone and distributed mode.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use milena_tests::ports::free_port;
use milena_tests::{Process, TestBroker, eventually};
use tempfile::TempDir;

use crate::{TIMEOUT, java, write};

const LINES: &str = "one\ntwo\nthree\n";
const CONVERTERS: &str = "key.converter=org.apache.kafka.connect.storage.StringConverter\n\
     value.converter=org.apache.kafka.connect.storage.StringConverter\n";

/// Returns the config of a connector that reads or writes a file.
fn connector(kind: &str, topics: &str, file: &Path) -> BTreeMap<String, String> {
    let class = format!("org.apache.kafka.connect.file.FileStream{kind}Connector");
    let entries = [("name", kind), ("connector.class", &class), ("tasks.max", "1"), (topics, "lines")];
    let mut entries: BTreeMap<_, _> =
        entries.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    entries.insert("file".to_owned(), file.to_string_lossy().into_owned());
    entries
}

fn wait_for_lines(worker: &mut Process, file: &Path) {
    eventually("lines that went through a topic", TIMEOUT, || {
        if let Some(status) = worker.ended() {
            panic!("Connect ended with {status}:\n{}", worker.lines().join("\n"));
        }
        (fs::read_to_string(file).ok()? == LINES).then_some(())
    });
}

#[test]
fn connect_moves_lines_from_file_to_file() {
    let broker = TestBroker::start().unwrap();
    let dir = TempDir::with_prefix("milena-connect-").unwrap();
    let (from, to) = (dir.path().join("from"), dir.path().join("to"));
    fs::write(&from, LINES).unwrap();
    let worker = format!(
        "bootstrap.servers={}\n{CONVERTERS}offset.storage.file.filename={}\noffset.flush.interval.ms=500\n\
         listeners=http://127.0.0.1:{}\n",
        broker.bootstrap(),
        dir.path().join("offsets").display(),
        free_port().unwrap()
    );
    let mut command = java();
    command.arg("org.apache.kafka.connect.cli.ConnectStandalone").arg(write(
        &dir,
        "worker.properties",
        &worker,
    ));
    for (kind, topics, file) in [("Source", "topic", &from), ("Sink", "topics", &to)] {
        let entries = connector(kind, topics, file);
        let text: String = entries.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
        command.arg(write(&dir, &format!("{kind}.properties"), &text));
    }
    wait_for_lines(&mut Process::start(command).unwrap(), &to);
}

#[test]
fn connect_keeps_its_state_in_topics() {
    let broker = TestBroker::start().unwrap();
    let dir = TempDir::with_prefix("milena-connect-").unwrap();
    let (from, to) = (dir.path().join("from"), dir.path().join("to"));
    fs::write(&from, LINES).unwrap();
    let rest = format!("http://127.0.0.1:{}", free_port().unwrap());
    let mut text = format!(
        "bootstrap.servers={}\n{CONVERTERS}group.id=connect\noffset.flush.interval.ms=500\nlisteners={rest}\n\
         exactly.once.source.support=enabled\n",
        broker.bootstrap()
    );
    for topic in ["offset", "config", "status"] {
        text += &format!("{topic}.storage.topic=connect-{topic}s\n{topic}.storage.replication.factor=1\n");
    }
    let properties = write(&dir, "worker.properties", &text);
    let start = || {
        let mut command = java();
        command.arg("org.apache.kafka.connect.cli.ConnectDistributed").arg(&properties);
        Process::start(command).unwrap()
    };
    let mut worker = start();
    for (kind, topics, file) in [("Source", "topic", &from), ("Sink", "topics", &to)] {
        let body = serde_json::json!({"name": kind, "config": connector(kind, topics, file)}).to_string();
        let url = format!("{rest}/connectors");
        eventually("a connector", TIMEOUT, || {
            let json = "Content-Type: application/json";
            let curl = Command::new("curl").args(["-sf", "-H", json, "-d", &body, &url]).output().unwrap();
            curl.status.success().then_some(())
        });
    }
    wait_for_lines(&mut worker, &to);
    worker.terminate(TIMEOUT);
    fs::remove_file(&to).unwrap();
    let more = "four\n";
    fs::write(&from, format!("{LINES}{more}")).unwrap();
    let _worker = start();
    eventually("only the new line", TIMEOUT, || (fs::read_to_string(&to).ok()? == more).then_some(()));
}
