//! Tests that the load follows the number of brokers. All counts are taken from Kafka's metadata.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use milena_tests::paths;
use serde_json::Value;

use crate::fixture::{self, BROKERS, CLUSTER, Fixture, LIMIT};
use crate::kafka::Kafka;
use crate::kubernetes::eventually;
use crate::load::under_load;
use crate::replicated::{await_ready, become_ready};

/// Returns the zone of each broker.
fn zones(fixture: &Fixture) -> Result<Vec<String>> {
    let template =
        "--output=jsonpath={range .items[*]}{.metadata.labels['topology\\.kubernetes\\.io/zone']};{end}";
    let listing =
        fixture.namespace.kubectl(&["get", "pods", BROKERS, "--sort-by=.metadata.name", template])?;
    Ok(listing.trim().split_terminator(';').map(str::to_owned).collect())
}

/// Checks the replication factors of the `expected` topics. In every topic, each partition must span all zones that it can, and
/// the replicas and leaders of brokers in one zone must differ by at most one.
pub(crate) fn check_spread(fixture: &Fixture, kafka: &Kafka, expected: &[(&str, usize)]) -> Result<()> {
    let (zones, metadata) = (zones(fixture)?, kafka.metadata()?);
    let (topics, available) =
        (metadata["topics"].as_array().context("topics")?, BTreeSet::from_iter(&zones).len());
    ensure!(available == fixture::nodes()?.min(zones.len()), "the brokers are in {zones:?}");
    ensure!(expected.iter().all(|(name, _)| topics.iter().any(|it| it["topic"] == *name)), "{metadata}");
    let id =
        |id: &Value| id.as_u64().map(|it| it as usize).filter(|it| *it < zones.len()).context("no broker");
    for topic in topics {
        let (name, mut counts) = (&topic["topic"], vec![[0_usize; 2]; zones.len()]);
        for partition in topic["partitions"].as_array().context("partitions")? {
            let replicas = partition["replicas"].as_array().context("replicas")?;
            let replicas = replicas.iter().map(|it| id(&it["id"])).collect::<Result<Vec<_>>>()?;
            let spanned = BTreeSet::from_iter(replicas.iter().map(|it| &zones[*it])).len();
            ensure!(spanned == available.min(replicas.len()), "{name} lacks one of {zones:?}: {partition}");
            ensure!(
                expected.iter().all(|(it, factor)| name != it || replicas.len() == *factor),
                "{name}: {partition}"
            );
            replicas.iter().for_each(|it| counts[*it][0] += 1);
            counts[id(&partition["leader"])?][1] += 1;
        }
        eprintln!("{name}, replicas and leaders: {counts:?} in {zones:?}");
        for (a, b) in
            (0..zones.len()).flat_map(|a| (0..a).map(move |b| (a, b))).filter(|(a, b)| zones[*a] == zones[*b])
        {
            ensure!(
                (0..2).all(|kind| counts[a][kind].abs_diff(counts[b][kind]) <= 1),
                "{name}: {counts:?} in {zones:?}"
            );
        }
    }
    Ok(())
}

#[test]
fn manifest_without_brokers_leaves_their_number_to_the_autoscaler() -> Result<()> {
    Fixture::without_client("autoscaler")?.check(|fixture| {
        let example = std::fs::read_to_string(paths::repository().join("examples/autoscaler.yaml"))?;
        let example = example
            .replace("cpu: \"1\"", "cpu: 10m")
            .replace("  storage:", "  deleteClaims: true\n  storage:");
        let await_brokers = |count: usize| {
            eventually(LIMIT, "the number of brokers", || {
                Ok((fixture.ready_brokers()?.len() == count).then_some(()))
            })?;
            await_ready(fixture)
        };
        fixture.namespace.apply(&example)?;
        await_brokers(3)?;
        // An autoscaler enforces its minimum without metrics.
        let larger = example.replace("minReplicas: 3", "minReplicas: 4");
        fixture.namespace.apply(&larger)?;
        await_brokers(4)?;
        fixture.namespace.kubectl(&["delete", "horizontalpodautoscaler", "demo"])?;
        fixture.namespace.apply(example.split("---").next().context("the cluster")?)?;
        ensure!(fixture.namespace.field(CLUSTER, "{.spec.brokers}")? == "4");
        Ok(())
    })
}

#[test]
fn ephemeral_broker_that_is_removed_right_after_its_start_takes_no_record_with_it() -> Result<()> {
    Fixture::new("regret")?.check(|fixture| {
        let spec = |brokers| format!("storage: {{size: 1Gi, ephemeral: true}}, brokers: {brokers}");
        become_ready(fixture, &spec(3), 3)?;
        fixture.topic_with("single", "partitions: 24, replicationFactor: 1")?;
        let kafka = fixture.kafka()?;
        kafka.produce("single", "before", 2_400)?;
        fixture.apply_cluster_with(&spec(4))?;
        eventually(LIMIT, "a fourth broker", || Ok((fixture.ready_brokers()?.len() == 4).then_some(())))?;
        become_ready(fixture, &spec(3), 3)?;
        check_spread(fixture, &kafka, &[("single", 1)])?;
        kafka.has_exactly("single", &[("before", 2_400)])
    })
}

mod slow {
    use super::*;

    #[test]
    fn load_follows_the_brokers_with_default_settings() -> Result<()> {
        Fixture::new("spread")?.check(|fixture| {
            let kafka = fixture.cluster(true)?;
            fixture.topic("orders", 12)?;
            fixture.topic_with("single", "partitions: 6, replicationFactor: 1")?;
            let scale = || {
                [3, 6, 5, 3].into_iter().try_for_each(|brokers| {
                    become_ready(fixture, &format!("brokers: {brokers}, deleteClaims: true"), brokers)?;
                    check_spread(fixture, &kafka, &[("orders", 3), ("single", 1), ("__consumer_offsets", 3)])
                })
            };
            under_load(&kafka, "orders", || under_load(&kafka, "single", scale))
        })
    }
}
