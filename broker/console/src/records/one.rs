//! One record: its key, value and headers on a page, or the bytes of its key or value as a download.

use axum::response::Response;
use maud::{Markup, html};
use milena_core::acl::Operation;
use milena_protocol::records::Excerpt;
use milena_protocol::{PartitionIndex, Timestamp};
use serde::Serialize;

use super::reader::{Mode, Reader};
use super::{about, export, from_offset};
use crate::decode::{self, Decoder, FORMATS, Shown};
use crate::failure::Failure;
use crate::form::Forms;
use crate::page::{Page, table};
use crate::text::{moment, size};
use crate::user::Visitor;

/// Bytes of a key or value on the page; a download has all.
const BYTES_MAX: usize = 64 * 1024;
const HEADERS_MAX: usize = 200;
const HEADER_BYTES_MAX: usize = 4096;

#[derive(Debug, Serialize)]
pub(crate) struct Record {
    topic: String,
    partition: i32,
    offset: i64,
    timestamp: i64,
    key: Shown,
    value: Shown,
    header_count: usize,
    headers: Vec<[Shown; 2]>,
}

/// The record that the fields `topic`, `partition` and `offset` name.
pub(super) async fn read(visitor: &Visitor, reads_all_bytes: bool) -> Result<Excerpt, Failure> {
    let topic = visitor.topic("topic", Operation::Read)?;
    let (index, offset) =
        (PartitionIndex(visitor.fields.required("partition")?), visitor.fields.required::<i64>("offset")?);
    let missing = || {
        Failure::missing(format!("Partition {index} of {} has no record with offset {offset}.", topic.name))
    };
    topic.partition(index).ok_or_else(missing)?;
    let mode = Mode { read_committed: false, reads_all_bytes };
    let mut reader =
        Reader::new(visitor, (topic.name.to_string(), index), offset..offset.saturating_add(1), mode);
    reader.next().await?.ok_or_else(missing)
}

pub(crate) async fn show(visitor: Visitor) -> Result<Record, Failure> {
    let _turn = visitor.console.turns.page().await?;
    let record = read(&visitor, false).await?;
    let [key, value] = Decoder::of(&visitor, BYTES_MAX)?.record(&record).await;
    let headers = record.headers.iter().take(HEADERS_MAX);
    let headers = headers.map(|(name, value)| {
        [Some(name), value.as_ref()].map(|field| decode::header(field, HEADER_BYTES_MAX))
    });
    Ok(Record {
        topic: visitor.fields.required("topic")?,
        partition: visitor.fields.required("partition")?,
        offset: record.offset.0,
        timestamp: record.timestamp.0,
        key,
        value,
        header_count: record.header_count,
        headers: headers.collect(),
    })
}

pub(crate) async fn download(visitor: Visitor) -> Result<Response, Failure> {
    let part = visitor.fields.choice("part", &["value", "key"])?;
    let turn = visitor.console.turns.download().await?;
    let record = read(&visitor, true).await?;
    let name = format!(
        "{}-{}-{}-{part}.bin",
        visitor.fields.text("topic"),
        visitor.fields.text("partition"),
        record.offset
    );
    let field = if part == "key" { record.key } else { record.value };
    Ok(export::attachment(
        &name,
        turn,
        |file| async move { file.write(&field.unwrap_or_default().bytes).await },
    ))
}

impl Page for Record {
    fn title(&self) -> String {
        format!("Record {} in partition {} of {}", self.offset, self.partition, self.topic)
    }

    fn body(&self, forms: &Forms) -> Markup {
        let headers = html! { @for [name, value] in &self.headers { tr { td { (name) } td { (value) } } } };
        let replay = about("replay", &self.topic, self.partition, self.offset);
        html! {
            (crate::topic::pages(&self.topic))
            p {
                time { (moment(Timestamp(self.timestamp))) } " UTC. "
                a href=(from_offset(&self.topic, self.partition, self.offset)) { "Records from here on" }
            }
            @for (name, part, shown) in [("Key", "key", &self.key), ("Value", "value", &self.value)] {
                section aria-label=(name) {
                    h2 { (name) }
                    nav aria-label={ "Formats of the " (part) } {
                        span { (size(shown.size_bytes as u64)) ", read as " (shown.format) "." }
                        @for format in FORMATS { a href=(forms.fields.link("", &[(&format!("{part}_as"), &format)])) { (format) } }
                        a href=(forms.fields.link("download", &[("part", &part)])) { "Download the " (part) }
                    }
                    (shown.indented())
                }
            }
            @if !self.headers.is_empty() { (table("Headers", &["Name", "Value"], &headers)) }
            @if self.headers.len() < self.header_count { p { "The record has " (self.header_count) " headers in all." } }
            (forms.post(&replay, "Replay", &forms.input("Write it again to the topic", "to", &self.topic)))
        }
    }
}
