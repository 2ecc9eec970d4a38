//! Shows the key, value and headers of one record, or downloads the raw bytes of its key or value.

use axum::response::Response;
use maud::{Markup, html};
use milena_core::acl::Operation;
use milena_protocol::records::Excerpt;
use milena_protocol::{PartitionIndex, Timestamp};
use serde::Serialize;

use super::reader::{Mode, Reader};
use super::{export, from_offset, record_link};
use crate::decode::{self, Decoder, DisplayValue, FORMATS};
use crate::failure::Failure;
use crate::form::{Forms, panel};
use crate::page::{Page, table};
use crate::text::{format_time, size};
use crate::user::ConsoleUser;

/// Maximum number of bytes shown for a key or value. Downloads are not truncated.
const BYTES_MAX: usize = 64 * 1024;
const HEADERS_MAX: usize = 200;
const HEADER_BYTES_MAX: usize = 4096;

#[derive(Debug, Serialize)]
pub(crate) struct Record {
    topic: String,
    partition: i32,
    offset: i64,
    timestamp: i64,
    key: DisplayValue,
    value: DisplayValue,
    header_count: usize,
    headers: Vec<[DisplayValue; 2]>,
}

/// Reads the record identified by the `topic`, `partition` and `offset` fields.
pub(super) async fn read(user: &ConsoleUser, mode: Mode) -> Result<Excerpt, Failure> {
    let topic = user.topic("topic", Operation::Read)?;
    let (index, offset) =
        (PartitionIndex(user.fields.required("partition")?), user.fields.required::<i64>("offset")?);
    let missing = || {
        let kind = if mode.read_committed { "committed record" } else { "record" };
        Failure::not_found(format!("Partition {index} of {} has no {kind} with offset {offset}.", topic.name))
    };
    topic.partition(index).ok_or_else(missing)?;
    let mut reader =
        Reader::new(user, (topic.name.to_string(), index), offset..offset.saturating_add(1), mode);
    reader.next().await?.ok_or_else(missing)
}

pub(crate) async fn show(user: ConsoleUser) -> Result<Record, Failure> {
    let _permit = user.console.permits.page().await?;
    let record = read(&user, Mode { read_committed: false, reads_all_bytes: false }).await?;
    let [key, value] = Decoder::from_request(&user, BYTES_MAX)?.record(&record).await;
    let headers = record.headers.iter().take(HEADERS_MAX);
    let headers = headers.map(|(name, value)| {
        [Some(name), value.as_ref()].map(|field| decode::header(field, HEADER_BYTES_MAX))
    });
    Ok(Record {
        topic: user.fields.required("topic")?,
        partition: user.fields.required("partition")?,
        offset: record.offset.0,
        timestamp: record.timestamp.0,
        key,
        value,
        header_count: record.header_count,
        headers: headers.collect(),
    })
}

pub(crate) async fn download(user: ConsoleUser) -> Result<Response, Failure> {
    let part = user.fields.choice("part", &["value", "key"])?;
    let permit = user.console.permits.download().await?;
    let record = read(&user, Mode { read_committed: false, reads_all_bytes: true }).await?;
    let name = format!(
        "{}-{}-{}-{part}.bin",
        user.fields.text("topic"),
        user.fields.text("partition"),
        record.offset
    );
    let field = if part == "key" { record.key } else { record.value };
    Ok(export::attachment(
        &name,
        permit,
        |file| async move { file.write(&field.unwrap_or_default().bytes).await },
    ))
}

impl Page for Record {
    fn title(&self) -> String {
        format!("Record {} in partition {} of {}", self.offset, self.partition, self.topic)
    }

    fn section(&self) -> Option<&'static str> {
        Some("Topics")
    }

    fn heading(&self) -> String {
        self.topic.clone()
    }

    fn body(&self, forms: &Forms) -> Markup {
        let headers = html! { @for [name, value] in &self.headers { tr { td { (name) } td { (value) } } } };
        let replay = record_link("replay", &self.topic, self.partition, self.offset);
        let controls = html! {
            (forms.input("Write it again to the topic", "to", &self.topic))
            (forms.checkbox("Also from an open or aborted transaction", "uncommitted"))
        };
        let replay = forms.post(&replay, "Replay", &controls);
        html! {
            (crate::topic::tabs(&self.topic, "records"))
            div class="toolbar" {
                h2 { "Record " (self.offset) " in partition " (self.partition) }
                span { time { (format_time(Timestamp(self.timestamp))) } " UTC" }
                a class="button" href=(from_offset(&self.topic, self.partition, self.offset)) { "Records from here on" }
            }
            @for (name, part, displayed) in [("Key", "key", &self.key), ("Value", "value", &self.value)] {
                @let field = format!("{part}_as");
                @let chosen = forms.fields.choice(&field, &FORMATS).ok();
                section class="panel" aria-label=(name) {
                    div class="toolbar" {
                        h2 { (name) }
                        span { (size(displayed.size_bytes as u64)) ", read as " (displayed.format) }
                        nav class="choices" aria-label={ "Formats of the " (part) } {
                            @for format in FORMATS {
                                @let target = forms.fields.link("record", &[(field.as_str(), &format)]);
                                a href=(target) aria-current=[(chosen == Some(format)).then_some("true")] { (format) }
                            }
                        }
                        a class="button" href=(forms.fields.link("download", &[("part", &part)])) { "Download the " (part) }
                    }
                    (displayed.indented())
                }
            }
            @if !self.headers.is_empty() { (table("Headers", &["Name", "Value"], &headers)) }
            @if self.headers.len() < self.header_count { p { "The record has " (self.header_count) " headers in all." } }
            (panel("Replay the record", "Writes a copy with the same key, value and headers.", &replay))
        }
    }
}
