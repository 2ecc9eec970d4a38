//! Applies a table of changes to a cluster of real brokers, and disrupts the operator during each change.
//!
//! After each write of the operator, no external Service may lead to a port that needs no login. After each change, the resources
//! must be ready, Kafka must have exactly the expected topics, only current passwords may work, and no record may be missing.

mod changes;
mod providers;
mod rejections;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use axum::body::Bytes;
use kube::api::{DeleteParams, DynamicObject, Patch};
use kube::{Api, ResourceExt};
use milena_client::admin::BatchRead;
use milena_client::{Admin, Options, Producer, ProducerOptions, ProducerRecord, Security};
use milena_protocol::{Offset, PartitionIndex};
use milena_tests::{IdentityProvider, Process, client};
use serde_json::{Value, json};

use self::changes::Change;
use self::rejections::Rejections;
use crate::api::until;
use crate::fixture::Fixture;
use crate::kubelet::{Kubelet, Network, text};
use crate::listeners::selects;
use crate::proxy::{Proxy, Write, rejection};

const TOPIC: &str = "orders";
const CHANGE_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Disruption {
    /// Kills the operator after each write, before it gets the response.
    Kill,
    /// Rejects each kind of object in turn.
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
    rejections: Rejections,
    /// The existing resources, as `KIND/NAME`.
    resources: BTreeSet<String>,
    /// The topics that Kafka must have.
    topics: BTreeSet<String>,
    /// All JAAS configurations that a user has had.
    logins: BTreeSet<String>,
}

impl Run {
    /// Returns the namespace, kind and name of `KIND/NAME`.
    fn locate<'a>(&self, resource: &'a str) -> (String, &'a str, &'a str) {
        let (kind, name) = resource.split_once('/').expect("KIND/NAME");
        let namespace = if name.starts_with("tenant") {
            self.fixture.other("tenant")
        } else {
            self.fixture.namespace.clone()
        };
        (namespace, kind, name)
    }

    fn api<'a>(&self, resource: &'a str) -> (Api<DynamicObject>, &'a str) {
        let (namespace, kind, name) = self.locate(resource);
        (self.fixture.api(&namespace, kind), name)
    }

    async fn create(&self, resource: &str, spec: &Value) -> Result<()> {
        let (namespace, kind, name) = self.locate(resource);
        self.fixture.apply_in(&namespace, kind, name, json!({"spec": spec})).await?;
        Ok(())
    }

    async fn merge(&self, resource: &str, patch: Value) -> Result<DynamicObject, kube::Error> {
        let (api, name) = self.api(resource);
        api.patch(name, &Default::default(), &Patch::Merge(patch)).await
    }

    async fn apply(&mut self, change: &Change) -> Result<()> {
        (self.writes, self.rejections) = Default::default();
        for (resource, spec) in change {
            let (api, name) = self.api(resource);
            if spec.is_null() {
                if api.get(name).await?.data["spec"]["deletionPolicy"] != "Retain" {
                    self.topics.remove(name);
                }
                api.delete(name, &DeleteParams::background()).await?;
            } else if self.resources.insert(resource.clone()) {
                self.topics.extend(resource.strip_prefix("KafkaTopic/").map(str::to_owned));
                self.create(resource, spec).await?;
            } else {
                self.merge(resource, json!({"spec": spec})).await?;
            }
        }
        // Topics and users wait while their cluster is stopped.
        let prefix = if stops(change) { "KafkaCluster/" } else { "" };
        if self.disruption == Disruption::Restore {
            self.run_until(prefix, |_| true).await?;
            self.restore().await?;
        }
        self.run_until(prefix, if stops(change) { is_stopped } else { is_settled }).await
    }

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
        let result = match self.disruption {
            Disruption::Reject if self.rejections.rejects(&path) => rejection(),
            _ => self.proxy.forward(request).await?,
        };
        if self.disruption == Disruption::Kill && !is_repeated {
            self.restart_operator()?;
        }
        let is_rejected = result.status().is_client_error();
        drop(response.send(result));
        if is_rejected {
            return Ok(());
        }
        self.check_exposure().await.with_context(|| format!("after {path}"))
    }

    async fn check_exposure(&self) -> Result<()> {
        let mut services = self.fixture.list("Service").await?;
        services.retain(|service| service.name_any().contains("-other"));
        if services.is_empty() {
            return Ok(());
        }
        let mut clients = vec![Options::default()];
        if let Some(ca) = self.fixture.get("Secret", "demo-ca-cert").await {
            clients.push(options(&[
                ("security.protocol", "SSL"),
                ("ssl.truststore.certificates", &text(&ca, "ca.crt")?),
                ("ssl.endpoint.identification.algorithm", ""),
            ])?);
        }
        for pod in self.fixture.list("Pod").await? {
            let Some(ip) = pod.data["status"]["podIP"].as_str() else { continue };
            for service in services.iter().filter(|service| selects(service, &pod)) {
                let address = format!("{ip}:{}", service.data["spec"]["ports"][0]["targetPort"]);
                for options in &clients {
                    let is_open = Admin::new([address.clone()], options.clone()).list_topics().await.is_ok();
                    ensure!(!is_open, "{} leads to an open port of {}", service.name_any(), pod.name_any());
                }
            }
        }
        Ok(())
    }

    /// Executes the operator's writes until the status of each resource with `prefix` is current and satisfies `is_done`.
    async fn run_until(&mut self, prefix: &str, is_done: fn(&Value) -> bool) -> Result<()> {
        let started_at = Instant::now();
        loop {
            let poll_at = tokio::time::Instant::now() + POLL_INTERVAL;
            while let Ok(Some(write)) = tokio::time::timeout_at(poll_at, self.proxy.writes.recv()).await {
                self.execute(write).await?;
                if poll_at <= tokio::time::Instant::now() {
                    break;
                }
            }
            if let Err(error) = providers::provide(&self.fixture).await {
                eprintln!("provider: {error}");
            }
            let mut pending = self.pending(is_done).await?;
            pending.retain(|resource, _| resource.starts_with(prefix));
            if pending.is_empty() {
                return Ok(());
            }
            ensure!(started_at.elapsed() < CHANGE_TIMEOUT, "{pending:#?}");
            for (resource, status) in pending {
                let mut annotations = BTreeMap::new();
                if status["conditions"][0]["reason"] == "ApprovalPending" {
                    annotations.insert("kafka.milena.dev/approved-plan", status["plan"]["id"].clone());
                }
                if self.disruption == Disruption::Reject {
                    // A watch event ends the operator's backoff.
                    annotations.insert("touched", json!(format!("{:?}", started_at.elapsed())));
                }
                if !annotations.is_empty() {
                    self.merge(&resource, json!({"metadata": {"annotations": annotations}})).await?;
                }
            }
        }
    }

    /// Returns the status of each resource that is not done, or not deleted yet.
    async fn pending(&mut self, is_done: fn(&Value) -> bool) -> Result<BTreeMap<String, Value>> {
        let mut pending = BTreeMap::new();
        for resource in self.resources.clone() {
            let (api, name) = self.api(&resource);
            let Some(DynamicObject { metadata, data, .. }) = api.get_opt(name).await? else {
                self.resources.remove(&resource);
                continue;
            };
            let is_current = data["status"]["observedGeneration"] == json!(metadata.generation);
            if !is_current || metadata.deletion_timestamp.is_some() || !is_done(&data["status"]) {
                pending.insert(resource, data["status"].clone());
            }
        }
        Ok(pending)
    }

    /// Replaces the resources with copies that have only a name and a spec. Their objects lose their owner references.
    async fn restore(&mut self) -> Result<()> {
        self.operator.take().iter_mut().for_each(Process::kill);
        for resource in &self.resources {
            let (api, name) = self.api(resource);
            let old = self.merge(resource, json!({"metadata": {"finalizers": null}})).await?;
            api.delete(name, &DeleteParams::orphan()).await?;
            until(resource, || async { api.get_opt(name).await.ok()?.is_none().then_some(()) }).await;
            self.create(resource, &old.data["spec"]).await?;
        }
        self.restart_operator()
    }

    fn admin(&self, jaas: &str) -> Result<Admin> {
        let keys = [
            ("security.protocol", "SASL_PLAINTEXT"),
            ("sasl.mechanism", "SCRAM-SHA-512"),
            ("sasl.jaas.config", jaas),
        ];
        Ok(Admin::new([self.kubelet.broker(0, 9092)], options(&keys)?))
    }

    /// Checks that current passwords work and earlier ones do not, and that Kafka has the expected topics.
    async fn check_kafka(&mut self) -> Result<()> {
        let mut current = BTreeSet::new();
        for user in self.resources.iter().filter(|it| it.starts_with("KafkaUser/")) {
            let (namespace, _, name) = self.locate(user);
            current
                .extend(text(&self.fixture.api(&namespace, "Secret").get(name).await?, "sasl.jaas.config"));
        }
        // A user with a certificate has no JAAS configuration.
        current.remove("");
        self.logins.extend(current.clone());
        for jaas in &self.logins {
            let expected = current.contains(jaas).then(|| self.topics.clone());
            until(&format!("{jaas} sees {expected:?}"), || async {
                let topics = self.admin(jaas).ok()?.list_topics().await.ok();
                (topics.map(|it| it.into_keys().collect()) == expected).then_some(())
            })
            .await;
        }
        Ok(())
    }
}

fn options(keys: &[(&str, &str)]) -> Result<Options> {
    let key = |name: &str| Some(keys.iter().find(|(key, _)| *key == name)?.1.to_owned());
    Ok(Options { security: Security::read(&key)?, ..Options::default() })
}

fn stops(change: &Change) -> bool {
    change.values().any(|spec| spec["stopped"] == true)
}

fn is_stopped(status: &Value) -> bool {
    status["conditions"][0]["reason"] == "Stopped"
}

fn is_settled(status: &Value) -> bool {
    let is_rotating =
        status["certificates"].as_array().into_iter().flatten().any(|it| it["waitsFor"].is_string());
    status["conditions"][0]["status"] == "True"
        && status["plan"].is_null()
        && status["undersizedVolumes"].is_null()
        && !is_rotating
}

/// Appends a batch to the first partition. Returns all batches of that partition as text.
async fn append_and_read(admin: Arc<Admin>) -> Result<Vec<String>> {
    let partition = (TOPIC.to_owned(), PartitionIndex(0));
    let record = ProducerRecord { partition: Some(partition.1), ..client::record(TOPIC, "a") };
    let producer = Producer::new(admin.clone(), ProducerOptions::default());
    producer.send(record).await?.outcome().await?;
    let (_, batches) = until("the leader responds", || async {
        let leader = admin.list_topics().await.ok()?.remove(TOPIC)?.ok()?.partitions[0].leader?;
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
    let (fixture, identity) =
        (Fixture::with_others("disrupted", &["tenant"]).await?, IdentityProvider::start()?);
    providers::install(&fixture).await?;
    // Kubernetes allocates the lowest node ports only when all others are taken.
    let ports = (3001 + disruption as u16).to_string();
    let bucket = std::net::TcpListener::bind("127.0.0.1:0")?;
    let bucket_url = format!("http://{}", bucket.local_addr()?);
    let changes = changes::read(&[
        ("$BUCKET_URL", &bucket_url),
        ("$NAMESPACE", &fixture.namespace),
        ("$KEYS_URL", &identity.keys_url()),
        ("$NODE_PORT", &ports),
    ])?;
    let (kubelet, proxy) =
        (Kubelet::start(&fixture, Network::new())?, Proxy::start(fixture.operator_client().await?).await?);
    kubelet.resolve_quorum_services().await?;
    let (writes, rejections, resources, topics, logins) = Default::default();
    let mut run = Run {
        disruption,
        fixture,
        kubelet,
        proxy,
        operator: None,
        writes,
        rejections,
        resources,
        topics,
        logins,
    };
    run.restart_operator()?;
    let (mut first_secret, mut batches) = (None, Vec::new());
    for patches in changes {
        let (started_at, change) = (Instant::now(), json!(patches));
        run.apply(&patches).await.with_context(|| change.to_string())?;
        if stops(&patches) {
            continue;
        }
        run.check_kafka().await?;
        let secret = first_secret.get_or_insert(run.fixture.await_object("Secret", "alice").await);
        let admin = Arc::new(run.admin(&text(secret, "sasl.jaas.config")?)?);
        let now = append_and_read(admin).await.with_context(|| change.to_string())?;
        ensure!(now.len() > batches.len() && now.starts_with(&batches), "records were lost: {change}");
        batches = now;
        let writes: usize = run.writes.values().map(|(count, _)| count).sum();
        eprintln!("{disruption:?}: {writes} writes in {:.0?}: {change}", started_at.elapsed());
    }
    Ok(())
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn changes_converge_if_the_operator_is_killed_after_each_write() -> Result<()> {
        check(Disruption::Kill).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn changes_converge_if_each_kind_of_object_is_rejected_in_turn() -> Result<()> {
        check(Disruption::Reject).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn changes_converge_after_a_restore() -> Result<()> {
        check(Disruption::Restore).await
    }
}
