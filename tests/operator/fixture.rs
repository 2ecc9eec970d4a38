//! Test fixture: the namespaces of one test, an operator with the chart's RBAC permissions, and helpers for common steps.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result};
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, ValidationDirective};
use kube::core::DynamicObject;
use kube::{Api, Client};
use milena_tests::{Process, TestBroker, paths};
use serde_json::{Value, json};

use crate::api::{resource, until};
use crate::control_plane::{ControlPlane, Request};

/// Seconds between two drift checks, short enough for the drift tests.
const DRIFT_INTERVAL: &str = "0.5";

/// The namespaces and API client of one test.
pub(crate) struct Fixture {
    plane: &'static ControlPlane,
    client: Client,
    /// The test's first namespace.
    pub(crate) namespace: String,
    others: Vec<String>,
}

impl Fixture {
    pub(crate) async fn new(name: &str) -> Result<Self> {
        Self::with_others(name, &[]).await
    }

    /// Creates a fixture and starts its operator, as [`Self::operator`] does.
    pub(crate) async fn with_operator(name: &str, broker: Option<&TestBroker>) -> Result<(Self, Process)> {
        let fixture = Self::new(name).await?;
        let operator = fixture.operator(broker)?;
        Ok((fixture, operator))
    }

    /// Creates a fixture with additional watched namespaces. `others` holds their name suffixes.
    pub(crate) async fn with_others(name: &str, others: &[&str]) -> Result<Self> {
        let plane = ControlPlane::shared().await;
        let namespace = format!("{name}-{}", &uuid::Uuid::new_v4().simple().to_string()[..6]);
        let others: Vec<_> = others.iter().map(|other| format!("{namespace}-{other}")).collect();
        let fixture = Self { plane, client: plane.admin().await?, namespace, others };
        for namespace in fixture.namespaces().chain([&fixture.operator_namespace()]) {
            let body = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
            fixture.namespaces_api().create(&PostParams::default(), &serde_json::from_value(body)?).await?;
        }
        fixture.grant().await?;
        Ok(fixture)
    }

    fn namespaces(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.namespace).chain(&self.others)
    }

    /// Returns the name of the additional namespace with this suffix.
    pub(crate) fn other(&self, suffix: &str) -> String {
        format!("{}-{suffix}", self.namespace)
    }

    /// Returns the Kubernetes user name of this test's operators.
    fn user(&self) -> String {
        format!("operator-{}", self.namespace)
    }

    /// Returns the operator's namespace.
    pub(crate) fn operator_namespace(&self) -> String {
        self.other("operator")
    }

    /// Removes all permissions on `resources` from this test's operators.
    pub(crate) async fn revoke(&self, resources: &[&str]) -> Result<()> {
        let mut rules = chart_rules()?;
        for rule in rules.as_array_mut().context("rules are a list")? {
            let granted = rule["resources"].as_array_mut().context("a rule names resources")?;
            granted.retain(|resource| !resources.iter().any(|revoked| resource == revoked));
        }
        rules.as_array_mut().context("a list")?.retain(|rule| rule["resources"] != json!([]));
        self.apply_global("ClusterRole", &self.user(), json!({"rules": rules})).await?;
        Ok(())
    }

    /// Lets this test's operators reserve PersistentVolumes, and look for their nodes.
    pub(crate) async fn grant_volumes(&self) -> Result<()> {
        let mut rules = chart_rules()?;
        let volumes =
            json!({"apiGroups": [""], "resources": ["persistentvolumes"], "verbs": ["get", "patch"]});
        let nodes = json!({"apiGroups": [""], "resources": ["nodes"], "verbs": ["get", "list"]});
        rules.as_array_mut().context("rules are a list")?.extend([volumes, nodes]);
        self.apply_global("ClusterRole", &self.user(), json!({"rules": rules})).await?;
        Ok(())
    }

    /// Replaces the operators' cluster-wide permissions with permissions in `namespace`. Earlier calls stay in effect.
    pub(crate) async fn grant_only_in(&self, namespace: &str) -> Result<()> {
        let role =
            json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": self.user()});
        let user = json!([{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": self.user()}]);
        self.apply_global("ClusterRoleBinding", &self.user(), json!({"roleRef": role})).await?;
        self.apply_in(namespace, "RoleBinding", "operator", json!({"roleRef": role, "subjects": user}))
            .await?;
        Ok(())
    }

    /// Returns a client with the identity of this test's operators.
    pub(crate) async fn operator_client(&self) -> Result<Client> {
        self.plane.client(&self.user(), &[]).await
    }

    /// Grants the permissions that the chart gives to an operator that watches all namespaces.
    pub(crate) async fn grant(&self) -> Result<()> {
        let user = json!([{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": self.user()}]);
        let reference = |kind: &str, name: &str| json!({"apiGroup": "rbac.authorization.k8s.io", "kind": kind, "name": name});
        let name = self.user();
        let mut rules = chart_rules()?;
        let nodes = json!({"apiGroups": [""], "resources": ["nodes"], "verbs": ["get"]});
        rules.as_array_mut().context("rules are a list")?.push(nodes);
        self.apply_global("ClusterRole", &name, json!({"rules": rules})).await?;
        let binding = json!({"roleRef": reference("ClusterRole", &name), "subjects": user});
        self.apply_global("ClusterRoleBinding", &name, binding).await?;
        self.apply_in(&self.operator_namespace(), "Role", "lease", json!({"rules": lease_rules()})).await?;
        let binding = json!({"roleRef": reference("Role", "lease"), "subjects": user});
        self.apply_in(&self.operator_namespace(), "RoleBinding", "lease", binding).await?;
        Ok(())
    }

    /// Starts an operator and waits until it holds the Lease. If `broker` is `None`, the operator cannot reach any broker.
    pub(crate) fn operator(&self, broker: Option<&TestBroker>) -> Result<Process> {
        let mut operator = self.standby("operator-0", broker)?;
        operator.line_with("leading", std::time::Duration::from_secs(60));
        Ok(operator)
    }

    /// Starts an operator that connects to every broker at `address`, and waits until it holds the Lease.
    pub(crate) fn operator_at(&self, address: &str) -> Result<Process> {
        let mut operator = self.standby_at("operator-0", Some(address))?;
        operator.line_with("leading", std::time::Duration::from_secs(60));
        Ok(operator)
    }

    /// Starts an operator that waits for the Lease under the name `identity`.
    pub(crate) fn standby(&self, identity: &str, broker: Option<&TestBroker>) -> Result<Process> {
        self.standby_at(identity, broker.map(TestBroker::bootstrap).as_deref())
    }

    /// Starts an operator as if it were a pod of the Deployment `milena-operator`, and waits until it holds the Lease.
    pub(crate) fn deployed_operator(&self, broker: &TestBroker) -> Result<Process> {
        let mut command = self.operator_command("operator-0", Some(&broker.bootstrap()))?;
        command.env("MILENA_DEPLOYMENT", "milena-operator");
        let mut operator = Process::start(command)?;
        operator.line_with("leading", std::time::Duration::from_secs(60));
        Ok(operator)
    }

    fn standby_at(&self, identity: &str, address: Option<&str>) -> Result<Process> {
        Ok(Process::start(self.operator_command(identity, address)?)?)
    }

    pub(crate) fn operator_command(&self, identity: &str, address: Option<&str>) -> Result<Command> {
        let drift_interval =
            std::env::var("MILENA_DRIFT_INTERVAL").unwrap_or_else(|_| DRIFT_INTERVAL.to_owned());
        let mut command = Command::new(paths::binary("milena-operator"));
        command
            .args(["run", "--http-listen", "127.0.0.1:0"])
            .args(["--drift-interval", &drift_interval])
            .env("KUBECONFIG", self.plane.kubeconfig(&self.user(), &[])?)
            .env("MILENA_WATCH_NAMESPACES", self.namespaces().cloned().collect::<Vec<_>>().join(","))
            .env("MILENA_NAMESPACE", self.operator_namespace())
            .env("NO_COLOR", "1")
            .env("POD_NAME", identity);
        if let Some(address) = address {
            command.args(["--broker-address-override", address]);
        }
        Ok(command)
    }

    /// Runs another subcommand of the operator's binary and returns its output.
    pub(crate) fn command(&self, arguments: &[&str]) -> Result<std::process::Output> {
        let mut command = Command::new(paths::binary("milena-operator"));
        command
            .args(arguments)
            .env("KUBECONFIG", self.plane.kubeconfig(&self.user(), &[])?)
            .env("MILENA_WATCH_NAMESPACES", &self.namespace);
        Ok(command.output()?)
    }

    /// Returns the API server requests of this test's operators so far, except watches.
    pub(crate) fn requests(&self) -> Result<Vec<Request>> {
        self.plane.requests(&self.user())
    }

    pub(crate) fn api(&self, namespace: &str, kind: &str) -> Api<DynamicObject> {
        Api::namespaced_with(self.client.clone(), namespace, &resource(kind))
    }

    pub(crate) fn global_api(&self, kind: &str) -> Api<DynamicObject> {
        Api::all_with(self.client.clone(), &resource(kind))
    }

    /// Returns all objects of a kind in the first namespace.
    pub(crate) async fn list(&self, kind: &str) -> Result<Vec<DynamicObject>> {
        Ok(self.api(&self.namespace, kind).list(&Default::default()).await?.items)
    }

    /// Changes the status of an object with a merge patch, as its controller would.
    pub(crate) async fn merge_status(&self, kind: &str, name: &str, status: Value) -> Result<()> {
        let patch = Patch::Merge(json!({"status": status}));
        self.api(&self.namespace, kind).patch_status(name, &PatchParams::default(), &patch).await?;
        Ok(())
    }

    /// Waits until the field at the JSON pointer `path` has the expected value. A missing field is null.
    pub(crate) async fn await_field(&self, kind: &str, name: &str, path: &str, expected: Value) {
        until(&format!("{path} of {kind} {name} is {expected}"), || async {
            let object = json!(self.get(kind, name).await?);
            (*object.pointer(path).unwrap_or(&Value::Null) == expected).then_some(())
        })
        .await;
    }

    /// Waits until another object has the name of `old`, and returns that object.
    pub(crate) async fn await_replaced(&self, kind: &str, old: &DynamicObject) -> DynamicObject {
        let name = old.metadata.name.as_deref().expect("a name");
        let is_new = |it: &DynamicObject| it.metadata.uid != old.metadata.uid;
        until(&format!("{kind} {name} is replaced"), || async { self.get(kind, name).await.filter(is_new) })
            .await
    }

    /// Returns true if `old` still exists and is not being deleted.
    pub(crate) async fn is_kept(&self, kind: &str, old: &DynamicObject) -> bool {
        let now = self.get(kind, old.metadata.name.as_deref().expect("a name")).await;
        now.is_some_and(|now| {
            now.metadata.uid == old.metadata.uid && now.metadata.deletion_timestamp.is_none()
        })
    }

    /// Returns the identity of the Lease holder.
    pub(crate) async fn leader(&self) -> Option<String> {
        let lease = self.api(&self.operator_namespace(), "Lease").get_opt("milena-operator").await.ok()??;
        lease.data["spec"]["holderIdentity"].as_str().map(str::to_owned)
    }

    /// Creates or updates an object in the first namespace, like `kubectl apply`.
    pub(crate) async fn apply(
        &self,
        kind: &str,
        name: &str,
        body: Value,
    ) -> Result<DynamicObject, kube::Error> {
        self.apply_in(&self.namespace, kind, name, body).await
    }

    pub(crate) async fn apply_in(
        &self,
        namespace: &str,
        kind: &str,
        name: &str,
        body: Value,
    ) -> Result<DynamicObject, kube::Error> {
        apply(&self.api(namespace, kind), kind, name, body).await
    }

    /// Simulates the scheduler: creates `node` in `zone` and binds the pod to it.
    pub(crate) async fn bind(&self, pod: &str, node: &str, zone: &str) -> Result<()> {
        let labels = json!({"metadata": {"labels": {"topology.kubernetes.io/zone": zone}}});
        self.apply_global("Node", node, labels).await?;
        let binding = json!({
            "apiVersion": "v1",
            "kind": "Binding",
            "metadata": {"name": pod, "namespace": self.namespace},
            "target": {"apiVersion": "v1", "kind": "Node", "name": node},
        });
        let path = format!("/api/v1/namespaces/{}/pods/{pod}/binding", self.namespace);
        let request = http::Request::post(path).header("content-type", "application/json");
        self.client.request_text(request.body(serde_json::to_vec(&binding)?)?).await?;
        Ok(())
    }

    pub(crate) async fn apply_global(
        &self,
        kind: &str,
        name: &str,
        body: Value,
    ) -> Result<DynamicObject, kube::Error> {
        apply(&Api::all_with(self.client.clone(), &resource(kind)), kind, name, body).await
    }

    /// Changes an object with a merge patch, bypassing the operator.
    pub(crate) async fn merge(
        &self,
        kind: &str,
        name: &str,
        change: Value,
    ) -> Result<DynamicObject, kube::Error> {
        self.api(&self.namespace, kind).patch(name, &PatchParams::default(), &Patch::Merge(change)).await
    }

    /// Changes the spec of the cluster `demo` with a merge patch.
    pub(crate) async fn change(&self, spec: Value) -> Result<DynamicObject, kube::Error> {
        self.merge("KafkaCluster", "demo", json!({"spec": spec})).await
    }

    pub(crate) async fn get(&self, kind: &str, name: &str) -> Option<DynamicObject> {
        self.api(&self.namespace, kind).get_opt(name).await.expect("the API server responds")
    }

    /// Waits until an object exists, and returns it.
    pub(crate) async fn await_object(&self, kind: &str, name: &str) -> DynamicObject {
        until(&format!("{kind} {name}"), || self.get(kind, name)).await
    }

    /// Requests the deletion of an object, without waiting.
    pub(crate) async fn delete(&self, kind: &str, name: &str) -> Result<()> {
        self.api(&self.namespace, kind).delete(name, &DeleteParams::background()).await?;
        Ok(())
    }

    /// Deletes an object, and waits until it is gone.
    pub(crate) async fn remove(&self, kind: &str, name: &str) -> Result<()> {
        self.delete(kind, name).await?;
        self.await_gone(kind, name).await;
        Ok(())
    }

    /// Waits until an object is gone.
    pub(crate) async fn await_gone(&self, kind: &str, name: &str) {
        let gone = || async { self.get(kind, name).await.is_none().then_some(()) };
        until(&format!("{kind} {name} is gone"), gone).await;
    }

    /// Requests the deletion of the first namespace, without waiting.
    pub(crate) async fn delete_namespace(&self) -> Result<()> {
        self.namespaces_api().delete(&self.namespace, &DeleteParams::background()).await?;
        Ok(())
    }

    /// Waits until the first namespace is gone.
    pub(crate) async fn await_namespace_gone(&self) {
        let api = self.namespaces_api();
        let gone = || async { api.get_opt(&self.namespace).await.ok()?.is_none().then_some(()) };
        until("the namespace is gone", gone).await;
    }

    fn namespaces_api(&self) -> Api<DynamicObject> {
        Api::all_with(self.client.clone(), &resource("Namespace"))
    }

    /// Waits until a condition of the current generation has the given status and reason, and returns its message.
    pub(crate) async fn await_condition(
        &self,
        kind: &str,
        name: &str,
        expected: (&str, &str, &str),
    ) -> String {
        self.await_condition_in(&self.namespace, kind, name, expected).await
    }

    pub(crate) async fn await_condition_in(
        &self,
        namespace: &str,
        kind: &str,
        name: &str,
        (condition, status, reason): (&str, &str, &str),
    ) -> String {
        let api = self.api(namespace, kind);
        let last_status = std::cell::RefCell::new(Value::Null);
        let probe = || async {
            let object = api.get_opt(name).await.expect("the API server responds")?;
            *last_status.borrow_mut() = object.data["status"].clone();
            let conditions = object.data["status"]["conditions"].as_array()?.clone();
            let found = conditions.into_iter().find(|found| found["type"] == condition)?;
            let is_expected = found["status"] == status
                && found["reason"] == reason
                && found["observedGeneration"] == json!(object.metadata.generation);
            is_expected.then(|| found["message"].as_str().unwrap_or_default().to_owned())
        };
        let what = format!("{kind} {name} has {condition}={status} {reason}");
        let waiting = until(&what, probe);
        tokio::pin!(waiting);
        let mut ticks = tokio::time::interval(std::time::Duration::from_secs(20));
        ticks.tick().await;
        loop {
            tokio::select! {
                message = &mut waiting => return message,
                _ = ticks.tick() => eprintln!("still waiting: {what}; now {}", last_status.borrow()),
            }
        }
    }

    pub(crate) async fn await_ready(&self, kind: &str, name: &str) -> DynamicObject {
        self.await_condition(kind, name, ("Ready", "True", "Ready")).await;
        self.get(kind, name).await.expect("the object existed a moment ago")
    }

    /// Returns the reasons of the Events about an object.
    pub(crate) async fn events(&self, name: &str) -> Vec<String> {
        self.event_fields(name, "reason").await
    }

    /// Waits for an Event about an object with this reason.
    pub(crate) async fn await_event(&self, name: &str, reason: &str) {
        let find = || async { self.events(name).await.into_iter().find(|found| found == reason) };
        until(&format!("the Event {reason} about {name}"), find).await;
    }

    /// Returns the notes of the Events about an object.
    pub(crate) async fn notes(&self, name: &str) -> Vec<String> {
        self.event_fields(name, "note").await
    }

    async fn event_fields(&self, name: &str, field: &str) -> Vec<String> {
        let events = self.api(&self.namespace, "Event").list(&kube::api::ListParams::default()).await;
        let events = events.expect("the API server responds").items.into_iter();
        let about = events.filter(|event| event.data["regarding"]["name"] == name);
        about.filter_map(|event| event.data[field].as_str().map(str::to_owned)).collect()
    }

    /// Simulates a provisioner by marking the PVC as bound.
    pub(crate) async fn pretend_bound(&self, pvc: &str) -> Result<()> {
        self.await_object("PersistentVolumeClaim", pvc).await;
        let status = json!({"status": {"phase": "Bound", "capacity": {"storage": "1Gi"}}});
        let api = self.api(&self.namespace, "PersistentVolumeClaim");
        api.patch_status(pvc, &PatchParams::default(), &Patch::Merge(status)).await?;
        Ok(())
    }

    /// Simulates a kubelet by marking the pod as ready.
    pub(crate) async fn pretend_ready(&self, pod: &str) -> Result<()> {
        self.await_object("Pod", pod).await;
        let now = "2026-01-01T00:00:00Z";
        let conditions = ["Ready", "ContainersReady", "Initialized", "PodScheduled"]
            .map(|kind| json!({"type": kind, "status": "True", "lastTransitionTime": now}));
        let status = json!({"status": {"phase": "Running", "conditions": conditions}});
        let api = self.api(&self.namespace, "Pod");
        api.patch_status(pod, &PatchParams::default(), &Patch::Merge(status)).await?;
        Ok(())
    }
}

async fn apply(
    api: &Api<DynamicObject>,
    kind: &str,
    name: &str,
    mut body: Value,
) -> Result<DynamicObject, kube::Error> {
    body["apiVersion"] = json!(resource(kind).api_version);
    body["kind"] = json!(kind);
    body["metadata"]["name"] = json!(name);
    let mut params = PatchParams::apply("person").force();
    params.field_validation = Some(ValidationDirective::Strict);
    api.patch(name, &params, &Patch::Apply(body)).await
}

/// Returns the RBAC rules that the chart grants, read from its template.
fn chart_rules() -> Result<Value> {
    let text = fs::read_to_string(paths::repository().join("charts/milena/templates/rbac.yaml"))?;
    let from = text.split("define \"milena.rules\" -}}").nth(1).context("the chart names its rules")?;
    let rules = from.split("{{- end }}").next().context("the rules end")?;
    Ok(serde_saphyr::from_str(rules)?)
}

/// Returns the RBAC rules that the chart grants in the operator's namespace.
fn lease_rules() -> Value {
    let group = ["coordination.k8s.io"];
    json!([
        {"apiGroups": group, "resources": ["leases"], "verbs": ["create"]},
        {"apiGroups": group, "resources": ["leases"], "resourceNames": ["milena-operator"], "verbs": ["get", "update"]},
        {"apiGroups": ["events.k8s.io"], "resources": ["events"], "verbs": ["create"]},
        {"apiGroups": ["apps"], "resources": ["deployments"], "resourceNames": ["milena-operator"], "verbs": ["get"]},
    ])
}
