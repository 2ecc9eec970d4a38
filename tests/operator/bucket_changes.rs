//! Tests edits of `spec.objectStorage` in a cluster that already has a timeline.

use std::fs;

use anyhow::Result;
use milena_tests::client;
use serde_json::json;
use tempfile::TempDir;

use crate::api::until;
use crate::cluster::small;
use crate::running::Running;

const CURRENT: (&str, &str, &str) = ("BackupCurrent", "True", "Current");

fn url(bucket: &TempDir) -> String {
    format!("file://{}", bucket.path().display())
}

#[tokio::test(flavor = "multi_thread")]
async fn roll_stops_at_the_first_broker_that_cannot_open_the_timeline() -> Result<()> {
    let (old, new) = (TempDir::new()?, TempDir::new()?);
    // The running brokers do not look for the object `start` again.
    let config = json!({"remote.log.manager.task.interval.ms": 3_600_000});
    let running =
        Running::start("roll", json!({"brokers": 3, "config": config, "objectStorage": {"url": url(&old)}}))
            .await?;
    let fixture = &running.fixture;
    fixture.await_condition("KafkaCluster", "demo", CURRENT).await;
    let timeline = running.await_ready().await["objectStorage"]["timeline"].take();
    let pods = fixture.list("Pod").await?;
    fs::remove_file(old.path().join(timeline.as_str().expect("a timeline")).join("start"))?;
    fixture.change(json!({"config": {"remote.log.manager.task.interval.ms": 200}})).await?;
    assert!(running.await_degraded("RollStopped").await.contains("start is missing"));
    assert_eq!(running.kept(&pods).await?, 2);

    fixture.change(json!({"objectStorage": {"url": url(&new), "abandonTimeline": timeline}})).await?;
    running.await_ready().await;
    fixture.await_condition("KafkaCluster", "demo", CURRENT).await;
    assert_ne!(running.await_ready().await["objectStorage"]["timeline"], timeline);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn url_changes_only_in_a_stopped_cluster_with_a_confirmation() -> Result<()> {
    let (old, mistyped, new) = (TempDir::new()?, TempDir::new()?, TempDir::new()?);
    let running = with_tiered_topic("url", &old).await?;
    let (fixture, pods) = (&running.fixture, running.fixture.list("Pod").await?);
    for storage in [json!({"url": url(&new)}), json!({"copiedFrom": url(&old)})] {
        fixture.change(json!({"objectStorage": storage})).await?;
        running.await_degraded("InvalidObjectStorage").await;
    }
    assert_eq!(running.kept(&pods).await?, 1);
    fixture.change(json!({"stopped": true, "objectStorage": {"url": url(&old)}})).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "Stopped")).await;
    fixture.change(json!({"stopped": false, "objectStorage": {"url": url(&mistyped)}})).await?;
    running.await_degraded("BucketFailed").await;
    fs::rename(&old, &new)?;
    fixture.change(json!({"objectStorage": {"url": url(&new)}})).await?;
    await_opened(&running, &new).await;

    fixture.change(json!({"objectStorage": {"url": url(&old), "copiedFrom": null}})).await?;
    assert!(running.await_degraded("InvalidObjectStorage").await.contains(&url(&new)));
    fixture.remove("KafkaCluster", "demo").await?;
    for kind in ["StatefulSet", "ConfigMap"] {
        fixture.await_gone(kind, "demo-broker").await;
    }
    for manifest in [running.manifest.clone(), small()] {
        fixture.apply("KafkaCluster", "demo", manifest).await?;
        assert!(running.await_degraded("InvalidObjectStorage").await.contains(&url(&new)));
    }
    Ok(())
}

async fn await_opened(running: &Running, bucket: &TempDir) {
    until("the PVC names the bucket", || async {
        let pvc = running.fixture.get("PersistentVolumeClaim", "data-demo-broker-0").await?;
        pvc.metadata.annotations?.get("kafka.milena.dev/timeline")?.contains(&url(bucket)).then_some(())
    })
    .await;
}

async fn with_tiered_topic(name: &str, bucket: &TempDir) -> Result<Running> {
    let running =
        Running::start(name, json!({"objectStorage": {"url": url(bucket), "backup": {"enabled": false}}}))
            .await?;
    let topic = client::topic("tiered", 1, Some(1), &[("remote.storage.enable", "true")]);
    running.admin().create_topics(&[topic], false).await?.remove("tiered").expect("a result")?;
    until("the timeline is open", || async {
        running.kubelet.output().await.into_iter().find(|it| it.contains("object storage is ready"))
    })
    .await;
    Ok(running)
}

#[tokio::test(flavor = "multi_thread")]
async fn bucket_can_be_removed_only_without_tiered_topics() -> Result<()> {
    let bucket = TempDir::new()?;
    let running = with_tiered_topic("removal", &bucket).await?;
    let pods = running.fixture.list("Pod").await?;
    running.fixture.change(json!({"objectStorage": null})).await?;
    assert!(running.await_degraded("InvalidObjectStorage").await.contains("tiered topics"));
    assert_eq!(running.kept(&pods).await?, 1);
    // The report of a broker that is not ready does not count.
    let not_ready = json!({"conditions": [{"type": "Ready", "status": "False"}]});
    running.fixture.merge_status("Pod", "demo-broker-0", not_ready).await?;
    until("the broker counts as starting", || async {
        running.await_degraded("InvalidObjectStorage").await.find("not ready")
    })
    .await;
    running.admin().delete_topics(&["tiered".to_owned()]).await?;
    running.fixture.pretend_ready("demo-broker-0").await?;
    assert!(running.await_ready().await["objectStorage"].is_null());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_bucket_is_reported_without_a_backup() -> Result<()> {
    let (bucket, elsewhere) = (TempDir::new()?, TempDir::new()?);
    let running = with_tiered_topic("unmounted", &bucket).await?;
    fs::rename(&bucket, &elsewhere)?;
    assert!(running.await_degraded("BucketFailed").await.starts_with("node 0: "));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_time_on_kept_volumes_is_reported_and_withheld_from_the_next_restore() -> Result<()> {
    let bucket = TempDir::new()?;
    let running = Running::start("late", json!({"objectStorage": {"url": url(&bucket)}})).await?;
    let fixture = &running.fixture;
    fixture.await_condition("KafkaCluster", "demo", CURRENT).await;
    fixture.change(json!({"objectStorage": {"restore": {"time": "2026-03-14T08:00:00Z"}}})).await?;
    running.await_degraded("RestoreIgnored").await;

    // No backup has that time, so a restore with the key would wait forever.
    fixture.remove("PersistentVolumeClaim", "data-demo-broker-0").await?;
    fixture.delete("Pod", "demo-broker-0").await?;
    fixture.await_condition("KafkaCluster", "demo", ("Restored", "True", "Restored")).await;
    running.await_degraded("RestoreIgnored").await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn late_restore_is_reported_without_a_timeline() -> Result<()> {
    let bucket = TempDir::new()?;
    let running = Running::start(
        "no-timeline",
        json!({"objectStorage": {"url": url(&bucket), "backup": {"enabled": false}}}),
    )
    .await?;
    running.fixture.change(json!({"objectStorage": {"restore": {"from": url(&bucket)}}})).await?;
    running.await_degraded("RestoreIgnored").await;
    Ok(())
}
