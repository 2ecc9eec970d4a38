//! Tests the chart's recording rules and relabelings for Strimzi's dashboards and alerts, as Helm renders them.
//!
//! Prometheus scrapes one cluster under two names. `strimzi.yaml` simulates a Strimzi cluster with one of these names.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use milena_tests::{Flavor, Role, SmallDisk, TestCluster, eventually, http, paths, request, within};
use regex::Regex;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{Prometheus, TIMEOUT, monitoring_dir, output_text};

/// Each is the name of a cluster and of its namespace.
const CLUSTERS: [&str; 2] = ["alone", "shared"];
const CONTROLLER: i32 = 1;
const HEALTHY_BROKER: i32 = 2;
const FAILING_BROKER: i32 = 3;
const TOPIC_RESOURCE: i8 = 2;
const REQUEST_TIMEOUT_MS: i32 = 30_000;

const CHART_VALUES: &str = "crds.install=false,monitoring.strimziMetrics.enabled=true,\
    monitoring.podMonitor.enabled=true,monitoring.podMonitor.kafkaExporter=true,monitoring.podMonitor.interval=1s";

const HEALTHY_QUERIES: &[&str] = &[
    "sum(kafka_controller_kafkacontroller_activecontrollercount{strimzi_io_name='alone-kafka'}) == 1",
    "sum(kafka_controller_kafkacontroller_activecontrollercount{strimzi_io_name='shared-milena'}) == 1",
    "sum(kafka_controller_kafkacontroller_globaltopiccount{strimzi_io_cluster='alone'}) == 3",
    "count(kafka_server_replicamanager_leadercount{strimzi_io_cluster='alone'}) == 2",
    "sum(kafka_cluster_partition_atminisr{strimzi_io_cluster='alone'}) == 2",
    "sum(kafka_cluster_partition_replicascount{strimzi_io_name='shared-kafka'}) == 4",
    "kafka_log_log_size{kubernetes_pod_name='alone-broker-3',topic='replicated',partition='0'} > 0",
    "kafka_network_requestmetrics_totaltimems{request='Fetch',api='',quantile='0.99'} > 100",
    "kafka_server_brokertopicmetrics_messagesin_total{pod='alone-broker-2',topic=''} == 2",
    "kafka_broker_info{strimzi_io_cluster='alone',strimzi_io_kind='Kafka',node_name='machine'}",
];
/// A broker's total still includes the records of a deleted topic.
const AFTER_DELETION_QUERIES: &[&str] = &[
    "absent(kafka_server_brokertopicmetrics_messagesin_total{topic='deleted'})",
    "kafka_server_brokertopicmetrics_messagesin_total{pod='alone-broker-2',topic=''} == 3",
];
const DEGRADED_QUERIES: &[&str] = &[
    "sum(kafka_controller_kafkacontroller_offlinepartitionscount{strimzi_io_cluster='alone'}) == 1",
    "sum(kafka_cluster_partition_underminisr{strimzi_io_cluster='alone'}) == 1",
    "absent(kafka_server_brokertopicmetrics_messagesin_total{pod='alone-broker-3'})",
];

/// Returns the spec of the chart's object with this name.
fn rendered_spec(name: &str) -> Value {
    let mut helm = Command::new(paths::cache().join("kubernetes/bin/helm"));
    helm.current_dir(paths::repository()).args([
        "template",
        "milena",
        "charts/milena",
        "--set",
        CHART_VALUES,
    ]);
    let output = helm.output().unwrap();
    assert!(output.status.success(), "{}", output_text(&output));
    let text = String::from_utf8(output.stdout).unwrap();
    let name_line = format!("\n  name: {name}\n");
    let document = text.split("\n---\n").find(|document| document.contains(&name_line)).unwrap();
    let mut object: Value = serde_saphyr::from_str(document).unwrap();
    object["spec"].take()
}

/// Returns the names of all metrics that the rules read or record.
fn metric_names(rules: &Value) -> BTreeSet<String> {
    let source = Regex::new(r"\b(milena|process|kafka_topic)_\w+").unwrap();
    let mut names = BTreeSet::new();
    for rule in rules["groups"][0]["rules"].as_array().unwrap() {
        names.insert(rule["record"].as_str().unwrap().to_owned());
        names.extend(source.find_iter(rule["expr"].as_str().unwrap()).map(|name| name.as_str().to_owned()));
    }
    names
}

/// Returns the nodes with the labels that service discovery and the Prometheus Operator give to pods.
fn targets(cluster: &TestCluster) -> Vec<Value> {
    let mut targets = Vec::new();
    for node in cluster.nodes() {
        let address = eventually("the HTTP address", TIMEOUT, || node.http().ok());
        let role = if node.id() == CONTROLLER { "controller" } else { "broker" };
        for name in CLUSTERS {
            let pod = format!("{name}-{role}-{}", node.id());
            let labels = json!({
                "namespace": name,
                "pod": pod,
                "__meta_kubernetes_namespace": name,
                "__meta_kubernetes_pod_name": pod,
                "__meta_kubernetes_pod_node_name": "machine",
                "__meta_kubernetes_pod_label_kafka_milena_dev_cluster": name,
                "__meta_kubernetes_pod_label_app_kubernetes_io_component": role,
            });
            targets.push(json!({"targets": [address], "labels": labels}));
        }
    }
    targets
}

/// Translates an endpoint of a PodMonitor, as the Prometheus Operator does.
fn scrape_config(endpoint: &Value, targets: &[Value]) -> Value {
    let text = endpoint["relabelings"].to_string();
    let text = text.replace("sourceLabels", "source_labels").replace("targetLabel", "target_label");
    let relabelings: Value = serde_json::from_str(&text).unwrap();
    json!({
        "job_name": endpoint["path"], "metrics_path": endpoint["path"], "scrape_interval": endpoint["interval"],
        "static_configs": targets, "relabel_configs": relabelings,
    })
}

impl Prometheus {
    fn for_strimzi(cluster: &TestCluster, rules: &Value) -> Self {
        let dir = TempDir::with_prefix("milena-prometheus-").unwrap();
        fs::write(dir.path().join("rules.yml"), rules.to_string()).unwrap();
        let (monitor, targets) = (rendered_spec("milena-brokers"), targets(cluster));
        let endpoints = monitor["podMetricsEndpoints"].as_array().unwrap();
        let jobs: Vec<Value> = endpoints.iter().map(|endpoint| scrape_config(endpoint, &targets)).collect();
        let alerts = monitoring_dir().join("strimzi.yaml");
        Self::from_config(dir, &json!({"scrape_configs": jobs, "rule_files": ["rules.yml", alerts]}))
    }

    fn api(&self, path: &str) -> Value {
        let response = http::send_request(&self.address, &format!("GET /api/v1/{path}"), "", b"").unwrap();
        assert_eq!(response.status, 200, "{}", response.body);
        serde_json::from_str::<Value>(&response.body).unwrap()["data"].take()
    }

    fn await_queries(&self, queries: &[&str]) {
        for query in queries {
            eventually(query, TIMEOUT, || (!self.query(query).is_empty()).then_some(()));
        }
    }

    /// Waits until each of these metrics has a series.
    fn await_metrics(&self, mut missing: BTreeSet<String>) {
        within(TIMEOUT, || {
            let stored: BTreeSet<String> = serde_json::from_value(self.api("label/__name__/values")).unwrap();
            missing.retain(|name| !stored.contains(name));
            missing.is_empty().then_some(())
        });
        assert!(missing.is_empty(), "metrics without a series: {missing:?}");
    }

    /// Returns `NAMESPACE/NAME` of each alert that fires.
    fn firing_alerts(&self) -> BTreeSet<String> {
        let data = self.api("alerts");
        let label = |alert: &Value, name: &str| alert["labels"][name].as_str().unwrap().to_owned();
        let firing = data["alerts"].as_array().unwrap().iter().filter(|alert| alert["state"] == "firing");
        firing.map(|alert| format!("{}/{}", label(alert, "namespace"), label(alert, "alertname"))).collect()
    }

    /// Waits until exactly these alerts fire for both cluster names.
    fn await_alerts(&self, alerts: &[&str]) {
        let expected: BTreeSet<String> =
            alerts.iter().flat_map(|alert| CLUSTERS.map(|name| format!("{name}/{alert}"))).collect();
        let firing = within(TIMEOUT, || Some(self.firing_alerts()).filter(|firing| *firing == expected));
        assert_eq!(firing.unwrap_or_else(|| self.firing_alerts()), expected);
    }
}

fn start_cluster(failing_dir: &str) -> TestCluster {
    let nodes = [Role::Controller, Role::Broker, Role::Broker].map(|role| (role, Flavor::Milena));
    // The age of the newest snapshot has no series before the first snapshot.
    let settings = [("metadata.log.max.snapshot.interval.ms", "1000")];
    let mut cluster = TestCluster::prepare(&nodes, &settings).unwrap();
    let dirs = [("log.dirs", failing_dir), ("metadata.log.dir", "{directory}/metadata")];
    cluster.configure(FAILING_BROKER, &dirs).unwrap();
    cluster.start_all().unwrap();
    cluster
}

/// Creates topics, appends two records and causes an error, so that every source metric has a series.
fn send_traffic(cluster: &TestCluster) {
    let configs = [("min.insync.replicas", "1")];
    let topics = [
        request::assigned_topic("replicated", &[&[HEALTHY_BROKER, FAILING_BROKER]], &configs),
        request::assigned_topic("single", &[&[FAILING_BROKER]], &configs),
        request::assigned_topic("deleted", &[&[HEALTHY_BROKER]], &configs),
    ];
    let broker = cluster.node(HEALTHY_BROKER);
    let created = broker.send(7, &request::create_topics(topics, REQUEST_TIMEOUT_MS)).unwrap();
    assert!(created.topics.iter().all(|topic| topic.error_code == 0), "{created:?}");
    append(cluster, "replicated", 1);
    append(cluster, "deleted", 1);
    broker.metadata(&["missing"]).unwrap();
}

fn append(cluster: &TestCluster, topic: &str, size_bytes: usize) {
    let (broker, values) = (cluster.node(HEALTHY_BROKER), ["x".repeat(size_bytes)]);
    eventually(&format!("an append to {topic}"), TIMEOUT, || broker.append((topic, 0), &values).ok()?.ok());
}

#[test]
fn every_rule_has_data_and_strimzi_alerts_fire_for_their_faults() {
    let mount_point = TempDir::with_prefix("milena-monitoring-").unwrap();
    let disk = SmallDisk::mount(mount_point.path(), 1 << 30);
    let mut cluster = start_cluster(mount_point.path().to_str().unwrap());
    let rules = rendered_spec("milena-strimzi-metrics");
    let prometheus = Prometheus::for_strimzi(&cluster, &rules);
    // A rate needs a sample from before the traffic.
    prometheus.await_queries(&["sum(up) == 12"]);
    send_traffic(&cluster);
    prometheus.await_metrics(metric_names(&rules));
    prometheus.await_queries(HEALTHY_QUERIES);

    cluster.node(HEALTHY_BROKER).send(6, &request::delete_topic("deleted", REQUEST_TIMEOUT_MS)).unwrap();
    append(&cluster, "replicated", 1);
    prometheus.await_queries(AFTER_DELETION_QUERIES);
    prometheus.await_alerts(&[]);

    disk.fill();
    append(&cluster, "replicated", 100_000);
    prometheus.await_alerts(&["OfflineDirectory", "UnderReplicated"]);

    let raise_min_isr = request::set_config(TOPIC_RESOURCE, "replicated", "min.insync.replicas", "2");
    assert_eq!(cluster.node(HEALTHY_BROKER).send(1, &raise_min_isr).unwrap().responses[0].error_code, 0);
    prometheus.await_alerts(&["OfflineDirectory", "UnderReplicated", "BelowMinIsr"]);

    cluster.kill(FAILING_BROKER);
    prometheus.await_alerts(&["UnderReplicated", "BelowMinIsr", "OfflinePartitions"]);
    prometheus.await_queries(DEGRADED_QUERIES);

    cluster.kill(CONTROLLER);
    prometheus.await_alerts(&["UnderReplicated", "BelowMinIsr", "OfflinePartitions", "NoController"]);
    prometheus.await_queries(DEGRADED_QUERIES);
}

#[test]
fn every_metric_with_an_mbean_has_a_rule_or_a_documented_reason() {
    let read = |page: &str| fs::read_to_string(paths::repository().join(page)).unwrap();
    let (metrics, manual) = (read("docs/reference/metrics.md"), read("docs/operations/monitoring.md"));
    let reasons =
        manual.split("\n#").find(|section| section.starts_with("## Metrics without a rule")).unwrap();
    let used = metric_names(&rendered_spec("milena-strimzi-metrics"));
    for row in metrics.lines().filter(|line| line.starts_with("| `") && !line.ends_with("| N/A |")) {
        let name = row.split('`').nth(1).unwrap();
        let has_rule = used.contains(name) || used.contains(&format!("{name}_count"));
        assert_ne!(
            has_rule,
            reasons.contains(&format!("`{name}`")),
            "{name} needs either a rule or a reason"
        );
    }
}
