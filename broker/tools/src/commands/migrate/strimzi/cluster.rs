//! Converts a Kafka resource and its node pools to a KafkaCluster.

use serde_json::{Value, json};

use super::config::{self, ALLOW_EVERYONE};
use super::document::{Document, Field};
use super::entities::{NOT_IN_EFFECT, is_in_effect};
use super::nodes::Nodes;
use super::{Converter, copy, mirror, set, untracked};

const NAME_BYTES_MAX: usize = 40;
/// The prefixes of the annotations that give a Service another address.
const ADDRESS_ANNOTATIONS: [&str; 6] = [
    "cloud.google.com/neg",
    "consul.hashicorp.com/service-",
    "external-dns.alpha.kubernetes.io/",
    "io.cilium/global-service",
    "service.cilium.io/global",
    "tailscale.com/",
];

impl<'a> Converter<'a> {
    pub(super) fn cluster(&mut self, source: &'a Document) {
        let (name, kafka) = (self.cluster_name(source.name()), source.at("spec.kafka"));
        let is_own = |it: &&Document| it.cluster() == Some(source.name()) && it.may_be_in(source.namespace());
        let nodes = Nodes::new(source, self.of_kind("KafkaNodePool").filter(is_own));
        let brokers = nodes.brokers().len();
        if brokers == 0 {
            return source.leave_out(true, "it has no brokers; add its KafkaNodePools to the input");
        }
        if !is_in_effect(source) {
            source.at("spec").report(true, NOT_IN_EFFECT);
        }
        self.of_kind("KafkaNodePool").filter(is_own).chain([source]).for_each(report_rejected_storage);
        report_incomplete_export(source);
        let mut spec = nodes.spec(&name);
        let mut config = config::for_brokers(&kafka.get("config"), brokers);
        let authorization = kafka.get("authorization");
        if authorization.exists() {
            spec["authorization"] = json!({"type": "simple"});
            copy(&mut spec["authorization"], &authorization, &["superUsers"]);
            mirror::adjust_authorization(&kafka, &name, &mut spec["authorization"]);
            if !authorization.get("type").accept("simple") {
                authorization.block("changed to ACLs, which deny all requests until KafkaUsers allow them");
                config.remove(ALLOW_EVERYONE);
            }
        }
        let listeners = kafka.get("listeners").items();
        set(
            &mut spec,
            "listeners",
            Vec::from_iter(listeners.iter().filter_map(|it| self.listener(it, &nodes, &mut config))),
        );
        if let Some(problem) = problem(source, &name, &nodes, &spec) {
            source.at("spec").report_unused();
            return source.leave_out(true, problem);
        }
        // OpenShift rejects a pod that names its user.
        if listeners.iter().any(|it| it.get("type").is("route"))
            && spec["podTemplate"]["securityContext"].is_null()
        {
            spec["podTemplate"]["securityContext"] = json!({"runAsNonRoot": true});
        }
        source.at("metadata.name").report(false, &format!("the KafkaCluster is called {name}"));
        set(&mut spec, "config", config);
        // The console would be a second way to read records.
        spec["console"] = json!({"enabled": false});
        if !self.arguments.mirror {
            spec["bootstrapAliases"] = json!([format!("{}-kafka-bootstrap", source.name())]);
        }
        copy(&mut spec, &source.at("spec"), &["maintenanceTimeWindows"]);
        for (field, operator) in [
            ("allowedNamespaces", "topicOperator"),
            ("allowedAdoptionNamespaces", "topicOperator"),
            ("allowedUserNamespaces", "userOperator"),
        ] {
            let watched = source.at("spec.entityOperator").get(operator).get("watchedNamespace").text();
            set(&mut spec, field, watched.filter(|it| Some(*it) != source.namespace()).as_slice());
        }
        self.add_ca(source, &mut spec);
        report_plugins(&kafka);
        report_templates(&kafka);
        if self.arguments.mirror {
            mirror::adjust_cluster(&kafka, &mut spec);
        }
        self.push_resource("KafkaCluster", &name, source, spec);
        if self.arguments.mirror {
            self.mirror(source);
        }
    }

    /// Makes the cluster sign with a copy of Strimzi's cluster CA, which the clients trust.
    fn add_ca(&mut self, source: &'a Document, spec: &mut Value) {
        let listeners = source.at("spec.kafka.listeners").items();
        let has_client_certificates = listeners.iter().any(|it| it.at("authentication.type").is("tls"));
        let is_own =
            |ca: &str| source.at("spec").get(ca).get("generateCertificateAuthority").flag() == Some(false);
        if is_own("clientsCa") {
            source
                .at("spec.clientsCa")
                .discard(has_client_certificates, "dropped: the cluster CA signs the users' certificates");
        }
        source
            .at("spec.kafka.template.clusterCaCert")
            .note("dropped: a copy of the Secret keeps its metadata");
        let (is_own, ca) = (is_own("clusterCa"), source.at("spec.clusterCa"));
        if !listeners
            .iter()
            .any(|it| it.get("tls").value == true && !it.at("configuration.brokerCertChainAndKey").exists())
        {
            return;
        }
        if is_own {
            let message = "your CA is not used, because brokers would accept all its certificates from clients; if it signs only \
                           for this cluster, remove generateCertificateAuthority";
            return ca.report(true, message);
        }
        let [public, private] = ["cluster-ca-cert", "cluster-ca"].map(|it| format!("{}-{it}", source.name()));
        let Some((certificate, key)) =
            self.secret(&public, "ca.crt", source).zip(self.secret(&private, "ca.key", source))
        else {
            let new = self.cluster_name(source.name());
            let message = format!(
                "the CA is new, because the input lacks the Secret {private} or {public}; clients must trust ca.crt in {new}-ca-cert"
            );
            if !self.arguments.mirror {
                spec["clusterCa"] = json!({"trustStoreSecretName": public});
            }
            return self.report_missing_secret(&ca, &message);
        };
        let name = format!("{}-strimzi-ca", self.cluster_name(source.name()));
        ca.require(
            false,
            &format!(
                "copied to the Secret {name}; Milena does not renew it, so replace it before it expires"
            ),
        );
        let data = certificate.at("data").value;
        self.push_secret(
            &name,
            source,
            json!({"ca.crt": data["ca.crt"], "ca.key": key.at("data").value["ca.key"]}),
        );
        spec["clusterCa"] = json!({"secretName": name});
        if !self.arguments.mirror {
            let secret = self.push_secret(&public, source, data.clone());
            for field in ["labels", "annotations"] {
                set(&mut secret["metadata"], field, untracked(&certificate.at("metadata").get(field)));
            }
        }
    }
}

/// Describes why the KafkaCluster must not be applied.
fn problem(source: &Document, name: &str, nodes: &Nodes<'_>, spec: &Value) -> Option<&'static str> {
    let is_taken = |role| {
        nodes.pools.iter().any(|it| format!("{}-{}", source.name(), it.name) == format!("{name}-{role}"))
    };
    if spec["listeners"].is_null() {
        Some("no listener remains, and the default one would have no authentication")
    } else if name.len() > NAME_BYTES_MAX {
        Some("the name of a KafkaCluster has at most 40 characters; use a shorter --suffix")
    } else if ["broker", "controller"].into_iter().any(is_taken) || name == format!("{}-kafka", source.name())
    {
        Some("it would use the names of Strimzi's pods, PVCs or Services; use another --suffix")
    } else {
        None
    }
}

fn report_plugins(kafka: &Field<'_>) {
    kafka.at("rack.type").accept("topology-label");
    if !kafka.at("rack.topologyKey").accept("topology.kubernetes.io/zone") {
        kafka.get("rack").block("dropped: the rack of a broker is its topology.kubernetes.io/zone");
    }
    kafka.get("tieredStorage").block("dropped: set spec.objectStorage, with a new bucket or prefix");
    kafka.get("quotas").block("dropped: set default quotas with kafka-configs");
}

/// Reports the templates of Services, Ingresses and Routes that no listener has converted.
fn report_templates(kafka: &Field<'_>) {
    let has_cluster_ip = kafka.get("listeners").items().iter().any(|it| it.get("type").is("cluster-ip"));
    for (name, template) in kafka.get("template").entries() {
        let is_external = name.starts_with("perPod") || name.starts_with("externalBootstrap");
        if is_external && !(has_cluster_ip && name.ends_with("Service")) {
            template.note("dropped: no listener uses it");
        } else if name.ends_with("Service") && template.is_unused() {
            for (key, annotation) in template.at("metadata.annotations").entries() {
                if ADDRESS_ANNOTATIONS.iter().any(|prefix| key.starts_with(prefix)) {
                    annotation.report(true, "dropped: clients may use the address that it publishes; move it to a Service of your own");
                }
            }
            template.note("dropped: a ClusterIP Service of Milena has no template");
        }
    }
}

fn report_rejected_storage(owner: &Document) {
    // The warning about a single node without a PVC has the same reason.
    let is_rejection = |it: &Field<'_>| {
        it.get("reason").is("KafkaStorage")
            && !config::text(it.get("message").value).contains("ephemeral storage will lose")
    };
    if owner.at("status.conditions").items().iter().any(is_rejection) {
        owner
            .at("spec")
            .report(true, "Strimzi has rejected a change of the storage; restore the values in use");
    }
}

/// Before 1.0, Strimzi applies fields that its API version v1 lacks, such as `spec.kafka.resources`.
fn report_incomplete_export(source: &Document) {
    let strimzi = config::text(source.at("status.operatorLastSuccessfulVersion").value);
    if strimzi.starts_with("0.") && source.at("apiVersion").is("kafka.strimzi.io/v1") {
        let message =
            format!("v1 omits fields that Strimzi {strimzi} applies; export all resources as v1beta2");
        source.at("apiVersion").report(true, &message);
    }
}
