//! Many resources: all become ready, and cost no request once they are. The test prints what they cost, beside the same work
//! without an operator; `make bench-operator` makes thousands.

use std::future::Future;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kube::api::{ListParams, Patch, PatchParams};
use milena_tests::{Process, TestBroker};
use serde_json::json;

use crate::cluster::small;
use crate::fixture::Stage;

/// Requests of the test at a time.
const AT_ONCE: usize = 32;
const PATIENCE: Duration = Duration::from_secs(600);

fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).ok().and_then(|value| value.parse().ok()).unwrap_or(default)
}

/// Does `work` for each name, and yields how many were done in a second.
async fn rate<W: Future<Output = Result<()>>>(names: &[String], work: impl Fn(String) -> W) -> Result<f64> {
    let began = Instant::now();
    stream::iter(names.iter().cloned()).map(work).buffer_unordered(AT_ONCE).try_collect::<Vec<()>>().await?;
    Ok(names.len() as f64 / began.elapsed().as_secs_f64())
}

fn resident_mib(process: &Process) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id()))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("resident memory")?;
    let kib: f64 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kib / 1024.0)
}

/// Waits until all resources of a kind are ready.
async fn await_all(stage: &Stage, kind: &str, count: usize) -> Result<()> {
    let api = stage.api(&stage.namespace, kind);
    let deadline = Instant::now() + PATIENCE;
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
        // Each look at all of them costs the API server as much as many changes.
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Waits until the operator has asked the API server for nothing but its Lease for a while.
async fn await_idle(stage: &Stage) -> Result<()> {
    let idle = Duration::from_secs(setting("MILENA_SCALE_IDLE", 3) as u64);
    let asked =
        || Ok::<_, anyhow::Error>(stage.requests()?.iter().filter(|it| it.resource != "leases").count());
    let deadline = Instant::now() + PATIENCE;
    loop {
        let before = asked()?;
        // Nothing can be waited for: that nothing happens takes its time.
        tokio::time::sleep(idle).await;
        if asked()? == before {
            eprintln!("no request to the API server in {idle:?}, the Lease aside");
            return Ok(());
        }
        anyhow::ensure!(
            Instant::now() < deadline,
            "the operator never rests: {:?}",
            stage.requests()?.last()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_resources_cost_no_request_once_they_are_ready() -> Result<()> {
    let broker = TestBroker::start()?;
    let stage = Stage::new("scale").await?;
    let operator = stage.operator(Some(&broker))?;
    stage.apply("KafkaCluster", "demo", small()).await?;
    stage.await_object("StatefulSet", "demo-broker").await;
    eprintln!("resident memory without topics: {:.1} MiB", resident_mib(&operator)?);

    let count = setting("MILENA_SCALE_TOPICS", 60);
    let names: Vec<_> = (0..count).map(|index| format!("topic-{index:05}")).collect();
    let began = Instant::now();
    let topic = json!({"spec": {"clusterRef": {"name": "demo"}, "partitions": 1}});
    let applied = rate(&names, |name| {
        let topic = topic.clone();
        let stage = &stage;
        async move { Ok(stage.apply("KafkaTopic", &name, topic).await.map(drop)?) }
    });
    let applied = applied.await?;
    await_all(&stage, "KafkaTopic", count).await?;
    let ready = count as f64 / began.elapsed().as_secs_f64();
    eprintln!("{count} KafkaTopics: applied {applied:.0} a second, ready {ready:.0} a second");
    let api = stage.api(&stage.namespace, "KafkaTopic");
    let patched = rate(&names, |name| {
        let (api, patch) = (api.clone(), json!({"metadata": {"labels": {"round": "2"}}}));
        async move { Ok(api.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop)?) }
    });
    eprintln!("plain patches of the same objects: {:.0} a second", patched.await?);
    await_idle(&stage).await?;
    eprintln!("resident memory with {count} topics: {:.1} MiB", resident_mib(&operator)?);

    let count = setting("MILENA_SCALE_CLUSTERS", 5);
    let names: Vec<_> = (0..count).map(|index| format!("cluster-{index:03}")).collect();
    let began = Instant::now();
    let made = rate(&names, |name| {
        let stage = &stage;
        async move {
            stage.apply("KafkaCluster", &name, small()).await?;
            stage.pretend_ready(&format!("{name}-broker-0")).await
        }
    });
    made.await?;
    stage.pretend_ready("demo-broker-0").await?;
    await_all(&stage, "KafkaCluster", count + 1).await?;
    eprintln!("{count} KafkaClusters ready after {:.1} s", began.elapsed().as_secs_f64());
    await_idle(&stage).await?;
    eprintln!("resident memory with them, too: {:.1} MiB", resident_mib(&operator)?);

    Ok(())
}
