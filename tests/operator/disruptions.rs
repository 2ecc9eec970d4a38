//! Applies a table of changes to a cluster of real brokers, and disrupts the operator during each change.
//!
//! After each write of the operator, no external Service may lead to a port that needs no login. After each change, the resources
//! must be ready, the user's password must work, and the topic must have all records.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use axum::body::Bytes;
use kube::ResourceExt;
use kube::api::DeleteParams;
use milena_client::admin::BatchRead;
use milena_client::{Admin, Options, Producer, ProducerOptions, ProducerRecord, Security};
use milena_protocol::{Offset, PartitionIndex};
use milena_tests::Process;
use serde_json::{Value, json};

use crate::api::until;
use crate::fixture::Fixture;
use crate::kubelet::{Kubelet, Network, text};
use crate::listeners::selects;
use crate::proxy::{Proxy, Write, rejection};

type Resource = (&'static str, &'static str);
const CLUSTER: Resource = ("KafkaCluster", "demo");
const TOPIC: Resource = ("KafkaTopic", "orders");
const USER: Resource = ("KafkaUser", "alice");
const PVC: &str = "PersistentVolumeClaim";
const CHANGE_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Returns the listener that the test uses, and another one. Every external listener in the table requires a login.
fn listeners(mut other: Value) -> Value {
    other["name"] = json!("other");
    json!([{"name": "login", "port": 9092, "authentication": {"type": "scram-sha-512"}}, other])
}

/// Returns merge patches of the specs, in the order in which they are applied.
fn changes() -> Vec<(Resource, Value)> {
    let scram = json!({"type": "scram-sha-512"});
    let exposed = |port| json!({"port": port, "type": "NodePort", "authentication": scram, "service": {"bootstrap": {}}});
    let acls = json!([{"resource": {"type": "topic", "name": "orders"}, "operations": ["All"]}]);
    vec![
        (TOPIC, json!({"config": {"retention.ms": -1}, "replicationFactor": 2})),
        (TOPIC, json!({"config": null, "replicationFactor": 3, "partitions": 2})),
        (
            USER,
            json!({"authorization": {"type": "simple", "acls": acls}, "quotas": {"producerByteRate": 1_000_000}}),
        ),
        (CLUSTER, json!({"listeners": listeners(exposed(9094))})),
        (
            CLUSTER,
            json!({"listeners": listeners(exposed(9095)), "config": {"num.partitions": 2}, "image": "broker:2"}),
        ),
        (
            CLUSTER,
            json!({"listeners": listeners(json!({"port": 9095})), "networkPolicy": {"enabled": false}}),
        ),
        (CLUSTER, json!({"storage": {"size": "2Gi", "annotations": {"backup": "daily"}}})),
        (CLUSTER, json!({"brokers": 4, "rebalance": true, "moveRate": "10Mi", "deleteClaims": true})),
        (CLUSTER, json!({"brokers": 3})),
        (CLUSTER, json!({"storage": {"storageClassName": "second"}})),
        (CLUSTER, json!({"controllers": {"replicas": 1, "storage": {"size": "1Gi"}}, "auditLog": {}})),
        (CLUSTER, json!({"controllers": null, "podTemplate": {"labels": {"team": "a"}}})),
        (CLUSTER, json!({"nodeTls": true, "authorization": {"type": "simple"}})),
        (CLUSTER, json!({"clusterCa": {"generation": 1}, "deleteClaims": false})),
        (USER, json!({"quotas": null})),
    ]
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Disruption {
    /// Kills the operator after each write, before it gets the response.
    Kill,
    /// Rejects the first writes of each object. Services are rejected for longer, so that pods could restart in the meantime.
    Reject,
    /// Removes the status, UIDs and owner references once the operator has started the change.
    Restore,
}

struct Run {
    disruption: Disruption,
    fixture: Fixture,
    kubelet: Kubelet,
    proxy: Proxy,
    operator: Option<Process>,
    /// The number of writes to each path during this change, and the last body.
    writes: HashMap<String, (usize, Bytes)>,
}

impl Run {
    fn restart_operator(&mut self) -> Result<()> {
        self.operator.iter_mut().for_each(Process::kill);
        let mut command = self.fixture.operator_command("operator-0", None)?;
        command.env("KUBECONFIG", self.proxy.kubeconfig());
        self.operator = Some(Process::start(command)?);
        Ok(())
    }

    async fn execute(&mut self, Write { request, response }: Write) -> Result<()> {
        if response.is_closed() {
            return Ok(());
        }
        let path = request.uri().path().to_owned();
        let (count, body) = self.writes.entry(path.clone()).or_default();
        // A new operator may repeat a write. Killing it again would prevent all progress.
        let is_repeated = std::mem::replace(body, request.body().clone()) == request.body();
        *count += 1;
        let rejections = if path.contains("/services/") { 10 } else { 2 };
        let result = match self.disruption {
            Disruption::Reject if *count <= rejections => rejection(),
            _ => self.proxy.forward(request).await?,
        };
        if self.disruption == Disruption::Kill && !is_repeated {
            self.restart_operator()?;
        }
        drop(response.send(result));
        self.check_exposure().await.with_context(|| format!("after {path}"))
    }

    async fn check_exposure(&self) -> Result<()> {
        let mut services = self.fixture.list("Service").await?;
        services.retain(|service| service.data["spec"]["type"] == "NodePort");
        if services.is_empty() {
            return Ok(());
        }
        for pod in self.fixture.list("Pod").await? {
            let Some(ip) = pod.data["status"]["podIP"].as_str() else { continue };
            for service in services.iter().filter(|service| selects(service, &pod)) {
                let address = format!("{ip}:{}", service.data["spec"]["ports"][0]["targetPort"]);
                let is_open = Admin::new([address], Options::default()).list_topics().await.is_ok();
                ensure!(!is_open, "{} leads to an open port of {}", service.name_any(), pod.name_any());
            }
        }
        Ok(())
    }

    /// Executes the operator's writes until the status of each resource is current and satisfies `is_done`.
    async fn run_until(&mut self, is_done: fn(&Value) -> bool) -> Result<()> {
        let started_at = Instant::now();
        loop {
            let poll_at = tokio::time::Instant::now() + POLL_INTERVAL;
            while let Ok(Some(write)) = tokio::time::timeout_at(poll_at, self.proxy.writes.recv()).await {
                self.execute(write).await?;
                if poll_at <= tokio::time::Instant::now() {
                    break;
                }
            }
            if let Err(error) = provision(&self.fixture).await {
                eprintln!("provisioner: {error}");
            }
            let mut pending = Vec::new();
            for (kind, name) in [CLUSTER, TOPIC, USER] {
                let resource = self.fixture.await_object(kind, name).await;
                let status = &resource.data["status"];
                if status["observedGeneration"] != json!(resource.metadata.generation) || !is_done(status) {
                    pending.push(format!("{kind}: {status}"));
                }
            }
            if pending.is_empty() {
                return Ok(());
            }
            ensure!(started_at.elapsed() < CHANGE_TIMEOUT, "{pending:#?}");
            if self.disruption == Disruption::Reject {
                // A watch event ends the operator's backoff.
                let touched =
                    json!({"metadata": {"annotations": {"touched": format!("{:?}", started_at.elapsed())}}});
                self.fixture.merge(CLUSTER.0, CLUSTER.1, touched).await?;
            }
        }
    }

    /// Replaces the resources with copies that have only a name and a spec. Their objects lose their owner references.
    async fn restore(&mut self) -> Result<()> {
        self.operator.take().iter_mut().for_each(Process::kill);
        let fixture = &self.fixture;
        for (kind, name) in [CLUSTER, TOPIC, USER] {
            let resource = fixture.merge(kind, name, json!({"metadata": {"finalizers": null}})).await?;
            fixture.api(&fixture.namespace, kind).delete(name, &DeleteParams::orphan()).await?;
            fixture.await_gone(kind, name).await;
            fixture.apply(kind, name, json!({"spec": resource.data["spec"]})).await?;
        }
        self.restart_operator()
    }
}

fn is_settled(status: &Value) -> bool {
    let is_rotating =
        status["certificates"].as_array().into_iter().flatten().any(|it| it["waitsFor"].is_string());
    status["conditions"][0]["status"] == "True"
        && status["plan"].is_null()
        && status["undersizedVolumes"].is_null()
        && !is_rotating
}

/// Schedules the pods of replacement PVCs, and binds and expands PVCs.
/// Also keeps a deleted PVC until its pod is gone, which Kubernetes does only for scheduled pods.
async fn provision(fixture: &Fixture) -> Result<()> {
    for pod in fixture.list("Pod").await? {
        if pod.name_any().ends_with("-next") && pod.data["spec"]["nodeName"].is_null() {
            fixture.bind(&pod.name_any(), &fixture.namespace, "a").await?;
        }
    }
    for pvc in fixture.list(PVC).await? {
        let (name, size) = (pvc.name_any(), &pvc.data["spec"]["resources"]["requests"]);
        if pvc.metadata.deletion_timestamp.is_some() {
            if fixture.get("Pod", name.trim_start_matches("data-")).await.is_none() {
                fixture.merge(PVC, &name, json!({"metadata": {"finalizers": null}})).await?;
            }
        } else if pvc.data["status"]["capacity"] != *size {
            let annotations = json!({"volume.kubernetes.io/storage-provisioner": "example.com/none"});
            let bound = json!({"metadata": {"finalizers": ["example.com/in-use"], "annotations": annotations}, "spec": {"volumeName": pvc.uid()}});
            fixture.merge(PVC, &name, bound).await?;
            fixture.merge_status(PVC, &name, json!({"phase": "Bound", "capacity": size})).await?;
        }
    }
    Ok(())
}

/// Appends a batch to the first partition. Returns all batches of that partition as text.
async fn append_and_read(run: &Run, jaas: &str) -> Result<Vec<String>> {
    let key = |name: &str| match name {
        "security.protocol" => Some("SASL_PLAINTEXT".to_owned()),
        "sasl.mechanism" => Some("SCRAM-SHA-512".to_owned()),
        "sasl.jaas.config" => Some(jaas.to_owned()),
        _ => None,
    };
    let options = Options { security: Security::read(&key)?, ..Options::default() };
    let admin = Arc::new(Admin::new([run.kubelet.broker(0, 9092)], options));
    let partition = (TOPIC.1.to_owned(), PartitionIndex(0));
    let record = ProducerRecord {
        topic: partition.0.clone(),
        partition: Some(partition.1),
        value: Some("a".into()),
        ..ProducerRecord::default()
    };
    let producer = Producer::new(admin.clone(), ProducerOptions::default());
    producer.send(record).await?.outcome().await?;
    let (_, batches) = until("the leader responds", || async {
        let leader = admin.list_topics().await.ok()?.remove(TOPIC.1)?.ok()?.partitions[0].leader?;
        admin
            .read_batches(
                leader,
                &partition,
                BatchRead { offset: Offset(0), bytes_max: 1 << 20, read_committed: false },
            )
            .await
            .ok()
    })
    .await;
    Ok(batches.iter().map(|batch| format!("{batch:?}")).collect())
}

async fn check(disruption: Disruption) -> Result<()> {
    let fixture = Fixture::new("disrupted").await?;
    fixture
        .apply_global(
            "StorageClass",
            "first",
            json!({"provisioner": "example.com/none", "allowVolumeExpansion": true}),
        )
        .await?;
    let storage = json!({"size": "1Gi", "storageClassName": "first"});
    let listeners = listeners(json!({"port": 9094}));
    for ((kind, name), spec) in [
        (
            CLUSTER,
            json!({"brokers": 3, "nodeTls": false, "storage": storage, "listeners": listeners, "console": {"enabled": false}}),
        ),
        (TOPIC, json!({"clusterRef": {"name": "demo"}, "partitions": 1})),
        (USER, json!({"clusterRef": {"name": "demo"}, "authentication": {"type": "scram-sha-512"}})),
    ] {
        fixture.apply(kind, name, json!({"spec": spec})).await?;
    }
    let (kubelet, proxy) =
        (Kubelet::start(&fixture, Network::new())?, Proxy::start(fixture.operator_client().await?).await?);
    kubelet.resolve_quorum_services().await?;
    let mut run = Run { disruption, fixture, kubelet, proxy, operator: None, writes: HashMap::new() };
    run.restart_operator()?;
    run.run_until(is_settled).await?;
    let jaas = text(&run.fixture.await_object("Secret", USER.1).await, "sasl.jaas.config")?;
    let mut batches = append_and_read(&run, &jaas).await?;
    for ((kind, name), change) in changes() {
        let started_at = Instant::now();
        run.writes.clear();
        run.fixture.merge(kind, name, json!({"spec": change})).await?;
        if disruption == Disruption::Restore {
            run.run_until(|_| true).await?;
            run.restore().await?;
        }
        run.run_until(is_settled).await.with_context(|| change.to_string())?;
        let now = append_and_read(&run, &jaas).await.with_context(|| change.to_string())?;
        ensure!(now.len() > batches.len() && now.starts_with(&batches), "records were lost: {change}");
        batches = now;
        let writes: usize = run.writes.values().map(|(count, _)| count).sum();
        eprintln!("{disruption:?}: {writes} writes in {:.0?}: {change}", started_at.elapsed());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_converge_if_the_operator_is_killed_after_each_write() -> Result<()> {
    check(Disruption::Kill).await
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_converge_if_each_object_is_rejected_at_first() -> Result<()> {
    check(Disruption::Reject).await
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_converge_after_a_restore() -> Result<()> {
    check(Disruption::Restore).await
}
