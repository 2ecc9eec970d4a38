//! Builds the StatefulSets: one for the brokers, and one for the dedicated controllers if there are any.
//!
//! Pods start in parallel. With an ordered start, the first pod would wait for a quorum that cannot form without the later pods.
//! Only the operator replaces pods (`OnDelete`), because the operator checks when a broker may stop. The selector and the PVC
//! templates are immutable, so they contain nothing that changes between operator versions.

use serde::Serialize;
use serde_json::{Map, Value, json};

use super::config::{FILE, listener_name, mount_path, server_properties};
use super::{BuildContext, CONTAINER, console, hash_of, security};
use crate::cluster::plan::tls_migration::ENCRYPTION_ANNOTATION;
use crate::cluster::validate::ValidatedCluster;
use crate::cluster::validate::layout::CONTROLLER_PORT_ANNOTATION;
use crate::crd::ListenerType;
use crate::names::{
    CLUSTER_ID_ANNOTATION, HTTP_PORT, INITIAL_CONTROLLERS_ANNOTATION, REPLICATION_PORT, Role, ZONE_LABEL,
    volume_name,
};

/// The UID and GID of the broker process.
const USER: i64 = 10001;
/// Time allowed for a broker's clean shutdown.
const GRACE_SECONDS: i64 = 60;
/// How long a stopping broker keeps serving requests. kube-proxy may learn of the pod's deletion later than the broker does.
/// Without this delay, a Service would send clients to a closed port in the meantime.
const LINGER_MS: u32 = 1000;
/// Mount path of the configuration.
pub(super) const CONFIG_DIR: &str = "/etc/milena";
/// Pod annotation with a hash of the configuration, so that a configuration change creates a new revision.
pub(crate) const CONFIG_ANNOTATION: &str = "kafka.milena.dev/config";
/// Pod annotation with a hash of the ServiceAccount's annotations. Providers inject an identity only when a pod is created.
const IDENTITY_ANNOTATION: &str = "kafka.milena.dev/identity";
/// Annotation of a stopped StatefulSet with its number of nodes.
pub(crate) const STOPPED_ANNOTATION: &str = "kafka.milena.dev/stopped-replicas";

/// A reference to the variable that holds the pod's ordinal, which is the node id.
const NODE_ID: &str = "$(KAFKA_NODE_ID)";

pub(super) fn stateful_set(cluster: &ValidatedCluster, role: Role, context: BuildContext<'_>) -> Value {
    let when_deleted = if cluster.delete_claims { "Delete" } else { "Retain" };
    let mut set = json!({"spec": {
        "replicas": cluster.replicas(role),
        "serviceName": cluster.key.headless_service(role),
        "podManagementPolicy": "Parallel",
        "updateStrategy": {"type": "OnDelete"},
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": when_deleted, "whenScaled": "Retain"},
        "selector": {"matchLabels": cluster.key.selector(role)},
        "template": pod_template(cluster, role, context.cluster_id),
    }});
    let storage = cluster.storage_of(role);
    if storage.ephemeral {
        let port = cluster.layout.controller_port.to_string();
        set["metadata"] = json!({"annotations": {CONTROLLER_PORT_ANNOTATION: port}});
    } else {
        let pvcs = (0..storage.volumes).map(|volume| pvc_template(cluster, role, context, volume));
        set["spec"]["volumeClaimTemplates"] = pvcs.collect();
    }
    if cluster.is_stopped {
        set["spec"]["replicas"] = json!(0);
        set["metadata"]["annotations"][STOPPED_ANNOTATION] = json!(cluster.replicas(role).to_string());
    }
    if role.first_id() > 0 {
        set["spec"]["ordinals"] = json!({"start": role.first_id()});
    }
    set
}

/// Builds the pod template of a role. Any change to it restarts the pods.
pub(crate) fn pod_template(cluster: &ValidatedCluster, role: Role, cluster_id: &str) -> Value {
    let config_hash = hash_of(&server_properties(cluster, role));
    json!({"metadata": pod_metadata(cluster, role, &config_hash), "spec": pod(cluster, role, cluster_id)})
}

/// Merges the spec's labels and annotations with the operator's. The operator's values take precedence.
fn pod_metadata(cluster: &ValidatedCluster, role: Role, config_hash: &str) -> Value {
    let mut labels = cluster.template.labels.clone();
    labels.extend(cluster.key.labels(role));
    let mut annotations = cluster.template.annotations.clone();
    annotations.insert(CONFIG_ANNOTATION.to_owned(), config_hash.to_owned());
    if cluster.encryption.has_certificates() {
        annotations.insert(ENCRYPTION_ANNOTATION.to_owned(), cluster.encryption.name().to_owned());
    }
    if let Some(storage) = &cluster.object_storage {
        let identity = json!(storage.service_account_annotations).to_string();
        annotations.insert(IDENTITY_ANNOTATION.to_owned(), hash_of(&identity));
    }
    json!({"labels": labels, "annotations": annotations})
}

fn pod(cluster: &ValidatedCluster, role: Role, cluster_id: &str) -> Value {
    let template = &cluster.template;
    let mut pod = json!({
        "serviceAccountName": cluster.key.brokers(),
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": template.termination_grace_period_seconds.unwrap_or(GRACE_SECONDS),
        "securityContext": security_context(cluster),
        "containers": [container(cluster, role, cluster_id)],
        "volumes": concat(volumes(cluster, role), &template.volumes),
    });
    set(&mut pod, "priorityClassName", json!(template.priority_class_name));
    set(&mut pod, "imagePullSecrets", json!(cluster.image_pull_secrets));
    set(&mut pod, "affinity", affinity(cluster, role));
    set(&mut pod, "nodeSelector", json!(template.node_selector));
    set(&mut pod, "tolerations", json!(template.tolerations));
    set(&mut pod, "topologySpreadConstraints", spread(cluster, role));
    pod
}

/// Returns true if the role has a single pod.
fn is_alone(cluster: &ValidatedCluster, role: Role) -> bool {
    let count = if role == Role::Broker { cluster.sized_for } else { cluster.replicas(role) };
    count < 2
}

/// Returns the affinity of the spec. By default, pods prefer to run on separate Kubernetes nodes.
fn affinity(cluster: &ValidatedCluster, role: Role) -> Value {
    if cluster.template.affinity.is_some() || is_alone(cluster, role) {
        return json!(cluster.template.affinity);
    }
    let term = json!({
        "topologyKey": "kubernetes.io/hostname",
        "labelSelector": {"matchLabels": cluster.key.selector(role)},
    });
    json!({"podAntiAffinity": {
        "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "podAffinityTerm": term}],
    }})
}

/// Returns the topology spread constraints of the spec. By default, pods are spread evenly across zones where possible.
fn spread(cluster: &ValidatedCluster, role: Role) -> Value {
    let constraints = &cluster.template.topology_spread_constraints;
    if !constraints.is_empty() || is_alone(cluster, role) {
        return json!(constraints);
    }
    json!([{
        "maxSkew": 1,
        "topologyKey": ZONE_LABEL,
        "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": {"matchLabels": cluster.key.selector(role)},
    }])
}

fn container(cluster: &ValidatedCluster, role: Role, cluster_id: &str) -> Value {
    let mut container = json!({
        "name": CONTAINER,
        "image": cluster.image,
        "imagePullPolicy": "IfNotPresent",
        "command": ["/usr/bin/milena-broker"],
        "args": [format!("{CONFIG_DIR}/{FILE}")],
        "env": environment(cluster, role, cluster_id),
        "ports": ports(cluster, role),
        "livenessProbe": probe("/livez", 10, 6),
        "readinessProbe": probe("/readyz", 1, 1),
        "securityContext": {
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": {"drop": ["ALL"]},
        },
        "volumeMounts": concat(mounts(cluster, role), &cluster.template.volume_mounts),
    });
    set(&mut container, "resources", resources(cluster, role));
    if let Some(name) = cluster.object_storage.as_ref().and_then(|it| it.credentials_secret.as_ref()) {
        container["envFrom"] = json!([{"secretRef": {"name": name}}]);
    }
    container
}

fn mounts(cluster: &ValidatedCluster, role: Role) -> Vec<Value> {
    let data = |volume| json!({"name": volume_name(volume), "mountPath": mount_path(volume)});
    let mut mounts: Vec<_> = (0..cluster.storage_of(role).volumes).map(data).collect();
    mounts.push(json!({"name": "config", "mountPath": CONFIG_DIR, "readOnly": true}));
    mounts.extend(security::volumes(cluster, role).into_iter().map(|(_, mount)| mount));
    mounts
}

/// Returns the volumes that do not come from PVC templates.
fn volumes(cluster: &ValidatedCluster, role: Role) -> Vec<Value> {
    let storage = cluster.storage_of(role);
    let mut volumes = vec![json!({"name": "config", "configMap": {"name": cluster.key.pods(role)}})];
    let empty = |volume| json!({"name": volume_name(volume), "emptyDir": {"sizeLimit": storage.size}});
    volumes.extend((0..storage.volumes).filter(|_| storage.ephemeral).map(empty));
    volumes.extend(security::volumes(cluster, role).into_iter().map(|(volume, _)| volume));
    volumes
}

/// Returns the resources of the spec, or default requests. Without a memory request, a node under memory pressure would evict the
/// brokers first.
fn resources(cluster: &ValidatedCluster, role: Role) -> Value {
    let controller_resources = || cluster.controllers.as_ref().and_then(|it| it.resources.as_ref());
    let (desired, processor, memory) = match role {
        Role::Broker => (cluster.resources.as_ref(), "100m", "512Mi"),
        Role::Controller => (controller_resources(), "50m", "128Mi"),
    };
    match desired {
        None if !cluster.layout.is_first => json!({"requests": {"cpu": processor, "memory": memory}}),
        desired => json!(desired),
    }
}

/// Returns the environment variables, which hold the per-pod settings. Kubernetes substitutes the ordinal into the addresses.
fn environment(cluster: &ValidatedCluster, role: Role, cluster_id: &str) -> Value {
    let label = |name: &str| json!({"fieldRef": {"apiVersion": "v1", "fieldPath": format!("metadata.labels['{name}']")}});
    let value = |name: &str, value: String| json!({"name": name, "value": value});
    let mut variables = vec![
        json!({"name": "KAFKA_NODE_ID", "valueFrom": label("apps.kubernetes.io/pod-index")}),
        json!({"name": "POD_IP", "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": "status.podIP"}}}),
        value("KAFKA_ADVERTISED_LISTENERS", advertised(cluster, role).join(",")),
        value("CLUSTER_ID", cluster_id.to_owned()),
    ];
    if role == Role::Broker {
        variables.push(json!({"name": "KAFKA_BROKER_RACK", "valueFrom": label(ZONE_LABEL)}));
        variables.push(value("MILENA_LINGER_MS", LINGER_MS.to_string()));
        variables.extend(console::variables(cluster));
    }
    if role == Role::Broker && cluster.listeners.iter().any(|it| it.kind == ListenerType::NodePort) {
        let host = json!({"fieldRef": {"apiVersion": "v1", "fieldPath": "status.hostIP"}});
        variables.insert(2, json!({"name": "HOST_IP", "valueFrom": host}));
    }
    if role == Role::Broker && (!cluster.layout.is_first || cluster.encryption.connects_with_tls()) {
        variables.push(value("MILENA_BROKERS", format!("localhost:{REPLICATION_PORT}")));
    }
    if role == Role::Broker && cluster.encryption.connects_with_tls() {
        variables.push(value("MILENA_CLIENT_CONFIG", format!("{CONFIG_DIR}/{}", security::CLIENT)));
    }
    variables.push(value("MILENA_HTTP_LISTEN", format!("0.0.0.0:{HTTP_PORT}")));
    variables.push(value("MILENA_LOG_FORMAT", "json".to_owned()));
    if let Some(audit_log) = &cluster.audit_log {
        variables.push(value("MILENA_AUDIT_LOG", "stdout".to_owned()));
        // Kubernetes expands `$(NAME)` in a value, unless the `$` is doubled.
        let users: Vec<_> =
            audit_log.excluded_users.iter().map(|user| format!("User:{}", user.replace('$', "$$"))).collect();
        variables.extend((!users.is_empty()).then(|| value("MILENA_AUDIT_EXCLUDE", users.join(";"))));
    }
    concat(variables, &cluster.template.env)
}

/// Appends the spec's items to the operator's. The API server rejects duplicate names.
fn concat<T: Serialize>(mut ours: Vec<Value>, theirs: &[T]) -> Value {
    ours.extend(theirs.iter().map(|item| json!(item)));
    Value::Array(ours)
}

/// Returns the advertised listeners. Clients connect to the broker's Service, and other brokers connect to its pod IP. The pod IP
/// avoids DNS, which would return the old address for a while after a restart. Also, "connection refused" from the pod IP tells
/// the controller that the broker process has exited.
fn advertised(cluster: &ValidatedCluster, role: Role) -> Vec<String> {
    let mut advertised = Vec::new();
    if role == Role::Broker {
        advertised.push(format!("REPLICATION://[$(POD_IP)]:{REPLICATION_PORT}"));
        let service = cluster.key.service_host(&cluster.key.broker(NODE_ID));
        for listener in &cluster.listeners {
            // A NodePort listener advertises the node's IP. The address file supplies the port.
            let is_at_node = listener.kind == ListenerType::NodePort;
            let host = if is_at_node { "[$(HOST_IP)]" } else { service.as_str() };
            advertised.push(format!("{}://{host}:{}", listener_name(&listener.name), listener.port));
        }
    }
    if cluster.is_controller(role) {
        let host = cluster.controller_host(role, NODE_ID);
        advertised.push(format!("CONTROLLER://{host}:{}", cluster.layout.controller_port));
    }
    advertised
}

fn ports(cluster: &ValidatedCluster, role: Role) -> Vec<Value> {
    let mut ports = vec![("http", HTTP_PORT)];
    if role == Role::Broker {
        ports.push(("replication", REPLICATION_PORT));
    }
    if cluster.is_controller(role) {
        ports.push(("controller", cluster.layout.controller_port.into()));
    }
    if role == Role::Broker {
        ports.extend(cluster.listeners.iter().map(|listener| (listener.name.as_str(), listener.port)));
    }
    let port = |(name, number)| json!({"name": name, "containerPort": number, "protocol": "TCP"});
    ports.into_iter().map(port).collect()
}

fn probe(path: &str, period_seconds: i32, failures_max: i32) -> Value {
    json!({
        "httpGet": {"path": path, "port": "http"},
        "periodSeconds": period_seconds,
        "timeoutSeconds": 5,
        "failureThreshold": failures_max,
    })
}

fn security_context(cluster: &ValidatedCluster) -> Value {
    match &cluster.template.security_context {
        Some(context) => json!(context),
        None => json!({
            "runAsNonRoot": true,
            "runAsUser": USER,
            "runAsGroup": USER,
            "fsGroup": USER,
            "fsGroupChangePolicy": "OnRootMismatch",
            "seccompProfile": {"type": "RuntimeDefault"},
        }),
    }
}

/// Builds a PVC template. Its annotations record the cluster id and the initial quorum size. A recreated cluster reads both
/// values when it adopts the PVC.
fn pvc_template(cluster: &ValidatedCluster, role: Role, context: BuildContext<'_>, volume: i32) -> Value {
    let template = &context.templates[&role];
    let mut spec = json!({
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": template.size}},
    });
    set(&mut spec, "storageClassName", json!(template.class));
    let mut annotations =
        json!({CLUSTER_ID_ANNOTATION: template.cluster_id.as_deref().unwrap_or(context.cluster_id)});
    if template.initial_controllers > 1 {
        annotations[INITIAL_CONTROLLERS_ANNOTATION] = json!(template.initial_controllers.to_string());
    }
    let is_first = cluster.layout.is_first;
    if !is_first {
        annotations[CONTROLLER_PORT_ANNOTATION] = json!(cluster.layout.controller_port.to_string());
    }
    let labels = if is_first { cluster.key.labels(role) } else { cluster.key.pvc_labels(role) };
    json!({
        "metadata": {
            "name": volume_name(volume),
            "labels": labels,
            "annotations": annotations,
        },
        "spec": spec,
    })
}

/// Sets a field unless `value` is empty. The API server does not store empty fields, so a manifest with an empty field would
/// always differ from the stored object.
pub(crate) fn set(object: &mut Value, field: &str, value: Value) {
    let is_empty = match &value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields == &Map::new(),
        _ => false,
    };
    if !is_empty {
        object[field] = value;
    }
}
