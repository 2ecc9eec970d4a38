//! Clusters whose three brokers replicate: rolls by what the cluster says, and replicas that move.

use std::collections::BTreeMap;

use anyhow::Result;
use milena_client::admin::{ConfigResource, NewTopic};
use milena_client::{Admin, Options};
use milena_protocol::{NodeId, PartitionIndex};
use milena_tests::{Flavor, Role, TestCluster};
use serde_json::{Value, json};

use crate::api::until;
use crate::cluster::with;
use crate::fixture::Stage;

/// Three brokers, named as the operator names them, that acknowledge what two of them have.
fn three() -> Result<TestCluster> {
    start(&[(Role::Combined, Flavor::wanted()); 3])
}

fn start(nodes: &[(Role, Flavor)]) -> Result<TestCluster> {
    let settings = [("min.insync.replicas", "2"), ("default.replication.factor", "3")];
    let mut cluster = TestCluster::prepare_from(0, nodes, &settings)?;
    cluster.launch_all()?;
    cluster.await_all();
    Ok(cluster)
}

async fn pretend_all_ready(stage: &Stage) -> Result<()> {
    for id in 0..3 {
        stage.pretend_ready(&format!("demo-broker-{id}")).await?;
    }
    Ok(())
}

async fn uid(stage: &Stage, id: i32) -> Option<String> {
    stage.get("Pod", &format!("demo-broker-{id}")).await?.metadata.uid
}

async fn await_budget(stage: &Stage, unavailable_max: i32) {
    until(&format!("the budget is {unavailable_max}"), || async {
        let budget = stage.get("PodDisruptionBudget", "demo-broker").await?;
        (budget.data["spec"]["maxUnavailable"] == unavailable_max).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_changed_spec_rolls_one_broker_after_the_other_and_the_controller_last() -> Result<()> {
    let cluster = three()?;
    let address = cluster.node(0).bootstrap();
    let kafka = Admin::new([address.clone()], Options::default());
    let stage = Stage::new("rolls").await?;
    let _operator = stage.operator_at(&address)?;
    stage.apply("KafkaCluster", "demo", with("brokers", json!(3))).await?;
    pretend_all_ready(&stage).await?;
    stage.await_ready("KafkaCluster", "demo").await;
    await_budget(&stage, 1).await;

    // The quorum may choose another leader meanwhile, and then the operator another order.
    for partitions in 4..10 {
        let controller = kafka.describe_quorum().await?.leader.expect("a leader");
        let order = roll(&stage, partitions).await?;
        stage.await_ready("KafkaCluster", "demo").await;
        await_budget(&stage, 1).await;
        if kafka.describe_quorum().await?.leader == Some(controller) {
            let others = (0..3).filter(|id| *id != controller.0);
            assert_eq!(order, others.chain([controller.0]).collect::<Vec<_>>());
            return Ok(());
        }
    }
    panic!("no controller stayed for as long as a roll takes");
}

/// Changes the configuration, and replaces every broker as the operator asks; the order in which it did.
async fn roll(stage: &Stage, partitions: i32) -> Result<Vec<i32>> {
    let mut before = BTreeMap::new();
    for id in 0..3 {
        before.insert(id, uid(stage, id).await);
    }
    let mut changed = with("brokers", json!(3));
    changed["spec"]["config"] = json!({"num.partitions": partitions});
    stage.apply("KafkaCluster", "demo", changed).await?;
    let mut order = Vec::new();
    while order.len() < 3 {
        let replaced = until("another one is replaced", || replaced(stage, &before)).await;
        // Nobody else goes before this one is back.
        if order.len() < 2 {
            until(&format!("{replaced} is waited for"), || async {
                let rolling = ("Progressing", "True", "Rolling");
                let message = stage.await_condition("KafkaCluster", "demo", rolling).await;
                (message == format!("demo-broker-{replaced} is not ready yet")).then_some(())
            })
            .await;
        }
        let now = uid(stage, replaced).await;
        before.insert(replaced, now);
        for (id, known) in &before {
            assert_eq!(uid(stage, *id).await, *known, "{id} was stopped too early");
        }
        stage.pretend_ready(&format!("demo-broker-{replaced}")).await?;
        order.push(replaced);
    }
    Ok(order)
}

/// A broker whose pod is another than `before`.
async fn replaced(stage: &Stage, before: &BTreeMap<i32, Option<String>>) -> Option<i32> {
    for (id, known) in before {
        let now = uid(stage, *id).await;
        if now.is_some() && now != *known {
            return Some(*id);
        }
    }
    None
}

#[tokio::test]
async fn the_budget_follows_the_cluster_while_the_spec_is_refused() -> Result<()> {
    let mut cluster = three()?;
    let stage = Stage::new("refusal").await?;
    let _operator = stage.operator_at(&cluster.node(0).bootstrap())?;
    stage.apply("KafkaCluster", "demo", with("brokers", json!(3))).await?;
    pretend_all_ready(&stage).await?;
    await_budget(&stage, 1).await;
    let mut refused = with("brokers", json!(3));
    refused["spec"]["config"] = json!({"node.id": 1});
    stage.apply("KafkaCluster", "demo", refused).await?;
    stage.await_condition("KafkaCluster", "demo", ("Degraded", "True", "OperatorOwnedKey")).await;
    cluster.kill(2);
    await_budget(&stage, 0).await;
    cluster.launch(2)?;
    await_budget(&stage, 1).await;
    Ok(())
}

#[tokio::test]
async fn what_must_be_in_sync_follows_the_spec() -> Result<()> {
    const KEY: &str = "min.insync.replicas";
    let mut cluster = TestCluster::prepare_from(0, &[(Role::Combined, Flavor::Milena); 3], &[])?;
    cluster.launch_all()?;
    cluster.await_all();
    let address = cluster.node(0).bootstrap();
    let kafka = Admin::new([address.clone()], Options::default());
    let stage = Stage::new("insync").await?;
    let _operator = stage.operator_at(&address)?;
    let mut spec = with("brokers", json!(3));
    for wanted in ["2", "1"] {
        stage.apply("KafkaCluster", "demo", spec.clone()).await?;
        pretend_all_ready(&stage).await?;
        until(&format!("{KEY} is {wanted}"), || async {
            let all = ConfigResource::all_brokers();
            let entries =
                kafka.describe_configs(std::slice::from_ref(&all)).await.ok()?.remove(&all)?.ok()?;
            (entries.get(KEY)?.value.as_deref() == Some(wanted)).then_some(())
        })
        .await;
        spec["spec"]["config"] = json!({KEY: 1});
    }
    Ok(())
}

#[tokio::test]
async fn a_topics_replicas_are_made_and_taken_away() -> Result<()> {
    let cluster = three()?;
    let address = cluster.node(0).bootstrap();
    let kafka = Admin::new([address.clone()], Options::default());
    let stage = Stage::new("moves").await?;
    let mut operator = stage.operator_at(&address)?;
    stage.apply("KafkaCluster", "demo", with("brokers", json!(3))).await?;
    pretend_all_ready(&stage).await?;
    let name = format!("moved-{}", stage.namespace);
    let topic = |replicas: i32| -> Value {
        json!({"spec": {"clusterRef": {"name": "demo"}, "topicName": name, "partitions": 6, "replicationFactor": replicas}})
    };
    stage.apply("KafkaTopic", "orders", topic(1)).await?;
    stage.await_ready("KafkaTopic", "orders").await;
    let message = stage.await_condition("KafkaTopic", "orders", ("Degraded", "True", "BelowMinInSync")).await;
    assert_eq!(message, "each partition has 1 replicas, min.insync.replicas asks for 2");
    for wanted in [3, 2] {
        stage.apply("KafkaTopic", "orders", topic(wanted)).await?;
        operator.kill();
        operator = stage.operator_at(&address)?;
        let resource = stage.await_ready("KafkaTopic", "orders").await;
        assert_eq!(resource.data["status"]["replicationFactor"], wanted);
        let there =
            kafka.describe_topics(std::slice::from_ref(&name)).await?.remove(&name).expect("an answer")?;
        for partition in &there.partitions {
            assert_eq!(partition.replicas.len(), usize::try_from(wanted)?, "{partition:?}");
        }
    }
    stage
        .apply(
            "KafkaTopic",
            "many",
            json!({"spec": {"clusterRef": {"name": "demo"}, "partitions": 1, "replicationFactor": 4}}),
        )
        .await?;
    let message = stage.await_condition("KafkaTopic", "many", ("Ready", "False", "NotEnoughBrokers")).await;
    assert_eq!(message, "replicationFactor: 4 needs as many brokers, the cluster has 3");
    Ok(())
}

#[tokio::test]
async fn internal_topics_grow_and_replicas_are_evened_out() -> Result<()> {
    let cluster = three()?;
    let address = cluster.node(0).bootstrap();
    let kafka = Admin::new([address.clone()], Options::default());
    let stage = Stage::new("even").await?;
    let load = format!("load-{}", stage.namespace);
    let new = |name: &str, partitions: i32| NewTopic {
        name: name.to_owned(),
        partitions: Some(partitions),
        replication_factor: Some(1),
        configs: BTreeMap::new(),
    };
    let offsets = "__consumer_offsets".to_owned();
    kafka.create_topics(&[new(&offsets, 5), new(&load, 30)], false).await?;
    let first = (0..30).map(|index| ((load.clone(), PartitionIndex(index)), vec![NodeId(0)]));
    kafka.alter_reassignments(&first.collect()).await?;
    until("broker 0 has everything", || async {
        let topic = kafka.describe_topics(std::slice::from_ref(&load)).await.ok()?.remove(&load)?.ok()?;
        topic.partitions.iter().all(|it| it.replicas == [NodeId(0)]).then_some(())
    })
    .await;

    let _operator = stage.operator_at(&address)?;
    stage.apply("KafkaCluster", "demo", with("brokers", json!(3))).await?;
    pretend_all_ready(&stage).await?;
    stage.await_condition("KafkaCluster", "demo", ("Balanced", "False", "RebalanceOffered")).await;
    stage.await_ready("KafkaCluster", "demo").await;
    until("an Event offers it", || async {
        stage.events("demo").await.contains(&"RebalanceOffered".to_owned()).then_some(())
    })
    .await;
    let topic = kafka.describe_topics(std::slice::from_ref(&offsets)).await?.remove(&offsets).expect("it")?;
    assert!(topic.partitions.iter().all(|it| it.isr.len() == 3), "{topic:?}");

    let mut evened = with("brokers", json!(3));
    evened["spec"]["rebalance"] = json!(true);
    stage.apply("KafkaCluster", "demo", evened).await?;
    stage.await_condition("KafkaCluster", "demo", ("Balanced", "True", "Even")).await;
    let topic = kafka.describe_topics(std::slice::from_ref(&load)).await?.remove(&load).expect("it")?;
    for id in 0..3 {
        let count = topic.partitions.iter().filter(|it| it.replicas == [NodeId(id)]).count();
        assert!((9..=11).contains(&count), "broker {id} has {count} of 30");
    }
    Ok(())
}

#[tokio::test]
async fn a_broker_leaves_when_its_replicas_are_elsewhere() -> Result<()> {
    let combined = (Role::Combined, Flavor::Milena);
    let mut cluster = start(&[combined, combined, combined, (Role::Broker, Flavor::Milena)])?;
    let address = cluster.node(0).bootstrap();
    let kafka = Admin::new([address.clone()], Options::default());
    let stage = Stage::new("leaving").await?;
    let new = |name: &str, replicas: i16| NewTopic {
        name: name.to_owned(),
        partitions: Some(8),
        replication_factor: Some(replicas),
        configs: BTreeMap::new(),
    };
    let (topic, wide) = (format!("orders-{}", stage.namespace), format!("wide-{}", stage.namespace));
    kafka.create_topics(&[new(&topic, 3), new(&wide, 4)], false).await?;
    let mut operator = stage.operator_at(&address)?;
    let brokers = |count: i32| {
        let mut spec = with("brokers", json!(count));
        spec["spec"]["deleteClaims"] = json!(true);
        spec
    };
    stage.apply("KafkaCluster", "demo", brokers(4)).await?;
    for id in 0..4 {
        stage.pretend_ready(&format!("demo-broker-{id}")).await?;
    }
    stage.await_ready("KafkaCluster", "demo").await;

    stage.apply("KafkaCluster", "demo", brokers(3)).await?;
    let refused = ("Stalled", "True", "ShrinkingRefused");
    let message = stage.await_condition("KafkaCluster", "demo", refused).await;
    assert_eq!(message, format!("{wide}: more replicas than the 3 brokers that would remain"));
    let has_replicas = |topic: String| {
        let kafka = &kafka;
        async move {
            let there =
                kafka.describe_topics(std::slice::from_ref(&topic)).await.ok()?.remove(&topic)?.ok()?;
            Some(there.partitions.iter().any(|partition| partition.replicas.contains(&NodeId(3))))
        }
    };
    assert_eq!(has_replicas(topic.clone()).await, Some(true), "nothing has moved");

    kafka.delete_topics(std::slice::from_ref(&wide)).await?;
    operator.kill();
    let _operator = stage.operator_at(&address)?;
    stage.await_gone("Pod", "demo-broker-3").await;
    assert_eq!(has_replicas(topic).await, Some(false));
    cluster.kill(3);
    stage.await_ready("KafkaCluster", "demo").await;
    let known: Vec<_> = kafka.describe_cluster().await?.brokers.iter().map(|broker| broker.id.0).collect();
    assert_eq!(known, [0, 1, 2]);
    stage.await_gone("PersistentVolumeClaim", "data-demo-broker-3").await;
    stage.await_object("PersistentVolumeClaim", "data-demo-broker-2").await;
    Ok(())
}
