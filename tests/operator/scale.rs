//! Tests that many resources all become ready, and then cause no further requests. The test prints their cost, next to that of
//! the same work without an operator. `make bench-operator` runs it with thousands of resources.

use std::future::Future;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kube::api::{ListParams, Patch, PatchParams};
use milena_tests::{Process, TestBroker, setting};
use serde_json::json;

use crate::cluster::small;
use crate::fixture::Fixture;

/// Maximum number of concurrent requests from the test.
const CONCURRENT_REQUESTS_MAX: usize = 32;
const TIMEOUT: Duration = Duration::from_secs(600);

/// Runs `work` for each name, and returns the rate per second.
async fn rate<W: Future<Output = Result<()>>>(names: &[String], work: impl Fn(String) -> W) -> Result<f64> {
    let started_at = Instant::now();
    stream::iter(names.iter().cloned())
        .map(work)
        .buffer_unordered(CONCURRENT_REQUESTS_MAX)
        .try_collect::<Vec<()>>()
        .await?;
    Ok(names.len() as f64 / started_at.elapsed().as_secs_f64())
}

fn resident_mib(process: &Process) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id()))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("resident memory")?;
    let kib: f64 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kib / 1024.0)
}

/// Waits until all resources of a kind are ready.
async fn await_all(fixture: &Fixture, kind: &str, count: usize) -> Result<()> {
    let api = fixture.api(&fixture.namespace, kind);
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let objects = api.list(&ListParams::default()).await?.items;
        let is_ready = |object: &&kube::api::DynamicObject| {
            let conditions = object.data["status"]["conditions"].as_array();
            conditions.is_some_and(|all| all.iter().any(|it| it["type"] == "Ready" && it["status"] == "True"))
        };
        let ready = objects.iter().filter(is_ready).count();
        if ready == count {
            return Ok(());
        }
        anyhow::ensure!(Instant::now() < deadline, "{ready} of {count} {kind}s are ready");
        // Poll slowly, because listing all objects costs the API server as much as many writes.
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Waits until the operator has sent no request for a while, apart from Lease renewals.
async fn await_idle(fixture: &Fixture) -> Result<()> {
    let idle = Duration::from_secs(setting("MILENA_SCALE_IDLE", 3));
    let request_count =
        || Ok::<_, anyhow::Error>(fixture.requests()?.iter().filter(|it| it.resource != "leases").count());
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let before = request_count()?;
        // The absence of requests can only be checked by waiting.
        tokio::time::sleep(idle).await;
        if request_count()? == before {
            eprintln!("no request to the API server in {idle:?}, apart from the Lease");
            return Ok(());
        }
        anyhow::ensure!(
            Instant::now() < deadline,
            "the operator never becomes idle: {:?}",
            fixture.requests()?.last()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_resources_cost_no_request_once_they_are_ready() -> Result<()> {
    let broker = TestBroker::start()?;
    let (fixture, operator) = Fixture::with_operator("scale", Some(&broker)).await?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    fixture.await_object("StatefulSet", "demo-broker").await;
    eprintln!("resident memory without topics: {:.1} MiB", resident_mib(&operator)?);

    let count: usize = setting("MILENA_SCALE_TOPICS", 60);
    let names: Vec<_> = (0..count).map(|index| format!("topic-{index:05}")).collect();
    let started_at = Instant::now();
    let topic = json!({"spec": {"clusterRef": {"name": "demo"}, "partitions": 1}});
    let applied = rate(&names, |name| {
        let topic = topic.clone();
        let fixture = &fixture;
        async move { Ok(fixture.apply("KafkaTopic", &name, topic).await.map(drop)?) }
    });
    let applied = applied.await?;
    await_all(&fixture, "KafkaTopic", count).await?;
    let ready = count as f64 / started_at.elapsed().as_secs_f64();
    eprintln!("{count} KafkaTopics: applied {applied:.0} a second, ready {ready:.0} a second");
    let api = fixture.api(&fixture.namespace, "KafkaTopic");
    let patched = rate(&names, |name| {
        let (api, patch) = (api.clone(), json!({"metadata": {"labels": {"round": "2"}}}));
        async move { Ok(api.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop)?) }
    });
    eprintln!("plain patches of the same objects: {:.0} a second", patched.await?);
    await_idle(&fixture).await?;
    eprintln!("resident memory with {count} topics: {:.1} MiB", resident_mib(&operator)?);

    let count: usize = setting("MILENA_SCALE_CLUSTERS", 5);
    let names: Vec<_> = (0..count).map(|index| format!("cluster-{index:03}")).collect();
    let started_at = Instant::now();
    let created = rate(&names, |name| {
        let fixture = &fixture;
        async move {
            fixture.apply("KafkaCluster", &name, small()).await?;
            fixture.pretend_ready(&format!("{name}-broker-0")).await
        }
    });
    created.await?;
    fixture.pretend_ready("demo-broker-0").await?;
    await_all(&fixture, "KafkaCluster", count + 1).await?;
    eprintln!("{count} KafkaClusters ready after {:.1} s", started_at.elapsed().as_secs_f64());
    await_idle(&fixture).await?;
    eprintln!("resident memory with them, too: {:.1} MiB", resident_mib(&operator)?);

    Ok(())
}
