//! The page that lists the records of a topic, with the search form. The live tail polls this page.

use maud::{Markup, html};
use milena_protocol::Timestamp;
use serde::Serialize;

use super::reader::FIELD_BYTES_MAX;
use super::record_link;
use super::scan::Scan;
use super::search::{Search, format_positions};
use crate::decode::{self, Decoder, DisplayValue, FORMATS};
use crate::failure::Failure;
use crate::form::Forms;
use crate::page::Page;
use crate::text::{counted, format_time, list, size};
use crate::user::ConsoleUser;

/// Maximum number of bytes shown for a key or value in the list.
const BYTES_MAX: usize = 2000;
/// Less than a scan keeps of each header, so that a longer header is marked as truncated.
const HEADER_BYTES_MAX: usize = 200;

#[derive(Debug, Serialize)]
pub(crate) struct Records {
    topic: String,
    /// Number of records that were compared with the filter.
    searched: usize,
    /// Number of values that were too large for the field filter.
    oversized: usize,
    /// Number of values that the field filter could not decode with their schema.
    undecoded: usize,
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
    header_count: usize,
    headers: Vec<[DisplayValue; 2]>,
}

pub(crate) async fn show(user: ConsoleUser) -> Result<Records, Failure> {
    let (search, decoder) = (Search::from_request(&user).await?, Decoder::from_request(&user, BYTES_MAX)?);
    let _permit = user.console.permits.page().await?;
    let scan = Scan::run(&user, &search).await?;
    let mut records = Vec::new();
    for (partition, record) in scan.rows() {
        let [key, value] = decoder.record(record).await;
        let headers = record.headers.iter().map(|(name, value)| {
            [Some(name), value.as_ref()].map(|field| decode::header(field, HEADER_BYTES_MAX))
        });
        records.push(Row {
            partition: partition.0,
            offset: record.offset.0,
            timestamp: record.timestamp.0,
            key,
            value,
            header_count: record.header_count,
            headers: headers.collect(),
        });
    }
    let is_newest = search.is_backward && user.fields.text("at").is_empty();
    Ok(Records {
        searched: scan.searched,
        oversized: search.oversized(),
        undecoded: search.undecoded(),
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

    fn section(&self) -> Option<&'static str> {
        Some("Topics")
    }

    fn heading(&self) -> String {
        self.topic.clone()
    }

    fn body(&self, forms: &Forms) -> Markup {
        html! {
            (crate::topic::tabs(&self.topic, "records"))
            (self.search_form(forms))
            @if forms.error.is_none() { (self.results(forms)) }
        }
    }
}

impl Records {
    fn search_form(&self, forms: &Forms) -> Markup {
        let is_set = |name: &str| !forms.fields.text(name).is_empty();
        let has_options = ["header", "partition", "uncommitted", "skip_unreadable"].into_iter().any(is_set)
            || forms.fields.text("from") == "oldest"
            || FORMATS[1..].contains(&forms.fields.text("value_as"));
        html! {
            form role="search" class="filters" {
                input type="hidden" name="topic" value=(self.topic);
                (forms.input("Text anywhere", "text", ""))
                (forms.input("Field of the value", "field", "user.age>=18"))
                (forms.input("Key", "key", ""))
                (forms.input("Offset, or time in UTC", "start", "2026-05-04 09:12"))
                button class="primary" { "Find" }
                details open[has_options] {
                    summary { "More options" }
                    div {
                        (forms.input("Header", "header", "name=value"))
                        (forms.input("Partition", "partition", "all"))
                        (forms.select("From", "from", &["newest", "oldest"]))
                        (forms.select("Read values as", "value_as", &FORMATS))
                        (forms.checkbox("With open and aborted transactions", "uncommitted"))
                        (forms.checkbox("Export without values that the filter cannot read", "skip_unreadable"))
                    }
                }
            }
        }
    }

    fn results(&self, forms: &Forms) -> Markup {
        let export = |format: &str| forms.fields.link("export", &[("format", &format), ("at", &"")]);
        html! {
            @if !self.offline_partitions.is_empty() {
                p class="notice bad" { "Partitions without a leader are left out: " (list(&self.offline_partitions)) "." }
            }
            @if self.undecoded > 0 {
                p class="notice warning" {
                    "The field filter skipped " (counted(self.undecoded, "value"))
                    " that it could not decode. Check the schema registry."
                }
            }
            @if self.oversized > 0 {
                p class="notice warning" {
                    "The field filter skipped " (counted(self.oversized, "value")) " larger than " (size(FIELD_BYTES_MAX as u64)) "."
                }
            }
            nav class="toolbar" aria-label="Results" {
                span id="found" role="status" {
                    (self.records.len()) " shown of " (counted(self.searched, "record")) " searched."
                    @if self.next.is_some() { " The topic has more." }
                }
                @if let Some(after) = &self.after {
                    button id="tail" hidden aria-pressed="false" data-newer=(forms.fields.link("", &[("after", after)])) { "Live tail" }
                    script type="module" src="tail.js" {}
                }
                a class="button" href=(export("jsonl")) { "Export JSON Lines" }
                a class="button" href=(export("csv")) { "Export CSV" }
            }
            @if !forms.fields.text("field").is_empty() && !forms.fields.is_on("skip_unreadable") {
                p { small {
                    "An export fails if the field filter finds a value larger than " (size(FIELD_BYTES_MAX as u64))
                    " or cannot use its schema. You can omit such values under More options."
                } }
            }
            section class="records" aria-label="Records" {
                div class="columns" aria-hidden="true" {
                    @for name in ["Time, UTC", "Partition", "Offset", "Key", "Value"] { span { (name) } }
                }
                div id="records" { @for row in &self.records { (self.record(row)) } }
                p class="empty" { "No records were found." }
            }
            @if let Some(next) = &self.next {
                p class="toolbar" { a class="button" href=(forms.fields.link("", &[("at", next)])) rel="next" { "Next" } }
            }
        }
    }

    /// Renders one line, which opens in place.
    fn record(&self, row: &Row) -> Markup {
        let to = |page: &str| record_link(page, &self.topic, row.partition, row.offset);
        let about = |it: &DisplayValue| html! { small { (it.format) ", " (size(it.size_bytes as u64)) } };
        let other_headers = row.header_count.saturating_sub(row.headers.len());
        html! {
            details {
                summary {
                    time { (format_time(Timestamp(row.timestamp))) }
                    span class="partition" { (row.partition) }
                    span class="offset" { (row.offset) }
                    code class="key" { (row.key.line()) }
                    code class="value" { (row.value.line()) }
                }
                div class="record" {
                    div { h2 { "Value " (about(&row.value)) } (row.value.indented()) }
                    div {
                        h2 { "Key " (about(&row.key)) }
                        (row.key.indented())
                        @if !row.headers.is_empty() {
                            h2 { "Headers" }
                            dl { @for [name, value] in &row.headers { dt { (name.line()) } dd { (value.line()) } } }
                        }
                        @if other_headers > 0 { small { "and " (counted(other_headers, "other header")) } }
                        p class="toolbar" {
                            a class="button" href=(to("record")) { "Open the record" }
                            a class="button" href=(to("download")) { "Download the value" }
                        }
                    }
                }
            }
        }
    }
}
