//! The JSON file format of `kafka-reassign-partitions`.

use std::collections::BTreeMap;

use milena_client::admin::TopicPartition;
use milena_protocol::NodeId;
use serde_json::{Value, json};

use super::{Assignment, name};
use crate::failure::Failure;
use crate::partitions;

/// The replica of a partition on a broker.
pub(super) type Replica = (TopicPartition, NodeId);
/// Log directories by replica.
pub(super) type Dirs = BTreeMap<Replica, String>;

/// The `log_dirs` value that lets the broker choose the directory.
const ANY: &str = "any";

/// The target replicas and log directories from a reassignment file.
#[derive(Debug, Default)]
pub(super) struct ReassignmentPlan {
    pub(super) replicas: Assignment,
    pub(super) dirs: Dirs,
}

impl ReassignmentPlan {
    pub(super) fn read(path: &str) -> Result<Self, Failure> {
        let mut requested = Self::default();
        for (partition, entry) in partitions::read(path)? {
            let invalid = |what: &str| {
                Failure::Failed(format!("{path}: {what} of {} must be a list", name(&partition)))
            };
            let replicas = numbers(entry.get("replicas")).ok_or_else(|| invalid("replicas"))?;
            let dirs = match entry.get("log_dirs") {
                Some(dirs) => texts(dirs).ok_or_else(|| invalid("log_dirs"))?,
                None => vec![ANY.to_owned(); replicas.len()],
            };
            if dirs.len() != replicas.len() {
                let message = format!(
                    "Error: Size of replicas list {replicas:?} is different from size of log dirs list [{}] for partition {}",
                    dirs.join(", "),
                    name(&partition)
                );
                return Err(Failure::Failed(message));
            }
            let replicas: Vec<NodeId> = replicas.into_iter().map(NodeId).collect();
            let placed = replicas.iter().zip(dirs).filter(|(_, dir)| dir != ANY);
            requested.dirs.extend(placed.map(|(node, dir)| ((partition.clone(), *node), dir)));
            requested.replicas.insert(partition, replicas);
        }
        Ok(requested)
    }

    /// Rejects an empty plan, an empty replica list and duplicate replicas.
    pub(super) fn checked(self) -> Result<Self, Failure> {
        let failed = |message: String| Err(Failure::Failed(format!("Error: {message}")));
        if self.replicas.is_empty() {
            return failed("Partition reassignment list cannot be empty".to_owned());
        }
        for (partition, replicas) in &self.replicas {
            if replicas.is_empty() {
                return failed("Partition replica list cannot be empty".to_owned());
            }
            let duplicate =
                (1..replicas.len()).find(|position| replicas[..*position].contains(&replicas[*position]));
            if let Some(position) = duplicate {
                let (name, node) = (name(partition), replicas[position]);
                return failed(format!(
                    "Partition replica lists may not contain duplicate entries: {name} contains multiple entries for {node}"
                ));
            }
        }
        Ok(self)
    }
}

fn numbers(value: Option<&Value>) -> Option<Vec<i32>> {
    value?.as_array()?.iter().map(|number| i32::try_from(number.as_i64()?).ok()).collect()
}

fn texts(value: &Value) -> Option<Vec<String>> {
    value.as_array()?.iter().map(|text| Some(text.as_str()?.to_owned())).collect()
}

/// Formats an assignment as a reassignment file.
pub(super) fn json(assignment: &Assignment, dirs: &Dirs) -> String {
    let partition = |(partition, replicas): (&TopicPartition, &Vec<NodeId>)| {
        let dir = |node: &NodeId| dirs.get(&(partition.clone(), *node)).map_or(ANY, String::as_str);
        // Formatted by hand to keep Kafka's key order, which a JSON map does not preserve.
        format!(
            r#"{{"topic":{},"partition":{},"replicas":{},"log_dirs":{}}}"#,
            json!(partition.0),
            partition.1,
            json!(replicas.iter().map(|node| node.0).collect::<Vec<_>>()),
            json!(replicas.iter().map(dir).collect::<Vec<_>>())
        )
    };
    let partitions: Vec<String> = assignment.iter().map(partition).collect();
    format!(r#"{{"version":1,"partitions":[{}]}}"#, partitions.join(","))
}
