//! One broker process, Milena or Apache Kafka, with its own data directory.
//!
//! The broker listens on a port of 127.0.0.1 that stays the same across restarts. It uses the settings that all tests share:
//! small internal topics and no delay before the first rebalance.

use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use milena_protocol::messages::MetadataRequest;
use tempfile::TempDir;

use crate::java::Release;
use crate::network::Host;
use crate::ports::free_port;
use crate::wait::eventually;
use crate::{Process, frame, http, java, paths};

/// Time limit for a startup or a clean shutdown on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(180);
/// The cluster id of every test.
pub const CLUSTER_ID: &str = "bWlsZW5hLXRlc3RzLTAwMA";
/// The Java system property that lists the identity provider URLs that Kafka's programs may contact.
pub const ALLOWED_URLS: &str = "org.apache.kafka.sasl.oauthbearer.allowed.urls";
/// Settings of every test's broker.
const SETTINGS: &[(&str, &str)] = &[
    ("process.roles", "broker,controller"),
    ("node.id", "1"),
    ("controller.listener.names", "CONTROLLER"),
    ("inter.broker.listener.name", "PLAINTEXT"),
    ("offsets.topic.replication.factor", "1"),
    ("offsets.topic.num.partitions", "5"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
    ("share.coordinator.state.topic.replication.factor", "1"),
    ("share.coordinator.state.topic.min.isr", "1"),
    ("share.coordinator.state.topic.num.partitions", "3"),
    ("group.initial.rebalance.delay.ms", "0"),
    // Kafka logs a slower controller event as an error. Checks of its log must not depend on the machine's load.
    ("controller.performance.always.log.threshold.ms", "86400000"),
];

/// The broker implementation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flavor {
    /// The broker under test.
    Milena,
    /// Apache Kafka, the reference.
    Kafka,
}

impl Flavor {
    /// Returns the flavor that `MILENA_TEST_BROKER` selects.
    pub fn from_env() -> Self {
        match std::env::var("MILENA_TEST_BROKER").as_deref() {
            Ok("kafka") => Self::Kafka,
            _ => Self::Milena,
        }
    }
}

/// A broker that is killed when the test ends.
#[derive(Debug)]
pub struct TestBroker {
    flavor: Flavor,
    // Declared first, so that the process is killed before its directory is removed.
    process: Process,
    directory: TempDir,
    settings: Vec<(String, String)>,
    port: u16,
    controller_port: u16,
    http: Option<String>,
}

impl TestBroker {
    /// Starts the broker that `MILENA_TEST_BROKER` selects and waits until it is ready.
    pub fn start() -> anyhow::Result<Self> {
        Self::start_with(Flavor::from_env(), &[])
    }

    /// Starts a broker with additional settings, which override the shared ones. In the values, `{client}` and `{controller}` are
    /// replaced by the addresses of its two listeners, and `{directory}` by its temporary directory.
    pub fn start_with(flavor: Flavor, settings: &[(&str, &str)]) -> anyhow::Result<Self> {
        let directory = TempDir::with_prefix("milena-test-")?;
        let settings =
            SETTINGS.iter().chain(settings).map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        let settings: Vec<_> = settings.collect();
        let (port, controller_port) = free_ports()?;
        write_properties(directory.path(), &settings, port, controller_port)?;
        if flavor == Flavor::Kafka {
            format_with(Release::default(), directory.path(), &["--standalone"])?;
        }
        let process = spawn(flavor, Release::default(), directory.path(), &[], None)?;
        let mut broker = Self { flavor, directory, settings, port, controller_port, http: None, process };
        broker.await_ready();
        Ok(broker)
    }

    /// Starts Apache Kafka on a directory formatted with Kafka's defaults, with all of its features enabled.
    pub fn start_kafka_by_default(settings: &[(&str, &str)]) -> anyhow::Result<Self> {
        Self::start_with(Flavor::Kafka, settings)
    }

    /// Returns the broker implementation.
    pub fn flavor(&self) -> Flavor {
        self.flavor
    }

    /// Returns the `host:port` for clients.
    pub fn bootstrap(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns the client port and the controller port.
    pub fn ports(&self) -> [u16; 2] {
        [self.port, self.controller_port]
    }

    /// Returns the log directory.
    pub fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// Returns the broker's process.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// Kills the broker, like `kill -9`.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Shuts the broker down cleanly.
    ///
    /// # Panics
    /// If the broker does not exit in time, or exits with a failure status.
    pub fn stop(&mut self) {
        terminate(self.flavor, &mut self.process);
    }

    /// Restarts the broker with the same data and port, and waits until it is ready.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        self.restart_with(&[])
    }

    /// Restarts the broker as `flavor`, with the same data and port.
    pub fn restart_as(&mut self, flavor: Flavor) -> anyhow::Result<()> {
        self.flavor = flavor;
        self.restart()
    }

    /// Restarts the broker with additional settings.
    pub fn restart_with(&mut self, settings: &[(&str, &str)]) -> anyhow::Result<()> {
        self.process.kill();
        let settings = settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        self.settings.extend(settings);
        write_properties(self.directory.path(), &self.settings, self.port, self.controller_port)?;
        // While Kafka replays a log, it can register with its own controller before that controller is active, and then logs an
        // error. The faster startup from the class data archive exposes this race, so restarts do not use the archive.
        let variables = [("_JAVA_OPTIONS", "-XX:SharedArchiveFile=")];
        self.process = spawn(self.flavor, Release::default(), self.directory.path(), &variables, None)?;
        self.await_ready();
        Ok(())
    }

    /// Restarts the broker without waiting until it is ready.
    pub fn launch(&mut self) -> io::Result<()> {
        self.process.kill();
        self.process = spawn(self.flavor, Release::default(), self.directory.path(), &[], None)?;
        Ok(())
    }

    /// Returns the response of `/metrics`.
    pub fn metrics(&self) -> anyhow::Result<String> {
        self.page("/metrics")
    }

    /// Returns the whole HTTP response for a path.
    pub fn page(&self, path: &str) -> anyhow::Result<String> {
        let http = self.http.as_ref().context("only our broker serves metrics")?;
        let mut stream = frame::connect(http)?;
        write!(stream, "GET {path} HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    }

    /// Returns the status code of an HTTP endpoint.
    pub fn http_status(&self, path: &str) -> anyhow::Result<u16> {
        let address = self.http.as_ref().context("only Milena has HTTP endpoints")?;
        Ok(http::send_request(address, &format!("GET {path}"), "", b"")?.status)
    }

    /// Waits until the broker lists itself in its Metadata response.
    fn await_ready(&mut self) {
        if self.flavor == Flavor::Milena {
            let line = self.process.line_with("serving metrics and health", TIMEOUT);
            self.http = line.split("address=").nth(1).map(|address| address.trim().to_owned());
        }
        let bootstrap = self.bootstrap();
        eventually("a broker that serves", TIMEOUT, || {
            if let Some(status) = self.process.ended() {
                panic!("broker exited with {status} during startup:\n{}", self.process.lines().join("\n"));
            }
            brokers(&bootstrap).ok().filter(|count| *count > 0)
        });
    }
}

/// Returns the number of brokers in the Metadata response of the broker at `bootstrap`.
fn brokers(bootstrap: &str) -> io::Result<usize> {
    let request = MetadataRequest { topics: Some(Vec::new()), ..Default::default() };
    Ok(frame::exchange(&mut frame::connect(bootstrap)?, 12, &request)?.brokers.len())
}

/// Returns one port for each listener. Both implementations need their ports before they start.
fn free_ports() -> io::Result<(u16, u16)> {
    Ok((free_port()?, free_port()?))
}

fn write_properties(
    directory: &Path,
    settings: &[(String, String)],
    port: u16,
    controller_port: u16,
) -> io::Result<()> {
    let (client, controller) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{controller_port}"));
    let mut text = format!(
        "listeners=PLAINTEXT://{client},CONTROLLER://{controller}\nadvertised.listeners=PLAINTEXT://{client}\n\
         controller.quorum.bootstrap.servers={controller}\nlog.dirs={}\n",
        directory.join("data").display()
    );
    for (key, value) in settings {
        let value = value.replace("{client}", &client).replace("{controller}", &controller);
        let value = value.replace("{directory}", &directory.to_string_lossy());
        text.push_str(&format!("{key}={value}\n"));
    }
    fs::write(directory.join("server.properties"), text)
}

/// Formats the directory of an Apache Kafka node.
pub(crate) fn format_with(release: Release, directory: &Path, extra: &[&str]) -> anyhow::Result<()> {
    let properties = directory.join("server.properties").to_string_lossy().into_owned();
    let arguments: Vec<String> =
        ["format", "-t", CLUSTER_ID, "-c", &properties].iter().chain(extra).map(|&a| a.to_owned()).collect();
    let mut command = release.java();
    command.arg("kafka.tools.StorageTool").args(&arguments);
    java::run(command, "").map(drop).with_context(|| format!("run StorageTool {}", arguments.join(" ")))
}

/// Builds the Java option that allows Apache Kafka to read keys from the configured identity providers.
fn allowed_urls(directory: &Path) -> io::Result<String> {
    let properties = fs::read_to_string(directory.join("server.properties"))?;
    let urls = properties.lines().filter_map(|line| line.split_once(".endpoint.url=")).map(|(_, url)| url);
    Ok(format!("-D{ALLOWED_URLS}={}", urls.collect::<Vec<_>>().join(",")))
}

/// Starts a broker with additional environment variables, on this machine or on `host`. `release` applies only to Kafka.
pub(crate) fn spawn(
    flavor: Flavor,
    release: Release,
    directory: &Path,
    variables: &[(&str, &str)],
    host: Option<&Host>,
) -> io::Result<Process> {
    let mut command = match flavor {
        Flavor::Milena => Command::new(paths::binary("milena-broker")),
        Flavor::Kafka => release.java(),
    };
    if flavor == Flavor::Kafka {
        let logging = paths::repository().join("tests/kafka/log4j2.properties");
        command.arg(format!("-Dlog4j2.configurationFile={}", logging.display()));
        command.arg(allowed_urls(directory)?).arg("kafka.Kafka");
    }
    spawn_command(command, directory, variables, host)
}

/// Like [`spawn`], with the command line of a broker up to its properties file.
pub(crate) fn spawn_command(
    mut command: Command,
    directory: &Path,
    variables: &[(&str, &str)],
    host: Option<&Host>,
) -> io::Result<Process> {
    command.arg(directory.join("server.properties")).current_dir(directory);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("KAFKA_")) {
        command.env_remove(name);
    }
    command.env("CLUSTER_ID", CLUSTER_ID).env("MILENA_HTTP_LISTEN", "127.0.0.1:0");
    command.envs(variables.iter().copied());
    Process::start(match host {
        Some(host) => host.enter(&command),
        None => command,
    })
}

/// Shuts a server down cleanly.
///
/// # Panics
/// If the server does not exit in time, or exits with a failure status.
pub(crate) fn terminate(flavor: Flavor, process: &mut Process) {
    let status = process.terminate(TIMEOUT);
    // The JVM exits with 128 + 15 after SIGTERM.
    assert!(status.success() || (flavor == Flavor::Kafka && status.code() == Some(143)), "{status}");
}
