//! Tests which sources the NetworkPolicy admits, and which addresses the brokers advertise.

use anyhow::Result;
use kube::Api;
use kube::api::DynamicObject;
use milena_client::{Admin, Options};
use milena_tests::Process;
use serde_json::{Value, json};

use crate::api::{resource, until};
use crate::cluster::with;
use crate::fixture::Fixture;
use crate::kubelet::{Kubelet, Network};
use crate::security::define;

#[tokio::test]
async fn ports_without_authentication_admit_only_the_allowed_namespaces_by_default() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("closed", None).await?;
    let login = json!({"name": "login", "port": 9094, "authentication": {"type": "scram-sha-512"}});
    let outer = json!({"name": "outer", "port": 9095, "type": "NodePort"});
    let mut cluster = with("listeners", json!([{"name": "plain", "port": 9092}, login, outer]));
    cluster["spec"]["allowedNamespaces"] = json!(["shop", "team-*"]);
    fixture.apply("KafkaCluster", "demo", cluster).await?;
    for (port, expected) in [(9092, Some(2)), (9645, Some(0)), (9094, None), (9095, None), (9644, None)] {
        assert_eq!(peers_of(&fixture, port).await, expected, "{port}");
    }
    let peer = |index| format!("/spec/ingress/3/from/{index}");
    let namespace =
        |name| json!({"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": name}}});
    fixture.await_field("NetworkPolicy", "demo-broker", &peer(0), json!({"podSelector": {}})).await;
    fixture.await_field("NetworkPolicy", "demo-broker", &peer(1), namespace("shop")).await;
    // A list of namespaces does not wait with a change that needs approval.
    fixture.await_object("StatefulSet", "demo-broker").await;
    fixture.change(json!({"approval": "Manual", "brokers": 2, "allowedNamespaces": ["bank"]})).await?;
    fixture.await_field("NetworkPolicy", "demo-broker", &peer(1), namespace("bank")).await;
    Ok(())
}

#[tokio::test]
async fn peers_close_the_ports_to_other_sources_and_the_policy_can_be_omitted() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("peers", None).await?;
    let [shop, prometheus] =
        ["shop", "prometheus"].map(|app| json!({"podSelector": {"matchLabels": {"app": app}}}));
    let mut cluster =
        with("listeners", json!([{"name": "plain", "port": 9092, "networkPolicyPeers": [shop]}]));
    cluster["spec"]["networkPolicy"] = json!({"metricsPeers": [prometheus]});
    fixture.apply("KafkaCluster", "demo", cluster).await?;
    let policy = fixture.await_object("NetworkPolicy", "demo-broker").await;
    let rules = policy.data["spec"]["ingress"].as_array().expect("rules");
    assert!(rules.iter().all(|it| it["from"][0].is_object() && it["ports"][0].is_object()), "{rules:#?}");
    let first_peer =
        |port: i32| rules.iter().find(|it| it["ports"][0]["port"] == port).map(|it| &it["from"][0]);
    assert_eq!([9092, 9645, 9644].map(first_peer), [&shop, &shop, &prometheus].map(Some));

    fixture.change(json!({"networkPolicy": {"create": false}})).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "InvalidNetworkPolicy")).await;
    assert!(fixture.is_kept("NetworkPolicy", &policy).await);
    fixture.apply("KafkaCluster", "demo", with("networkPolicy", json!({"create": false}))).await?;
    fixture.await_gone("NetworkPolicy", "demo-broker").await;
    Ok(())
}

#[tokio::test]
async fn peers_stay_until_the_brokers_have_the_authentication_that_replaces_them() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("widen", None).await?;
    let listeners = json!([{"name": "a", "port": 9092, "networkPolicyPeers": [{"podSelector": {}}]}]);
    let mut cluster = with("listeners", listeners);
    cluster["spec"]["console"] = json!({"enabled": false});
    fixture.apply("KafkaCluster", "demo", cluster).await?;
    fixture.pretend_ready("demo-broker-0").await?;
    fixture.await_ready("KafkaCluster", "demo").await;
    let before = fixture.await_object("NetworkPolicy", "demo-broker").await.data;
    let mut listener =
        json!({"name": "a", "port": 9092, "tls": true, "authentication": {"type": "scram-sha-512"}});
    let complete = json!({"listeners": [listener]});
    listener["certificate"] = json!({"secretName": "missing"});
    fixture.change(json!({"listeners": [listener]})).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "CertificatesPending")).await;
    assert_eq!(fixture.await_object("NetworkPolicy", "demo-broker").await.data, before);
    for port in [9094, 9092] {
        listener["port"] = json!(port);
        fixture.change(json!({"listeners": [listener]})).await?;
        fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "CertificatesPending")).await;
    }
    let open = fixture.await_object("NetworkPolicy", "demo-broker").await.data["spec"]["ingress"][0].take();
    assert_eq!(open, before["spec"]["ingress"][0]);
    fixture.change(complete).await?;
    fixture.await_field("NetworkPolicy", "demo-broker", "/spec/ingress/0/ports/0/port", json!(9092)).await;
    Ok(())
}

/// Waits for a rule for `port`, and returns its number of peers. `None` means all sources.
async fn peers_of(fixture: &Fixture, port: i32) -> Option<usize> {
    const NODES_AND_OPERATOR: usize = 3;
    until(&format!("the policy has port {port}"), || async {
        let policy = fixture.get("NetworkPolicy", "demo-broker").await?;
        let has_port =
            |rule: &&Value| rule["ports"].as_array().into_iter().flatten().any(|it| it["port"] == port);
        let rule = policy.data["spec"]["ingress"].as_array()?.iter().find(has_port)?;
        Some(rule["from"].as_array().map(|all| all.len() - NODES_AND_OPERATOR))
    })
    .await
}

#[tokio::test]
async fn new_port_waits_for_acls_and_an_unchanged_peer_stays() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("stages", None).await?;
    let old =
        json!({"name": "a", "port": 9092, "networkPolicyPeers": [{"podSelector": {"matchLabels": {}}}]});
    let mut cluster = with("listeners", json!([old]));
    (cluster["spec"]["brokers"], cluster["spec"]["nodeTls"]) = (json!(3), json!(false));
    fixture.apply("KafkaCluster", "demo", cluster).await?;
    fixture.await_object("Pod", "demo-broker-2").await;
    let listeners = json!([old, {"name": "b", "port": 9094}]);
    fixture
        .change(json!({"listeners": listeners, "nodeTls": true, "authorization": {"type": "simple"}}))
        .await?;
    assert_eq!([peers_of(&fixture, 9094).await, peers_of(&fixture, 9092).await], [Some(0), Some(1)]);
    Ok(())
}

#[tokio::test]
async fn first_policy_closes_only_the_ports_that_wait_for_authentication() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("first-policy", None).await?;
    let mut listeners = json!([{"name": "a", "port": 9092}, {"name": "b", "port": 9094}]);
    let mut cluster = with("listeners", listeners.clone());
    cluster["spec"]["networkPolicy"] = json!({"create": false});
    fixture.apply("KafkaCluster", "demo", cluster).await?;
    fixture.pretend_ready("demo-broker-0").await?;
    fixture.await_ready("KafkaCluster", "demo").await;
    listeners[0] = json!({
        "name": "a", "port": 9092, "tls": true, "authentication": {"type": "scram-sha-512"},
        "certificate": {"secretName": "missing"},
    });
    fixture.change(json!({"listeners": listeners, "networkPolicy": {"create": true}})).await?;
    assert_eq!([peers_of(&fixture, 9092).await, peers_of(&fixture, 9094).await], [Some(0), Some(1)]);
    Ok(())
}

#[tokio::test]
async fn access_stays_unchanged_while_peers_are_rejected() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("bad-peer", None).await?;
    fixture.apply("KafkaCluster", "demo", with("brokers", json!(1))).await?;
    fixture.pretend_ready("demo-broker-0").await?;
    fixture.await_ready("KafkaCluster", "demo").await;
    let before = fixture.await_object("StatefulSet", "demo-broker").await;
    let peers = json!([{"ipBlock": {"cidr": "10.0.0.5"}}]);
    fixture.change(json!({"console": {"anonymousWrites": true, "networkPolicyPeers": peers}})).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "ApplyFailed")).await;
    assert_eq!(fixture.await_object("StatefulSet", "demo-broker").await.data["spec"], before.data["spec"]);
    let listener =
        json!({"name": "plain", "port": 9092, "type": "LoadBalancer", "networkPolicyPeers": peers});
    fixture.change(json!({"listeners": [listener]})).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "ApplyFailed")).await;
    assert!(fixture.get("Service", "demo-broker-0-plain").await.is_none());
    let listener = json!({"name": "plain", "port": 9092, "type": "LoadBalancer"});
    fixture.change(json!({"console": null, "listeners": [listener]})).await?;
    fixture.await_object("Service", "demo-broker-0-plain").await;
    Ok(())
}

#[tokio::test]
async fn peers_stay_while_a_new_pod_would_lack_the_authentication() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("stored", None).await?;
    fixture.apply("KafkaCluster", "demo", with("brokers", json!(3))).await?;
    // The operator cannot reach these pods, so it does not restart them.
    for id in 0..3 {
        fixture.pretend_ready(&format!("demo-broker-{id}")).await?;
    }
    fixture.await_field("KafkaCluster", "demo", "/status/readyBrokers", json!(3)).await;
    let mut listener = json!({"name": "b", "port": 9094, "networkPolicyPeers": [{"podSelector": {}}]});
    fixture.change(json!({"listeners": [listener]})).await?;
    fixture.await_field("KafkaCluster", "demo", "/status/observedGeneration", json!(2)).await;
    listener = json!({
        "name": "b", "port": 9094, "tls": true, "authentication": {"type": "scram-sha-512"},
        "certificate": {"secretName": "missing"}, "type": "LoadBalancer",
    });
    fixture.change(json!({"listeners": [listener]})).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "CertificatesPending")).await;
    assert_eq!(peers_of(&fixture, 9094).await, Some(1));
    let service = fixture.await_object("Service", "demo-broker-0-b").await;
    assert_eq!(service.data["spec"]["selector"]["kafka.milena.dev/waiting-for-restart"], "true");
    Ok(())
}

#[tokio::test]
async fn peers_stay_until_the_load_balancer_has_its_source_ranges() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("peer-ranges", None).await?;
    let listeners =
        |field: &str, value| json!([{"name": "a", "port": 9092, "type": "LoadBalancer", field: value}]);
    let peers = listeners("networkPolicyPeers", json!([{"ipBlock": {"cidr": "10.0.0.0/8"}}]));
    fixture.apply("KafkaCluster", "demo", with("listeners", peers)).await?;
    fixture.await_field("KafkaCluster", "demo", "/status/observedGeneration", json!(1)).await;
    // The operator never updates a user's copy of a Service, so it must not wait for one.
    let metadata = fixture.await_object("Service", "demo-broker-0-a").await.metadata;
    let metadata = json!({"labels": metadata.labels, "annotations": metadata.annotations});
    fixture
        .apply("Service", "copy", json!({"metadata": metadata, "spec": {"ports": [{"port": 9092}]}}))
        .await?;
    let ranges = |range| json!({"listeners": listeners("service", json!({"sourceRanges": [range]}))});
    fixture.change(ranges("10.0.0.5")).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "ApplyFailed")).await;
    assert_eq!(peers_of(&fixture, 9092).await, Some(1));
    fixture.change(ranges("10.0.0.5/32")).await?;
    until("the port is open", || async { peers_of(&fixture, 9092).await.is_none().then_some(()) }).await;
    Ok(())
}

/// Starts a cluster whose console has one peer, and a route from the Gateway `public`.
async fn with_public_console(name: &str) -> Result<(Fixture, Process)> {
    let fixture = Fixture::new(name).await?;
    define(&fixture, "HTTPRoute").await?;
    let operator = fixture.operator(None)?;
    let route = json!({"host": "kafka.example.org", "gateway": {"name": "public"}});
    let console = json!({"route": route, "networkPolicyPeers": [{"podSelector": {}}]});
    fixture.apply("KafkaCluster", "demo", with("console", console)).await?;
    fixture.pretend_ready("demo-broker-0").await?;
    fixture.await_ready("KafkaCluster", "demo").await;
    Ok((fixture, operator))
}

/// Changes the console's route, and checks that anonymous writes wait until `remedy` has run.
async fn check_writes_wait(
    fixture: &Fixture,
    route: Value,
    reason: &str,
    remedy: impl Future<Output = Result<()>>,
) -> Result<()> {
    let pods = || async { fixture.await_object("StatefulSet", "demo-broker").await.data["spec"].take() };
    let before = pods().await;
    fixture.change(json!({"console": {"anonymousWrites": true, "route": route}})).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", reason)).await;
    fixture.change(json!({"config": {"log.retention.hours": 1}})).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", reason)).await;
    assert_eq!(pods().await, before);
    remedy.await?;
    until("the pods change", || async { (pods().await != before).then_some(()) }).await;
    Ok(())
}

fn private_route(section: &str) -> Value {
    json!({"gateway": {"name": "private", "sectionName": section}})
}

#[tokio::test]
async fn pods_keep_their_security_while_a_change_of_the_route_is_rejected() -> Result<()> {
    let (fixture, _operator) = with_public_console("bad-route").await?;
    let correct =
        async { Ok(fixture.change(json!({"console": {"route": private_route("https")}})).await.map(drop)?) };
    check_writes_wait(&fixture, private_route("HTTPS"), "ApplyFailed", correct).await
}

#[tokio::test]
async fn pods_keep_their_security_while_a_deleted_route_remains() -> Result<()> {
    let (fixture, _operator) = with_public_console("slow-route").await?;
    let set_finalizers = async |it: Value| {
        fixture.merge("HTTPRoute", "demo-console", json!({"metadata": {"finalizers": it}})).await?;
        Ok(())
    };
    set_finalizers(json!(["example.org/slow"])).await?;
    check_writes_wait(&fixture, Value::Null, "DeleteFailed", set_finalizers(Value::Null)).await
}

#[tokio::test]
async fn pods_keep_their_security_while_the_route_is_forbidden() -> Result<()> {
    let (fixture, _operator) = with_public_console("hidden-route").await?;
    fixture.revoke(&["httproutes"]).await?;
    let routes = Api::<DynamicObject>::namespaced_with(
        fixture.operator_client().await?,
        &fixture.namespace,
        &resource("HTTPRoute"),
    );
    until("routes are forbidden", || async { routes.list(&Default::default()).await.err() }).await;
    check_writes_wait(&fixture, private_route("https"), "ApplyFailed", fixture.grant()).await
}

#[tokio::test]
async fn peers_stay_while_the_previous_route_remains() -> Result<()> {
    let (fixture, _operator) = with_public_console("route-peers").await?;
    fixture.change(json!({"console": {"networkPolicyPeers": null, "route": private_route("HTTPS")}})).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "ApplyFailed")).await;
    assert_eq!(peers_of(&fixture, 9645).await, Some(1));
    fixture.change(json!({"console": {"route": private_route("https")}})).await?;
    until("the port is open", || async { peers_of(&fixture, 9645).await.is_none().then_some(()) }).await;
    Ok(())
}

#[tokio::test]
async fn saved_copy_of_the_policy_is_kept() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("own-policy", None).await?;
    fixture.apply("KafkaCluster", "demo", with("brokers", json!(1))).await?;
    let saved = fixture.await_object("NetworkPolicy", "demo-broker").await;
    fixture.change(json!({"networkPolicy": {"create": false}})).await?;
    fixture.await_gone("NetworkPolicy", "demo-broker").await;
    let metadata = json!({"labels": saved.metadata.labels, "annotations": saved.metadata.annotations});
    let copy = json!({"metadata": metadata, "spec": saved.data["spec"]});
    let copy = fixture.apply("NetworkPolicy", "demo-broker", copy).await?;
    for generation in [3, 4] {
        fixture.change(json!({"config": {"log.retention.hours": generation}})).await?;
        fixture.await_field("KafkaCluster", "demo", "/status/observedGeneration", json!(generation)).await;
    }
    assert!(fixture.is_kept("NetworkPolicy", &copy).await);
    Ok(())
}

#[tokio::test]
async fn peer_that_equals_the_operator_is_not_repeated_while_its_port_waits() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("same-peer", None).await?;
    let mut listener = json!({"name": "a", "port": 9092});
    fixture.apply("KafkaCluster", "demo", with("listeners", json!([listener]))).await?;
    fixture.pretend_ready("demo-broker-0").await?;
    fixture.await_ready("KafkaCluster", "demo").await;
    let policy = fixture.await_object("NetworkPolicy", "demo-broker").await;
    listener["networkPolicyPeers"] = policy.data["spec"]["ingress"][2]["from"].clone();
    fixture.change(json!({"listeners": [listener]})).await?;
    fixture.await_field("KafkaCluster", "demo", "/status/observedGeneration", json!(2)).await;
    (listener["tls"], listener["certificate"]) = (json!(true), json!({"secretName": "missing"}));
    fixture.change(json!({"listeners": [listener]})).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "CertificatesPending")).await;
    assert_eq!(peers_of(&fixture, 9092).await, Some(0));
    Ok(())
}

#[tokio::test]
async fn port_stays_closed_while_a_pod_of_a_deleted_cluster_remains() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("old-pod", None).await?;
    let old = json!([{"name": "a", "port": 9092, "networkPolicyPeers": [{"podSelector": {}}]}]);
    fixture.apply("KafkaCluster", "demo", with("listeners", old)).await?;
    fixture.pretend_ready("demo-broker-0").await?;
    fixture.await_ready("KafkaCluster", "demo").await;
    let finalizers = |it: Value| json!({"metadata": {"finalizers": it}});
    fixture.merge("Pod", "demo-broker-0", finalizers(json!(["example.org/slow"]))).await?;
    fixture.remove("KafkaCluster", "demo").await?;
    for kind in ["NetworkPolicy", "ConfigMap", "StatefulSet"] {
        fixture.await_gone(kind, "demo-broker").await;
    }
    let new = json!([{"name": "a", "port": 9092, "authentication": {"type": "scram-sha-512"}}]);
    fixture.apply("KafkaCluster", "demo", with("listeners", new)).await?;
    assert_eq!(peers_of(&fixture, 9092).await, Some(0));
    fixture.merge("Pod", "demo-broker-0", finalizers(Value::Null)).await?;
    until("the port is open", || async { peers_of(&fixture, 9092).await.is_none().then_some(()) }).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_advertises_the_address_of_a_proxy() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("proxy", None).await?;
    let listeners = |advertised: Value| json!([{"name": "plain", "port": 9092, "advertised": advertised}]);
    let mut cluster = with(
        "listeners",
        listeners(json!({"host": "b{id}.localhost", "brokers": [{"broker": 0, "port": 443}]})),
    );
    cluster["spec"]["console"] = json!({"enabled": false});
    fixture.apply("KafkaCluster", "demo", cluster).await?;
    let kubelet = Kubelet::start(&fixture, Network::new())?;
    fixture.await_ready("KafkaCluster", "demo").await;
    let broker =
        Admin::new([kubelet.broker(0, 9092)], Options::default()).describe_cluster().await?.brokers.remove(0);
    assert_eq!((&*broker.host, broker.port), ("b0.localhost", 443));

    for host in ["localhost", "b{id}\n0.PLAIN=localhost"] {
        fixture.change(json!({"brokers": 2, "listeners": listeners(json!({"host": host}))})).await?;
        fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "InvalidListener")).await;
    }
    Ok(())
}
