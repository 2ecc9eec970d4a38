//! A source cluster, a target cluster and the commands that manage the mirror between them.

use std::process::Command;

use anyhow::{Context as _, ensure};
use milena_protocol::ErrorCode;
use milena_tests::{Flavor, Role, TestCluster, java, paths};
use serde::Deserialize;

use super::data::{append, create_topic, read};
use super::{PARTITION, TOPIC};
use crate::retried::retry;

/// The name of the mirror.
pub(super) const NAME: &str = "old";
pub(super) const SETTINGS: &[(&str, &str)] = &[
    ("auto.create.topics.enable", "false"),
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
    // The harness writes records with an old timestamp.
    ("log.retention.ms", "-1"),
];

/// One element of `milena mirror describe -o json`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Row {
    pub(super) topic: String,
    pub(super) partition: i32,
    pub(super) state: String,
    pub(super) source_end: Option<i64>,
    pub(super) end: Option<i64>,
    pub(super) lag: Option<i64>,
    pub(super) error: Option<String>,
}

pub(super) struct Pair {
    pub(super) target: TestCluster,
    pub(super) source: TestCluster,
}

impl Pair {
    /// Configures a source of one node and a target of `brokers` nodes. `settings` apply to both.
    pub(super) fn prepare(source: Flavor, brokers: usize, settings: &[(&str, &str)]) -> Self {
        let cluster = |flavor: Flavor, count: usize| {
            let replicas = count.to_string();
            let mut settings = [SETTINGS, settings].concat();
            settings.push(("default.replication.factor", replicas.as_str()));
            settings.push(("offsets.topic.replication.factor", replicas.as_str()));
            TestCluster::prepare(&vec![(Role::Combined, flavor); count], &settings).unwrap()
        };
        Self { target: cluster(Flavor::Milena, brokers), source: cluster(source, 1) }
    }

    /// Starts the nodes that are not running, and creates the empty source topic [`TOPIC`].
    pub(super) fn launch(mut self) -> Self {
        self.source.launch_all().unwrap();
        self.target.launch_all().unwrap();
        self.source.await_all();
        self.target.await_all();
        create_topic(&self.source, TOPIC, &[]);
        self
    }

    /// Starts two Milena clusters of one node each, without a mirror.
    pub(super) fn start() -> Self {
        Self::prepare(Flavor::Milena, 1, &[]).launch()
    }

    /// Like `start`, with a mirror that has copied three records of [`PARTITION`].
    pub(super) fn following() -> Self {
        let pair = Self::start();
        append(&pair.source, PARTITION, 0..3);
        pair.create(&[]);
        pair.await_copy(PARTITION);
        pair
    }

    pub(super) fn command(&self, action: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(paths::binary("milena"));
        command
            .args(["mirror", action, NAME, "--bootstrap-server"])
            .arg(self.target.bootstrap())
            .args(arguments);
        command
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub(super) fn run(&self, action: &str, arguments: &[&str]) -> String {
        java::run(self.command(action, arguments), "").unwrap()
    }

    /// Runs a command that must fail, and returns its output.
    #[track_caller]
    pub(super) fn run_failing(&self, action: &str, arguments: &[&str]) -> String {
        java::run(self.command(action, arguments), "").unwrap_err().to_string()
    }

    pub(super) fn create(&self, arguments: &[&str]) {
        let source = self.source.bootstrap();
        self.run("create", &[&["--source", source.as_str()][..], arguments].concat());
    }

    pub(super) fn rows(&self) -> anyhow::Result<Vec<Row>> {
        let output = self.command("describe", &["-o", "json"]).output()?;
        serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))
    }

    pub(super) fn await_row(&self, partition: (&str, i32), is_expected: impl Fn(&Row) -> bool) -> Row {
        retry(&format!("see the expected status of {partition:?}"), async || {
            let row = self.rows()?.into_iter().find(|row| (row.topic.as_str(), row.partition) == partition);
            let row = row.context("the partition is not listed")?;
            ensure!(is_expected(&row), "{row:?}");
            Ok(row)
        })
    }

    /// Waits until the copy has the source's records, and `describe` reports that.
    pub(super) fn await_copy(&self, partition: (&str, i32)) {
        let expected = read(&self.source, partition);
        let end = Some(self.source.node(1).log_end(partition).unwrap().unwrap());
        self.await_row(partition, |row| {
            row.state == "following"
                && row.error.is_none()
                && (row.source_end, row.end, row.lag) == (end, end, Some(0))
        });
        // The log start can follow later than the log end.
        retry(&format!("read an equal copy of {partition:?}"), async || {
            let copied = self.target.leader(partition).context("no leader")?.read(partition)?;
            ensure!(copied.as_ref() == Ok(&expected), "{copied:?} instead of {expected:?}");
            Ok(())
        });
    }

    #[track_caller]
    pub(super) fn assert_read_only(&self) {
        let result = self.target.leader(PARTITION).unwrap().append(PARTITION, &["local".to_owned()]);
        assert_eq!(result.unwrap(), Err(ErrorCode::PolicyViolation));
    }
}
