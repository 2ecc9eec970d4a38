//! Groups: rebalances of classic groups and consumer groups, and the rate of a share group.
//!
//! franz-go is the client (`tests/clients/go/measure_groups.go`).

use std::process::Command;

use anyhow::{Context, ensure};
use milena_protocol::messages::IncrementalAlterConfigsRequest;
use milena_protocol::messages::incremental_alter_configs::{AlterConfigsResource, AlterableConfig};
use milena_tests::{frame, paths};

use super::{Bench, measure};
use crate::server::Server;

fn run<const N: usize>(
    server: &Server,
    topic: &str,
    protocol: &str,
    members: usize,
    partitions: usize,
) -> anyhow::Result<[f64; N]> {
    let mut program = Command::new(paths::cache().join("clients/franz"));
    program.args([
        &server.address,
        topic,
        "measure-group",
        protocol,
        &members.to_string(),
        &partitions.to_string(),
    ]);
    let printed = milena_tests::java::run(program, "")?;
    let numbers: Vec<f64> = printed.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    numbers.try_into().ok().with_context(|| format!("expected {N} numbers, got {printed}"))
}

/// One member joins, then another member crashes without leaving the group. The session timeout is 12 s.
pub(super) fn rebalances(bench: &mut Bench) -> anyhow::Result<()> {
    for (members, protocol) in
        [2, 20, 200].into_iter().flat_map(|members| [(members, "classic"), (members, "consumer")])
    {
        let partitions = 2 * (members + 1);
        let results = bench.each(partitions, |server, topic| {
            let session = AlterableConfig {
                name: "consumer.session.timeout.ms".into(),
                config_operation: 0,
                value: Some("12000".into()),
            };
            let resources = vec![AlterConfigsResource {
                resource_type: 32,
                resource_name: topic.into(),
                configs: vec![session],
            }];
            let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
            let response = frame::exchange(&mut frame::connect(&server.address)?, 1, &request)?;
            ensure!(response.responses.iter().all(|it| it.error_code == 0), "{response:?}");
            run(server, topic, protocol, members, partitions)
        })?;
        let measures = ["s after a start", "s after a crash", "longest pause of the others, ms"];
        bench.record_all(&format!("{protocol} group of {members}"), measures, &results);
    }
    Ok(())
}

pub(super) fn sharing(bench: &mut Bench) -> anyhow::Result<()> {
    let results = bench.each(4, |server, topic| {
        let ([rate, records, p50_ms, p99_ms], cost) = measure(server, || run(server, topic, "share", 8, 4))?;
        Ok([rate, cost.cpu_seconds * 1e6 / records, p50_ms, p99_ms])
    })?;
    let measures =
        ["records/s", "CPU s per million records", "p50 ms at 1,000 a second", "p99 ms at 1,000 a second"];
    bench.record_all("share group, 8 members, 4 partitions", measures, &results);
    Ok(())
}
