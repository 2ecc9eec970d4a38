//! A simulated kubelet. It runs the broker of each pod as a local process with a separate loopback address, using the
//! configuration and certificates that the operator generated.
//!
//! There is no DNS, so the names of Services and pods are replaced by these addresses.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use kube::ResourceExt;
use kube::api::{ListParams, Patch, PatchParams};
use kube::core::DynamicObject;
use milena_tests::{Process, frame, paths};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use crate::fixture::Fixture;

/// Interval between two syncs of the pods.
const PAUSE: Duration = Duration::from_millis(100);
const HTTP_PORT: u16 = 9644;
/// Mount paths in a pod, which are mapped to local directories.
const CERTIFICATES: &str = "/etc/milena-certificates";
const CONFIG: &str = "/etc/milena";
const VOLUME: &str = "/var/lib/milena";

/// The simulated kubelet, which runs until it is dropped.
pub(crate) struct Kubelet {
    network: Network,
    node: Arc<Mutex<Node>>,
    task: JoinHandle<()>,
}

/// The loopback addresses of the pods of one test.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Network([u8; 2]);

impl Network {
    pub(crate) fn new() -> Self {
        let [a, b, ..] = uuid::Uuid::new_v4().into_bytes();
        Self([a.max(1), b])
    }

    /// Returns the address of the Kafka node `id`.
    pub(crate) fn address(self, id: usize) -> String {
        let [a, b] = self.0;
        format!("127.{a}.{b}.{}", 10 + if id < 1000 { id } else { id - 900 })
    }
}

struct Pod {
    uid: String,
    process: Process,
    is_ready: bool,
    is_stopping: bool,
}

struct Node {
    pods: kube::Api<DynamicObject>,
    secrets: kube::Api<DynamicObject>,
    config_maps: kube::Api<DynamicObject>,
    pvcs: kube::Api<DynamicObject>,
    budgets: kube::Api<DynamicObject>,
    namespace: String,
    network: Network,
    dir: TempDir,
    running: BTreeMap<String, Pod>,
}

impl Kubelet {
    pub(crate) fn start(fixture: &Fixture, network: Network) -> Result<Self> {
        let api = |kind| fixture.api(&fixture.namespace, kind);
        let node = Node {
            pods: api("Pod"),
            secrets: api("Secret"),
            config_maps: api("ConfigMap"),
            pvcs: api("PersistentVolumeClaim"),
            budgets: api("PodDisruptionBudget"),
            namespace: fixture.namespace.clone(),
            network,
            dir: TempDir::with_prefix("milena-pods-")?,
            running: BTreeMap::new(),
        };
        let node = Arc::new(Mutex::new(node));
        let shared = node.clone();
        let task = tokio::spawn(async move {
            loop {
                if let Err(error) = shared.lock().await.sync_pods().await {
                    eprintln!("kubelet: {error:#}");
                }
                // This sleep only sets the sync interval; it does not wait for a condition.
                tokio::time::sleep(PAUSE).await;
            }
        });
        Ok(Self { network, node, task })
    }

    /// Makes the quorum Services resolve in the pods that start from now on. The operator names these Services when it adds a
    /// voter. Each pod then needs its own mount namespace.
    pub(crate) async fn resolve_quorum_services(&self) -> Result<()> {
        let node = self.node.lock().await;
        let nodes = (0..10).flat_map(|id| [("broker", id), ("controller", 1000 + id)]);
        let line = |(role, id)| {
            format!("{} demo-{role}-{id}-quorum.{}.svc\n", self.network.address(id), node.namespace)
        };
        Ok(fs::write(node.dir.path().join("hosts"), String::from_iter(nodes.map(line)))?)
    }

    /// Binds the next PVC of a deleted pod to the pod's previous volume.
    pub(crate) async fn retain_volume(&self, pod: &str) -> Result<()> {
        Ok(fs::remove_file(self.node.lock().await.dir.path().join(pod).join("pvc"))?)
    }

    /// Creates the directory that is the volume of a pod, and returns it.
    pub(crate) async fn volume(&self, pod: &str) -> Result<PathBuf> {
        let path = self.node.lock().await.dir.path().join(pod).join("volume");
        fs::create_dir_all(&path)?;
        Ok(path)
    }

    /// Freezes a broker and this kubelet, until the result is called.
    pub(crate) async fn freeze<'a>(&'a self, pod: &'a str) -> impl FnOnce() + 'a {
        let node = self.node.lock().await;
        node.running[pod].process.signal("STOP");
        move || node.running[pod].process.signal("CONT")
    }

    /// Kills all brokers, and starts no new ones.
    pub(crate) async fn kill(self) {
        let mut node = self.node.lock().await;
        self.task.abort();
        node.running.values_mut().for_each(|pod| pod.process.kill());
    }

    /// Returns the lines that the running pods have printed.
    pub(crate) async fn output(&self) -> Vec<String> {
        self.node.lock().await.running.values().flat_map(|pod| pod.process.lines()).collect()
    }

    /// Returns the address of a broker's listener.
    pub(crate) fn broker(&self, id: usize, port: u16) -> String {
        format!("{}:{port}", self.network.address(id))
    }
}

impl Drop for Kubelet {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Node {
    async fn sync_pods(&mut self) -> Result<()> {
        let pods = self.pods.list(&ListParams::default().labels("apps.kubernetes.io/pod-index")).await?.items;
        for (name, pod) in &mut self.running {
            let exists = pods.iter().any(|it| it.name_any() == *name && it.uid().as_ref() == Some(&pod.uid));
            if !exists && !pod.is_stopping {
                pod.process.signal("TERM");
                pod.is_stopping = true;
            }
        }
        self.running.retain(|_, pod| pod.process.ended().is_none());
        for pod in &pods {
            let name = pod.name_any();
            let dir = self.dir.path().join(&name);
            self.mount(pod, &dir).await?;
            let address = self.network.address(id_of(pod)?);
            let Some(running) = self.running.get_mut(&name) else {
                self.attach_volume(&name, &dir).await?;
                self.forget_eviction(&name).await?;
                let variables = self.secret_variables(pod).await?;
                let process = self.launch(pod, &dir, variables)?;
                let uid = pod.uid().context("a pod has a UID")?;
                self.running.insert(name, Pod { uid, process, is_ready: false, is_stopping: false });
                continue;
            };
            // The process of the previous pod still has the address.
            if running.is_stopping {
                continue;
            }
            let is_ready = is_ready(&address);
            if is_ready != running.is_ready {
                report(&self.pods, &name, &address, is_ready).await?;
                running.is_ready = is_ready;
            }
        }
        Ok(())
    }

    /// An unscheduled pod is replaced so quickly that the disruption controller can miss it. That controller would then count the
    /// new pod as evicted for two minutes.
    async fn forget_eviction(&self, pod: &str) -> Result<()> {
        let patch = Patch::Merge(json!({"status": {"disruptedPods": {pod: null}}}));
        for budget in self.budgets.list(&ListParams::default()).await? {
            if budget.data["status"]["disruptedPods"][pod].is_string() {
                self.budgets.patch_status(&budget.name_any(), &PatchParams::default(), &patch).await?;
            }
        }
        Ok(())
    }

    /// Empties the pod's data directory if the pod has a new PVC.
    async fn attach_volume(&self, pod: &str, dir: &Path) -> Result<()> {
        let uid = self.pvcs.get(&format!("data-{pod}")).await?.uid().context("a PVC has a UID")?;
        if fs::read_to_string(dir.join("pvc")).is_ok_and(|before| before != uid)
            && dir.join("volume").exists()
        {
            fs::remove_dir_all(dir.join("volume"))?;
        }
        Ok(fs::write(dir.join("pvc"), uid)?)
    }

    /// Writes the current contents of the pod's Secret and ConfigMap volumes to files.
    async fn mount(&self, pod: &DynamicObject, dir: &Path) -> Result<()> {
        for volume in pod.data["spec"]["volumes"].as_array().into_iter().flatten() {
            let name = volume["name"].as_str().unwrap_or_default();
            let (api, source) = match volume["secret"]["secretName"].as_str() {
                Some(secret) => (&self.secrets, secret),
                None => match volume["configMap"]["name"].as_str() {
                    Some(map) => (&self.config_maps, map),
                    None => continue,
                },
            };
            let path = dir.join(if name == "config" { "config" } else { name });
            fs::create_dir_all(&path)?;
            let data = api.get_opt(source).await?.with_context(|| format!("{source} is not there"))?.data;
            for (file, contents) in data["data"].as_object().into_iter().flatten() {
                let text = contents.as_str().unwrap_or_default();
                let contents = match volume["secret"].is_null() {
                    true => self.localize(text, dir).into_bytes(),
                    false => serde_json::from_value::<k8s_openapi::ByteString>(contents.clone())?.0,
                };
                if fs::read(path.join(file)).ok().as_ref() != Some(&contents) {
                    fs::write(path.join("next"), contents)?;
                    fs::rename(path.join("next"), path.join(file))?;
                }
            }
        }
        Ok(())
    }

    /// Replaces the mount paths and DNS names in `text` with local paths and loopback addresses.
    fn localize(&self, text: &str, dir: &Path) -> String {
        let path = |name: &str| dir.join(name).display().to_string();
        let mut text = text
            .replace(CERTIFICATES, &path("certificates"))
            .replace(CONFIG, &path("config"))
            .replace(VOLUME, &path("volume"));
        for id in (0..10).chain(1000..1010) {
            let role = if id < 1000 { "broker" } else { "controller" };
            for host in [
                format!("demo-{role}-{id}-quorum"),
                format!("demo-{role}-{id}.demo-{role}s"),
                format!("demo-{role}-{id}"),
            ] {
                text = text.replace(&format!("{host}.{}.svc", self.namespace), &self.network.address(id));
            }
        }
        text
    }

    /// Returns the variables from the Secret in the container's `envFrom`.
    async fn secret_variables(&self, pod: &DynamicObject) -> Result<BTreeMap<String, String>> {
        let name = pod.data["spec"]["containers"][0]["envFrom"][0]["secretRef"]["name"].as_str();
        let Some(name) = name else { return Ok(BTreeMap::new()) };
        let secret = self.secrets.get(name).await?;
        let entries = secret.data["data"].as_object().into_iter().flatten();
        entries.map(|(key, _)| Ok((key.clone(), text(&secret, key)?))).collect()
    }

    fn launch(
        &self,
        pod: &DynamicObject,
        dir: &Path,
        mut variables: BTreeMap<String, String>,
    ) -> Result<Process> {
        let address = self.network.address(id_of(pod)?);
        let file: PathBuf = dir.join("config/server.properties");
        let listeners = fs::read_to_string(&file)?;
        let listeners =
            listeners.lines().find_map(|line| line.strip_prefix("listeners=")).context("listeners")?;
        let listeners = listeners.replace("://:", &format!("://{address}:"));
        let (broker, hosts) = (paths::binary("milena-broker"), self.dir.path().join("hosts"));
        let mut command = Command::new(&broker);
        if hosts.exists() {
            command = Command::new("unshare");
            command
                .args(["--mount", "sh", "-c", r#"mount --bind "$0" /etc/hosts && exec "$@""#])
                .args([hosts, broker]);
        }
        command.arg(&file).args(["--override", &format!("listeners={listeners}")]);
        for variable in pod.data["spec"]["containers"][0]["env"].as_array().into_iter().flatten() {
            let name = variable["name"].as_str().unwrap_or_default().to_owned();
            let field = variable["valueFrom"]["fieldRef"]["fieldPath"].as_str();
            let value = match (name.as_str(), field) {
                ("MILENA_HTTP_LISTEN", _) => format!("{address}:{HTTP_PORT}"),
                (_, Some("status.podIP" | "status.hostIP")) => address.clone(),
                (_, Some(field)) => {
                    let label = field.trim_start_matches("metadata.labels['").trim_end_matches("']");
                    pod.labels().get(label).cloned().unwrap_or_default()
                }
                _ => variable["value"].as_str().unwrap_or_default().to_owned(),
            };
            let value = variables
                .iter()
                .fold(value, |value, (name, known)| value.replace(&format!("$({name})"), known));
            variables.insert(name, value);
        }
        for (name, value) in variables {
            command.env(name, self.localize(&value, dir));
        }
        Ok(Process::start(command)?)
    }
}

async fn report(pods: &kube::Api<DynamicObject>, pod: &str, address: &str, is_ready: bool) -> Result<()> {
    let (now, ready) = ("2026-01-01T00:00:00Z", if is_ready { "True" } else { "False" });
    let conditions = ["Ready", "ContainersReady"]
        .map(|kind| json!({"type": kind, "status": ready, "lastTransitionTime": now}));
    let container = json!({
        "name": "broker", "image": "", "imageID": "", "restartCount": 0, "ready": is_ready,
        "state": {"running": {"startedAt": now}},
    });
    let status = json!({"status": {
        "phase": "Running",
        "podIP": address,
        "podIPs": [{"ip": address}],
        "conditions": conditions,
        "containerStatuses": [container],
    }});
    pods.patch_status(pod, &PatchParams::default(), &Patch::Merge(status)).await?;
    Ok(())
}

fn id_of(pod: &DynamicObject) -> Result<usize> {
    let index = pod.labels().get("apps.kubernetes.io/pod-index").context("a pod has its index")?;
    Ok(index.parse()?)
}

fn is_ready(address: &str) -> bool {
    let request = || -> Result<String> {
        let mut stream = frame::connect(&format!("{address}:{HTTP_PORT}"))?;
        write!(stream, "GET /readyz HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    };
    request().is_ok_and(|response| response.starts_with("HTTP/1.1 200"))
}

/// Returns one key of a Secret as text.
pub(crate) fn text(secret: &DynamicObject, file: &str) -> Result<String> {
    let contents: Value = secret.data["data"][file].clone();
    let bytes =
        serde_json::from_value::<k8s_openapi::ByteString>(contents).with_context(|| file.to_owned())?;
    Ok(String::from_utf8(bytes.0)?)
}
