//! The page that lists the records of a topic, with the search form. The live tail polls this page.

use maud::{Markup, html};
use milena_protocol::Timestamp;
use serde::Serialize;

use super::record_link;
use super::scan::Scan;
use super::search::{STARTS, Search, format_positions};
use crate::decode::{Decoder, DisplayValue, FORMATS};
use crate::failure::Failure;
use crate::form::Forms;
use crate::page::{Page, number, table};
use crate::text::{counted, format_time, list, size};
use crate::user::ConsoleUser;

/// Maximum number of bytes shown for a key or value in the list.
const BYTES_MAX: usize = 2000;

#[derive(Debug, Serialize)]
pub(crate) struct Records {
    topic: String,
    /// Number of records that were compared with the filter.
    searched: usize,
    offline_partitions: Vec<i32>,
    records: Vec<Row>,
    /// Value of the `at` field for the next page. `None` on the last page.
    next: Option<String>,
    /// Value of the `after` field that requests newer records. Set only on the page with the newest records.
    after: Option<String>,
}

#[derive(Debug, Serialize)]
struct Row {
    partition: i32,
    offset: i64,
    timestamp: i64,
    key: DisplayValue,
    value: DisplayValue,
}

pub(crate) async fn show(user: ConsoleUser) -> Result<Records, Failure> {
    let (search, decoder) = (Search::from_request(&user).await?, Decoder::from_request(&user, BYTES_MAX)?);
    let _permit = user.console.permits.page().await?;
    let scan = Scan::run(&user, &search).await?;
    let mut records = Vec::new();
    for (partition, record) in scan.rows() {
        let [key, value] = decoder.record(record).await;
        records.push(Row {
            partition: partition.0,
            offset: record.offset.0,
            timestamp: record.timestamp.0,
            key,
            value,
        });
    }
    let is_newest = search.is_backward && user.fields.text("at").is_empty();
    Ok(Records {
        searched: scan.searched,
        records,
        next: Some(format_positions(scan.next_positions())).filter(|next| !next.is_empty()),
        after: is_newest
            .then(|| format_positions(search.ranges.iter().map(|(index, range)| (*index, range.end)))),
        topic: search.topic.clone(),
        offline_partitions: search.offline.clone(),
    })
}

impl Page for Records {
    fn title(&self) -> String {
        format!("Records of {}", self.topic)
    }

    fn body(&self, forms: &Forms) -> Markup {
        let rows = html! {
            @for it in &self.records {
                tr {
                    (number(Some(it.partition)))
                    td class="number" { a href=(record_link("record", &self.topic, it.partition, it.offset)) { (it.offset) } }
                    td { time { (format_time(Timestamp(it.timestamp))) } }
                    td { (it.key) }
                    td { (it.value) }
                    td class="number" { small { (it.value.format) ", " (size(it.value.size_bytes as u64)) } }
                }
            }
        };
        let export = |format: &str| forms.fields.link("export", &[("format", &format), ("at", &"")]);
        html! {
            (crate::topic::pages(&self.topic))
            form role="search" {
                input type="hidden" name="topic" value=(self.topic);
                (forms.input("Text anywhere", "text", ""))
                (forms.input("Key", "key", ""))
                (forms.input("Header", "header", "name=value"))
                (forms.input("Partition", "partition", "all"))
                (forms.select("From", "from", &STARTS))
                (forms.input("Offset, or time in UTC", "start", "2026-05-04 09:12"))
                (forms.select("Read values as", "value_as", &FORMATS))
                (forms.checkbox("With open and aborted transactions", "uncommitted"))
                button { "Find" }
            }
            @if !self.offline_partitions.is_empty() {
                p class="notice bad" { "Partitions without a leader are left out: " (list(&self.offline_partitions)) "." }
            }
            nav aria-label="Results" {
                @if let Some(after) = &self.after {
                    button id="tail" hidden aria-pressed="false" data-newer=(forms.fields.link("", &[("after", after)])) { "Live tail" }
                    script type="module" src="tail.js" {}
                }
                a href=(export("jsonl")) { "Export as JSON Lines" }
                a href=(export("csv")) { "Export as CSV" }
                span id="found" role="status" {
                    (self.records.len()) " shown of " (counted(self.searched, "record")) " searched."
                    @if self.next.is_some() { " The topic has more." }
                }
            }
            (table("Records", &["#Partition", "#Offset", "Time, UTC", "Key", "Value", "#Read as"], &rows))
            @if let Some(next) = &self.next { p { a href=(forms.fields.link("", &[("at", next)])) rel="next" { "Next" } } }
        }
    }
}
