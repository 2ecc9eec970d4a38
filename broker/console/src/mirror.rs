//! The page of one mirror: its settings, problems and partitions. Failed partitions are first, then those with an error, then
//! those with the largest lag.

use std::cmp::Reverse;

use maud::{Markup, html};
use milena_client::{ClientError, Refused};
use milena_core::acl::Operation;
use milena_core::mirror::sync::describe::FAILED;
use milena_core::mirror::verify::{QUICK, VerifyMirrorRequest};
use milena_protocol::Offset;
use milena_protocol::messages::describe_mirrors::{DescribedPartition, DescribedTopic};
use serde::Serialize;

use crate::failure::Failure;
use crate::fields::link;
use crate::form::Forms;
use crate::mirrors::MirrorSummary;
use crate::page::{Page, Pagination, fact, number, state_badge, table, topic_link};
use crate::quantity::grouped;
use crate::user::ConsoleUser;

#[derive(Debug, Serialize)]
pub(crate) struct Mirror {
    #[serde(flatten)]
    summary: MirrorSummary,
    topics_pattern: String,
    groups_pattern: String,
    acls: bool,
    #[serde(flatten)]
    part: Pagination,
    partitions: Vec<Row>,
    /// Only on request, because the comparison reads the source.
    #[serde(skip_serializing_if = "Option::is_none")]
    differences: Option<Vec<Difference>>,
}

#[derive(Debug, Serialize)]
struct Difference {
    severity: String,
    text: String,
    blocks: bool,
}

#[derive(Debug, Serialize)]
struct Row {
    topic: String,
    partition: i32,
    state: String,
    source_end: Option<i64>,
    end: Option<i64>,
    lag: Option<i64>,
    error: Option<String>,
    /// The reason why the promotion of the topic is waiting or has timed out.
    topic_error: Option<String>,
}

pub(crate) async fn show(user: ConsoleUser) -> Result<Mirror, Failure> {
    user.require_cluster(Operation::Describe)?;
    let name: String = user.fields.required("name")?;
    let described = user.admin().describe_mirrors(Some(&[name.as_str()])).await?;
    let mirror =
        described.first().ok_or_else(|| Failure::not_found(format!("There is no mirror {name}.")))?;
    let differences = if user.fields.is_on("verify") { Some(verify(&user, &name).await?) } else { None };
    let matches_search = user.fields.search();
    let topics = mirror.topics.iter().filter(|topic| matches_search(&topic.name));
    let mut all: Vec<_> =
        topics.flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it))).collect();
    all.sort_by_key(|(topic, it)| {
        Reverse((it.state == FAILED, it.error.is_some(), topic.error.is_some(), it.lag()))
    });
    let (part, displayed) = Pagination::paginate(&user.fields, all)?;
    Ok(Mirror {
        summary: MirrorSummary::new(mirror),
        topics_pattern: mirror.topics_pattern.to_string(),
        groups_pattern: mirror.groups_pattern.to_string(),
        acls: mirror.acls,
        part,
        differences,
        partitions: displayed.into_iter().map(|(topic, partition)| Row::new(topic, partition)).collect(),
    })
}

async fn verify(user: &ConsoleUser, name: &str) -> Result<Vec<Difference>, ClientError> {
    let request = VerifyMirrorRequest { name: name.into(), mode: QUICK, ..Default::default() };
    let response = user.admin().connection().await?.send(&request).await?;
    Refused::check(response.error_code, response.error_message.as_ref())?;
    let all = response.differences.iter();
    Ok(all
        .map(|it| Difference {
            severity: it.severity.to_string(),
            text: it.text.to_string(),
            blocks: it.blocks(),
        })
        .collect())
}

impl Row {
    fn new(topic: &DescribedTopic, partition: &DescribedPartition) -> Self {
        let known = |offset: Offset| (offset >= Offset::ZERO).then_some(offset.0);
        Self {
            topic: topic.name.to_string(),
            partition: partition.index.0,
            state: partition.state.to_string(),
            source_end: known(partition.source_end),
            end: known(partition.end),
            lag: partition.lag(),
            error: partition.error.as_ref().map(ToString::to_string),
            topic_error: topic.error.as_ref().map(ToString::to_string),
        }
    }

    fn markup(&self) -> Markup {
        html! {
            tr {
                td { (topic_link(&self.topic)) }
                (number(Some(self.partition)))
                td { (state_badge(&self.state)) }
                (number(self.source_end.map(grouped)))
                (number(self.end.map(grouped)))
                (number(self.lag.map(grouped)))
                td class="long" {
                    @if let Some(error) = &self.error { div class="bad" { (error) } }
                    @if let Some(error) = &self.topic_error { div class="warning" { (error) } }
                }
            }
        }
    }
}

impl Page for Mirror {
    fn title(&self) -> String {
        format!("Mirror {}", self.summary.name)
    }

    fn section(&self) -> Option<&'static str> {
        Some("Mirrors")
    }

    fn heading(&self) -> String {
        self.summary.name.clone()
    }

    fn body(&self, forms: &Forms) -> Markup {
        let summary = &self.summary;
        let rows = html! { @for row in &self.partitions { (row.markup()) } };
        let warnings = html! { @for warning in &summary.warnings { tr { td { (warning) } } } };
        let columns = ["Topic", "#Partition", "State", "#Source end", "#End", "#Lag", "Problem"];
        html! {
            @if let Some(error) = &summary.error { p role="alert" class="notice bad" { (error) } }
            p {
                "Source: " code { (summary.source) } ". Topics: " code { (self.topics_pattern) }
                ". Groups: " code { (self.groups_pattern) }
                @if self.acls { ". ACLs are copied." } @else { ". ACLs are not copied." }
            }
            dl class="facts" {
                (fact("Topics", Some(grouped(summary.topics)), ""))
                @if summary.topics > 0 { div { dt { "Partitions" } dd { (summary.state_badges()) } } }
                (fact("Partitions with errors", Some(grouped(summary.partition_errors)), ""))
                (fact("Lag", summary.lag.map(grouped), "records"))
                (fact("Last sync, UTC", Some(summary.last_sync()), ""))
            }
            @if !summary.warnings.is_empty() { (table("Warnings", &["Skipped item"], &warnings)) }
            p { a href=(link("mirror", &[("name", &summary.name), ("verify", &true)])) { "Compare with the source" } }
            @if let Some(all) = &self.differences {
                p role="status" { "Differences that block a promotion: " (all.iter().filter(|it| it.blocks).count()) "." }
                @let rows = html! { @for it in all { tr { td { (it.severity) } td class="long" { (it.text) } } } };
                @if !all.is_empty() { (table("Differences", &["Severity", "Difference"], &rows)) }
            }
            form role="search" {
                input type="hidden" name="name" value=(summary.name);
                (forms.input("Part of the topic name", "search", ""))
                button { "Find" }
            }
            (table("Partitions", &columns, &rows))
            (self.part.links(forms))
        }
    }
}
