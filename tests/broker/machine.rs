//! Tests the broker on machines that were not prepared for it: full, closed or stalled log outputs, SIGHUP, host names with two
//! addresses, ports in use, and Kafka's sample config files.

use std::fs::{self, File};
use std::io::{self, PipeReader, PipeWriter, Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use milena_protocol::messages::{ApiVersionsRequest, MetadataRequest, MetadataResponse};
use milena_tests::ports::free_port;
use milena_tests::{KillOnDrop, Process, eventually, frame, java, paths, within};
use tempfile::TempDir;

use crate::TIMEOUT;

mod addresses;
mod files;
mod samples;

/// Settings of a single combined node, without the listeners.
const SETTINGS: &str = "process.roles=broker,controller\nnode.id=1\ncontroller.listener.names=CONTROLLER\n\
    offsets.topic.replication.factor=1\nlog.dirs=data\n";

/// Writes a properties file and returns a broker command that uses it.
fn broker(dir: &Path, properties: impl AsRef<[u8]>) -> Command {
    fs::write(dir.join("server.properties"), properties).unwrap();
    let mut command = program(dir);
    command.arg("server.properties");
    command
}

/// Returns a broker command that runs in `dir`, without the environment variables that configure the broker.
fn program(dir: &Path) -> Command {
    let mut command = Command::new(paths::binary("milena-broker"));
    command.current_dir(dir);
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        if ["KAFKA_", "MILENA_", "RUST_LOG", "CLUSTER_ID"].iter().any(|ours| name.starts_with(ours)) {
            command.env_remove(name);
        }
    }
    command
}

/// Returns the client address and the properties of a new node.
fn node() -> (String, String) {
    let (client, controller) = (free_port().unwrap(), free_port().unwrap());
    let listeners = format!("listeners=PLAINTEXT://127.0.0.1:{client},CONTROLLER://127.0.0.1:{controller}\n");
    (format!("127.0.0.1:{client}"), [SETTINGS, &listeners].concat())
}

/// Waits until the Metadata response from `address` lists a broker, and returns the response.
fn await_metadata(address: &str) -> MetadataResponse {
    let request = MetadataRequest { topics: Some(Vec::new()), ..Default::default() };
    eventually("a broker that serves", TIMEOUT, || {
        let response = frame::exchange(&mut frame::connect(address).ok()?, 12, &request).ok()?;
        (!response.brokers.is_empty()).then_some(response)
    })
}

/// A broker whose stdout and stderr are controlled by the test.
struct RedirectedBroker {
    child: KillOnDrop,
    address: String,
    _dir: TempDir,
}

impl RedirectedBroker {
    /// Starts a broker with stderr sent to `output`, stdout sent to `printed`, and its HTTP listener on `http`.
    fn start(output: impl Into<Stdio>, printed: impl Into<Stdio>, http: &str) -> Self {
        let dir = TempDir::new().unwrap();
        let (address, properties) = node();
        let mut command = broker(dir.path(), &properties);
        command.env("MILENA_HTTP_LISTEN", http).stdin(Stdio::null());
        let child = command.stderr(output).stdout(printed).spawn().unwrap();
        Self { child: KillOnDrop(child), address, _dir: dir }
    }

    /// Opens `count` connections that violate the protocol. The broker logs one line for each.
    fn provoke_lines(&self, count: usize) {
        for _ in 0..count {
            let mut stream = frame::connect(&self.address).unwrap();
            stream.write_all(&(-1_i32).to_be_bytes()).unwrap();
            let closed = stream.read(&mut [0]);
            let is_late = closed.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
            assert!(!is_late, "the connection must close even if logging fails");
        }
    }

    fn stop(mut self) -> ExitStatus {
        let killed = Command::new("kill").arg(self.child.0.id().to_string()).status();
        assert!(killed.unwrap().success());
        eventually("exit after SIGTERM", TIMEOUT, || self.child.0.try_wait().unwrap())
    }
}

/// Returns the HTTP response for `path`.
fn page(http: &str, path: &str) -> String {
    let mut stream = frame::connect(http).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn lost_lines(http: &str) -> u64 {
    let metrics = page(http, "/metrics");
    let line = metrics.lines().find_map(|line| line.strip_prefix("milena_log_lines_lost_total "));
    line.expect("the metric").parse().unwrap()
}

#[test]
fn full_log_output_does_not_stop_the_broker() {
    let full = || File::options().write(true).open("/dev/full").unwrap();
    let http = format!("127.0.0.1:{}", free_port().unwrap());
    let broker = RedirectedBroker::start(full(), full(), &http);
    await_metadata(&broker.address);
    broker.provoke_lines(3);
    assert!(lost_lines(&http) >= 3);
    assert!(page(&http, "/livez").ends_with("ok\n"));
    assert!(broker.stop().success());
}

#[test]
fn closed_log_reader_does_not_stop_the_broker() {
    let (reader, writer): (PipeReader, PipeWriter) = io::pipe().unwrap();
    let http = format!("127.0.0.1:{}", free_port().unwrap());
    let broker = RedirectedBroker::start(writer.try_clone().unwrap(), writer, &http);
    await_metadata(&broker.address);
    drop(reader);
    broker.provoke_lines(3);
    eventually("lost lines in the metric", TIMEOUT, || (lost_lines(&http) >= 3).then_some(()));
    await_metadata(&broker.address);
    assert!(broker.stop().success());
}

/// The pipe holds 64 KiB, and each line is longer than 64 bytes.
#[test]
fn stalled_log_reader_does_not_block_the_broker() {
    const LINES: usize = 1500;
    let (mut reader, writer) = io::pipe().unwrap();
    let http = format!("127.0.0.1:{}", free_port().unwrap());
    let broker = RedirectedBroker::start(writer.try_clone().unwrap(), writer, &http);
    await_metadata(&broker.address);
    broker.provoke_lines(LINES);
    await_metadata(&broker.address);
    assert!(page(&http, "/livez").ends_with("ok\n"));
    // When reading resumes, every line arrives, because the log buffer had room for all of them.
    let reading = std::thread::spawn(move || {
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        text
    });
    assert!(broker.stop().success());
    let text = reading.join().unwrap();
    assert_eq!(text.lines().filter(|line| line.contains("closed connection")).count(), LINES);
    assert!(text.contains("broker stopped"), "the log is flushed at exit");
}

/// Starts a broker through `env` with a signal option. Otherwise the broker would inherit the signals that the test ignores.
fn start_with_signals(dir: &Path, option: &str) -> (Process, String) {
    let (address, properties) = node();
    let program = broker(dir, &properties);
    let mut command = Command::new("env");
    command.arg(option).arg(program.get_program()).args(program.get_args());
    for (name, _) in program.get_envs() {
        command.env_remove(name);
    }
    command.current_dir(dir).env("MILENA_HTTP_LISTEN", "127.0.0.1:0");
    let process = Process::start(command).unwrap();
    await_metadata(&address);
    (process, address)
}

#[test]
fn hangup_shuts_the_broker_down_cleanly() {
    let dir = TempDir::new().unwrap();
    let (mut process, _) = start_with_signals(dir.path(), "--default-signal=HUP");
    process.signal("HUP");
    let status = eventually("exit after SIGHUP", TIMEOUT, || process.ended());
    assert!(status.success(), "{status}");
    assert!(process.lines().iter().any(|line| line.contains("broker stopped")));
}

/// `nohup` starts a process with SIGHUP ignored.
#[test]
fn ignored_hangup_stays_ignored() {
    let dir = TempDir::new().unwrap();
    let (mut process, address) = start_with_signals(dir.path(), "--ignore-signal=HUP");
    process.signal("HUP");
    let status = fs::read_to_string(format!("/proc/{}/status", process.id())).unwrap();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap();
    assert_eq!(u64::from_str_radix(ignored.trim(), 16).unwrap() & 1, 1, "SIGHUP is ignored");
    await_metadata(&address);
    assert!(process.terminate(TIMEOUT).success());
}

#[test]
fn localhost_is_reached_by_both_families() {
    let dir = TempDir::new().unwrap();
    let (client, controller) = (free_port().unwrap(), free_port().unwrap());
    let listeners = format!("listeners=PLAINTEXT://localhost:{client},CONTROLLER://localhost:{controller}\n");
    let mut command = broker(dir.path(), [SETTINGS, &listeners].concat());
    command.env("MILENA_HTTP_LISTEN", "127.0.0.1:0");
    let _process = Process::start(command).unwrap();
    let response = await_metadata(&format!("127.0.0.1:{client}"));
    assert_eq!((&*response.brokers[0].host, response.brokers[0].port), ("localhost", i32::from(client)));
    // A machine without IPv6 has no ::1 to listen on.
    if TcpListener::bind("[::1]:0").is_ok() {
        for port in [client, controller] {
            let mut stream = frame::connect(&format!("[::1]:{port}")).unwrap();
            frame::exchange(&mut stream, 0, &ApiVersionsRequest::default()).unwrap();
        }
    }
}

/// Kafka gets the host name from Java.
#[test]
fn unset_advertised_listeners_give_the_name_that_java_finds() {
    const NAME: &str = "class Name { public static void main(String[] none) throws Exception {\n\
        System.out.print(java.net.InetAddress.getLocalHost().getCanonicalHostName()); } }";
    let dir = TempDir::new().unwrap();
    let source = dir.path().join("Name.java");
    fs::write(&source, NAME).unwrap();
    let mut program = java::java();
    program.arg(source);
    let name = java::run(program, "").unwrap();
    let (client, controller) = (free_port().unwrap(), free_port().unwrap());
    let listeners = format!("listeners=PLAINTEXT://:{client},CONTROLLER://:{controller}\n");
    let mut command = broker(dir.path(), [SETTINGS, &listeners].concat());
    command.env("MILENA_HTTP_LISTEN", "127.0.0.1:0");
    let _process = Process::start(command).unwrap();
    let response = await_metadata(&format!("127.0.0.1:{client}"));
    assert_eq!(*response.brokers[0].host, *name);
}

#[test]
fn http_port_in_use_is_fatal_only_if_it_was_set_explicitly() {
    // Another test's broker may use the port briefly. If it stays in use, another program holds it.
    let _taken = within(TIMEOUT, || TcpListener::bind("0.0.0.0:9644").ok());
    let dir = TempDir::new().unwrap();
    let (address, properties) = node();
    let mut process = Process::start(broker(dir.path(), &properties)).unwrap();
    await_metadata(&address);
    let line = process.line_with("port 9644 is in use", TIMEOUT);
    let port = line.rsplit(':').next().unwrap().trim().to_owned();
    assert!(page(&format!("127.0.0.1:{port}"), "/readyz").ends_with("ok\n"));
    assert!(process.terminate(TIMEOUT).success());

    let mut command = broker(dir.path(), &properties);
    command.env("MILENA_HTTP_LISTEN", "0.0.0.0:9644");
    let mut process = Process::start(command).unwrap();
    let status = eventually("the broker to exit", TIMEOUT, || process.ended());
    assert!(!status.success());
    assert!(process.lines().iter().any(|line| line.contains("0.0.0.0:9644")), "{:?}", process.lines());
}

/// Kafka 4.3 rejects the first setting with the same message, and times out in the same way for the second.
#[test]
fn startup_settings_are_supported() {
    let cases = [
        ("early.start.listeners=ABSENT\n", "early.start.listeners contains listener ABSENT"),
        ("server.max.startup.time.ms=300\n", "server.max.startup.time.ms=300"),
    ];
    for (line, reason) in cases {
        let dir = TempDir::new().unwrap();
        let (client, unused_port) = (free_port().unwrap(), free_port().unwrap());
        // The broker waits for a controller that does not exist.
        let properties = format!(
            "process.roles=broker\nnode.id=2\nlisteners=PLAINTEXT://127.0.0.1:{client}\nlog.dirs=data\n\
             controller.quorum.bootstrap.servers=127.0.0.1:{unused_port}\ncontroller.listener.names=CONTROLLER\n{line}"
        );
        for cluster in [None, Some("bWlsZW5hLXRlc3RzLTAwMA")] {
            let mut command = broker(dir.path(), &properties);
            command.env("MILENA_HTTP_LISTEN", "127.0.0.1:0").envs(cluster.map(|id| ("CLUSTER_ID", id)));
            let mut process = Process::start(command).unwrap();
            let status = eventually("the broker to exit", TIMEOUT, || process.ended());
            assert!(!status.success(), "{line}{cluster:?}");
            assert!(process.lines().iter().any(|line| line.contains(reason)), "{:?}", process.lines());
        }
    }
}
