//! Test fixture: a namespace for one test, with a kcat client pod, in a cluster where the operator is installed.
//!
//! The tests share the operator, so only one runs at a time. The namespace is deleted when the fixture is dropped. If the test
//! failed, the namespace's state is printed first.

use std::fs::File;
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use milena_sync::{Mutex, MutexGuard};

use milena_tests::paths;

use crate::kafka::Kafka;
use crate::kubernetes::{Namespace, eventually, repository, run};
use crate::operator;

/// Timeout for any successful operation, generous enough for a busy machine with two cores.
pub(crate) const LIMIT: Duration = Duration::from_secs(90);
pub(crate) const CLUSTER: &str = "kafkacluster/demo";
/// Selects the brokers' pods.
pub(crate) const BROKERS: &str =
    "--selector=kafka.milena.dev/cluster=demo,app.kubernetes.io/component=broker";
/// The namespace of `make demo`.
const DEMO: &str = "truck-gps";
const CLIENT_IMAGE: &str = "localhost/milena-e2e-client:dev";
/// The broker image under another tag, to simulate an upgrade.
pub(crate) const NEXT_IMAGE: &str = "localhost/milena-broker:e2e-next";

static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

const CLIENT: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  enableServiceLinks: false
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 0
  securityContext: {runAsNonRoot: true, runAsUser: 10001, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: client
      image: localhost/milena-e2e-client:dev
      imagePullPolicy: IfNotPresent
      securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
"#;

/// Identifies a broker pod, so that a replacement or a restart can be detected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BrokerPod {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) restarts: String,
}

/// A test's namespace and its exclusive use of the operator.
pub(crate) struct Fixture {
    pub(crate) namespace: Namespace,
    _lock: MutexGuard<'static, ()>,
}

impl Fixture {
    /// Installs the operator, creates the namespace and starts the client pod in it.
    pub(crate) fn new(name: &str) -> Result<Self> {
        let fixture = Self::without_client(name)?;
        fixture.start_client()?;
        Ok(fixture)
    }

    /// Installs the operator and creates the namespace.
    pub(crate) fn without_client(name: &str) -> Result<Self> {
        let lock = lock_tests();
        prepare()?;
        operator::install()?;
        let namespace = Namespace::new(format!("e2e-{name}"));
        namespace.create()?;
        Ok(Self { namespace, _lock: lock })
    }

    pub(crate) fn start_client(&self) -> Result<()> {
        self.namespace.apply(CLIENT)?;
        self.namespace.wait("pod/client", "Ready", LIMIT)
    }

    /// Starts the client pod on the host network, outside the pod network.
    pub(crate) fn start_client_on_node(&self) -> Result<()> {
        self.namespace.apply(&CLIENT.replace("spec:\n", "spec:\n  hostNetwork: true\n"))?;
        self.namespace.wait("pod/client", "Ready", LIMIT)
    }

    /// Starts the client pod with each of `secrets` mounted at `/secrets/<name>`.
    pub(crate) fn start_client_with(&self, secrets: &[&str]) -> Result<()> {
        let mounts: Vec<_> =
            secrets.iter().map(|name| format!("{{name: {name}, mountPath: /secrets/{name}}}")).collect();
        let volumes: Vec<_> =
            secrets.iter().map(|name| format!("{{name: {name}, secret: {{secretName: {name}}}}}")).collect();
        let (mounts, volumes) = (mounts.join(", "), volumes.join(", "));
        self.namespace.apply(&format!("{CLIENT}      volumeMounts: [{mounts}]\n  volumes: [{volumes}]\n"))?;
        self.namespace.wait("pod/client", "Ready", LIMIT)
    }

    /// Applies the cluster `demo` of one broker.
    pub(crate) fn apply_cluster(&self, delete_claims: bool) -> Result<()> {
        self.apply_cluster_with(&format!("brokers: 1, deleteClaims: {delete_claims}"))
    }

    /// Applies the cluster `demo` with `spec`, adding default storage unless `spec` starts with it.
    pub(crate) fn apply_cluster_with(&self, spec: &str) -> Result<()> {
        let storage = if spec.starts_with("storage:") { "" } else { "storage: {size: 1Gi}, " };
        self.namespace.apply(&format!(
            "apiVersion: kafka.milena.dev/v1alpha1\n\
             kind: KafkaCluster\n\
             metadata: {{name: demo}}\n\
             spec: {{{storage}{spec}}}\n"
        ))
    }

    /// Creates the single-broker cluster `demo` and waits until it is ready.
    pub(crate) fn cluster(&self, delete_claims: bool) -> Result<Kafka> {
        self.apply_cluster(delete_claims)?;
        self.namespace.wait(CLUSTER, "Ready", LIMIT)?;
        self.kafka()
    }

    /// Returns a kcat client that uses the bootstrap servers in the cluster's status.
    pub(crate) fn kafka(&self) -> Result<Kafka> {
        let bootstrap = self.namespace.field(CLUSTER, "{.status.listeners[0].bootstrapServers}")?;
        ensure!(!bootstrap.is_empty(), "the status of {CLUSTER} has no bootstrap servers");
        Ok(Kafka::new(self.namespace.clone(), bootstrap))
    }

    /// Applies a topic of the cluster `demo` and waits until it is ready.
    pub(crate) fn topic(&self, name: &str, partitions: usize) -> Result<()> {
        self.topic_with(name, &format!("partitions: {partitions}"))
    }

    /// Applies a topic of the cluster `demo` with `spec`, approves its plan if it has one, and waits until it is ready.
    pub(crate) fn topic_with(&self, name: &str, spec: &str) -> Result<()> {
        self.namespace.apply(&format!(
            "apiVersion: kafka.milena.dev/v1alpha1\n\
             kind: KafkaTopic\n\
             metadata: {{name: {name}}}\n\
             spec: {{clusterRef: {{name: demo}}, {spec}}}\n"
        ))?;
        let topic = format!("kafkatopic/{name}");
        self.await_observed(&topic)?;
        let id = self.namespace.field(&topic, "{.status.plan.id}")?;
        if !id.is_empty() {
            let approval = format!("kafka.milena.dev/approved-plan={id}");
            self.namespace.kubectl(&["annotate", "--overwrite", &topic, &approval])?;
        }
        self.namespace.wait(&topic, "Ready", LIMIT)
    }

    /// Waits until the status has observed the newest generation of the spec.
    pub(crate) fn await_observed(&self, object: &str) -> Result<()> {
        eventually(LIMIT, &format!("the status of {object} has observed its spec"), || {
            let generations =
                self.namespace.field(object, "{.metadata.generation} {.status.observedGeneration}")?;
            let (desired, observed) = generations.split_once(' ').unwrap_or_default();
            ensure!(desired == observed, "generation {desired}, observed {observed}");
            Ok(Some(()))
        })
    }

    /// Returns the name and UID of each ready broker pod.
    pub(crate) fn ready_brokers(&self) -> Result<Vec<(String, String)>> {
        let template = "--output=jsonpath={range .items[*]}{.metadata.name} {.metadata.uid} \
                        {.status.containerStatuses[0].ready}{\"\\n\"}{end}";
        let listing = self.namespace.kubectl(&["get", "pods", BROKERS, template])?;
        let pod = |line: &str| {
            let mut words = line.split_whitespace().map(str::to_owned);
            let (name, uid) = (words.next()?, words.next()?);
            (words.next()? == "true").then_some((name, uid))
        };
        Ok(listing.lines().filter_map(pod).collect())
    }

    /// Returns the only broker pod. Fails unless there is exactly one and it is ready.
    pub(crate) fn broker_pod(&self) -> Result<BrokerPod> {
        let template = "--output=jsonpath={range .items[*]}{.metadata.name} {.metadata.uid} \
                        {.status.containerStatuses[0].restartCount} {.status.containerStatuses[0].ready}{\"\\n\"}{end}";
        let listing = self.namespace.kubectl(&["get", "pods", BROKERS, template])?;
        let words: Vec<&str> = listing.split_whitespace().collect();
        let &[name, uid, restarts, "true"] = words.as_slice() else {
            return Err(anyhow!("expected exactly one ready broker pod: {listing:?}"));
        };
        Ok(BrokerPod { name: name.to_owned(), uid: uid.to_owned(), restarts: restarts.to_owned() })
    }

    /// Deletes the broker's pod and waits for its successor.
    pub(crate) fn replace_broker_pod(&self) -> Result<BrokerPod> {
        let before = self.broker_pod()?;
        self.namespace.kubectl(&["delete", "pod", &before.name, "--timeout=60s"])?;
        eventually(LIMIT, "another broker pod is ready", || {
            let now = self.broker_pod()?;
            ensure!(now.uid != before.uid, "the pod is still the old one");
            Ok(Some(now))
        })
    }

    fn report(&self) {
        let commands: [&[&str]; 6] = [
            &["get", "kafkaclusters,kafkatopics,statefulsets,pods,persistentvolumeclaims", "--output=wide"],
            &[
                "get",
                "kafkaclusters,kafkatopics",
                "--output=jsonpath={range .items[*]}{.kind} {.status}{\"\\n\"}{end}",
            ],
            &["get", "services,endpointslices"],
            &["describe", "pods", BROKERS],
            &["logs", BROKERS, "--tail=40", "--prefix", "--ignore-errors"],
            &["get", "events", "--sort-by=.lastTimestamp"],
        ];
        for arguments in commands {
            let output = self.namespace.kubectl(arguments).unwrap_or_else(|error| format!("{error:#}"));
            eprintln!("--- kubectl {}\n{output}", arguments.join(" "));
        }
        let log = ["logs", "--selector=app.kubernetes.io/component=operator", "--tail=60", "--ignore-errors"];
        let output = operator::namespace().kubectl(&log).unwrap_or_else(|error| format!("{error:#}"));
        eprintln!("--- the operator's log\n{output}");
    }

    /// Runs the test's steps, and prints the state of the namespace if they fail.
    pub(crate) fn check(&self, steps: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        let outcome = steps(self);
        if outcome.is_err() {
            self.report();
        }
        outcome
    }
}

impl Drop for Fixture {
    /// Deletes the namespace without waiting. A topic's finalizer may need the operator, which the next test installs again.
    fn drop(&mut self) {
        if thread::panicking() {
            self.report();
        }
        let deleted = run(
            "kubectl",
            &["delete", "namespace", &self.namespace.name, "--ignore-not-found", "--wait=false"],
        );
        if let Err(error) = deleted {
            eprintln!("{error:#}");
        }
    }
}

/// Waits until the namespaces of earlier tests are deleted, which needs a running operator.
pub(crate) fn wait_for_earlier_tests(own: Option<&Namespace>) -> Result<()> {
    eventually(LIMIT, "the namespaces of earlier tests are gone", || {
        let namespaces =
            run("kubectl", &["get", "namespaces", "--output=jsonpath={.items[*].metadata.name}"])?;
        let is_own = |name: &str| own.is_some_and(|own| own.name == name);
        let left: Vec<_> =
            namespaces.split_whitespace().filter(|name| name.starts_with("e2e-") && !is_own(name)).collect();
        ensure!(left.is_empty(), "still there: {left:?}");
        Ok(Some(()))
    })
}

/// Waits for the previous test. Its panic is ignored, because each test recreates everything that it needs.
pub(crate) fn lock_tests() -> MutexGuard<'static, ()> {
    ONE_AT_A_TIME.lock()
}

/// Takes the cluster lock that these tests share with the demo.
fn lock_cluster() -> Result<File> {
    let path = paths::cache().join("kubernetes/turn");
    let file = File::options()
        .create(true)
        .append(true)
        .open(&path)
        .with_context(|| format!("open {}", path.display()))?;
    file.lock().context("lock the cluster")?;
    Ok(file)
}

/// Locks the cluster and loads the test images into it, once per test run.
pub(crate) fn prepare() -> Result<()> {
    static PREPARED: OnceLock<Result<File, String>> = OnceLock::new();
    let prepare = || {
        let lock = lock_cluster()?;
        load_client_image()?;
        load_next_image()?;
        require_own_cluster()?;
        Ok(lock)
    };
    let outcome = PREPARED.get_or_init(|| prepare().map_err(|error: anyhow::Error| format!("{error:#}")));
    outcome.as_ref().map(drop).map_err(|error| anyhow!(error.clone()))
}

fn load_client_image() -> Result<()> {
    let archive = std::env::temp_dir().join(format!("milena-e2e-client-{}.tar", std::process::id()));
    let archive = archive.to_str().context("the temporary directory's path is not UTF-8")?;
    let scripts = repository().join("hack/kubernetes");
    let script = |name: &str| scripts.join(name).to_string_lossy().into_owned();
    let path_of = |command: &str| {
        run("sh", &["-c", &format!("command -v {command}")]).map(|path| path.trim().to_owned())
    };
    let kcat = format!("{}=/usr/bin/kcat", path_of("kcat")?);
    let busybox = format!("{}=/usr/bin/busybox", path_of("busybox")?);
    let entry = ["--", "/usr/bin/busybox", "sleep", "1000000"];
    run(&script("image.sh"), &[&[CLIENT_IMAGE, archive, "10001", &kcat, &busybox], &entry[..]].concat())?;
    let loaded = run(&script("load.sh"), &[archive]).map(drop);
    std::fs::remove_file(archive).context("remove the image's archive")?;
    loaded
}

/// Loads the broker image from `make images` into the cluster under the tag `NEXT_IMAGE`.
fn load_next_image() -> Result<()> {
    let images = paths::cache().join("kubernetes/images");
    let (from, to) = (images.join("milena-broker.tar"), images.join("milena-broker-next.tar"));
    std::fs::remove_file(&to).or_else(|error| match error.kind() {
        std::io::ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    })?;
    let source = format!("oci-archive:{}", from.display());
    let target = format!("oci-archive:{}:{NEXT_IMAGE}", to.display());
    run("skopeo", &["--insecure-policy", "copy", "--quiet", &source, &target])?;
    let load = repository().join("hack/kubernetes/load.sh");
    run(&load.to_string_lossy(), &[&to.to_string_lossy()]).map(drop)
}

/// Returns the number of Kubernetes nodes.
pub(crate) fn nodes() -> Result<usize> {
    Ok(run("kubectl", &["get", "nodes", "--output=name"])?.lines().count())
}

/// Fails if there are KafkaClusters that do not belong to the tests. The tests uninstall the operator, which would leave their
/// finalizers unhandled. A finished demo is deleted first, as the next demo would do.
fn require_own_cluster() -> Result<()> {
    let definition = [
        "get",
        "customresourcedefinition/kafkaclusters.kafka.milena.dev",
        "--ignore-not-found",
        "--output=name",
    ];
    if run("kubectl", &definition)?.is_empty() {
        return Ok(());
    }
    Namespace::new(DEMO).delete()?;
    let namespaces = "--output=jsonpath={.items[*].metadata.namespace}";
    let listing = run("kubectl", &["get", "kafkaclusters", "--all-namespaces", namespaces])?;
    let others: Vec<_> =
        listing.split_whitespace().filter(|namespace| !namespace.starts_with("e2e-")).collect();
    ensure!(
        others.is_empty(),
        "KafkaClusters exist in {others:?}: delete them first, because these tests uninstall the operator"
    );
    Ok(())
}
