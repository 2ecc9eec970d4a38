//! Reads the JSON partition list that several tools accept.

use milena_client::admin::TopicPartition;
use milena_protocol::PartitionIndex;
use serde_json::Value;

use crate::failure::Failure;

/// Reads a JSON file of version 1. Like Kafka's tools, it uses only the first value of the file.
pub(crate) fn read_json(path: &str, failed: impl Fn(String) -> Failure) -> Result<Value, Failure> {
    let text = std::fs::read(path).map_err(|error| failed(error.to_string()))?;
    // Some editors add a UTF-8 byte order mark.
    let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&text);
    let mut values = serde_json::Deserializer::from_slice(text).into_iter::<Value>();
    let json = values.next().ok_or_else(|| failed("invalid JSON: the file is empty".to_owned()))?;
    let json = json.map_err(|error| failed(format!("invalid JSON: {error}")))?;
    if values.next().is_some() {
        eprintln!("Warning: {path}: the text after the first JSON value is ignored.");
    }
    match json.get("version").filter(|version| **version != 1) {
        Some(version) => Err(failed(format!("Not supported version field value {version}"))),
        None => Ok(json),
    }
}

/// Reads the `partitions` array of a JSON file. Returns each partition together with its JSON entry.
pub(crate) fn read(path: &str) -> Result<Vec<(TopicPartition, Value)>, Failure> {
    let failed = |reason: String| Failure::Failed(format!("{path}: {reason}"));
    let json = read_json(path, failed)?;
    let partitions = json.get("partitions").and_then(Value::as_array);
    let partitions = partitions.ok_or_else(|| failed("Missing partitions field".to_owned()))?;
    let entry = |entry: &Value| {
        let topic = entry.get("topic")?.as_str()?.to_owned();
        let index = i32::try_from(entry.get("partition")?.as_i64()?).ok()?;
        Some(((topic, PartitionIndex(index)), entry.clone()))
    };
    let entry =
        |json: &Value| entry(json).ok_or_else(|| failed(format!("{json} must have a topic and a partition")));
    let entries: Vec<_> = partitions.iter().map(entry).collect::<Result<_, _>>()?;
    let is_duplicate =
        |position: usize| entries[..position].iter().any(|(other, _)| *other == entries[position].0);
    match (0..entries.len()).find(|position| is_duplicate(*position)) {
        Some(position) => {
            let (topic, index) = &entries[position].0;
            Err(failed(format!("contains duplicate topic partitions: {topic}-{index}")))
        }
        None => Ok(entries),
    }
}
