//! Tests where Services lead while listeners change, and the settings of external and OAuth listeners.

use anyhow::Result;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use kube::core::DynamicObject;
use milena_client::{Admin, Options, Security};
use milena_tests::IdentityProvider;
use milena_tests::identity::{AUDIENCE, CLIENT, ISSUER, SECRET};
use serde_json::{Value, json};

use crate::api::until;
use crate::cluster::with;
use crate::fixture::Fixture;
use crate::kubelet::{Kubelet, Network};
use crate::replicated::pretend_all_ready;

pub(crate) fn selects(service: &DynamicObject, pod: &DynamicObject) -> bool {
    let mut selector = service.data["spec"]["selector"].as_object().into_iter().flatten();
    selector.all(|(label, value)| pod.labels().get(label).map(String::as_str) == value.as_str())
}

/// Returns the pods and ports that a Service leads to, as `BROKER:PORT`.
async fn targets(fixture: &Fixture, service: &str) -> Result<Vec<String>> {
    let service = fixture.await_object("Service", service).await;
    let ports = service.data["spec"]["ports"].as_array().expect("ports");
    let pods = fixture.list("Pod").await?.into_iter().filter(|pod| selects(&service, pod));
    let ids = pods.map(|pod| pod.name_any().replace("demo-broker-", ""));
    Ok(ids.flat_map(|id| ports.iter().map(move |port| format!("{id}:{}", port["targetPort"]))).collect())
}

async fn await_targets(fixture: &Fixture, service: &str, expected: &[&str]) {
    let matches = || async { (targets(fixture, service).await.ok()? == expected).then_some(()) };
    until(&format!("{service} leads to {expected:?}"), matches).await;
}

/// Changes the spec of three ready brokers. Kafka does not respond, so the roll does not proceed by itself.
async fn change(fixture: &Fixture, from: Value, to: Value) -> Result<()> {
    for (mut spec, reason) in [(from, "ClusterUnreachable"), (to, "Rolling")] {
        (spec["brokers"], spec["storage"]) = (json!(3), json!({"size": "1Gi"}));
        fixture.apply("KafkaCluster", "demo", json!({"spec": spec})).await?;
        pretend_all_ready(fixture).await?;
        fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", reason)).await;
    }
    Ok(())
}

/// Replaces an object with a copy that has no owner and no managed fields, but an administrator's annotation `internal`.
async fn restore(fixture: &Fixture, kind: &str, name: &str) -> Result<DynamicObject> {
    let mut copy = fixture.await_object(kind, name).await;
    fixture.remove(kind, name).await?;
    copy.annotations_mut().insert("internal".to_owned(), "true".to_owned());
    let metadata = &mut copy.metadata;
    (metadata.resource_version, metadata.managed_fields, metadata.owner_references) = (None, None, None);
    fixture.api(&fixture.namespace, kind).create(&Default::default(), &copy).await?;
    Ok(copy)
}

async fn restart(fixture: &Fixture, id: i32) -> Result<()> {
    let pod = fixture.await_object("Pod", &format!("demo-broker-{id}")).await;
    fixture.delete("Pod", &pod.name_any()).await?;
    fixture.pretend_ready(&fixture.await_replaced("Pod", &pod).await.name_any()).await
}

#[tokio::test]
async fn services_lead_only_to_pods_that_require_the_declared_authentication() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("order", None).await?;
    let secured = json!({"name": "plain", "port": 9092, "type": "NodePort", "authentication": {"type": "scram-sha-512"}});
    change(&fixture, json!({}), json!({"listeners": [secured]})).await?;
    for service in ["demo-broker-0-plain", "demo-broker-0", "demo-bootstrap", "demo-console"] {
        assert_eq!(targets(&fixture, service).await?, [""; 0], "{service}");
    }
    restart(&fixture, 1).await?;
    for service in ["demo-broker-1-plain", "demo-broker-1", "demo-bootstrap"] {
        await_targets(&fixture, service, &["1:9092"]).await;
    }
    assert_eq!(targets(&fixture, "demo-broker-0-plain").await?, [""; 0]);
    restart(&fixture, 0).await?;
    restart(&fixture, 2).await?;
    await_targets(&fixture, "demo-bootstrap", &["0:9092", "1:9092", "2:9092"]).await;
    fixture
        .await_field("Service", "demo-bootstrap", "/spec/selector/controller-revision-hash", Value::Null)
        .await;
    Ok(())
}

#[tokio::test]
async fn listener_is_not_exposed_before_its_pod_enforces_acls() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("exposed", None).await?;
    let listeners = json!([{"name": "plain", "port": 9092, "type": "NodePort"}]);
    change(&fixture, json!({}), json!({"listeners": listeners, "authorization": {"type": "simple"}})).await?;
    assert_eq!(targets(&fixture, "demo-broker-0-plain").await?, [""; 0]);
    assert_eq!(targets(&fixture, "demo-broker-0").await?, ["0:9092"]);
    restart(&fixture, 0).await?;
    await_targets(&fixture, "demo-broker-0-plain", &["0:9092"]).await;
    Ok(())
}

#[tokio::test]
async fn container_that_restarted_during_a_reverted_change_is_not_trusted() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("reverted", None).await?;
    let secured = json!({"listeners": [{"name": "plain", "port": 9092, "type": "NodePort", "authentication": {"type": "scram-sha-512"}}]});
    change(&fixture, secured.clone(), json!({})).await?;
    let container = json!({"name": "broker", "image": "", "imageID": "", "restartCount": 1, "ready": true});
    fixture.merge_status("Pod", "demo-broker-1", json!({"containerStatuses": [container]})).await?;
    until("the operator has seen the restart", || async {
        let config = fixture.get("ConfigMap", "demo-broker").await?;
        config
            .annotations()
            .get("kafka.milena.dev/served-listeners")?
            .contains(r#"otherConfigs":{""#)
            .then_some(())
    })
    .await;
    fixture.merge("KafkaCluster", "demo", json!({"spec": secured})).await?;
    fixture
        .await_field(
            "KafkaCluster",
            "demo",
            "/status/plan/steps",
            json!(["restart demo-broker-1: the container may have started with other listeners"]),
        )
        .await;
    assert_eq!(targets(&fixture, "demo-broker-0-plain").await?, ["0:9092"]);
    assert_eq!(targets(&fixture, "demo-broker-1-plain").await?, [""; 0]);
    assert_eq!(targets(&fixture, "demo-bootstrap").await?, ["0:9092"]);
    Ok(())
}

#[tokio::test]
async fn service_is_closed_even_if_its_other_changes_are_rejected() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("taken", None).await?;
    let open = json!({"name": "plain", "port": 9092, "type": "NodePort"});
    let mut invalid = open.clone();
    invalid["authentication"] = json!({"type": "scram-sha-512"});
    invalid["service"] = json!({"brokers": [{"broker": 0, "nodePort": 80}]});
    for (listener, expected) in [(&open, &["0:9092"][..]), (&invalid, &[]), (&open, &["0:9092"])] {
        fixture.apply("KafkaCluster", "demo", with("listeners", json!([listener]))).await?;
        await_targets(&fixture, "demo-broker-0-plain", expected).await;
    }
    Ok(())
}

#[tokio::test]
async fn access_is_not_widened_before_the_pod_enforces_acls() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("widened", None).await?;
    let listeners = |kind| json!([{"name": "plain", "port": 9092, "type": kind}]);
    let before = json!({"listeners": listeners("NodePort"), "console": {"anonymousWrites": true}});
    change(
        &fixture,
        before,
        json!({"listeners": listeners("LoadBalancer"), "authorization": {"type": "simple"}}),
    )
    .await?;
    for service in ["demo-broker-0-plain", "demo-console"] {
        assert_eq!(targets(&fixture, service).await?, [""; 0], "{service}");
    }
    Ok(())
}

#[tokio::test]
async fn listener_is_not_exposed_while_its_pod_makes_exceptions_to_acls() -> Result<()> {
    let acls = json!({"type": "simple"});
    for before in [
        json!({"authorization": acls, "config": {"allow.everyone.if.no.acl.found": true}}),
        json!({"authorization": {"type": "simple", "superUsers": ["ANONYMOUS"]}}),
    ] {
        let (fixture, _operator) = Fixture::with_operator("exceptions", None).await?;
        let listeners = json!([{"name": "plain", "port": 9092, "type": "NodePort"}]);
        change(&fixture, before, json!({"listeners": listeners, "authorization": acls})).await?;
        assert_eq!(targets(&fixture, "demo-broker-0-plain").await?, [""; 0]);
    }
    Ok(())
}

#[tokio::test]
async fn services_are_closed_for_an_edit_during_the_takeover_from_an_operator_without_records() -> Result<()>
{
    let listener =
        |kind, login| json!([{"name": "plain", "port": 9092, "type": kind, "authentication": login}]);
    for edit in [
        json!({"listeners": listener("LoadBalancer", Value::Null), "authorization": {"type": "simple"}}),
        json!({"listeners": listener("NodePort", json!({"type": "scram-sha-512"}))}),
    ] {
        let (fixture, mut operator) = Fixture::with_operator("takeover", None).await?;
        let open = json!([{"name": "plain", "port": 9092, "type": "NodePort"}]);
        change(
            &fixture,
            json!({"listeners": open}),
            json!({"listeners": open, "config": {"num.partitions": 2}}),
        )
        .await?;
        operator.kill();
        for (kind, name) in
            [("ConfigMap", "demo-broker"), ("StatefulSet", "demo-broker"), ("Service", "demo-broker-0-plain")]
        {
            fixture.merge(kind, name, json!({"metadata": {"annotations": null}})).await?;
        }
        fixture.merge("KafkaCluster", "demo", json!({"spec": edit})).await?;
        let _operator = fixture.operator(None)?;
        fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "Rolling")).await;
        assert_eq!(targets(&fixture, "demo-broker-0-plain").await?, [""; 0], "{edit}");
    }
    Ok(())
}

#[tokio::test]
async fn ports_change_after_a_restore_without_managed_fields() -> Result<()> {
    let (fixture, mut operator) = Fixture::with_operator("managers", None).await?;
    fixture.apply("KafkaCluster", "demo", crate::cluster::small()).await?;
    fixture.await_object("Pod", "demo-broker-0").await;
    operator.kill();
    for (kind, name) in [("Service", "demo-bootstrap"), ("StatefulSet", "demo-broker")] {
        restore(&fixture, kind, name).await?;
    }
    let address = fixture.await_object("Service", "demo-bootstrap").await.data["spec"]["clusterIP"].take();
    fixture
        .apply("KafkaCluster", "demo", with("listeners", json!([{"name": "plain", "port": 9095}])))
        .await?;
    let _operator = fixture.operator(None)?;
    await_targets(&fixture, "demo-bootstrap", &["0:9095"]).await;
    let service = fixture.await_object("Service", "demo-bootstrap").await;
    assert_eq!(service.data["spec"]["clusterIP"], address);
    assert!(service.annotations().contains_key("internal"));
    Ok(())
}

#[tokio::test]
async fn unapproved_correction_does_not_reopen_a_closed_listener() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("corrected", None).await?;
    fixture.apply("KafkaCluster", "demo", crate::cluster::small()).await?;
    fixture.pretend_ready("demo-broker-0").await?;
    fixture.await_ready("KafkaCluster", "demo").await;
    for (secret, approval, reason) in
        [("tsl", "Automatic", "CertificatesPending"), ("tls", "Manual", "ApprovalPending")]
    {
        let listeners =
            json!([{"name": "plain", "port": 9092, "tls": true, "certificate": {"secretName": secret}}]);
        fixture
            .merge("KafkaCluster", "demo", json!({"spec": {"listeners": listeners, "approval": approval}}))
            .await?;
        fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", reason)).await;
        await_targets(&fixture, "demo-broker-0", &[]).await;
    }
    Ok(())
}

#[tokio::test]
async fn previous_port_is_served_until_the_pod_restarts() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("port", None).await?;
    change(&fixture, json!({}), json!({"listeners": [{"name": "plain", "port": 9095}]})).await?;
    assert_eq!(targets(&fixture, "demo-bootstrap").await?, ["0:9092", "1:9092", "2:9092"]);
    restart(&fixture, 1).await?;
    await_targets(&fixture, "demo-broker-1", &["1:9095"]).await;
    await_targets(&fixture, "demo-bootstrap", &["1:9095"]).await;
    assert_eq!(targets(&fixture, "demo-broker-0").await?, ["0:9092"]);
    let policy = fixture.await_object("NetworkPolicy", "demo-broker").await;
    let rules = policy.data["spec"]["ingress"].as_array().expect("rules");
    let peers = |port| rules.iter().find(|it| it["ports"][0]["port"] == port).map(|it| &it["from"][0]);
    assert_eq!([9092, 9095].map(peers), [Some(&json!({"podSelector": {}})); 2]);
    Ok(())
}

#[tokio::test]
async fn node_ports_are_fixed_and_advertise_the_preferred_address() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("fixed", None).await?;
    // Kubernetes allocates the lowest node ports only when all others are taken.
    let service = json!({
        "bootstrap": {"nodePort": 30001},
        "brokers": [{"broker": 0, "nodePort": 30002}],
        "preferredNodePortAddressType": "ExternalIP",
    });
    let listener = json!({"name": "outer", "port": 9094, "type": "NodePort", "service": service});
    fixture.apply("KafkaCluster", "demo", with("listeners", json!([listener]))).await?;
    fixture.await_object("Pod", "demo-broker-0").await;
    fixture.bind("demo-broker-0", &fixture.namespace, "a").await?;
    let addresses = json!([{"type": "InternalIP", "address": "10.0.0.7"}, {"type": "ExternalIP", "address": "192.0.2.7"}]);
    let status = Patch::Merge(json!({"status": {"addresses": addresses}}));
    fixture.global_api("Node").patch_status(&fixture.namespace, &PatchParams::default(), &status).await?;
    fixture
        .await_field("ConfigMap", "demo-broker", "/data/addresses", json!("0.OUTER=192.0.2.7:30002\n"))
        .await;
    fixture
        .await_field("KafkaCluster", "demo", "/status/listeners/0/bootstrapServers", json!("192.0.2.7:30001"))
        .await;
    Ok(())
}

#[tokio::test]
async fn bootstrap_load_balancer_is_awaited_and_reported() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("balancer", None).await?;
    let listener =
        json!({"name": "outer", "port": 9094, "type": "LoadBalancer", "service": {"bootstrap": {}}});
    fixture.apply("KafkaCluster", "demo", with("listeners", json!([listener]))).await?;
    fixture.pretend_ready("demo-broker-0").await?;
    for service in ["demo-broker-0-outer", "demo-bootstrap-outer"] {
        let pending = format!("Kubernetes has not assigned an address to the Service {service} yet");
        fixture.await_field("KafkaCluster", "demo", "/status/conditions/0/message", json!(pending)).await;
        assert_eq!(targets(&fixture, service).await?, ["0:9094"]);
        let ingress = json!({"loadBalancer": {"ingress": [{"hostname": format!("{service}.example.org")}]}});
        fixture.merge_status("Service", service, ingress).await?;
    }
    let cluster = fixture.await_ready("KafkaCluster", "demo").await;
    assert_eq!(
        cluster.data["status"]["listeners"][0]["bootstrapServers"],
        "demo-bootstrap-outer.example.org:9094"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn oauth_listener_checks_tokens_and_the_audit_log_records_it() -> Result<()> {
    let (fixture, provider) = (Fixture::new("oauth").await?, IdentityProvider::start()?);
    let _operator = fixture.operator(None)?;
    let listener = |port: u16, issuer: &str, audience: &str| {
        let oauth = json!({"type": "oauth", "validIssuerUri": issuer, "jwksEndpointUri": provider.keys_url(), "validAudiences": [audience]});
        json!({"name": format!("p{port}"), "port": port, "authentication": oauth})
    };
    let listeners = [
        listener(9092, ISSUER, AUDIENCE),
        listener(9094, "https://other.example", AUDIENCE),
        listener(9095, ISSUER, "other"),
    ];
    let mut spec = with("listeners", json!(listeners));
    spec["spec"]["auditLog"] = json!({"excludedUsers": ["prober"]});
    fixture.apply("KafkaCluster", "demo", spec).await?;
    let kubelet = Kubelet::start(&fixture, Network::new())?;
    fixture.await_ready("KafkaCluster", "demo").await;
    let package = "org.apache.kafka.common.security.oauthbearer";
    let key = |name: &str| match name {
        "security.protocol" => Some("SASL_PLAINTEXT".to_owned()),
        "sasl.mechanism" => Some("OAUTHBEARER".to_owned()),
        "sasl.login.callback.handler.class" => Some(format!("{package}.OAuthBearerLoginCallbackHandler")),
        "sasl.jaas.config" => Some(format!("{package}.OAuthBearerLoginModule required;")),
        "sasl.oauthbearer.token.endpoint.url" => Some(provider.token_url()),
        "sasl.oauthbearer.client.credentials.client.id" => Some(CLIENT.to_owned()),
        "sasl.oauthbearer.client.credentials.client.secret" => Some(SECRET.to_owned()),
        _ => None,
    };
    let options = Options { security: Security::read(&key)?, ..Options::default() };
    Admin::new([kubelet.broker(0, 9092)], options.clone()).list_topics().await?;
    for (port, options) in [(9092, Options::default()), (9094, options.clone()), (9095, options)] {
        Admin::new([kubelet.broker(0, port)], options)
            .list_topics()
            .await
            .expect_err("the client is rejected");
    }
    let is_login = |line: &String| line.contains(r#""event":"login""#) && line.contains("User:alice");
    until("the audit log has the login", || async { kubelet.output().await.into_iter().find(is_login) })
        .await;
    Ok(())
}

#[tokio::test]
async fn settings_of_a_restored_load_balancer_can_be_removed() -> Result<()> {
    let (fixture, name) = (Fixture::new("balancer").await?, "demo-broker-0-plain");
    let mut operator = fixture.operator(None)?;
    let service = json!({"annotations": {"public": "true"}, "sourceRanges": ["192.0.2.0/24"]});
    let listener = json!({"name": "plain", "port": 9092, "type": "LoadBalancer", "service": service});
    fixture.apply("KafkaCluster", "demo", with("listeners", json!([listener]))).await?;
    fixture.await_object("Pod", "demo-broker-0").await;
    operator.kill();
    let restored = restore(&fixture, "Service", name).await?;
    let _operator = fixture.operator(None)?;
    fixture.await_field("Service", name, "/metadata/ownerReferences/0/name", json!("demo")).await;
    let listener = json!({"name": "plain", "port": 9092, "type": "NodePort"});
    fixture.apply("KafkaCluster", "demo", with("listeners", json!([listener]))).await?;
    fixture.await_field("Service", name, "/spec/type", json!("NodePort")).await;
    let service = fixture.await_object("Service", name).await;
    assert_eq!(service.data["spec"]["ports"], restored.data["spec"]["ports"]);
    assert!(!service.annotations().contains_key("public") && service.annotations().contains_key("internal"));
    Ok(())
}
