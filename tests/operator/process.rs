//! Tests the operator process: restarts after a kill, leader election, and idle behaviour.

use std::time::Duration;

use anyhow::Result;
use milena_client::{Admin, Options};
use milena_tests::TestBroker;
use serde_json::json;

use crate::api::until;
use crate::cluster::small;
use crate::fixture::Fixture;
use crate::user::{may_create, user};

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn an_operator_that_is_killed_resumes() -> Result<()> {
    const TOPICS: usize = 40;
    let broker = TestBroker::start()?;
    let (fixture, mut operator) = Fixture::with_operator("killed", Some(&broker)).await?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    for index in 0..TOPICS {
        let topic = json!({"spec": {"clusterRef": {"name": "demo"}, "partitions": 2}});
        fixture.apply("KafkaTopic", &format!("topic-{index}"), topic).await?;
        if index % 10 == 5 {
            operator.kill();
            operator = fixture.operator(Some(&broker))?;
        }
    }
    for index in 0..TOPICS {
        fixture.await_ready("KafkaTopic", &format!("topic-{index}")).await;
    }
    let kafka = Admin::new([broker.bootstrap()], Options::default());
    let topics = kafka.list_topics().await?;
    let created = topics.iter().filter(|(name, _)| name.starts_with("topic-"));
    assert!(created.clone().all(|(_, topic)| topic.as_ref().is_ok_and(|topic| topic.partitions.len() == 2)));
    assert_eq!(created.count(), TOPICS);
    Ok(())
}

#[tokio::test]
async fn only_one_of_two_operators_works() -> Result<()> {
    let fixture = Fixture::new("lease").await?;
    let mut first = fixture.standby("first", None)?;
    first.line_with("leading", TIMEOUT);
    let mut second = fixture.standby("second", None)?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    fixture.await_object("StatefulSet", "demo-broker").await;
    assert_eq!(fixture.leader().await.as_deref(), Some("first"));
    assert!(!second.lines().iter().any(|line| line.contains("leading")));

    assert!(first.terminate(TIMEOUT).success(), "a clean shutdown");
    second.line_with("leading", TIMEOUT);
    until("the second holds the Lease", || async { (fixture.leader().await? == "second").then_some(()) })
        .await;
    fixture.delete("Service", "demo-bootstrap").await?;
    fixture.await_object("Service", "demo-bootstrap").await;

    // A killed operator does not release the Lease, so the third must wait until it expires.
    second.kill();
    let mut third = fixture.standby("third", None)?;
    third.line_with("leading", TIMEOUT);
    Ok(())
}

#[tokio::test]
async fn idle_operator_only_renews_the_lease() -> Result<()> {
    let broker = TestBroker::start()?;
    let (fixture, mut operator) = Fixture::with_operator("steady", Some(&broker)).await?;
    let mut cluster = small();
    // The API server normalises these quantities, which must not look like drift.
    cluster["spec"]["resources"] = json!({"requests": {"cpu": "0.05", "memory": "65536Ki"}});
    fixture.apply("KafkaCluster", "demo", cluster).await?;
    fixture.pretend_ready("demo-broker-0").await?;
    // This cluster has certificates.
    let secured = json!({"spec": {"brokers": 1, "storage": {"size": "1Gi"}}});
    fixture.apply("KafkaCluster", "secured", secured).await?;
    fixture.pretend_ready("secured-broker-0").await?;
    fixture.await_ready("KafkaCluster", "secured").await;
    for index in 0..10 {
        let topic = json!({"spec": {"clusterRef": {"name": "demo"}, "partitions": 1, "config": {"retention.ms": 1000}}});
        fixture.apply("KafkaTopic", &format!("topic-{index}"), topic).await?;
        fixture.await_ready("KafkaTopic", &format!("topic-{index}")).await;
    }
    fixture.apply("KafkaUser", "alice", user(json!([may_create("a-")]))).await?;
    fixture.await_ready("KafkaUser", "alice").await;
    fixture.await_ready("KafkaCluster", "demo").await;
    let renewals = |requests: &[crate::control_plane::Request]| {
        requests.iter().filter(|request| request.resource == "leases").count()
    };
    let others = |requests: &[crate::control_plane::Request]| {
        requests.iter().filter(|request| request.resource != "leases").cloned().collect::<Vec<_>>()
    };
    // The work caused by the last events ends within two Lease renewals. After that, no other request may occur between renewals,
    // which are ten drift checks apart.
    let await_renewals = |from: usize, count: usize| {
        let fixture = &fixture;
        async move {
            let renewed = || async { (renewals(&fixture.requests().ok()?) >= from + count).then_some(()) };
            until("the Lease is renewed", renewed).await;
        }
    };
    await_renewals(renewals(&fixture.requests()?), 2).await;
    let before = fixture.requests()?;
    await_renewals(renewals(&before), 2).await;
    let after = fixture.requests()?;
    assert_eq!(others(&after)[others(&before).len()..], [], "requests in a steady state");
    assert!(operator.terminate(TIMEOUT).success());

    // A new operator finds nothing to change: it lists objects and acquires the Lease, and writes nothing else.
    let before = fixture.requests()?;
    let _operator = fixture.operator(Some(&broker))?;
    await_renewals(renewals(&before), 5).await;
    let all = fixture.requests()?;
    let writes: Vec<_> =
        others(&all[before.len()..]).into_iter().filter(|request| request.verb != "list").collect();
    let allowed = |request: &&crate::control_plane::Request| request.resource != "statefulsets";
    assert_eq!(
        writes.iter().filter(allowed).collect::<Vec<_>>(),
        Vec::<&crate::control_plane::Request>::new()
    );
    // An object that the server normalised is applied once more, because the operator learns the normalised form from the
    // response.
    assert!(writes.len() <= 1, "{writes:?}");
    Ok(())
}

/// Kubernetes deletes a namespace only when no object in it has a finalizer.
#[tokio::test]
async fn namespace_can_be_deleted_after_the_last_operator_stops() -> Result<()> {
    let broker = TestBroker::start()?;
    let fixture = Fixture::new("finalizer-release").await?;
    let deployment = |replicas: i32| {
        let labels = json!({"app": "operator"});
        let pod =
            json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
        json!({"spec": {"replicas": replicas, "selector": {"matchLabels": labels}, "template": pod}})
    };
    fixture.apply_in(&fixture.operator_namespace(), "Deployment", "milena-operator", deployment(1)).await?;
    let mut operator = fixture.deployed_operator(&broker)?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    let topic = json!({"spec": {"clusterRef": {"name": "demo"}, "partitions": 1}});
    fixture.apply("KafkaTopic", "orders", topic).await?;
    fixture.await_ready("KafkaTopic", "orders").await;
    fixture.apply("KafkaUser", "alice", user(json!([]))).await?;
    fixture.await_ready("KafkaUser", "alice").await;
    let finalizers = async || fixture.get("KafkaTopic", "orders").await.and_then(|it| it.metadata.finalizers);

    assert!(operator.terminate(TIMEOUT).success());
    assert_eq!(finalizers().await.map(|all| all.len()), Some(1), "the finalizer stays for the next operator");
    let mut operator = fixture.deployed_operator(&broker)?;
    fixture.apply_in(&fixture.operator_namespace(), "Deployment", "milena-operator", deployment(0)).await?;
    assert!(operator.terminate(TIMEOUT).success());
    assert_eq!(finalizers().await, None);
    fixture.delete_namespace().await?;
    fixture.await_namespace_gone().await;
    Ok(())
}
