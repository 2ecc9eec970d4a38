//! Tests with three real brokers: rolling restarts that depend on the cluster's state, and reassignments.

use std::collections::BTreeMap;

use anyhow::Result;
use milena_client::admin::ConfigResource;
use milena_client::{Admin, Options};
use milena_protocol::{NodeId, PartitionIndex};
use milena_tests::{Flavor, Role, TestCluster, client};
use serde_json::{Value, json};

use crate::api::until;
use crate::cluster::with;
use crate::fixture::Fixture;

/// Starts three brokers with the node ids that the operator uses and `min.insync.replicas=2`.
pub(crate) fn three() -> Result<TestCluster> {
    start(&[(Role::Combined, Flavor::from_env()); 3])
}

fn start(nodes: &[(Role, Flavor)]) -> Result<TestCluster> {
    let settings = [("min.insync.replicas", "2"), ("default.replication.factor", "3")];
    let mut cluster = TestCluster::prepare_from(0, nodes, &settings)?;
    cluster.start_all()?;
    Ok(cluster)
}

pub(crate) async fn pretend_all_ready(fixture: &Fixture) -> Result<()> {
    for id in 0..3 {
        fixture.pretend_ready(&format!("demo-broker-{id}")).await?;
    }
    Ok(())
}

async fn uid(fixture: &Fixture, id: i32) -> Option<String> {
    fixture.get("Pod", &format!("demo-broker-{id}")).await?.metadata.uid
}

async fn await_budget(fixture: &Fixture, unavailable_max: i32) {
    let path = "/spec/maxUnavailable";
    let expected = if unavailable_max == 0 { json!("0%") } else { json!(unavailable_max) };
    fixture.await_field("PodDisruptionBudget", "demo-broker", path, expected).await;
}

#[tokio::test]
async fn a_changed_spec_rolls_one_broker_after_the_other_and_the_controller_last() -> Result<()> {
    let cluster = three()?;
    let address = cluster.node(0).bootstrap();
    let kafka = Admin::new([address.clone()], Options::default());
    let fixture = Fixture::new("rolls").await?;
    let _operator = fixture.operator_at(&address)?;
    fixture.apply("KafkaCluster", "demo", with("brokers", json!(3))).await?;
    pretend_all_ready(&fixture).await?;
    fixture.await_ready("KafkaCluster", "demo").await;
    await_budget(&fixture, 1).await;

    // The quorum may elect another leader during the roll, which changes the order. In that case, try again.
    for partitions in 4..10 {
        let controller = kafka.describe_quorum().await?.leader.expect("a leader");
        let order = roll(&fixture, partitions).await?;
        fixture.await_ready("KafkaCluster", "demo").await;
        await_budget(&fixture, 1).await;
        if kafka.describe_quorum().await?.leader == Some(controller) {
            let others = (0..3).filter(|id| *id != controller.0);
            assert_eq!(order, others.chain([controller.0]).collect::<Vec<_>>());
            return Ok(());
        }
    }
    panic!("the active controller changed during every roll");
}

/// Changes the configuration and marks each replacement pod as ready. Returns the order in which the brokers were replaced.
async fn roll(fixture: &Fixture, partitions: i32) -> Result<Vec<i32>> {
    let mut before = BTreeMap::new();
    for id in 0..3 {
        before.insert(id, uid(fixture, id).await);
    }
    let mut changed = with("brokers", json!(3));
    changed["spec"]["config"] = json!({"num.partitions": partitions});
    fixture.apply("KafkaCluster", "demo", changed).await?;
    let mut order = Vec::new();
    while order.len() < 3 {
        let replaced = until("another one is replaced", || replaced(fixture, &before)).await;
        // No other broker may stop before this one is ready again.
        if order.len() < 2 {
            until(&format!("{replaced} is waited for"), || async {
                let rolling = ("Progressing", "True", "Rolling");
                let message = fixture.await_condition("KafkaCluster", "demo", rolling).await;
                (message == format!("demo-broker-{replaced} is not ready yet")).then_some(())
            })
            .await;
        }
        let now = uid(fixture, replaced).await;
        before.insert(replaced, now);
        for (id, previous_uid) in &before {
            assert_eq!(uid(fixture, *id).await, *previous_uid, "{id} was stopped too early");
        }
        fixture.pretend_ready(&format!("demo-broker-{replaced}")).await?;
        order.push(replaced);
    }
    Ok(order)
}

/// Returns a broker whose pod UID differs from the one in `before`.
async fn replaced(fixture: &Fixture, before: &BTreeMap<i32, Option<String>>) -> Option<i32> {
    for (id, previous_uid) in before {
        let now = uid(fixture, *id).await;
        if now.is_some() && now != *previous_uid {
            return Some(*id);
        }
    }
    None
}

#[tokio::test]
async fn budget_follows_the_cluster_while_the_spec_is_rejected() -> Result<()> {
    let mut cluster = three()?;
    let fixture = Fixture::new("rejected-step").await?;
    let _operator = fixture.operator_at(&cluster.node(0).bootstrap())?;
    fixture.apply("KafkaCluster", "demo", with("brokers", json!(3))).await?;
    pretend_all_ready(&fixture).await?;
    await_budget(&fixture, 1).await;
    let mut rejected = with("brokers", json!(3));
    rejected["spec"]["config"] = json!({"node.id": 1});
    fixture.apply("KafkaCluster", "demo", rejected).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "OperatorOwnedKey")).await;
    cluster.kill(2);
    await_budget(&fixture, 0).await;
    cluster.launch(2)?;
    await_budget(&fixture, 1).await;
    Ok(())
}

#[tokio::test]
async fn min_insync_replicas_follows_the_spec() -> Result<()> {
    const KEY: &str = "min.insync.replicas";
    let mut cluster = TestCluster::prepare_from(0, &[(Role::Combined, Flavor::Milena); 3], &[])?;
    cluster.start_all()?;
    let address = cluster.node(0).bootstrap();
    let kafka = Admin::new([address.clone()], Options::default());
    let fixture = Fixture::new("insync").await?;
    let _operator = fixture.operator_at(&address)?;
    let mut spec = with("brokers", json!(3));
    for expected in ["2", "1"] {
        fixture.apply("KafkaCluster", "demo", spec.clone()).await?;
        pretend_all_ready(&fixture).await?;
        until(&format!("{KEY} is {expected}"), || async {
            let all = ConfigResource::all_brokers();
            let entries =
                kafka.describe_configs(std::slice::from_ref(&all)).await.ok()?.remove(&all)?.ok()?;
            (entries.get(KEY)?.value.as_deref() == Some(expected)).then_some(())
        })
        .await;
        spec["spec"]["config"] = json!({KEY: 1});
    }
    Ok(())
}

#[tokio::test]
async fn replicas_of_a_topic_are_added_and_removed() -> Result<()> {
    let cluster = three()?;
    let address = cluster.node(0).bootstrap();
    let kafka = Admin::new([address.clone()], Options::default());
    let fixture = Fixture::new("moves").await?;
    let mut operator = fixture.operator_at(&address)?;
    fixture.apply("KafkaCluster", "demo", with("brokers", json!(3))).await?;
    pretend_all_ready(&fixture).await?;
    let name = format!("moved-{}", fixture.namespace);
    let topic = |replicas: i32| -> Value {
        json!({"spec": {"clusterRef": {"name": "demo"}, "topicName": name, "partitions": 6, "replicationFactor": replicas}})
    };
    fixture.apply("KafkaTopic", "orders", topic(1)).await?;
    fixture.await_ready("KafkaTopic", "orders").await;
    let message =
        fixture.await_condition("KafkaTopic", "orders", ("Degraded", "True", "BelowMinInSync")).await;
    assert_eq!(message, "each partition has 1 replicas, but min.insync.replicas is 2");
    for expected in [3, 2] {
        fixture.apply("KafkaTopic", "orders", topic(expected)).await?;
        operator.kill();
        operator = fixture.operator_at(&address)?;
        let resource = fixture.await_ready("KafkaTopic", "orders").await;
        assert_eq!(resource.data["status"]["replicationFactor"], expected);
        let described =
            kafka.describe_topics(std::slice::from_ref(&name)).await?.remove(&name).expect("a response")?;
        for partition in &described.partitions {
            assert_eq!(partition.replicas.len(), usize::try_from(expected)?, "{partition:?}");
        }
    }
    fixture
        .apply(
            "KafkaTopic",
            "many",
            json!({"spec": {"clusterRef": {"name": "demo"}, "partitions": 1, "replicationFactor": 4}}),
        )
        .await?;
    let message = fixture.await_condition("KafkaTopic", "many", ("Ready", "False", "NotEnoughBrokers")).await;
    assert_eq!(message, "replicationFactor: 4 needs that many brokers, but the cluster has 3");
    Ok(())
}

#[tokio::test]
async fn internal_topics_get_more_replicas_and_brokers_are_rebalanced() -> Result<()> {
    let cluster = three()?;
    let address = cluster.node(0).bootstrap();
    let kafka = Admin::new([address.clone()], Options::default());
    let fixture = Fixture::new("even").await?;
    let load = format!("load-{}", fixture.namespace);
    let offsets = "__consumer_offsets".to_owned();
    let new = |name: &str, partitions: i32| client::topic(name, partitions, Some(1), &[]);
    kafka.create_topics(&[new(&offsets, 5), new(&load, 30)], false).await?;
    let first = (0..30).map(|index| ((load.clone(), PartitionIndex(index)), vec![NodeId(0)]));
    kafka.alter_reassignments(&first.collect()).await?;
    until("broker 0 has everything", || async {
        let topic = kafka.describe_topics(std::slice::from_ref(&load)).await.ok()?.remove(&load)?.ok()?;
        topic.partitions.iter().all(|it| it.replicas == [NodeId(0)]).then_some(())
    })
    .await;

    let _operator = fixture.operator_at(&address)?;
    let mut manual = with("brokers", json!(3));
    manual["spec"]["rebalance"] = json!(false);
    fixture.apply("KafkaCluster", "demo", manual).await?;
    pretend_all_ready(&fixture).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Balanced", "False", "RebalanceOffered")).await;
    fixture.await_ready("KafkaCluster", "demo").await;
    fixture.await_event("demo", "RebalanceOffered").await;
    let topic = kafka.describe_topics(std::slice::from_ref(&offsets)).await?.remove(&offsets).expect("it")?;
    assert!(topic.partitions.iter().all(|it| it.isr.len() == 3), "{topic:?}");

    fixture.apply("KafkaCluster", "demo", with("brokers", json!(3))).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Balanced", "True", "Even")).await;
    let topic = kafka.describe_topics(std::slice::from_ref(&load)).await?.remove(&load).expect("it")?;
    for id in 0..3 {
        let count = topic.partitions.iter().filter(|it| it.replicas == [NodeId(id)]).count();
        assert_eq!(count, 10, "broker {id}");
    }
    Ok(())
}

#[tokio::test]
async fn broker_is_removed_after_its_replicas_have_moved() -> Result<()> {
    let combined = (Role::Combined, Flavor::Milena);
    let mut cluster = start(&[combined, combined, combined, (Role::Broker, Flavor::Milena)])?;
    let address = cluster.node(0).bootstrap();
    let kafka = Admin::new([address.clone()], Options::default());
    let fixture = Fixture::new("leaving").await?;
    let new = |name: &str, replicas: i16| client::topic(name, 8, Some(replicas), &[]);
    let (topic, wide) = (format!("orders-{}", fixture.namespace), format!("wide-{}", fixture.namespace));
    kafka.create_topics(&[new(&topic, 3), new(&wide, 4)], false).await?;
    let mut operator = fixture.operator_at(&address)?;
    let brokers = |count: i32| {
        let mut spec = with("brokers", json!(count));
        spec["spec"]["deleteClaims"] = json!(true);
        spec
    };
    fixture.apply("KafkaCluster", "demo", brokers(4)).await?;
    for id in 0..4 {
        fixture.pretend_ready(&format!("demo-broker-{id}")).await?;
    }
    fixture.await_ready("KafkaCluster", "demo").await;

    fixture.apply("KafkaCluster", "demo", brokers(3)).await?;
    let rejected = ("Stalled", "True", "ShrinkingRefused");
    let message = fixture.await_condition("KafkaCluster", "demo", rejected).await;
    assert_eq!(message, format!("{wide}: more replicas than the 3 brokers that would remain"));
    let has_replicas = |topic: String| {
        let kafka = &kafka;
        async move {
            let described =
                kafka.describe_topics(std::slice::from_ref(&topic)).await.ok()?.remove(&topic)?.ok()?;
            Some(described.partitions.iter().any(|partition| partition.replicas.contains(&NodeId(3))))
        }
    };
    assert_eq!(has_replicas(topic.clone()).await, Some(true), "nothing has moved");

    kafka.delete_topics(std::slice::from_ref(&wide)).await?;
    operator.kill();
    let _operator = fixture.operator_at(&address)?;
    fixture.await_gone("Pod", "demo-broker-3").await;
    assert_eq!(has_replicas(topic).await, Some(false));
    cluster.kill(3);
    fixture.await_ready("KafkaCluster", "demo").await;
    let registered: Vec<_> =
        kafka.describe_cluster().await?.brokers.iter().map(|broker| broker.id.0).collect();
    assert_eq!(registered, [0, 1, 2]);
    fixture.await_gone("PersistentVolumeClaim", "data-demo-broker-3").await;
    fixture.await_object("PersistentVolumeClaim", "data-demo-broker-2").await;
    Ok(())
}

#[tokio::test]
async fn dead_broker_is_removed_while_replicas_move_to_it_and_a_roll_is_pending() -> Result<()> {
    let combined = (Role::Combined, Flavor::Milena);
    let mut cluster = start(&[combined, combined, combined, (Role::Broker, Flavor::Milena)])?;
    let address = cluster.node(0).bootstrap();
    let kafka = Admin::new([address.clone()], Options::default());
    let fixture = Fixture::new("dead").await?;
    let _operator = fixture.operator_at(&address)?;
    fixture.apply("KafkaCluster", "demo", with("brokers", json!(4))).await?;
    pretend_all_ready(&fixture).await?;
    cluster.kill(3);
    until("broker 3 is fenced", || async {
        kafka.describe_cluster().await.ok()?.brokers.into_iter().find(|it| it.id == NodeId(3) && it.fenced)
    })
    .await;
    let name = "stuck".to_owned();
    let topic = client::topic(&name, 100, Some(1), &[]);
    kafka.create_topics(&[topic], false).await?;
    let moves = (0..100).map(|index| ((name.clone(), PartitionIndex(index)), vec![NodeId(3)]));
    kafka.alter_reassignments(&moves.collect()).await?;
    assert_eq!(kafka.list_reassignments().await?.len(), 100);

    let before = BTreeMap::from([(0, uid(&fixture, 0).await), (1, uid(&fixture, 1).await)]);
    let mut smaller = with("brokers", json!(3));
    smaller["spec"]["config"] = json!({"num.partitions": 2});
    fixture.apply("KafkaCluster", "demo", smaller).await?;
    until("the roll starts", || replaced(&fixture, &before)).await;
    assert_eq!(kafka.describe_cluster().await?.brokers.len(), 3);
    assert!(kafka.list_reassignments().await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn request_to_a_silent_broker_has_a_short_time_limit() -> Result<()> {
    // The broker forwards requests for the quorum to the controller, and holds them once the controller is gone.
    let mut cluster = start(&[(Role::Controller, Flavor::Milena), (Role::Broker, Flavor::Milena)])?;
    let fixture = Fixture::new("held").await?;
    let _operator = fixture.operator_at(&cluster.node(1).bootstrap())?;
    cluster.kill(0);
    fixture.apply("KafkaCluster", "demo", with("brokers", json!(3))).await?;
    pretend_all_ready(&fixture).await?;
    let message =
        fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "ClusterUnreachable")).await;
    assert_eq!(message, "no response from the cluster within 3000 ms");
    Ok(())
}
