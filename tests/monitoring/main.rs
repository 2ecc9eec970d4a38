//! Tests the alerts, dashboards and consumer lag metrics with Debian's Prometheus.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use milena_tests::{Process, SmallDisk, TestCluster, eventually, paths};
use serde_json::Value;
use tempfile::TempDir;

mod load;
mod strimzi;

use load::Load;

const TIMEOUT: Duration = Duration::from_secs(60);

fn monitoring_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("monitoring")
}

fn chart(path: &str) -> PathBuf {
    paths::repository().join("charts/milena/files").join(path)
}

fn prometheus_command(name: &str) -> Command {
    Command::new(paths::cache().join("prometheus").join(name))
}

/// Returns the rest of each line that starts with `key`.
fn names(file: &Path, key: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(file).unwrap();
    text.lines().filter_map(|line| line.trim().strip_prefix(key)).map(|name| name.trim().to_owned()).collect()
}

fn output_text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[test]
fn every_alert_fires_when_it_should_and_not_before() {
    let table = monitoring_dir().join("alerts.yaml");
    assert_eq!(
        names(&table, "- name:"),
        names(&chart("alerts.yaml"), "- alert:"),
        "the tested alerts are those in the chart"
    );
    let output = prometheus_command("promtool").args(["test", "rules"]).arg(table).output().unwrap();
    assert!(output.status.success(), "{}", output_text(&output));
}

/// A server that scrapes every node of a cluster.
struct Prometheus {
    address: String,
    _process: Process,
    _dir: TempDir,
}

impl Prometheus {
    fn start(cluster: &TestCluster) -> Self {
        let dir = TempDir::with_prefix("milena-prometheus-").unwrap();
        let targets: Vec<String> = cluster.nodes().iter().map(|node| node.http().unwrap()).collect();
        let job = |name: &str, path: &str| {
            serde_json::json!({
                "job_name": name, "metrics_path": path, "scrape_interval": "500ms", "scrape_timeout": "500ms",
                "static_configs": [{"targets": targets, "labels": {"cluster": "living"}}],
            })
        };
        let jobs = [job("milena", "/metrics"), job("exporter", "/metrics/kafka-exporter")];
        Self::from_config(dir, &serde_json::json!({ "scrape_configs": jobs }))
    }

    /// Starts a server in `dir`. Relative paths in `config` refer to that directory.
    fn from_config(dir: TempDir, config: &Value) -> Self {
        // JSON is YAML.
        fs::write(dir.path().join("prometheus.yml"), config.to_string()).unwrap();
        let address = format!("127.0.0.1:{}", milena_tests::ports::free_port().unwrap());
        let mut command = prometheus_command("prometheus");
        command.current_dir(dir.path()).args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
        command.arg(format!("--web.listen-address={address}"));
        let mut process = Process::start(command).unwrap();
        process.line_with("Server is ready", TIMEOUT);
        Self { address, _process: process, _dir: dir }
    }

    /// Returns the series that match `query`, one per line.
    fn query(&self, query: &str) -> Vec<String> {
        let url = format!("http://{}", self.address);
        let output = prometheus_command("promtool").args(["query", "instant", &url, query]).output().unwrap();
        assert!(output.status.success(), "{query}: {}", output_text(&output));
        let text = String::from_utf8(output.stdout).unwrap();
        text.lines().filter(|line| !line.is_empty()).map(ToOwned::to_owned).collect()
    }

    /// Returns the value of a query that yields a single series.
    fn value(&self, query: &str) -> Option<f64> {
        let series = self.query(query);
        let value = series.first()?.split("=> ").nth(1)?;
        value.split(' ').next()?.parse().ok()
    }
}

/// Returns the title and query of every panel, with variables that match every cluster, topic, group and mirror.
fn panels() -> Vec<(String, String)> {
    let mut panels = Vec::new();
    for file in fs::read_dir(chart("dashboards")).unwrap() {
        let board: Value = serde_json::from_slice(&fs::read(file.unwrap().path()).unwrap()).unwrap();
        for panel in board["panels"].as_array().unwrap() {
            for target in panel["targets"].as_array().unwrap() {
                let query = target["expr"].as_str().unwrap().replace("$__rate_interval", "10s");
                let query = ["$cluster", "$topic", "$group", "$mirror"]
                    .iter()
                    .fold(query, |query, name| query.replace(name, ".*"));
                assert!(!query.contains('$'), "{query}");
                panels.push((panel["title"].as_str().unwrap().to_owned(), query));
            }
        }
    }
    panels
}

/// Queries of dashboard 7589 and of alerts that were written for kafka_exporter.
const EXPORTER_QUERIES: [&str; 9] = [
    "sum(kafka_brokers) == 3",
    "count(kafka_broker_info) == 3",
    "sum(rate(kafka_topic_partition_current_offset{topic=~\"read\"}[10s])) by (topic) > 0",
    "sum(kafka_consumergroup_lag{topic=~\"read\"}) by (consumergroup, topic)",
    "sum(delta(kafka_consumergroup_current_offset{topic=~\"read\"}[10s])) by (consumergroup, topic) > 0",
    "sum by (topic) (kafka_topic_partitions{topic=\"read\"}) == 3",
    "sum(kafka_topic_partition_in_sync_replica{topic=\"read\"}) == 9",
    "sum(kafka_topic_partition_leader_is_preferred{topic=\"read\"}) == 3",
    "sum(kafka_consumergroup_members) == 1",
];

#[test]
fn every_panel_has_data_and_the_lag_is_correct() {
    // On the machine's own disk, other programs could make the alert about disk space fire.
    let mount_point = TempDir::with_prefix("milena-monitoring-").unwrap();
    let _disk = SmallDisk::mount(mount_point.path(), 1 << 30);
    let log_dirs = format!("{}{{directory}}", mount_point.path().display());
    let settings = [("num.partitions", "3"), ("default.replication.factor", "3"), ("log.dirs", &log_dirs)];
    let cluster = TestCluster::start(3, &settings).unwrap();
    let prometheus = Prometheus::start(&cluster);
    let mut load = Load::start(cluster.bootstrap());
    let source = TestCluster::start(1, &[]).unwrap();
    load.mirror(&source);
    for (title, query) in panels() {
        eventually(&format!("{title}: {query}"), TIMEOUT, || {
            (!prometheus.query(&query).is_empty()).then_some(())
        });
    }
    for query in EXPORTER_QUERIES {
        eventually(query, TIMEOUT, || (!prometheus.query(query).is_empty()).then_some(()));
    }
    let alerts: Value = serde_saphyr::from_str(&fs::read_to_string(chart("alerts.yaml")).unwrap()).unwrap();
    for rule in alerts["groups"][0]["rules"].as_array().unwrap() {
        let (name, query) = (rule["alert"].as_str().unwrap(), rule["expr"].as_str().unwrap());
        eventually(&format!("{name} does not fire"), TIMEOUT, || {
            // The latency depends on the machine's other work.
            (prometheus.query(query).is_empty() || name == "MilenaProduceSlow").then_some(())
        });
    }

    let lag = |expected: usize| {
        for query in ["sum(milena_group_lag)", "sum(kafka_consumergroup_lag_sum)"] {
            eventually(&format!("{query} == {expected}"), TIMEOUT, || {
                prometheus.value(query).filter(|lag| *lag == expected as f64)
            });
        }
    };
    load.stop();
    load.read_all();
    lag(0);
    load.write(50);
    lag(50);
    load.write(7);
    lag(57);
    load.read_all();
    lag(0);
}
