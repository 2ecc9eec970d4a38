//! Tests the restore of a cluster that has lost all volumes, and the conditions for a bucket that fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use anyhow::{Result, ensure};
use k8s_openapi::jiff::Timestamp;
use serde_json::Value;

use crate::bucket::{Bucket, OBJECT_STORAGE};
use crate::fixture::{BROKERS, CLUSTER, Fixture, LIMIT};
use crate::kafka::{Kafka, records};
use crate::kubernetes::eventually;

const TOPIC: &str = "orders";
/// A topic without a KafkaTopic, for the transactions.
const PAYMENTS: &str = "payments";
const TRANSACTION_RECORDS: usize = 60;
const COMMON: &str = "deleteClaims: true, config: {remote.log.manager.task.interval.ms: 1000}";
const TIMELINE: &str = "{.status.objectStorage.timeline}";
/// The cluster is last, so that kubectl deletes the topic and the user while it runs.
const MANIFEST: &str = "
apiVersion: kafka.milena.dev/v1alpha1
kind: KafkaTopic
metadata: {name: orders}
spec: {clusterRef: {name: demo}, partitions: 3}
---
apiVersion: kafka.milena.dev/v1alpha1
kind: KafkaUser
metadata: {name: alice}
spec:
  clusterRef: {name: demo}
  authentication: {type: scram-sha-512}
  authorization: {type: simple, acls: [{resource: {type: topic, name: orders}, operations: [Read]}]}
---
apiVersion: kafka.milena.dev/v1alpha1
kind: KafkaCluster
metadata: {name: demo}
spec: {brokers: 3, storage: {size: 1Gi}, authorization: {type: simple},
  listeners: [{name: login, port: 9092, authentication: {type: scram-sha-512}}],";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Loss {
    Manifest,
    PodsAndPvcs,
    Namespace,
}

fn manifest() -> String {
    format!("{MANIFEST} {COMMON}, objectStorage: {OBJECT_STORAGE}}}\n")
}

fn set_secret_key(fixture: &Fixture, key: &str) -> Result<()> {
    let data = format!("{{AWS_ACCESS_KEY_ID: milena, AWS_SECRET_ACCESS_KEY: {key}}}");
    fixture
        .namespace
        .apply(&format!("apiVersion: v1\nkind: Secret\nmetadata: {{name: keys}}\nstringData: {data}\n"))
}

fn await_reason(fixture: &Fixture, condition: &str, expected: &str) -> Result<()> {
    eventually(LIMIT * 3, &format!("{condition} has the reason {expected}"), || {
        let path = format!("{{.status.conditions[?(@.type=='{condition}')].reason}}");
        Ok((fixture.namespace.field(CLUSTER, &path)? == expected).then_some(()))
    })
}

/// Applies the manifest, and waits until everything is ready in another timeline than `previous`. Returns that timeline.
fn deploy(fixture: &Fixture, previous: &str) -> Result<String> {
    set_secret_key(fixture, "right")?;
    fixture.namespace.apply(&manifest())?;
    let timeline = eventually(LIMIT * 2, "a new timeline", || {
        Ok(Some(fixture.namespace.field(CLUSTER, TIMELINE)?).filter(|it| !it.is_empty() && it != previous))
    })?;
    for object in [CLUSTER, "kafkatopic/orders", "kafkauser/alice"] {
        fixture.namespace.wait(object, "Ready", LIMIT)?;
    }
    await_reason(fixture, "BackupCurrent", "Current")?;
    Ok(timeline)
}

/// Runs a tool as a super user.
fn tool(fixture: &Fixture, command: &str) -> Result<String> {
    let connection = "--bootstrap-server localhost:9091 --command-config /etc/milena/client.properties";
    let line = format!("exec demo-broker-0 -- /usr/bin/{command} {connection}");
    fixture.namespace.kubectl(&Vec::from_iter(line.split(' ')))
}

/// Returns a client for the user `bob`, whose password and ACLs are in no manifest.
fn bob(fixture: &Fixture, properties: &[&str]) -> Result<Kafka> {
    let login = [
        "security.protocol=sasl_plaintext",
        "sasl.mechanism=SCRAM-SHA-512",
        "sasl.username=bob",
        "sasl.password=hush",
    ];
    Ok(fixture.kafka()?.with(&[&login[..], properties].concat()))
}

/// Returns the committed records as `value partition offset`.
fn committed(kafka: &Kafka, topic: &str) -> Result<BTreeSet<String>> {
    let options = ["-X", "isolation.level=read_committed", "-f", "%s %p %o\n"];
    Ok(kafka.read(topic, &options)?.lines().map(str::to_owned).collect())
}

/// Waits until the backup has everything up to now. The range in the status is updated too rarely for this.
fn await_backup(fixture: &Fixture) -> Result<()> {
    let now = Timestamp::now().as_second();
    let addresses =
        fixture.namespace.kubectl(&["get", "pods", BROKERS, "--output=jsonpath={.items[*].status.podIP}"])?;
    eventually(LIMIT, "the backup catches up", || {
        for address in addresses.split_whitespace() {
            let url = format!("http://{address}:9644/backup");
            let page = fixture.namespace.kubectl(&[
                "exec",
                "client",
                "--",
                "/usr/bin/busybox",
                "wget",
                "-qO-",
                &url,
            ])?;
            let page: Value = serde_json::from_str(&page)?;
            if let Some(until) = page["until"].as_str() {
                return Ok((until.parse::<Timestamp>()?.as_second() > now + 1).then_some(()));
            }
        }
        Ok(None)
    })
}

fn destroy(fixture: &Fixture, loss: Loss) -> Result<()> {
    let namespace = &fixture.namespace;
    match loss {
        Loss::Manifest => {
            namespace.kubectl_with_input(&["delete", "--filename=-", "--timeout=90s"], &manifest())?;
            eventually(LIMIT * 2, "the volumes are gone", || {
                Ok(namespace.kubectl(&["get", "pvc", "--output=name"])?.is_empty().then_some(()))
            })
        }
        Loss::PodsAndPvcs => {
            namespace.kubectl(&["delete", "pvc", "--all", "--wait=false"])?;
            namespace.kubectl(&["delete", "pods", BROKERS, "--grace-period=1", "--wait=false"]).map(drop)
        }
        Loss::Namespace => namespace.delete(),
    }
}

/// Destroys the cluster while transactions run. Returns the payments that the backup is known to have.
fn destroy_under_load(fixture: &Fixture, loss: Loss) -> Result<BTreeSet<String>> {
    let producer = bob(fixture, &["transactional.id=load", "sticky.partitioning.linger.ms=0"])?;
    let (done, commits) = (AtomicBool::new(false), AtomicUsize::new(0));
    let steps = || -> Result<BTreeSet<String>> {
        eventually(LIMIT, "transactions commit", || Ok((commits.load(Ordering::Relaxed) > 2).then_some(())))?;
        let saved = committed(&bob(fixture, &[])?, PAYMENTS)?;
        await_backup(fixture)?;
        destroy(fixture, loss)?;
        Ok(saved)
    };
    thread::scope(|scope| {
        scope.spawn(|| {
            for number in (0..u32::MAX).take_while(|_| !done.load(Ordering::Relaxed)) {
                let sent = producer.produce(PAYMENTS, &format!("{loss:?}{number}"), TRANSACTION_RECORDS);
                commits.fetch_add(usize::from(sent.is_ok()), Ordering::Relaxed);
            }
        });
        let outcome = steps();
        done.store(true, Ordering::Relaxed);
        outcome
    })
}

fn check_payments(kafka: &Kafka, saved: &BTreeSet<String>) -> Result<()> {
    let restored = committed(kafka, PAYMENTS)?;
    ensure!(
        !saved.is_empty() && saved.is_subset(&restored),
        "lost: {:?}",
        saved.difference(&restored).next()
    );
    let mut sizes: BTreeMap<&str, usize> = BTreeMap::new();
    for (transaction, _) in restored.iter().filter_map(|record| record.split_once('-')) {
        *sizes.entry(transaction).or_default() += 1;
    }
    ensure!(
        sizes.values().all(|size| *size == TRANSACTION_RECORDS),
        "a transaction is incomplete: {sizes:?}"
    );
    Ok(())
}

mod slow {
    use super::*;

    #[test]
    fn one_manifest_restores_the_cluster_after_three_losses_of_all_volumes() -> Result<()> {
        Fixture::new("restore")?.check(|fixture| {
        let Some(_bucket) = Bucket::create()? else { return Ok(()) };
        let mut timeline = deploy(fixture, "")?;
        for command in [
            "kafka-configs --alter --entity-type users --entity-name bob --add-config SCRAM-SHA-512=[password=hush]",
            "kafka-acls --add --allow-principal User:bob --operation All --topic * --group * --transactional-id *",
            "kafka-topics --create --topic payments --partitions 6 --config retention.ms=987654321",
        ] {
            tool(fixture, command)?;
        }
        let kafka = bob(fixture, &[])?;
        for loss in [Loss::Manifest, Loss::PodsAndPvcs, Loss::Namespace] {
            let (read, unread) = (format!("read{loss:?}"), format!("unread{loss:?}"));
            kafka.produce(TOPIC, &read, 100)?;
            ensure!(kafka.consume_as("readers", TOPIC, 100)? == records(&read, 100), "the group missed records");
            kafka.produce(TOPIC, &unread, 100)?;
            let orders = committed(&kafka, TOPIC)?;
            let payments = destroy_under_load(fixture, loss)?;
            if loss == Loss::Namespace {
                fixture.namespace.create()?;
                fixture.start_client()?;
            }

            timeline = deploy(fixture, &timeline)?;
            await_reason(fixture, "Restored", "Restored")?;
            ensure!(committed(&kafka, TOPIC)? == orders, "{loss:?}: records or offsets differ");
            ensure!(kafka.consume_as("readers", TOPIC, 100)? == records(&unread, 100), "{loss:?}: the group did not resume");
            check_payments(&kafka, &payments)?;
            let described = tool(fixture, "kafka-topics --describe --topic payments")?;
            ensure!(described.contains("retention.ms=987654321"), "{loss:?}: {described}");
        }
        fixture.namespace.kubectl(&["delete", "kafkauser/alice", "--timeout=90s"])?;
        let acls = tool(fixture, "kafka-acls --list")?;
        ensure!(acls.contains("User:bob") && !acls.contains("User:alice"), "the KafkaUser did not adopt its ACL: {acls}");
        Ok(())
    })
    }

    #[test]
    fn conditions_report_wrong_credentials_and_an_outage_while_producers_continue() -> Result<()> {
        Fixture::new("outage")?.check(|fixture| {
            let Some(bucket) = Bucket::create()? else { return Ok(()) };
            set_secret_key(fixture, "wrong")?;
            fixture.apply_cluster_with(&format!("brokers: 1, {COMMON}, objectStorage: {OBJECT_STORAGE}"))?;
            await_reason(fixture, "Restored", "RestorePending")?;
            ensure!(
                fixture.ready_brokers()?.is_empty(),
                "the cluster started although it cannot read the bucket"
            );
            set_secret_key(fixture, "right")?;
            await_reason(fixture, "BackupCurrent", "Current")?;
            fixture.topic(TOPIC, 3)?;
            let kafka = fixture.kafka()?;
            let produce_in = |reason: &str| {
                await_reason(fixture, "BackupCurrent", reason)?;
                fixture.namespace.wait(CLUSTER, "Ready", LIMIT)?;
                kafka.produce(TOPIC, reason, 100)
            };

            set_secret_key(fixture, "wrong")?;
            produce_in("Denied")?;
            set_secret_key(fixture, "right")?;
            produce_in("Current")?;
            bucket.stop()?;
            produce_in("Unreachable")?;
            bucket.start()?;
            await_reason(fixture, "BackupCurrent", "Current")?;
            kafka.has_exactly(TOPIC, &[("Denied", 100), ("Current", 100), ("Unreachable", 100)])
        })
    }

    #[test]
    fn condition_reports_a_full_bucket_while_producers_continue() -> Result<()> {
        Fixture::new("full")?.check(|fixture| {
            let storage = "objectStorage: {url: 'file:///bucket'}, podTemplate: {\
            volumes: [{name: bucket, emptyDir: {medium: Memory, sizeLimit: 1Mi}}], \
            volumeMounts: [{name: bucket, mountPath: /bucket}]}";
            fixture.apply_cluster_with(&format!("brokers: 1, {COMMON}, {storage}"))?;
            fixture.namespace.wait(CLUSTER, "Ready", LIMIT)?;
            fixture.topic(TOPIC, 3)?;
            let kafka = fixture.kafka()?;
            kafka.produce(TOPIC, "before", 90_000)?;
            await_reason(fixture, "BackupCurrent", "Full")?;
            fixture.namespace.wait(CLUSTER, "Ready", LIMIT)?;
            kafka.produce(TOPIC, "after", 100)?;
            kafka.has_exactly(TOPIC, &[("before", 90_000), ("after", 100)])
        })
    }
}
