//! Kafka Connect with its file connectors, in standalone and distributed mode.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use milena_tests::ports::free_port;
use milena_tests::{Process, TestBroker, eventually, http, within};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{TIMEOUT, java, write};

const LINES: &str = "one\ntwo\nthree\n";
const CONVERTERS: &str = "key.converter=org.apache.kafka.connect.storage.StringConverter\n\
     value.converter=org.apache.kafka.connect.storage.StringConverter\n";

/// The configuration of one worker in distributed mode.
pub(crate) struct Distributed {
    rest_address: String,
    properties: String,
    _dir: TempDir,
}

impl Distributed {
    /// `replicas` applies to Connect's own topics. `settings` has additional lines for the worker's properties.
    pub(crate) fn new(bootstrap: &str, replicas: i32, settings: &str) -> Self {
        let dir = TempDir::with_prefix("milena-connect-").unwrap();
        let rest_address = format!("127.0.0.1:{}", free_port().unwrap());
        let mut text = format!(
            "bootstrap.servers={bootstrap}\n{CONVERTERS}group.id=connect\noffset.flush.interval.ms=500\n\
             listeners=http://{rest_address}\n{settings}"
        );
        for topic in ["offset", "config", "status"] {
            text += &format!("{topic}.storage.topic=connect-{topic}s\n");
            text += &format!("{topic}.storage.replication.factor={replicas}\n");
        }
        Self { rest_address, properties: write(&dir, "worker.properties", &text), _dir: dir }
    }

    pub(crate) fn start_worker(&self) -> Process {
        let mut command = java();
        command.arg("org.apache.kafka.connect.cli.ConnectDistributed").arg(&self.properties);
        Process::start(command).unwrap()
    }

    /// Creates a connector as soon as the worker is ready.
    pub(crate) fn put_connector(&self, name: &str, config: &Value) {
        let (call, body) = (format!("PUT /connectors/{name}/config"), config.to_string());
        let headers = "Content-Type: application/json\r\n";
        let mut last_response = None;
        let created = within(TIMEOUT, || {
            last_response = http::send_request(&self.rest_address, &call, headers, body.as_bytes()).ok();
            matches!(last_response.as_ref()?.status, 200 | 201).then_some(())
        });
        assert!(created.is_some(), "connector {name}: {last_response:?}");
    }
}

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
    let connect = Distributed::new(&broker.bootstrap(), 1, "exactly.once.source.support=enabled\n");
    let mut worker = connect.start_worker();
    for (kind, topics, file) in [("Source", "topic", &from), ("Sink", "topics", &to)] {
        connect.put_connector(kind, &json!(connector(kind, topics, file)));
    }
    wait_for_lines(&mut worker, &to);
    worker.terminate(TIMEOUT);
    fs::remove_file(&to).unwrap();
    let more = "four\n";
    fs::write(&from, format!("{LINES}{more}")).unwrap();
    let _worker = connect.start_worker();
    eventually("only the new line", TIMEOUT, || (fs::read_to_string(&to).ok()? == more).then_some(()));
}
