//! Tests `milena recover` in pods, with the commands of the manual.

use anyhow::{Result, ensure};
use milena_tests::manual;

use crate::fixture::{CLUSTER, Fixture, LIMIT};
use crate::kubernetes::{eventually, run};
use crate::replicated::await_ready;

const TOPIC: &str = "orders";

mod slow {
    use super::*;

    #[test]
    fn only_voter_gets_the_metadata_log_of_a_broker_without_a_shell() -> Result<()> {
        let [block] = manual::blocks("operations/recover-a-node.md", "On Kubernetes");
        Fixture::new("recover")?.check(|fixture| {
            fixture.apply_cluster_with("brokers: 2, deleteClaims: true")?;
            await_ready(fixture)?;
            fixture.topic(TOPIC, 2)?;
            let (kafka, namespace) = (fixture.kafka()?, &fixture.namespace);
            kafka.produce(TOPIC, "before", 200)?;
            let prelude =
                format!(r#"kubectl() {{ command kubectl "$1" -n {} "${{@:2}}"; }}"#, namespace.name);
            let repeat = |command: &str| {
                let script = format!("{prelude}\n{command}");
                eventually(LIMIT, command, || run("bash", &["-o", "pipefail", "-euc", &script]).map(Some))
            };
            let output = block.lines().map(repeat).collect::<Result<String>>()?;
            ensure!(output.contains("/var/lib/milena/data: clean"), "{output}");
            eventually(
                LIMIT,
                "both brokers run",
                || Ok((fixture.ready_brokers()?.len() == 2).then_some(())),
            )?;

            namespace.kubectl(&["annotate", CLUSTER, "kafka.milena.dev/stopped-nodes=0,1"])?;
            repeat("kubectl exec demo-broker-1 -- milena recover")?;
            namespace.kubectl(&["delete", "pvc", "data-demo-broker-0", "--wait=false"])?;
            namespace.kubectl(&["delete", "pod", "demo-broker-0"])?;
            repeat(
                "kubectl exec demo-broker-1 -- milena recover export |
                 kubectl exec -i demo-broker-0 -- milena recover import --yes",
            )?;
            namespace.kubectl(&["annotate", CLUSTER, "kafka.milena.dev/stopped-nodes-"])?;
            eventually(
                LIMIT,
                "both brokers run",
                || Ok((fixture.ready_brokers()?.len() == 2).then_some(())),
            )?;
            await_ready(fixture)?;
            kafka.produce(TOPIC, "after", 200)?;
            kafka.has_exactly(TOPIC, &[("before", 200), ("after", 200)])
        })
    }
}
