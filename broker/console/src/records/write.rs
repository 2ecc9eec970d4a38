//! Produces records with the console user's credentials: one record from a form, a copy of a stored record, or an imported file.

use std::time::Duration;

use maud::{Markup, html};
use milena_client::{Delivered, Partitioner, Producer, ProducerOptions, ProducerRecord};
use milena_core::acl::Operation;
use milena_core::metadata::TopicImage;
use milena_protocol::{Bytes, PartitionIndex};
use serde::Serialize;

use super::reader::Mode;
use super::{lines, one, record_link};
use crate::failure::Failure;
use crate::fields::link;
use crate::form::{Forms, panel};
use crate::page::Page;
use crate::route::{BODY_BYTES_MAX, Done};
use crate::text::size;
use crate::user::ConsoleUser;

const PARTITIONERS: [&str; 2] = ["Java", "librdkafka"];
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Producer buffer size, large enough for the largest record that the console can read.
const BUFFER_BYTES: usize = 128 << 20;
const NOTHING_WRITTEN: &str = "Nothing was written.";

#[derive(Debug, Serialize)]
pub(crate) struct ProducePage {
    topic: String,
}

pub(crate) async fn show(user: ConsoleUser) -> Result<ProducePage, Failure> {
    Ok(ProducePage { topic: user.topic("topic", Operation::Describe)?.name.to_string() })
}

pub(crate) async fn produce(user: ConsoleUser) -> Result<Done, Failure> {
    let fields = &user.fields;
    fields.reject_unknown(&["topic", "partition", "partitioner", "key", "value", "tombstone", "headers"])?;
    // Browsers send each newline in a form as CR LF, so convert it back to LF. A request without a CSRF token comes from a
    // program, not from a form, so its value is used unchanged.
    let value = if fields.text("token").is_empty() {
        fields.exact("value").to_owned()
    } else {
        fields.exact("value").replace("\r\n", "\n")
    };
    let record = ProducerRecord {
        partition: fields.optional("partition")?.map(PartitionIndex),
        key: Some(Bytes::from(fields.exact("key").to_owned())).filter(|key| !key.is_empty()),
        value: (!fields.is_on("tombstone")).then(|| value.into()),
        headers: fields
            .lines("headers")?
            .into_iter()
            .map(|(name, value)| (name, Some(value.into())))
            .collect(),
        ..ProducerRecord::default()
    };
    send(&user, user.topic("topic", Operation::Write)?, vec![record]).await
}

/// Produces a copy of a record. If the target is the original topic, the copy goes to the original partition, regardless of the
/// partitioner.
pub(crate) async fn replay(user: ConsoleUser) -> Result<Done, Failure> {
    let fields = &user.fields;
    fields.reject_unknown(&["topic", "partition", "offset", "to", "partitioner", "uncommitted"])?;
    let target = user.topic(if fields.text("to").is_empty() { "topic" } else { "to" }, Operation::Write)?;
    let mode = Mode { read_committed: !fields.is_on("uncommitted"), reads_all_bytes: true };
    let original = one::read(&user, mode).await?;
    let headers = lines::all_headers(&original)?
        .map(|(name, value)| (name, value.map(|it| it.bytes.clone())))
        .collect();
    let record = ProducerRecord {
        partition: fields
            .optional("partition")?
            .map(PartitionIndex)
            .filter(|_| target.name == fields.text("topic")),
        key: original.key.map(|key| key.bytes),
        value: original.value.map(|value| value.bytes),
        headers,
        ..ProducerRecord::default()
    };
    send(&user, target, vec![record]).await
}

pub(crate) async fn import(user: ConsoleUser) -> Result<Done, Failure> {
    user.fields.reject_unknown(&["topic", "file", "keep", "partitioner"])?;
    let topic = user.topic("topic", Operation::Write)?;
    let mut records =
        lines::parse(user.fields.exact("file")).map_err(|failure| failure.with_context(NOTHING_WRITTEN))?;
    if records.is_empty() {
        return Err(Failure::bad_request("The file has no records."));
    }
    if !user.fields.is_on("keep") {
        records.iter_mut().for_each(|record| (record.partition, record.timestamp) = (None, None));
    }
    let imported = Some(records.len());
    Ok(Done { imported, ..send(&user, topic, records).await? })
}

async fn send(user: &ConsoleUser, topic: &TopicImage, records: Vec<ProducerRecord>) -> Result<Done, Failure> {
    if let Some(index) =
        records.iter().filter_map(|record| record.partition).find(|index| topic.partition(*index).is_none())
    {
        return Err(Failure::bad_request(format!("{} has no partition {index}.", topic.name))
            .with_context(NOTHING_WRITTEN));
    }
    let is_java = user.fields.choice("partitioner", &PARTITIONERS)? == PARTITIONERS[0];
    let options = ProducerOptions {
        partitioner: if is_java { Partitioner::Java } else { Partitioner::Librdkafka },
        block_timeout: DELIVERY_TIMEOUT,
        delivery_timeout: DELIVERY_TIMEOUT,
        buffer_bytes: BUFFER_BYTES,
        ..ProducerOptions::default()
    };
    let (producer, count) = (Producer::new(user.admin().clone(), options), records.len());
    let (mut deliveries, mut delivered, mut first_failure) = (Vec::new(), Vec::new(), None);
    for record in records {
        deliveries.push(producer.send(ProducerRecord { topic: topic.name.to_string(), ..record }).await);
        if deliveries.last().is_some_and(Result::is_err) {
            break;
        }
    }
    producer.flush().await;
    for (number, delivery) in (1..).zip(deliveries) {
        match async { delivery?.outcome().await }.await {
            Ok(position) => delivered.push(position),
            Err(error) => first_failure = first_failure.or(Some((number, Failure::from(error)))),
        }
    }
    match (first_failure, &delivered[..]) {
        (Some((_, failure)), _) if count == 1 => Err(failure),
        (Some((number, failure)), _) => Err(failure.with_context(&format!(
            "{} of {count} records were written. The first that failed is record {number}:",
            delivered.len()
        ))),
        (None, [Delivered { partition, offset: Some(offset) }]) => {
            Ok(Done::new(record_link("record", &topic.name, partition.0, offset.0)))
        }
        (None, _) => Ok(Done::new(link("records", &[("topic", &topic.name)]))),
    }
}

impl Page for ProducePage {
    fn title(&self) -> String {
        format!("Write to {}", self.topic)
    }

    fn section(&self) -> Option<&'static str> {
        Some("Topics")
    }

    fn heading(&self) -> String {
        self.topic.clone()
    }

    fn body(&self, forms: &Forms) -> Markup {
        let partitioner = forms.select("Partitioner", "partitioner", &PARTITIONERS);
        let record = html! {
            (forms.input("Key", "key", "none"))
            (forms.input("Partition", "partition", "chosen by key"))
            (partitioner)
            (forms.checkbox("Tombstone", "tombstone"))
            (forms.textarea("Value", "value"))
            (forms.textarea("Headers, one name=value per line", "headers"))
        };
        let file = html! {
            label { "File of JSON Lines, up to " (size(BODY_BYTES_MAX as u64)) input type="file" name="file" required; }
            (partitioner)
            (forms.checkbox("Keep the file's partitions and times", "keep"))
        };
        let action = |page| link(page, &[("topic", &self.topic)]);
        let produce = forms.post(&action("produce"), "Produce", &record);
        let import = forms.post(&action("import"), "Import", &file);
        html! {
            (crate::topic::tabs(&self.topic, "produce"))
            (forms.read_only_note())
            (panel("Produce a record", "The key and the value are written as UTF-8 text. A tombstone has no value.", &produce))
            (panel("Import a file", "Use an export of the console, or the JSON output of milena consume.", &import))
        }
    }
}
