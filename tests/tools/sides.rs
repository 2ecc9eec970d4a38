//! The two sides of a comparison. Each side has a broker and the tools that connect to it.

use std::fmt;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use milena_tests::{TestBroker, java, paths};
use tempfile::TempDir;

use crate::calls::Call;

/// The class of each tool.
const CLASSES: [(&str, &str); 25] = [
    ("kafka-acls", "org.apache.kafka.tools.AclCommand"),
    ("kafka-broker-api-versions", "org.apache.kafka.tools.BrokerApiVersionsCommand"),
    ("kafka-cluster", "org.apache.kafka.tools.ClusterTool"),
    ("kafka-configs", "org.apache.kafka.tools.ConfigCommand"),
    ("kafka-console-consumer", "org.apache.kafka.tools.consumer.ConsoleConsumer"),
    ("kafka-console-producer", "org.apache.kafka.tools.ConsoleProducer"),
    ("kafka-console-share-consumer", "org.apache.kafka.tools.consumer.ConsoleShareConsumer"),
    ("kafka-consumer-groups", "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"),
    ("kafka-consumer-perf-test", "org.apache.kafka.tools.ConsumerPerformance"),
    ("kafka-delegation-tokens", "org.apache.kafka.tools.DelegationTokenCommand"),
    ("kafka-delete-records", "org.apache.kafka.tools.DeleteRecordsCommand"),
    ("kafka-dump-log", "org.apache.kafka.tools.DumpLogSegments"),
    ("kafka-features", "org.apache.kafka.tools.FeatureCommand"),
    ("kafka-get-offsets", "org.apache.kafka.tools.GetOffsetShell"),
    ("kafka-groups", "org.apache.kafka.tools.GroupsCommand"),
    ("kafka-leader-election", "org.apache.kafka.tools.LeaderElectionCommand"),
    ("kafka-log-dirs", "org.apache.kafka.tools.LogDirsCommand"),
    ("kafka-metadata-quorum", "org.apache.kafka.tools.MetadataQuorumCommand"),
    ("kafka-producer-perf-test", "org.apache.kafka.tools.ProducerPerformance"),
    ("kafka-reassign-partitions", "org.apache.kafka.tools.reassign.ReassignPartitionsCommand"),
    ("kafka-share-groups", "org.apache.kafka.tools.consumer.group.ShareGroupCommand"),
    ("kafka-storage", "kafka.tools.StorageTool"),
    ("kafka-streams-groups", "org.apache.kafka.tools.streams.StreamsGroupCommand"),
    ("kafka-topics", "org.apache.kafka.tools.TopicCommand"),
    ("kafka-transactions", "org.apache.kafka.tools.TransactionsCommand"),
];
/// Input files that the calls refer to.
const FILES: [(&str, &str); 15] = [
    ("delete.json", r#"{"partitions": [{"topic": "lines", "partition": 0, "offset": 1}], "version": 1}"#),
    (
        "twice.json",
        r#"{"partitions": [{"topic": "a", "partition": 0, "offset": 1}, {"topic": "a", "partition": 0, "offset": 1}]}"#,
    ),
    ("elect.json", r#"{"partitions": [{"topic": "plain", "partition": 1}]}"#),
    ("no.json", "nothing"),
    ("client.properties", "client.id=example\nrequest.timeout.ms=20000\n"),
    ("topic.properties", "retention.ms=50000000\nmax.message.bytes=2000\n"),
    ("offsets.csv", "plain,0,1\n"),
    ("jobs.csv", "jobs,0,2\n"),
    ("other-group.csv", "other,jobs,0,2\n"),
    ("move.json", r#"{"version": 1, "partitions": [{"topic": "plain", "partition": 0, "replicas": [1]}]}"#),
    ("no-broker.json", r#"{"partitions": [{"topic": "plain", "partition": 0, "replicas": [7]}]}"#),
    ("no-topic.json", r#"{"partitions": [{"topic": "missing", "partition": 0, "replicas": [1]}]}"#),
    (
        "one-missing.json",
        r#"{"partitions": [{"topic": "missing", "partition": 0, "replicas": [1]},
            {"topic": "plain", "partition": 0, "replicas": [1]}]}"#,
    ),
    (
        "dirs.json",
        r#"{"partitions": [{"topic": "plain", "partition": 1, "replicas": [1], "log_dirs": ["/nowhere"]}]}"#,
    ),
    ("topics.json", r#"{"topics": [{"topic": "plain"}, {"topic": "lines"}], "version": 1}"#),
];

/// Prefix of the lines that Apache Kafka prints in arbitrary order.
const QUOTAS: &str = "Quota configs for ";

/// The texts with which Kafka's tools report work that was not done, although they exit with 0.
const NOT_DONE: [&str; 8] = [
    "Error: ",
    "\terror: ",
    "` is invalid",
    "Failed to delete internal topic",
    "The topic 'missing' doesn't exist",
    "There is no active reassignment",
    "is not being moved from log dir",
    "is not found in any live log dir",
];
/// This line precedes the state of an empty streams group, which is printed as requested.
const HARMLESS_ERROR: &str = "Error: Streams group 'app' has no active members.";

/// Returns the exit code that Milena's tool must have where Kafka's has this code and output.
fn required_exit_code(code: i32, printed: &str) -> i32 {
    let printed = printed.replace(HARMLESS_ERROR, "");
    if code == 0 && NOT_DONE.iter().any(|text| printed.contains(text)) { 1 } else { code }
}

/// The exit code and output of a call.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    exit_code: i32,
    printed: String,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "exit code {}\n{}", self.exit_code, self.printed)
    }
}

/// The addresses and paths that differ between the two brokers.
struct Environment {
    bootstrap: String,
    controller: String,
    files: TempDir,
    /// This broker's log directory, and the log directory whose files both sides read.
    data: [String; 2],
}

impl Environment {
    fn new(broker: &TestBroker, logs: &Path) -> Self {
        let files = TempDir::with_prefix("milena-tools-").unwrap();
        FILES.iter().for_each(|(name, text)| std::fs::write(files.path().join(name), text).unwrap());
        let [_, controller] = broker.ports();
        write_server_properties(files.path());
        let data = [&*broker.data(), logs].map(|dir| dir.to_string_lossy().into_owned());
        Self { bootstrap: broker.bootstrap(), controller: format!("127.0.0.1:{controller}"), files, data }
    }

    fn fill(&self, argument: &str) -> String {
        let dir = self.files.path().to_string_lossy();
        argument
            .replace("{b}", &self.bootstrap)
            .replace("{c}", &self.controller)
            .replace("{d}", &dir)
            .replace("{l}", &self.data[1])
    }

    /// Normalizes the output by removing the parts that differ between brokers and between calls.
    fn outcome(&self, exit_code: i32, printed: &str) -> Outcome {
        let dir = self.files.path().to_string_lossy();
        let printed =
            printed.replace(&*dir, "{d}").replace(&self.bootstrap, "{b}").replace(&self.controller, "{c}");
        let printed = self.data.iter().fold(printed, |printed, dir| printed.replace(dir, "{l}"));
        let port = |address: &str| format!(" {} ", address.rsplit(':').next().unwrap_or_default());
        let printed =
            printed.replace(&port(&self.bootstrap), " PORT ").replace(&port(&self.controller), " PORT ");
        let printed = without_producer_ids(&printed);
        let mut lines: Vec<String> = printed.lines().map(normalize_line).collect();
        let are_quotas = |one: &String, other: &String| [one, other].iter().all(|it| it.starts_with(QUOTAS));
        lines.chunk_by_mut(are_quotas).for_each(<[String]>::sort);
        Outcome { exit_code, printed: lines.join("\n") }
    }
}

/// Writes two configurations for `kafka-storage`: one with a dynamic quorum and one with static voters.
fn write_server_properties(dir: &Path) {
    let common = "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093\n\
                  controller.listener.names=CONTROLLER\n";
    for (name, voters) in
        [("alone", "bootstrap.servers=localhost:9093"), ("fixed", "voters=1@localhost:9093")]
    {
        let text = format!("{common}controller.quorum.{voters}\nlog.dirs={}/{name}\n", dir.display());
        std::fs::write(dir.join(format!("{name}.properties")), text).unwrap();
    }
}

/// Replaces the producer ids in tables. They vary because a Java producer allocates an id even without records, unless it is
/// closed first.
fn without_producer_ids(printed: &str) -> String {
    let mut column = None;
    let mut lines = Vec::new();
    for line in printed.lines() {
        let mut cells: Vec<&str> = line.split('\t').collect();
        match cells.iter().position(|cell| cell.trim() == "ProducerId") {
            Some(found) => {
                // The width of the heading depends on the ids.
                cells[found] = "ProducerId";
                column = Some((found, cells.len()));
            }
            None => match column {
                Some((column, width)) if width == cells.len() => cells[column] = "ID",
                _ => column = None,
            },
        }
        lines.push(cells.join("\t"));
    }
    lines.join("\n")
}

/// Replaces the ids and timestamps in a line, and sorts the lists whose order is arbitrary.
fn normalize_line(line: &str) -> String {
    let mut words: Vec<String> = Vec::new();
    for word in line.split_inclusive([' ', '\t', ',', '"', '}', '=']) {
        let text = word.trim_end_matches([' ', '\t', ',', '"', '}', '=']);
        let is_id =
            text.len() == 22 && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
        let time = text.rsplit(':').next().unwrap_or_default();
        let is_time = time.len() == 13 && time.bytes().all(|it| it.is_ascii_digit());
        words.push(match () {
            () if is_id => word.replace(text, "ID"),
            () if is_time => word.replace(time, "TIME"),
            () => word.to_owned(),
        });
    }
    let line = words.concat();
    let list = if line.starts_with(QUOTAS) { (" are ", ", ") } else { ("Configs: ", ",") };
    let (title, comma) = list;
    match line.split_once(title) {
        Some((rest, configs)) => {
            let mut configs: Vec<_> = configs.split(comma).collect();
            configs.sort_unstable();
            format!("{rest}{title}{}", configs.join(comma))
        }
        None => line,
    }
}

pub(crate) trait Side {
    fn run(&mut self, call: &Call) -> Outcome;
}

/// Apache Kafka's tools, in one process. Their outcomes have the [`required_exit_code`].
pub(crate) struct Kafka {
    environment: Environment,
    process: Child,
    calls: ChildStdin,
    responses: BufReader<ChildStdout>,
}

impl Kafka {
    pub(crate) fn start(broker: &TestBroker) -> Self {
        let logs = broker.data();
        let (process, calls, responses) = launch();
        Self { environment: Environment::new(broker, &logs), process, calls, responses }
    }
}

fn launch() -> (Child, ChildStdin, BufReader<ChildStdout>) {
    let mut command = java::java();
    command.arg(paths::repository().join("tests/tools/Tools.java"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut process = command.spawn().unwrap();
    let (calls, responses) = (process.stdin.take().unwrap(), BufReader::new(process.stdout.take().unwrap()));
    (process, calls, responses)
}

impl Drop for Kafka {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

impl Side for Kafka {
    fn run(&mut self, call: &Call) -> Outcome {
        let (_, class) = CLASSES.iter().find(|(tool, _)| *tool == call.tool).expect("a tool of Apache Kafka");
        let arguments = call.arguments.iter().map(|argument| self.environment.fill(argument));
        let parts = [call.input.clone(), (*class).to_owned()].into_iter().chain(arguments);
        let line: Vec<String> = parts.map(|part| base64(part.as_bytes())).collect();
        writeln!(self.calls, "{}", line.join(" ")).unwrap();
        let mut response = String::new();
        self.responses.read_line(&mut response).unwrap();
        if response.is_empty() {
            // The option parser of some tools exits the process.
            let code = self.process.wait().unwrap().code().unwrap();
            (self.process, self.calls, self.responses) = launch();
            return self.environment.outcome(code, "");
        }
        let (code, printed) = response.trim().split_once(' ').unwrap_or((response.trim(), ""));
        let printed = String::from_utf8_lossy(&from_base64(printed)).into_owned();
        self.environment.outcome(required_exit_code(code.parse().unwrap(), &printed), &printed)
    }
}

/// Milena's tools, with one process for each call.
pub(crate) struct Ours {
    environment: Environment,
    program: PathBuf,
}

impl Ours {
    /// Creates Milena's side. Tools that read log files read them from `logs`.
    pub(crate) fn new(broker: &TestBroker, logs: &Path) -> Self {
        Self { environment: Environment::new(broker, logs), program: paths::binary("milena") }
    }
}

impl Side for Ours {
    fn run(&mut self, call: &Call) -> Outcome {
        let mut command = Command::new(&self.program);
        command.arg(&call.tool).args(call.arguments.iter().map(|argument| self.environment.fill(argument)));
        // A JVM would fail to start with these settings.
        command.env("KAFKA_HEAP_OPTS", "-Xmx0").env("JMX_PORT", "1").env("KAFKA_OPTS", "--nonsense");
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        // A tool that rejects its arguments does not read its input.
        child.stdin.take().unwrap().write_all(call.input.as_bytes()).ok();
        let output = child.wait_with_output().unwrap();
        let code = output.status.code().expect("the tool exits without a signal");
        self.environment.outcome(code, &String::from_utf8_lossy(&output.stdout))
    }
}

const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

fn base64(bytes: &[u8]) -> String {
    let encode = |chunk: &[u8]| {
        let bits =
            chunk.iter().chain([&0, &0]).take(3).fold(0_u32, |bits, byte| bits << 8 | u32::from(*byte));
        let letter = |position: usize| char::from(LETTERS[(bits >> (18 - 6 * position)) as usize & 63]);
        (0..4)
            .map(|position| if position <= chunk.len() { letter(position) } else { '=' })
            .collect::<String>()
    };
    bytes.chunks(3).map(encode).collect()
}

fn from_base64(text: &str) -> Vec<u8> {
    let value = |letter: &u8| LETTERS.iter().position(|it| it == letter).unwrap_or(0) as u32;
    let decode = |chunk: &[u8]| {
        let bits = chunk.iter().fold(0_u32, |bits, letter| bits << 6 | value(letter));
        let length = 3 - chunk.iter().filter(|letter| **letter == b'=').count();
        bits.to_be_bytes()[1..].iter().copied().take(length).collect::<Vec<_>>()
    };
    text.as_bytes().chunks(4).flat_map(decode).collect()
}
