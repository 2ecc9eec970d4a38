//! `kafka-leader-election`: triggers preferred or unclean leader elections.

use std::collections::BTreeMap;
use std::io::Write as _;

use milena_client::Refused;
use milena_protocol::ErrorCode;
use milena_protocol::messages::ElectLeadersRequest;
use milena_protocol::messages::elect_leaders::TopicPartitions;

use crate::connect::Cluster;
use crate::failure::Failure;
use crate::options::{self, Options, Spec, Takes};
use crate::{Out, java, partitions};

const ABOUT: &str = "Elect leaders of partitions.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    options::CLUSTER[1],
    ("election-type", Takes::Value, "preferred, or unclean (may elect a replica that lacks records)"),
    ("all-topic-partitions", Takes::Nothing, "elect leaders for all partitions"),
    ("topic", Takes::Value, "the topic of the partition"),
    ("partition", Takes::Value, "the partition number"),
    (
        "path-to-json-file",
        Takes::Value,
        r#"file with the partitions: {"partitions": [{"topic": "foo", "partition": 1}]}"#,
    ),
];
const TIMEOUT_MS: i32 = 30_000;

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let options = Options::parse(arguments, ABOUT, SPECS)?;
    let cluster = Cluster::from_options(&options, "kafka-leader-election")?;
    let election_type = match &*options.required("election-type")?.to_lowercase() {
        "preferred" => 0,
        "unclean" => 1,
        other => {
            return Err(Failure::Usage(format!("{other} is not an election type: use preferred or unclean")));
        }
    };
    let scope = options.one_of(&["topic", "all-topic-partitions", "path-to-json-file"])?;
    if (scope == "topic") != options.has("partition") {
        return Err(Failure::Usage("--topic and --partition must be used together".to_owned()));
    }
    let request = ElectLeadersRequest {
        election_type,
        topic_partitions: selected_partitions(&options, scope)?,
        timeout_ms: TIMEOUT_MS,
    };
    let response = cluster.retry(async || cluster.admin.connection().await?.send(&request).await).await?;
    let code = ErrorCode::from(response.error_code);
    if !code.is_none() {
        return Err(Refused { code, message: None }.into());
    }
    let (mut elected, mut not_needed, mut failed) = (Vec::new(), Vec::new(), Vec::new());
    for topic in response.replica_election_results {
        for result in topic.partition_result {
            let name = format!("{}-{}", topic.topic, result.partition_id);
            match ErrorCode::from(result.error_code) {
                ErrorCode::None => elected.push(name),
                ErrorCode::ElectionNotNeeded => not_needed.push(name),
                code => {
                    let message = result.error_message.map(|text| text.to_string());
                    failed.push((name, Refused { code, message }));
                }
            }
        }
    }
    let kind = if election_type == 0 { "PREFERRED" } else { "UNCLEAN" };
    if !elected.is_empty() {
        let partitions = elected.join(", ");
        writeln!(out, "Successfully completed leader election ({kind}) for partitions {partitions}")?;
    }
    if !not_needed.is_empty() {
        writeln!(out, "Valid replica already elected for partitions {}", not_needed.join(", "))?;
    }
    for (name, rejection) in &failed {
        let reason = java::exception(rejection);
        writeln!(out, "Error completing leader election ({kind}) for partition: {name}: {reason}")?;
    }
    if failed.is_empty() {
        return Ok(());
    }
    Err(Failure::Failed(format!("{} replica(s) could not be elected", failed.len())))
}

/// Returns the partitions that the options select. `None` means all partitions.
fn selected_partitions(options: &Options, scope: &str) -> Result<Option<Vec<TopicPartitions>>, Failure> {
    let one = |topic: &str, partitions: Vec<i32>| TopicPartitions { topic: topic.into(), partitions };
    Ok(match scope {
        "topic" => {
            let partition = options.number("partition")?.unwrap_or_default();
            Some(vec![one(options.required("topic")?, vec![partition])])
        }
        "path-to-json-file" => {
            let mut topics: BTreeMap<String, Vec<i32>> = BTreeMap::new();
            for ((topic, index), _) in partitions::read(options.required("path-to-json-file")?)? {
                topics.entry(topic).or_default().push(index.0);
            }
            Some(topics.into_iter().map(|(topic, partitions)| one(&topic, partitions)).collect())
        }
        _ => None,
    })
}
