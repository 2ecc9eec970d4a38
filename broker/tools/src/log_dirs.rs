//! `kafka-log-dirs`: prints the contents of the brokers' log directories as JSON.

use std::collections::BTreeSet;
use std::io::Write as _;

use milena_client::Refused;
use milena_protocol::messages::DescribeLogDirsRequest;
use milena_protocol::messages::describe_log_dirs::DescribeLogDirsResult;
use milena_protocol::{ErrorCode, NodeId};
use serde_json::{Value, json};

use crate::connect::Cluster;
use crate::failure::Failure;
use crate::options::{self, Options, Spec, Takes};
use crate::{Out, java};

const ABOUT: &str = "Show the partitions in the log directories of brokers.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    options::CLUSTER[1],
    ("describe", Takes::Nothing, "describe the directories"),
    ("topic-list", Takes::Value, "only these topics: a,b"),
    ("broker-list", Takes::Value, "only these brokers: 0,1"),
];

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let options = Options::parse(arguments, ABOUT, SPECS)?;
    let cluster = Cluster::from_options(&options, "log-dirs-tool")?;
    if !options.has("describe") {
        return Err(Failure::Usage("Missing required argument \"[describe]\"".to_owned()));
    }
    let listed = |name| options.value(name).unwrap_or_default().split(',').filter(|entry| !entry.is_empty());
    let topics: BTreeSet<&str> = listed("topic-list").collect();
    let requested: Result<BTreeSet<i32>, _> = listed("broker-list").map(str::parse).collect();
    let requested = requested.map_err(|error| Failure::Usage(format!("--broker-list: {error}")))?;
    let described = cluster.retry(async || cluster.admin.describe_cluster().await).await?;
    let existing: BTreeSet<i32> =
        described.brokers.iter().filter(|broker| !broker.fenced).map(|broker| broker.id.0).collect();
    let joined = |ids: &mut dyn Iterator<Item = &i32>| ids.map(i32::to_string).collect::<Vec<_>>().join(",");
    if !requested.is_subset(&existing) {
        return Err(Failure::Failed(format!(
            "ERROR: The given brokers do not exist from --broker-list: {}. Current existent brokers: {}",
            joined(&mut requested.difference(&existing)),
            joined(&mut existing.iter())
        )));
    }
    let brokers = if requested.is_empty() { existing } else { requested };
    writeln!(out, "Querying brokers for log directories information")?;
    let mut results = Vec::new();
    for broker in &brokers {
        let request = DescribeLogDirsRequest { topics: None };
        let response = cluster.admin.broker(NodeId(*broker)).await?.send(&request).await?;
        Refused::check(response.error_code, None)?;
        let dirs: Vec<Value> = response.results.into_iter().map(|dir| directory(dir, &topics)).collect();
        results.push(json!({"broker": broker, "logDirs": dirs}));
    }
    writeln!(out, "Received log directory information from brokers {}", joined(&mut brokers.iter()))?;
    Ok(writeln!(out, "{}", json!({"version": 1, "brokers": results}))?)
}

fn directory(dir: DescribeLogDirsResult, topics: &BTreeSet<&str>) -> Value {
    let error = match ErrorCode::from(dir.error_code) {
        ErrorCode::None => Value::Null,
        code => {
            let exception = java::exception(&Refused { code, message: None });
            exception.split(':').next().unwrap_or_default().into()
        }
    };
    let partitions =
        dir.topics.into_iter().filter(|topic| topics.is_empty() || topics.contains(&*topic.name));
    let partitions = partitions.flat_map(|topic| {
        topic.partitions.into_iter().map(move |partition| {
            json!({
                "partition": format!("{}-{}", topic.name, partition.partition_index),
                "size": partition.partition_size,
                "offsetLag": partition.offset_lag,
                "isFuture": partition.is_future_key,
            })
        })
    });
    json!({"logDir": &*dir.log_dir, "error": error, "partitions": partitions.collect::<Vec<_>>()})
}
