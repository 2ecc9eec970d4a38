//! The page that lists mirrors with their state and lag.

use std::collections::BTreeMap;

use maud::{Markup, html};
use milena_core::acl::Operation;
use milena_protocol::Timestamp;
use milena_protocol::messages::describe_mirrors::DescribedMirror;
use serde::Serialize;

use crate::failure::Failure;
use crate::fields::link;
use crate::form::Forms;
use crate::page::{Page, Pagination, number, state_badge, table};
use crate::quantity::grouped;
use crate::text::{counted, format_time};
use crate::user::ConsoleUser;

#[derive(Debug, Serialize)]
pub(crate) struct Mirrors {
    #[serde(flatten)]
    part: Pagination,
    mirrors: Vec<MirrorSummary>,
}

/// The totals of one mirror. Their size does not depend on the number of partitions.
#[derive(Debug, Serialize)]
pub(crate) struct MirrorSummary {
    pub(crate) name: String,
    pub(crate) source: String,
    pub(crate) topics: usize,
    /// The number of partitions in each state.
    states: BTreeMap<String, usize>,
    /// Total lag in records, or `None` if the lag of any partition is unknown.
    pub(crate) lag: Option<i64>,
    last_sync_ms: Option<i64>,
    pub(crate) error: Option<String>,
    /// The number of partitions with an error.
    pub(crate) partition_errors: usize,
    pub(crate) warnings: Vec<String>,
}

pub(crate) async fn show(user: ConsoleUser) -> Result<Mirrors, Failure> {
    user.require_cluster(Operation::Describe)?;
    let described = user.admin().describe_mirrors(None).await?;
    let (part, mirrors) = Pagination::paginate(&user.fields, described.iter().map(MirrorSummary::new))?;
    Ok(Mirrors { part, mirrors })
}

impl MirrorSummary {
    pub(crate) fn new(mirror: &DescribedMirror) -> Self {
        let partitions = || mirror.topics.iter().flat_map(|topic| &topic.partitions);
        let mut states: BTreeMap<String, usize> = BTreeMap::new();
        for partition in partitions() {
            *states.entry(partition.state.to_string()).or_default() += 1;
        }
        let lag = partitions().try_fold(0_i64, |total, it| Some(total.saturating_add(it.lag()?)));
        Self {
            name: mirror.name.to_string(),
            source: mirror.bootstrap_servers.to_string(),
            topics: mirror.topics.len(),
            states,
            lag: lag.filter(|_| !mirror.topics.is_empty()),
            last_sync_ms: (mirror.last_sync_ms >= 0).then_some(mirror.last_sync_ms),
            error: mirror.error.as_ref().map(ToString::to_string),
            partition_errors: partitions().filter(|it| it.error.is_some()).count(),
            warnings: mirror.warnings.iter().map(ToString::to_string).collect(),
        }
    }

    /// Renders each state with its number of partitions.
    pub(crate) fn state_badges(&self) -> Markup {
        html! { @for (state, count) in &self.states { (grouped(count)) " " (state_badge(state)) " " } }
    }

    pub(crate) fn last_sync(&self) -> String {
        self.last_sync_ms.map_or_else(|| "not yet".to_owned(), |ms| format_time(Timestamp(ms)))
    }
}

impl Page for Mirrors {
    fn title(&self) -> String {
        "Mirrors".to_owned()
    }

    fn body(&self, forms: &Forms) -> Markup {
        let rows = html! {
            @for it in &self.mirrors {
                tr {
                    td { a href=(link("mirror", &[("name", &it.name)])) { (it.name) } small class="note" { (it.source) } }
                    (number(Some(grouped(it.topics))))
                    td { (it.state_badges()) }
                    (number(it.lag.map(grouped)))
                    td { (it.last_sync()) }
                    td class="long" {
                        @if let Some(error) = &it.error { div class="bad" { (error) } }
                        @if it.partition_errors > 0 {
                            div class="bad" { "Errors in " (counted(it.partition_errors, "partition")) }
                        }
                        @if !it.warnings.is_empty() { div class="warning" { (counted(it.warnings.len(), "warning")) } }
                    }
                }
            }
        };
        let columns = ["Name and source", "#Topics", "Partitions", "#Lag", "Last sync, UTC", "Problems"];
        html! {
            (table("Mirrors of other clusters", &columns, &rows))
            (self.part.links(forms))
            p { small { "To create or change a mirror, use " code { "milena mirror" } " or a KafkaMirror." } }
        }
    }
}
