//! Runs kcat in the client pod, as an ordinary client that finds the brokers through cluster DNS and Services.

use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::fixture::LIMIT;
use crate::kubernetes::{Namespace, eventually};

/// Seconds after which a hanging client is killed.
const CLIENT_SECONDS_MAX: &str = "60";
/// Even with `-E`, a consumer exits at these errors. Both can occur when a resource has just become Ready: cluster DNS caches a
/// missing name for 30 seconds, and a broker can learn of a topic late.
const START_ERRORS: [&str; 2] = ["Host resolution failure", "Unknown topic or partition"];

/// A kcat client for one Kafka cluster.
pub(crate) struct Kafka {
    namespace: Namespace,
    pub(crate) bootstrap: String,
    /// Options passed to every kcat command.
    options: Vec<String>,
}

impl Kafka {
    pub(crate) fn new(namespace: Namespace, bootstrap: String) -> Self {
        Self { namespace, bootstrap, options: Vec::new() }
    }

    /// Returns a client that uses these librdkafka properties.
    pub(crate) fn with(self, properties: &[&str]) -> Self {
        let options = properties.iter().flat_map(|property| ["-X".to_owned(), (*property).to_owned()]);
        Self { options: options.collect(), ..self }
    }

    pub(crate) fn kcat(&self, arguments: &[&str], input: &str) -> Result<String> {
        let shell = [
            "exec",
            "--stdin",
            "client",
            "--",
            "/usr/bin/busybox",
            "timeout",
            "-s",
            "KILL",
            CLIENT_SECONDS_MAX,
        ];
        // `-E`: do not exit when all connections are down, which can happen while a pod is replaced. `-m` is the timeout for the
        // first metadata response.
        let kcat = ["/usr/bin/kcat", "-E", "-m", "45", "-b", &self.bootstrap];
        let options: Vec<_> = self.options.iter().map(String::as_str).collect();
        self.namespace.kubectl_with_input(&[&shell[..], &kcat[..], &options, arguments].concat(), input)
    }

    /// Starts kcat without a time limit.
    pub(crate) fn spawn(&self, arguments: &[&str]) -> Result<Child> {
        let mut command = Command::new("kubectl");
        command.args(["--namespace", &self.namespace.name, "exec", "--stdin", "client", "--"]);
        command.args(["/usr/bin/kcat", "-b", &self.bootstrap]).args(&self.options).args(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().context("start kubectl")
    }

    /// Returns the cluster metadata as JSON.
    pub(crate) fn metadata(&self) -> Result<Value> {
        serde_json::from_str(&self.kcat(&["-L", "-J"], "")?).context("parse the metadata")
    }

    /// Produces `count` numbered records with the prefix `name`, each acknowledged by all replicas.
    pub(crate) fn produce(&self, topic: &str, name: &str, count: usize) -> Result<()> {
        let idempotent = ["-X", "enable.idempotence=true", "-X", "message.timeout.ms=45000"];
        self.kcat(&[&["-P", "-t", topic], &idempotent[..]].concat(), &records(name, count).join("\n"))
            .map(drop)
    }

    /// Reads a topic to its end, and returns kcat's output. Starts again only after one of the [`START_ERRORS`].
    pub(crate) fn read(&self, topic: &str, options: &[&str]) -> Result<String> {
        let arguments = [&["-C", "-q", "-e", "-t", topic], options].concat();
        eventually(LIMIT, "the client finds all leaders", || match self.kcat(&arguments, "") {
            Err(error) if START_ERRORS.iter().any(|text| format!("{error:#}").contains(text)) => Err(error),
            result => Ok(Some(result)),
        })?
    }

    /// Returns all records of the topic, sorted.
    pub(crate) fn consume_all(&self, topic: &str) -> Result<Vec<String>> {
        Ok(sorted(&self.read(topic, &["-o", "beginning"])?))
    }

    /// Consumes the next `count` records as a member of `group`, commits and leaves. Returns the records sorted.
    pub(crate) fn consume_as(&self, group: &str, topic: &str, count: usize) -> Result<Vec<String>> {
        let count = count.to_string();
        let options = ["-q", "-c", &count, "-X", "auto.offset.reset=earliest"];
        Ok(sorted(&self.kcat(&[&options[..], &["-G", group, topic]].concat(), "")?))
    }

    /// Checks that the topic has exactly the records that were produced under these names, each once.
    pub(crate) fn has_exactly(&self, topic: &str, produced: &[(&str, usize)]) -> Result<()> {
        let mut expected: Vec<_> = produced.iter().flat_map(|(name, count)| records(name, *count)).collect();
        expected.sort();
        let found = self.consume_all(topic)?;
        let missing = expected.iter().filter(|record| found.binary_search(record).is_err()).count();
        ensure!(
            found == expected,
            "{topic}: {} records, {} expected, {missing} missing",
            found.len(),
            expected.len()
        );
        Ok(())
    }
}

/// Returns the records that `produce` sends.
pub(crate) fn records(name: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{name}-{number:05}")).collect()
}

fn sorted(lines: &str) -> Vec<String> {
    let mut lines: Vec<_> = lines.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}
