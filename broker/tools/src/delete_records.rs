//! `kafka-delete-records`: deletes the records of partitions before an offset.

use std::collections::BTreeMap;
use std::io::Write as _;

use milena_protocol::Offset;
use serde_json::Value;

use crate::connect::Cluster;
use crate::failure::Failure;
use crate::options::{self, Options, Spec, Takes};
use crate::{Out, java, partitions};

const ABOUT: &str = "Delete the records of partitions before an offset.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    options::CLUSTER[1],
    (
        "offset-json-file",
        Takes::Value,
        r#"{"partitions": [{"topic": "foo", "partition": 1, "offset": 1}], "version": 1}"#,
    ),
];

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let options = Options::parse(arguments, ABOUT, SPECS)?;
    let cluster = Cluster::from_options(&options, "kafka-delete-records")?;
    let mut before = BTreeMap::new();
    for (partition, entry) in partitions::read(options.required("offset-json-file")?)? {
        let offset = entry.get("offset").and_then(Value::as_i64);
        let offset = offset.ok_or_else(|| Failure::Failed(format!("{entry} has no offset")))?;
        before.insert(partition, Offset(offset));
    }
    writeln!(out, "Executing records delete operation")?;
    let deleted = cluster.retry(async || cluster.admin.delete_records(&before).await).await?;
    writeln!(out, "Records delete operation completed:")?;
    for ((topic, index), result) in deleted {
        match result {
            Ok(start) => writeln!(out, "partition: {topic}-{index}\tlow_watermark: {start}")?,
            Err(rejection) => {
                write_error!(out, "partition: {topic}-{index}\terror: {}", java::exception(&rejection))?;
            }
        }
    }
    Ok(())
}
