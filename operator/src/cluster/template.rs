//! Builds the pod template and the configuration of a spec. Any change to them restarts the pods.

pub(crate) mod config;
pub(crate) mod security;

use serde::Serialize;
use serde_json::{Value, json};

use self::config::{FILE, listener_name, mount_path, server_properties};
use super::objects::{CONFIG_ANNOTATION, CONTAINER, hash_of, set};
use super::validate::Spec;
use super::validate::encryption::ENCRYPTION_ANNOTATION;
use crate::crd::ListenerType;
use crate::names::{CONSOLE_PORT, HTTP_PORT, REPLICATION_PORT, Role, ZONE_LABEL, domain, volume_name};

/// The UID and GID of the broker process.
const USER: i64 = 10001;
/// Time allowed for a broker's clean shutdown.
const GRACE_SECONDS: i64 = 60;
/// How long a stopping broker keeps serving requests. kube-proxy may learn of the pod's deletion later than the broker does.
/// Without this delay, a Service would send clients to a closed port in the meantime.
const LINGER_MS: u32 = 1000;
/// Mount path of the configuration.
pub(crate) const CONFIG_DIR: &str = "/etc/milena";
/// Pod annotation with a hash of the ServiceAccount's annotations. Providers inject an identity only when a pod is created.
const IDENTITY_ANNOTATION: &str = "kafka.milena.dev/identity";

/// A reference to the variable that holds the pod's ordinal, which is the node id.
const NODE_ID: &str = "$(KAFKA_NODE_ID)";

/// Builds the pod template of a role. Any change to it restarts the pods.
pub(crate) fn pod_template(cluster: &Spec, role: Role, cluster_id: &str) -> Value {
    let config_hash = hash_of(&server_properties(cluster, role));
    json!({"metadata": pod_metadata(cluster, role, &config_hash), "spec": pod(cluster, role, cluster_id)})
}

/// Merges the spec's labels and annotations with the operator's. The operator's values take precedence.
fn pod_metadata(cluster: &Spec, role: Role, config_hash: &str) -> Value {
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

fn pod(cluster: &Spec, role: Role, cluster_id: &str) -> Value {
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
fn is_alone(cluster: &Spec, role: Role) -> bool {
    let count = if role == Role::Broker { cluster.sized_for } else { cluster.replicas(role) };
    count < 2
}

/// Returns the affinity of the spec. By default, pods prefer to run on separate Kubernetes nodes.
fn affinity(cluster: &Spec, role: Role) -> Value {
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
fn spread(cluster: &Spec, role: Role) -> Value {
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

fn container(cluster: &Spec, role: Role, cluster_id: &str) -> Value {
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

fn mounts(cluster: &Spec, role: Role) -> Vec<Value> {
    let data = |volume| json!({"name": volume_name(volume), "mountPath": mount_path(volume)});
    let mut mounts: Vec<_> = (0..cluster.storage_of(role).volumes).map(data).collect();
    mounts.push(json!({"name": "config", "mountPath": CONFIG_DIR, "readOnly": true}));
    mounts.extend(security::volumes(cluster, role).into_iter().map(|(_, mount)| mount));
    mounts
}

/// Returns the volumes that do not come from PVC templates.
fn volumes(cluster: &Spec, role: Role) -> Vec<Value> {
    let storage = cluster.storage_of(role);
    let mut volumes = vec![json!({"name": "config", "configMap": {"name": cluster.key.pods(role)}})];
    let empty = |volume| json!({"name": volume_name(volume), "emptyDir": {"sizeLimit": storage.size}});
    volumes.extend((0..storage.volumes).filter(|_| storage.ephemeral).map(empty));
    volumes.extend(security::volumes(cluster, role).into_iter().map(|(volume, _)| volume));
    volumes
}

/// Returns the resources of the spec, or default requests. Without a memory request, a node under memory pressure would evict the
/// brokers first.
fn resources(cluster: &Spec, role: Role) -> Value {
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
fn environment(cluster: &Spec, role: Role, cluster_id: &str) -> Value {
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
        variables.extend(console_variables(cluster));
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
fn advertised(cluster: &Spec, role: Role) -> Vec<String> {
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

fn ports(cluster: &Spec, role: Role) -> Vec<Value> {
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

fn security_context(cluster: &Spec) -> Value {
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

fn console_variables(cluster: &Spec) -> Vec<Value> {
    let Some(console) = &cluster.console else { return Vec::new() };
    let (service, namespace) = (cluster.key.console(), &cluster.key.namespace);
    let long = cluster.key.service_host(&service);
    let mut hosts = vec![format!("{service}.{namespace}"), format!("{long}.{}", domain()), long, service];
    hosts.extend(console.hosts.iter().chain(console.route.iter().map(|route| &route.host)).cloned());
    let mut variables = vec![
        json!({"name": "MILENA_CONSOLE_LISTEN", "value": format!("0.0.0.0:{CONSOLE_PORT}")}),
        json!({"name": "MILENA_CONSOLE_LISTENER", "value": console.listener}),
        json!({"name": "MILENA_CONSOLE_HOSTS", "value": hosts.join(",")}),
        json!({"name": "MILENA_CONSOLE_WRITES", "value": console.anonymous_writes.to_string()}),
    ];
    let name = "MILENA_CONSOLE_SCHEMA_REGISTRY";
    variables.extend(match &console.schema_registry_from {
        // A missing Secret must not keep a broker from starting.
        Some(it) => Some(json!({"name": name, "valueFrom": {"secretKeyRef": {"name": it.name, "key": it.key, "optional": true}}})),
        None => console.schema_registry.as_ref().map(|url| json!({"name": name, "value": url})),
    });
    variables
}
