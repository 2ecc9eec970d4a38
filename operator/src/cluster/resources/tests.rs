//! Tests for the contents of the generated objects.

use super::*;
use crate::cluster::objects::{Kind, hash_of};
use crate::cluster::observe::ObservedCluster;
use crate::cluster::plan::nodes::RunningSpec;
use crate::cluster::plan::restart::Budget;
use crate::cluster::validate::layout::Layout;
use crate::cluster::validate::{Spec, validate};
use crate::cluster::volumes::templates;
use crate::crd::KafkaCluster;

mod object_storage;
mod security;
mod surface;

fn cluster(spec: &str) -> RunningSpec {
    cluster_of(spec, Layout::for_new_cluster(&[]))
}

fn cluster_of(spec: &str, layout: Layout) -> RunningSpec {
    let brokers = if spec.contains("brokers:") { "" } else { "brokers: 1," };
    let spec = serde_saphyr::from_str(&format!("{{{brokers} storage: {{size: 1Gi}}, {spec}}}")).unwrap();
    let mut cluster = KafkaCluster::new("demo", spec);
    cluster.metadata.namespace = Some("ns".to_owned());
    Spec::clone(&validate(&cluster, "uid", "image:1", layout).unwrap()).into()
}

fn cluster_with(storage: &str) -> RunningSpec {
    let spec = serde_saphyr::from_str(&format!("{{brokers: 1, storage: {storage}}}")).unwrap();
    Spec::clone(
        &validate(&KafkaCluster::new("demo", spec), "", "image:1", Layout::for_new_cluster(&[])).unwrap(),
    )
    .into()
}

fn built(spec: &str) -> Vec<Manifest> {
    build_alone(&cluster(spec))
}

fn build_alone(cluster: &RunningSpec) -> Vec<Manifest> {
    let observed = ObservedCluster::default();
    let context = BuildContext {
        racks: "",
        stopped_nodes: None,
        cluster_id: "cluster-id",
        first_voters: &observed.first_voters(cluster, None),
        templates: &templates::choose(cluster, &observed),
        addresses: &Addresses::new(cluster, &observed),
        budget: Budget { brokers: 1, controllers: 1 },
        console_broker: 0,
        routing: &Routing::default(),
        records: &BTreeMap::new(),
        operator_namespace: "milena-system",
        pull_secrets: Vec::new(),
    };
    build(cluster, &context)
}

/// Returns the PVC templates of an existing broker StatefulSet.
fn templates(size: &str) -> BTreeMap<Role, PvcTemplate> {
    let template =
        PvcTemplate { cluster_id: None, size: size.to_owned(), class: None, initial_controllers: 1 };
    [(Role::Broker, template)].into()
}

fn find(manifests: &[Manifest], kind: Kind, name: &str) -> Value {
    let found = manifests.iter().find(|manifest| manifest.kind == kind && manifest.name == name);
    found.unwrap_or_else(|| panic!("{kind:?} {name}")).body.clone()
}

fn properties(manifests: &[Manifest]) -> String {
    properties_of(manifests, "demo-broker")
}

fn properties_of(manifests: &[Manifest], map: &str) -> String {
    let map = find(manifests, Kind::ConfigMap, map);
    map["data"]["server.properties"].as_str().unwrap().to_owned()
}

/// Returns the voters with which an empty volume is formatted.
fn first_voters(manifests: &[Manifest], map: &str) -> Option<String> {
    let properties = properties_of(manifests, map);
    properties.lines().find_map(|line| line.strip_prefix("initial.controllers=")).map(str::to_owned)
}

/// Returns an environment variable of the pods of a StatefulSet.
fn variable(manifests: &[Manifest], set: &str, name: &str) -> Option<Value> {
    let set = find(manifests, Kind::StatefulSet, set);
    let variables = set["spec"]["template"]["spec"]["containers"][0]["env"].as_array().unwrap().clone();
    variables.into_iter().find(|variable| variable["name"] == name)
}

#[test]
fn objects_have_an_owner_and_dependencies_come_before_the_pods() {
    let manifests = built("");
    let names: Vec<_> = manifests.iter().map(|manifest| (manifest.kind, manifest.name.as_str())).collect();
    assert_eq!(
        names,
        [
            (Kind::ServiceAccount, "demo-broker"),
            (Kind::Service, "demo-brokers"),
            (Kind::ConfigMap, "demo-broker"),
            (Kind::Service, "demo-bootstrap"),
            (Kind::Service, "demo-broker-0"),
            (Kind::Service, "demo-broker-0-quorum"),
            (Kind::NetworkPolicy, "demo-broker"),
            (Kind::PodDisruptionBudget, "demo-broker"),
            (Kind::StatefulSet, "demo-broker"),
            (Kind::Service, "demo-console"),
        ]
    );
    for manifest in &manifests {
        assert_eq!(manifest.body["metadata"]["ownerReferences"][0]["uid"], "uid", "{}", manifest.name);
        assert_eq!(manifest.body["metadata"]["namespace"], "ns");
    }
}

#[test]
fn the_configuration_names_the_cluster_and_the_spec_cannot_touch_that() {
    assert_eq!(
        properties(&built("config: {log.retention.hours: 1, default.replication.factor: 1}")),
        "# Written by the Milena operator from the KafkaCluster resource.\n\
         controller.listener.names=CONTROLLER\n\
         default.replication.factor=1\n\
         inter.broker.listener.name=REPLICATION\n\
         listener.name.controller.ssl.client.auth=required\n\
         listener.name.controller.ssl.endpoint.identification.algorithm=\n\
         listener.name.replication.ssl.client.auth=required\n\
         listener.name.replication.ssl.endpoint.identification.algorithm=\n\
         listener.security.protocol.map=REPLICATION:SSL,CONTROLLER:SSL,PLAIN:PLAINTEXT\n\
         listeners=REPLICATION://:9091,CONTROLLER://:9090,PLAIN://:9092\n\
         log.dirs=/var/lib/milena/data\n\
         log.retention.hours=1\n\
         offsets.topic.replication.factor=1\n\
         process.roles=broker,controller\n\
         replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector\n\
         share.coordinator.state.topic.min.isr=1\n\
         share.coordinator.state.topic.replication.factor=1\n\
         ssl.allow.dn.changes=true\n\
         ssl.allow.san.changes=true\n\
         ssl.keystore.location=/etc/milena-certificates\n\
         ssl.keystore.type=PEM\n\
         ssl.truststore.location=/etc/milena-certificates\n\
         ssl.truststore.type=PEM\n\
         transaction.state.log.min.isr=1\n\
         transaction.state.log.replication.factor=1\n\
         controller.quorum.bootstrap.servers=demo-broker-0-quorum.ns.svc:9090\n\
         initial.controllers=0@demo-broker-0-quorum.ns.svc:9090\n\
         allow.other.cluster.id=true\n\
         broker.rack.file=/etc/milena/racks\n\
         bootstrap.services=demo-bootstrap.ns.svc:9092\n"
    );
}

#[test]
fn immutable_fields_are_correct() {
    let set = find(&built(""), Kind::StatefulSet, "demo-broker");
    let spec = &set["spec"];
    assert_eq!(spec["podManagementPolicy"], "Parallel");
    assert_eq!(spec["updateStrategy"]["type"], "OnDelete");
    let selector = json!({"kafka.milena.dev/cluster": "demo", "app.kubernetes.io/component": "broker"});
    assert_eq!(spec["selector"]["matchLabels"], selector);
    let pvc = &spec["volumeClaimTemplates"][0];
    let annotations =
        json!({"kafka.milena.dev/cluster-id": "cluster-id", "kafka.milena.dev/controller-port": "9090"});
    assert_eq!(pvc["metadata"]["annotations"], annotations);
    assert_eq!(pvc["metadata"]["labels"]["app.kubernetes.io/instance"], Value::Null);
    let pod = &spec["template"]["spec"];
    assert_eq!(pod["enableServiceLinks"], false);
    let environment = &pod["containers"][0]["env"];
    assert_eq!(
        environment[0]["valueFrom"]["fieldRef"]["fieldPath"],
        "metadata.labels['apps.kubernetes.io/pod-index']"
    );
    assert_eq!(
        environment[2]["value"],
        "REPLICATION://[$(POD_IP)]:9091,PLAIN://demo-broker-$(KAFKA_NODE_ID).ns.svc:9092,CONTROLLER://demo-broker-$(KAFKA_NODE_ID)-quorum.ns.svc:9090"
    );
}

/// A changed pod template restarts every broker when the operator is upgraded, so it needs a changelog entry.
#[test]
fn single_broker_with_the_first_layout_is_unchanged() {
    let built = build_alone(&cluster_of("", Layout::FIRST));
    let set = find(&built, Kind::StatefulSet, "demo-broker");
    assert_eq!(hash_of(&set["spec"].to_string()), "36d548a95aaac146");
    assert_eq!(first_voters(&built, "demo-broker").unwrap(), "0@demo-broker-0.demo-brokers.ns.svc:9093");
}

#[test]
fn three_brokers_are_configured_as_one_quorum() {
    let built = built("brokers: 3");
    let voters = [0, 1, 2].map(|id| format!("demo-broker-{id}-quorum.ns.svc:9090"));
    let properties = properties(&built);
    for line in [
        &format!("controller.quorum.bootstrap.servers={}", voters.join(",")),
        "default.replication.factor=3",
        "offsets.topic.replication.factor=3",
        "transaction.state.log.min.isr=2",
        "min.insync.replicas=2",
        "process.roles=broker,controller",
    ] {
        assert!(properties.lines().any(|it| it == line), "{line} is missing: {properties}");
    }
    let expected: Vec<_> = voters.iter().enumerate().map(|(id, voter)| format!("{id}@{voter}")).collect();
    assert_eq!(first_voters(&built, "demo-broker").unwrap(), expected.join(","));
    let rack = variable(&built, "demo-broker", "KAFKA_BROKER_RACK").unwrap();
    assert_eq!(rack["valueFrom"]["fieldRef"]["fieldPath"], "metadata.labels['topology.kubernetes.io/zone']");
    let advertised = variable(&built, "demo-broker", "KAFKA_ADVERTISED_LISTENERS").unwrap();
    let peers = "CONTROLLER://demo-broker-$(KAFKA_NODE_ID)-quorum.ns.svc:9090";
    assert!(advertised["value"].as_str().unwrap().ends_with(peers), "{advertised}");
    let set = find(&built, Kind::StatefulSet, "demo-broker");
    assert_eq!(set["spec"]["replicas"], 3);
    let pod = &set["spec"]["template"]["spec"];
    assert_eq!(pod["topologySpreadConstraints"][0]["whenUnsatisfiable"], "ScheduleAnyway");
    assert!(pod["affinity"]["podAntiAffinity"].is_object());
    let pvc = &set["spec"]["volumeClaimTemplates"][0]["metadata"]["annotations"];
    assert_eq!(pvc["kafka.milena.dev/initial-controllers"], "3");
    for id in 0..3 {
        find(&built, Kind::Service, &format!("demo-broker-{id}"));
    }
}

#[test]
fn the_first_three_of_many_brokers_form_the_quorum_and_more_change_no_pod() {
    let template =
        |spec: &str| find(&built(spec), Kind::StatefulSet, "demo-broker")["spec"]["template"].clone();
    assert_eq!(template("brokers: 3"), template("brokers: 5"));
    let two = built("brokers: 2");
    let servers = "controller.quorum.bootstrap.servers=demo-broker-0-quorum.ns.svc:9090\n";
    assert!(properties(&two).contains(servers));
    assert_eq!(first_voters(&two, "demo-broker").unwrap(), "0@demo-broker-0-quorum.ns.svc:9090");
}

#[test]
fn initial_voters_are_cleared_without_restarting_pods() {
    let grown = cluster("brokers: 3");
    let context = BuildContext {
        racks: "",
        stopped_nodes: None,
        cluster_id: "cluster-id",
        first_voters: &[0],
        templates: &templates("1Gi"),
        addresses: &Addresses::default(),
        budget: Budget { brokers: 0, controllers: 0 },
        console_broker: 0,
        routing: &Routing::default(),
        records: &BTreeMap::new(),
        operator_namespace: "milena-system",
        pull_secrets: Vec::new(),
    };
    let built = build(&grown, &context);
    assert_eq!(first_voters(&built, "demo-broker").unwrap(), "0@demo-broker-0-quorum.ns.svc:9090");
    let set = find(&built, Kind::StatefulSet, "demo-broker");
    let formed = build(&grown, &BuildContext { first_voters: &[], ..context.clone() });
    assert_eq!(first_voters(&formed, "demo-broker").unwrap(), "");
    assert_eq!(find(&formed, Kind::StatefulSet, "demo-broker"), set);
    let named = |built: &[Manifest]| config::first_voters(&find(built, Kind::ConfigMap, "demo-broker"));
    assert_eq!((named(&built), named(&formed)), (Some(vec![0]), Some(vec![])));
    let annotations = &set["spec"]["volumeClaimTemplates"][0]["metadata"]["annotations"];
    let initial = &annotations["kafka.milena.dev/initial-controllers"];
    assert_eq!(initial, &Value::Null, "a PVC template is immutable");
    assert_eq!(find(&built, Kind::PodDisruptionBudget, "demo-broker")["spec"]["maxUnavailable"], "0%");
}

#[test]
fn budget_is_the_same_for_valid_and_rejected_specs() {
    let key = ClusterKey::new("ns", "demo");
    let alone = disruption_budget(&key, "uid", Role::Broker, Budget { brokers: 1, controllers: 1 });
    assert!(built("brokers: 3").contains(&alone), "{alone:?}");
}

#[test]
fn dedicated_controllers_run_in_separate_pods() {
    let built = built("brokers: 3, controllers: {storage: {size: 2Gi, storageClassName: fast}}");
    let set = find(&built, Kind::StatefulSet, "demo-controller");
    let spec = &set["spec"];
    assert_eq!((&spec["replicas"], &spec["ordinals"]["start"]), (&json!(3), &json!(1000)));
    assert_eq!(spec["serviceName"], "demo-controllers");
    assert_eq!(spec["volumeClaimTemplates"][0]["spec"]["storageClassName"], "fast");
    assert_eq!(spec["selector"]["matchLabels"]["app.kubernetes.io/component"], "controller");
    let quorum = [1000, 1001, 1002].map(|id| format!("{id}@demo-controller-{id}-quorum.ns.svc:9090"));
    for set in ["demo-broker", "demo-controller"] {
        assert_eq!(first_voters(&built, set).unwrap(), quorum.join(","));
    }
    let controller = properties_of(&built, "demo-controller");
    for line in ["process.roles=controller", "listeners=CONTROLLER://:9090"] {
        assert!(controller.lines().any(|it| it == line), "{line} is missing: {controller}");
    }
    let broker = properties(&built);
    for line in ["process.roles=broker", "listeners=REPLICATION://:9091,PLAIN://:9092"] {
        assert!(broker.lines().any(|it| it == line), "{line} is missing: {broker}");
    }
    find(&built, Kind::Service, "demo-controllers");
    find(&built, Kind::PodDisruptionBudget, "demo-controller");
    let policy = find(&built, Kind::NetworkPolicy, "demo-controller");
    assert_eq!(policy["spec"]["ingress"][1]["from"].as_array().unwrap().len(), 2);
}

#[test]
fn a_changed_key_is_a_new_revision_of_the_pods_and_nothing_else_is() {
    let annotation = |spec: &str| {
        let set = find(&built(spec), Kind::StatefulSet, "demo-broker");
        set["spec"]["template"]["metadata"]["annotations"].clone()
    };
    assert_ne!(annotation("config: {num.partitions: 1}"), annotation("config: {num.partitions: 2}"));
    assert_eq!(annotation(""), annotation("deleteClaims: true, allowedNamespaces: [a]"));
}

#[test]
fn internal_listeners_are_open_only_to_peers_and_the_operator() {
    let policy = find(&built("listeners: [{name: a, port: 9092}]"), Kind::NetworkPolicy, "demo-broker");
    let ingress = policy["spec"]["ingress"].as_array().unwrap();
    let ports = |ingress_rule: &Value| {
        ingress_rule["ports"]
            .as_array()
            .unwrap()
            .iter()
            .map(|port| port["port"].as_i64().unwrap())
            .collect::<Vec<_>>()
    };
    assert_eq!(ports(&ingress[0]), [9644]);
    assert!(ingress[0].get("from").is_none());
    assert_eq!(ports(&ingress[1]), [9091, 9090]);
    assert_eq!(ports(&ingress[2]), [9091]);
    assert_eq!(
        ingress[2]["from"][0]["namespaceSelector"]["matchLabels"]["kubernetes.io/metadata.name"],
        "milena-system"
    );
}

#[test]
fn the_spec_adds_to_the_pods_without_taking_from_them() {
    let template =
        "podTemplate: {labels: {app.kubernetes.io/component: mine, team: a}, nodeSelector: {disk: fast}}";
    let set = find(&built(template), Kind::StatefulSet, "demo-broker");
    let pod = &set["spec"]["template"];
    assert_eq!(pod["metadata"]["labels"]["team"], "a");
    assert_eq!(pod["metadata"]["labels"]["app.kubernetes.io/component"], "broker");
    assert_eq!(pod["spec"]["nodeSelector"], json!({"disk": "fast"}));
    assert!(pod["spec"].get("affinity").is_none(), "an empty field is not applied");
}

#[test]
fn a_hash_is_the_same_in_every_version_of_the_operator() {
    assert_eq!(hash_of(""), "cbf29ce484222325");
    assert_eq!(hash_of("milena"), hash_of("milena"));
    assert_ne!(hash_of("milena"), hash_of("malina"));
}

#[test]
fn a_network_policy_can_be_opened() {
    let ingress = |spec: &str| {
        let policy = find(&built(spec), Kind::NetworkPolicy, "demo-broker");
        policy["spec"]["ingress"].clone()
    };
    assert_eq!(ingress("networkPolicy: {enabled: false}"), json!([{}]));
    let open = &ingress("networkPolicy: {ports: [15008]}")[0]["ports"];
    assert!(open.as_array().unwrap().contains(&json!({"port": 15008, "protocol": "TCP"})), "{open}");
}

#[test]
fn pods_have_default_resource_requests() {
    let requests = |set: &str, spec: &str| {
        let set =
            find(&built(&format!("controllers: {{storage: {{size: 1Gi}}{spec}")), Kind::StatefulSet, set);
        set["spec"]["template"]["spec"]["containers"][0]["resources"]["requests"].clone()
    };
    assert_eq!(requests("demo-broker", "}"), json!({"cpu": "100m", "memory": "512Mi"}));
    assert_eq!(requests("demo-controller", "}"), json!({"cpu": "50m", "memory": "128Mi"}));
    let own = "resources: {requests: {memory: 2Gi}}";
    assert_eq!(requests("demo-broker", &format!("}}, {own}")), json!({"memory": "2Gi"}));
    assert_eq!(requests("demo-controller", &format!(", {own}}}")), json!({"memory": "2Gi"}));
}

#[test]
fn pods_take_what_the_spec_adds() {
    let spec = "podTemplate: {priorityClassName: high, terminationGracePeriodSeconds: 90, \
        env: [{name: TZ, value: UTC}], volumes: [{name: x, emptyDir: {}}], volumeMounts: [{name: x, mountPath: /x}]}";
    let set = find(&built(spec), Kind::StatefulSet, "demo-broker");
    let pod = &set["spec"]["template"]["spec"];
    assert_eq!(
        (&pod["priorityClassName"], &pod["terminationGracePeriodSeconds"]),
        (&json!("high"), &json!(90))
    );
    let has = |list: &Value, item: Value| list.as_array().unwrap().contains(&item);
    assert!(has(&pod["volumes"], json!({"name": "x", "emptyDir": {}})));
    let container = &pod["containers"][0];
    assert!(has(&container["volumeMounts"], json!({"name": "x", "mountPath": "/x"})));
    assert!(has(&container["env"], json!({"name": "TZ", "value": "UTC"})));
}

#[test]
fn pvc_template_keeps_its_size() {
    let cluster = cluster("");
    let context = BuildContext {
        racks: "",
        stopped_nodes: None,
        cluster_id: "cluster-id",
        first_voters: &[0],
        templates: &templates("512Mi"),
        addresses: &Addresses::default(),
        budget: Budget { brokers: 1, controllers: 1 },
        console_broker: 0,
        routing: &Routing::default(),
        records: &BTreeMap::new(),
        operator_namespace: "milena-system",
        pull_secrets: Vec::new(),
    };
    let set = find(&build(&cluster, &context), Kind::StatefulSet, "demo-broker");
    let pvc = &set["spec"]["volumeClaimTemplates"][0];
    assert_eq!(pvc["spec"]["resources"]["requests"]["storage"], "512Mi");
}

#[test]
fn external_clients_reach_each_broker_by_its_host_name() {
    let spec = "brokers: 2, listeners: [{name: plain, port: 9092}, {name: outer, port: 9094, type: LoadBalancer, \
        service: {host: 'b-{id}.example.org', annotations: {dns: '{host}'}, sourceRanges: [10.0.0.0/8]}}]";
    let built = built(spec);
    let service = find(&built, Kind::Service, "demo-broker-1-outer");
    assert_eq!(service["metadata"]["annotations"]["dns"], "b-1.example.org");
    assert_eq!(service["spec"]["type"], "LoadBalancer");
    assert_eq!(service["spec"]["loadBalancerSourceRanges"], json!(["10.0.0.0/8"]));
    assert!(properties(&built).contains("advertised.listeners.file=/etc/milena/addresses\n"));
    let cluster = cluster(spec);
    let addresses = Addresses::new(&cluster, &ObservedCluster::default());
    let servers: Vec<_> =
        bootstrap_servers(&cluster, &addresses).into_iter().map(|it| it.bootstrap_servers).collect();
    assert_eq!(servers, ["demo-bootstrap.ns.svc:9092", ""], "the external Services do not exist yet");
}

#[test]
fn node_port_listener_advertises_the_host_ip() {
    let built = built("listeners: [{name: outer, port: 9094, type: NodePort}]");
    let advertised = variable(&built, "demo-broker", "KAFKA_ADVERTISED_LISTENERS").unwrap();
    let advertised = advertised["value"].as_str().unwrap();
    assert!(advertised.contains(",OUTER://[$(HOST_IP)]:9094,"), "{advertised}");
    assert!(variable(&built, "demo-broker", "HOST_IP").is_some());
}

#[test]
fn topic_name_pattern_is_in_the_broker_config() {
    let built = built("topicNames: {pattern: '[a-z]+', description: letters}");
    assert!(properties(&built).contains("topic.names=[a-z]+\ntopic.names.words=letters\n"));
}

#[test]
fn partitions_spread_over_several_volumes() {
    let built = build_alone(&cluster_with("{size: 1Gi, volumes: 2}"));
    assert!(properties(&built).contains("log.dirs=/var/lib/milena/data,/var/lib/milena-1/data\n"));
    let set = find(&built, Kind::StatefulSet, "demo-broker");
    assert_eq!(set["spec"]["volumeClaimTemplates"][1]["metadata"]["name"], "data-1");
    let mounts = &set["spec"]["template"]["spec"]["containers"][0]["volumeMounts"];
    assert_eq!(mounts[1], json!({"name": "data-1", "mountPath": "/var/lib/milena-1"}));
}

#[test]
fn ephemeral_volumes_live_as_long_as_their_pod() {
    let built = build_alone(&cluster_with("{size: 1Gi, ephemeral: true}"));
    let set = find(&built, Kind::StatefulSet, "demo-broker");
    assert_eq!(set["spec"]["volumeClaimTemplates"], Value::Null);
    let volumes = &set["spec"]["template"]["spec"]["volumes"];
    assert_eq!(volumes[1], json!({"name": "data", "emptyDir": {"sizeLimit": "1Gi"}}));
    assert_eq!(set["metadata"]["annotations"]["kafka.milena.dev/controller-port"], "9090");
}
