//! Tests clusters with several brokers under load: creation, scaling, rolling restarts, a killed pod, reassignments and a node
//! drain. The operator is killed during each step. The tests run on one or several Kubernetes nodes; `NODES=3 make kubernetes`
//! creates three in three zones.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use milena_tests::{manual, paths};

use crate::fixture::{CLUSTER, Fixture, LIMIT, NEXT_IMAGE};
use crate::kubernetes::{eventually, run};
use crate::load::under_load;
use crate::operator;

const TOPIC: &str = "orders";
const SPEC: &str = "brokers: 3, deleteClaims: true";

/// Runs `step` and kills the operator at a random time before `latest`.
fn with_operator_killed(what: &str, latest: Duration, step: impl FnOnce() -> Result<()>) -> Result<()> {
    let delay = latest.mul_f64(RandomState::new().hash_one(what) as f64 / u64::MAX as f64);
    let started_at = Instant::now();
    operator::killed_after(delay, step)
        .with_context(|| format!("{what}, operator killed after {delay:?}"))?;
    let (took, killed) = (started_at.elapsed().as_secs_f64(), delay.as_secs_f64());
    eprintln!("{what}: {took:.1} s, the operator killed after {killed:.1} s");
    Ok(())
}

/// Applies `spec` and waits until the rolling restart has replaced every broker.
pub(crate) fn roll(fixture: &Fixture, spec: &str) -> Result<()> {
    let before = fixture.ready_brokers()?;
    fixture.apply_cluster_with(spec)?;
    await_rolled(fixture, &before)
}

fn await_brokers(fixture: &Fixture) -> Result<()> {
    eventually(LIMIT, "three brokers are ready again", || {
        let ready = fixture.ready_brokers()?.len();
        ensure!(ready == 3, "{ready} are ready");
        Ok(Some(()))
    })?;
    await_ready(fixture)
}

/// Waits until all pods in `before` are replaced and the cluster is ready with the newest spec.
fn await_rolled(fixture: &Fixture, before: &[(String, String)]) -> Result<()> {
    eventually(LIMIT * 2, "every broker was replaced", || {
        let now = fixture.ready_brokers()?;
        ensure!(now.len() == before.len(), "{} of {} brokers are ready", now.len(), before.len());
        ensure!(now.iter().all(|pod| !before.contains(pod)), "not all are new: {now:?}");
        Ok(Some(()))
    })?;
    await_ready(fixture)
}

pub(crate) fn await_ready(fixture: &Fixture) -> Result<()> {
    fixture.await_observed(CLUSTER)?;
    fixture.namespace.wait(CLUSTER, "Ready", LIMIT)
}

#[test]
fn three_brokers_serve_through_rolls_and_moves_and_a_killed_pod() -> Result<()> {
    Fixture::new("three")?.check(|fixture| {
        with_operator_killed("three brokers applied", Duration::from_secs(3), || {
            fixture.apply_cluster_with(SPEC)?;
            fixture.await_observed(CLUSTER)?;
            fixture.namespace.wait(CLUSTER, "Ready", LIMIT)
        })?;
        fixture.topic(TOPIC, 6)?;
        let replicas = fixture.namespace.field("kafkatopic/orders", "{.status.replicationFactor}")?;
        ensure!(replicas == "3", "the topic has {replicas} replicas");
        let kafka = fixture.kafka()?;
        under_load(&kafka, TOPIC, || {
            let config = format!("{SPEC}, config: {{num.partitions: 2}}");
            with_operator_killed("configuration changed", Duration::from_secs(10), || {
                roll(fixture, &config)
            })?;
            let image = format!("{config}, image: {NEXT_IMAGE}");
            with_operator_killed("image changed", Duration::from_secs(10), || roll(fixture, &image))?;
            with_operator_killed("pod killed", Duration::from_secs(3), || {
                let killed = ["delete", "pod", "demo-broker-1", "--grace-period=0", "--force"];
                fixture.namespace.kubectl(&killed)?;
                await_brokers(fixture)
            })?;
            for replicas in [1, 3, 2] {
                let spec = format!("partitions: 6, replicationFactor: {replicas}");
                with_operator_killed(
                    &format!("replicationFactor {replicas}"),
                    Duration::from_secs(2),
                    || fixture.topic_with(TOPIC, &spec),
                )?;
            }
            Ok(())
        })
    })
}

#[test]
fn one_broker_scales_up_to_three() -> Result<()> {
    Fixture::new("grow")?.check(|fixture| {
        let kafka = fixture.cluster(true)?;
        fixture.topic(TOPIC, 3)?;
        kafka.produce(TOPIC, "before", 200)?;
        let started_at = Instant::now();
        fixture.apply_cluster_with(SPEC)?;
        await_brokers(fixture)?;
        println!("one broker -> three: {:.1} s", started_at.elapsed().as_secs_f64());
        await_balance(fixture)?;
        crate::scaling::check_spread(fixture, &kafka, &[(TOPIC, 3)])?;
        kafka.has_exactly(TOPIC, &[("before", 200)])
    })
}

/// Applies `spec`, and waits until the cluster is ready and balanced.
pub(crate) fn become_ready(fixture: &Fixture, spec: &str, brokers: usize) -> Result<()> {
    fixture.apply_cluster_with(spec)?;
    await_ready(fixture)?;
    let ready = fixture.ready_brokers()?.len();
    ensure!(ready == brokers, "{ready} brokers are ready");
    if brokers == 1 { Ok(()) } else { await_balance(fixture) }
}

/// Waits until the replicas are balanced.
fn await_balance(fixture: &Fixture) -> Result<()> {
    fixture.namespace.wait(CLUSTER, "Balanced", LIMIT)
}

#[test]
fn dedicated_controllers_and_brokers_roll_under_load() -> Result<()> {
    Fixture::new("dedicated")?.check(|fixture| {
        let spec = "brokers: 3, controllers: {storage: {size: 1Gi}}, deleteClaims: true";
        let started_at = Instant::now();
        fixture.apply_cluster_with(spec)?;
        fixture.namespace.wait(CLUSTER, "Ready", LIMIT)?;
        println!("three brokers, three controllers -> Ready: {:.1} s", started_at.elapsed().as_secs_f64());
        fixture.topic(TOPIC, 6)?;
        let kafka = fixture.kafka()?;
        under_load(&kafka, TOPIC, || {
            let started_at = Instant::now();
            roll(fixture, &format!("{spec}, config: {{num.partitions: 2}}"))?;
            println!("both rolled: {:.1} s", started_at.elapsed().as_secs_f64());
            Ok(())
        })
    })
}

#[test]
fn broker_of_a_drained_node_returns_after_uncordon() -> Result<()> {
    Fixture::new("drain")?.check(|fixture| {
        let started_at = Instant::now();
        fixture.apply_cluster_with(SPEC)?;
        fixture.namespace.wait(CLUSTER, "Ready", LIMIT)?;
        println!("three brokers applied -> Ready: {:.1} s (goal 10 s)", started_at.elapsed().as_secs_f64());
        fixture.topic(TOPIC, 6)?;
        let kafka = fixture.kafka()?;
        crate::scaling::check_spread(fixture, &kafka, &[(TOPIC, 3)])?;
        under_load(&kafka, TOPIC, || {
            with_operator_killed("node drained and back", Duration::from_secs(8), || {
                drain_and_uncordon(fixture, || Ok(()))
            })
        })
    })
}

fn drain_and_uncordon(fixture: &Fixture, while_pending: impl FnOnce() -> Result<()>) -> Result<()> {
    let node = fixture.namespace.field("pod/demo-broker-1", "{.spec.nodeName}")?;
    let uid = fixture.namespace.field("pod/demo-broker-1", "{.metadata.uid}")?;
    let broker = "--pod-selector=statefulset.kubernetes.io/pod-name=demo-broker-1";
    let drained = run("kubectl", &["drain", &node, broker, "--force", "--timeout=80s"]);
    let pending = drained.and_then(|_| {
        eventually(LIMIT, "the broker waits for its node", || {
            let template = "{.metadata.uid} {.status.phase}";
            let pod = fixture.namespace.field("pod/demo-broker-1", template)?;
            ensure!(pod.ends_with("Pending") && !pod.starts_with(&uid), "{pod}");
            Ok(Some(()))
        })
    });
    let result = pending.and_then(|()| while_pending());
    run("kubectl", &["uncordon", &node])?;
    result?;
    await_brokers(fixture)
}

#[test]
fn brokers_restart_after_approval() -> Result<()> {
    Fixture::new("approval")?.check(|fixture| {
        let spec = "brokers: 3, deleteClaims: true, approval: Manual";
        fixture.apply_cluster_with(spec)?;
        fixture.namespace.wait(CLUSTER, "Ready", LIMIT)?;
        let before = fixture.ready_brokers()?;
        fixture.apply_cluster_with(&format!("{spec}, config: {{num.partitions: 2}}"))?;
        let plan = eventually(LIMIT, "a plan waiting for approval", || {
            let reason = "{.status.conditions[?(@.type=='Ready')].reason}";
            let reason = fixture.namespace.field(CLUSTER, reason)?;
            ensure!(reason == "ApprovalPending", "{reason}");
            Ok(Some(fixture.namespace.field(CLUSTER, "{.status.plan.id} {.status.plan.steps[0]}")?))
        })?;
        let (id, step) = plan.split_once(' ').context("a step")?;
        let expected = "restart demo-broker-0, demo-broker-1, demo-broker-2: the spec has changed";
        ensure!(step == expected, "{step}");
        ensure!(fixture.ready_brokers()? == before, "a broker restarted before the approval");
        fixture.namespace.kubectl(&["annotate", CLUSTER, &format!("kafka.milena.dev/approved-plan={id}")])?;
        await_rolled(fixture, &before)
    })
}

#[test]
fn brokers_with_ephemeral_storage_recover_from_each_other() -> Result<()> {
    Fixture::new("ephemeral")?.check(|fixture| {
        let spec = "storage: {size: 1Gi, ephemeral: true}, brokers: 3";
        fixture.apply_cluster_with(spec)?;
        fixture.namespace.wait(CLUSTER, "Ready", LIMIT)?;
        fixture.topic(TOPIC, 6)?;
        let kafka = fixture.kafka()?;
        under_load(&kafka, TOPIC, || roll(fixture, &format!("{spec}, config: {{num.partitions: 2}}")))
    })
}

mod slow {
    use super::*;

    #[test]
    fn brokers_scale_up_and_down_under_load() -> Result<()> {
        Fixture::new("resize")?.check(|fixture| {
            fixture.apply_cluster_with(SPEC)?;
            fixture.namespace.wait(CLUSTER, "Ready", LIMIT)?;
            fixture.topic(TOPIC, 6)?;
            let kafka = fixture.kafka()?;
            under_load(&kafka, TOPIC, || {
                for brokers in [5, 3, 1, 3] {
                    if brokers == 1 {
                        fixture.topic_with(TOPIC, "partitions: 6, replicationFactor: 1")?;
                    }
                    let spec = format!("brokers: {brokers}, moveRate: 100Mi, deleteClaims: true");
                    with_operator_killed(&format!("{brokers} brokers"), Duration::from_secs(8), || {
                        become_ready(fixture, &spec, brokers)
                    })?;
                }
                Ok(())
            })
        })
    }

    #[test]
    fn controllers_move_to_dedicated_pods_and_back_under_load() -> Result<()> {
        Fixture::new("roles")?.check(|fixture| {
            fixture.apply_cluster_with(SPEC)?;
            fixture.namespace.wait(CLUSTER, "Ready", LIMIT)?;
            fixture.topic(TOPIC, 6)?;
            let kafka = fixture.kafka()?;
            under_load(&kafka, TOPIC, || {
                for controllers in [3, 1, 0] {
                    let dedicated =
                        format!("{SPEC}, controllers: {{replicas: {controllers}, storage: {{size: 1Gi}}}}");
                    let spec = if controllers == 0 { SPEC } else { &dedicated };
                    with_operator_killed(
                        &format!("{controllers} controllers"),
                        Duration::from_secs(15),
                        || become_ready(fixture, spec, 3),
                    )?;
                    let pods = ["get", "pods", "-l=app.kubernetes.io/component=controller", "--output=name"];
                    eventually(LIMIT, "the desired number of controllers", || {
                        let pods = fixture.namespace.kubectl(&pods)?;
                        ensure!(pods.lines().count() == controllers, "{pods}");
                        Ok(Some(()))
                    })?;
                }
                Ok(())
            })
        })
    }

    #[test]
    fn commands_of_the_manual_replace_a_volume_under_load() -> Result<()> {
        let blocks: [_; 2] =
            manual::blocks("operations/recover-a-node.md", "Replace a lost volume on Kubernetes");
        let [lost_node] =
            manual::blocks("operations/recover-a-node.md", "Replace a broker whose Kubernetes node is gone");
        let plugins = tempfile::tempdir()?;
        std::os::unix::fs::symlink(paths::binary("milena"), plugins.path().join("kubectl-milena"))?;
        Fixture::new("replace")?.check(|fixture| {
            fixture.apply_cluster_with(SPEC)?;
            fixture.namespace.wait(CLUSTER, "Ready", LIMIT)?;
            fixture.topic(TOPIC, 6)?;
            let (path, namespace, limit) = (plugins.path().display(), &fixture.namespace.name, LIMIT.as_secs() * 2);
            let prelude = format!(
                r#"PATH="{path}:$PATH"; kubectl() {{ timeout {limit} kubectl "$1" --namespace {namespace} "${{@:2}}"; }}"#
            );
            let uid = || fixture.namespace.field("pvc/data-demo-broker-1", "{.metadata.uid}");
            let replace_volume = |commands: &str| {
                let before = uid()?;
                run("bash", &["-euc", &format!("{prelude}\n{commands}")])?;
                eventually(LIMIT, "a new PVC", || Ok((uid()? != before).then_some(())))?;
                await_brokers(fixture)
            };
            under_load(&fixture.kafka()?, TOPIC, || {
                replace_volume(&blocks.concat())?;
                // Later tests need the broker's node, so it is only drained. The commands delete a Node without a machine.
                drain_and_uncordon(fixture, || {
                    let node = "apiVersion: v1\nkind: Node\nmetadata: {name: worker-2}\nspec: {unschedulable: true}";
                    fixture.namespace.kubectl_with_input(&["create", "--filename=-"], node)?;
                    replace_volume(&lost_node)
                })
            })
        })
    }

    #[test]
    fn volumes_move_to_another_class_under_load() -> Result<()> {
        Fixture::new("class")?.check(|fixture| {
            fixture.apply_cluster_with(&format!("storage: {{size: 1Gi, volumes: 2}}, {SPEC}"))?;
            fixture.namespace.wait(CLUSTER, "Ready", LIMIT)?;
            fixture.topic(TOPIC, 6)?;
            let kafka = fixture.kafka()?;
            under_load(&kafka, TOPIC, || {
                let pvcs = [
                    "get",
                    "pvc",
                    "-l=app.kubernetes.io/component=broker",
                    "--output=jsonpath={.items[*].metadata['uid','deletionTimestamp']}",
                ];
                let before = fixture.namespace.kubectl(&pvcs)?;
                fixture.apply_cluster_with(&format!(
                    "storage: {{size: 1Gi, storageClassName: spaer, volumes: 2}}, {SPEC}"
                ))?;
                eventually(LIMIT, "the misspelt class is reported", || {
                    let reason = fixture
                        .namespace
                        .field(CLUSTER, "{.status.conditions[?(@.type=='Degraded')].reason}")?;
                    Ok((reason == "ReplacementNotBound").then_some(()))
                })?;
                ensure!(fixture.namespace.kubectl(&pvcs)? == before, "a PVC was deleted");
                with_operator_killed("another storage class", Duration::from_secs(15), || {
                    let spec = format!("storage: {{size: 1Gi, storageClassName: spare, volumes: 2}}, {SPEC}");
                    fixture.apply_cluster_with(&spec)?;
                    fixture.await_observed(CLUSTER)?;
                    // Each of the three brokers must replicate its data to the new volumes in turn.
                    fixture.namespace.wait(CLUSTER, "Ready", LIMIT * 3)?;
                    let classes = "--output=jsonpath={.items[*].spec.storageClassName}";
                    let classes = fixture.namespace.kubectl(&["get", "persistentvolumeclaims", classes])?;
                    ensure!(classes == ["spare"; 6].join(" "), "{classes}");
                    Ok(())
                })
            })
        })
    }
}
