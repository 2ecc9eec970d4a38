//! The page of one topic: its partitions, its write rate, and the groups that consume it.

use std::collections::BTreeMap;

use maud::{Markup, html};
use milena_client::admin::OffsetSpec;
use milena_core::acl::{Kind, Operation};
use milena_protocol::NodeId;
use serde::Serialize;

use crate::chart::{Chart, Unit};
use crate::failure::Failure;
use crate::form::Forms;
use crate::page::{Page, Pagination, ROWS_MAX, link, number, table};
use crate::text::{list, size};
use crate::unavailable::{self, UnavailableReplica};
use crate::user::ConsoleUser;

pub(crate) mod changes;

#[derive(Debug, Serialize)]
pub(crate) struct Topic {
    name: String,
    id: String,
    /// `None` if no records were written in the last hour.
    rate: Option<Chart>,
    #[serde(flatten)]
    part: Pagination,
    partitions: Vec<Partition>,
    /// The groups with the largest lag.
    groups: Vec<GroupLag>,
}

#[derive(Debug, Serialize)]
struct Partition {
    index: i32,
    leader: Option<i32>,
    replicas: Vec<i32>,
    in_sync: Vec<i32>,
    /// The replicas that cannot serve reads or cannot append.
    unavailable: Vec<UnavailableReplica>,
    /// Offset of the oldest record.
    start: Option<i64>,
    /// The offset that the next record gets.
    end: Option<i64>,
    size_bytes: Option<u64>,
}

#[derive(Debug, Serialize)]
struct GroupLag {
    id: String,
    lag: Option<i64>,
}

pub(crate) async fn show(user: ConsoleUser) -> Result<Topic, Failure> {
    let topic = user.topic("name", Operation::Describe)?;
    let name = topic.name.to_string();
    let (part, displayed) = Pagination::paginate(&user.fields, topic.partitions())?;
    let offset_specs =
        |spec| displayed.iter().map(|(index, _)| ((name.clone(), *index), spec)).collect::<BTreeMap<_, _>>();
    let offset_specs = [offset_specs(OffsetSpec::Earliest), offset_specs(OffsetSpec::Latest)];
    // Ignore errors: the metadata is still useful if a leader does not respond.
    let starts = user.admin().list_offsets(&offset_specs[0], false).await.unwrap_or_default();
    let ends = user.admin().list_offsets(&offset_specs[1], false).await.unwrap_or_default();
    let stats = user.console.stats.latest().await;
    let partitions = displayed.into_iter().map(|(index, partition)| {
        let [start, end] =
            [&starts, &ends].map(|found| Some(found.get(&(name.clone(), index))?.as_ref().ok()?.offset.0));
        let entry = stats.partition(topic.id, index.0).filter(|_| user.can_describe_cluster());
        Partition {
            index: index.0,
            leader: (partition.leader != NodeId::NONE).then_some(partition.leader.0),
            replicas: partition.replicas.iter().map(|replica| replica.0).collect(),
            in_sync: partition.isr.iter().map(|replica| replica.0).collect(),
            unavailable: unavailable::replicas(&user.image, partition, entry),
            start,
            end,
            size_bytes: entry.and_then(|entry| entry.size_bytes()),
        }
    });
    let readers = stats.groups.iter().filter_map(|(id, group)| {
        let lag = group.topic_lag(&topic.name)?.lag;
        user.can_describe(Kind::Group, id).then(|| GroupLag { id: id.to_string(), lag })
    });
    let mut groups: Vec<_> = readers.collect();
    groups.sort_by_key(|reader| std::cmp::Reverse(reader.lag));
    groups.truncate(ROWS_MAX);
    let rates =
        stats.topics.get(&topic.id).map(|entry| entry.rates.clone()).filter(|rates| rates.highest() > 0.0);
    let rate =
        rates.map(|points| Chart { title: "Records per second".to_owned(), unit: Unit::Number, points });
    Ok(Topic { partitions: partitions.collect(), id: topic.id.to_string(), name, rate, part, groups })
}

/// Renders the navigation links between the pages of one topic.
pub(crate) fn pages(name: &str) -> Markup {
    html! {
        nav aria-label="This topic" {
            a href=(link("topic", &[("name", &name)])) { "Partitions and groups" }
            a href=(link("records", &[("topic", &name)])) { "Records" }
            a href=(link("produce", &[("topic", &name)])) { "Produce or import" }
            a href=(link("configuration", &[("topic", &name)])) { "Topic configuration" }
        }
    }
}

impl Page for Topic {
    fn title(&self) -> String {
        format!("Topic {}", self.name)
    }

    fn body(&self, forms: &Forms) -> Markup {
        let partitions = html! {
            @for it in &self.partitions {
                tr {
                    td { a href=(link("records", &[("topic", &self.name), ("partition", &it.index)])) { (it.index) } }
                    td { @match it.leader { Some(leader) => (leader), None => span class="bad" { "none" } } }
                    td { (list(&it.replicas)) }
                    td class=[(it.in_sync.len() < it.replicas.len()).then_some("bad")] { (list(&it.in_sync)) }
                    (number(it.start))
                    (number(it.end))
                    (number(it.size_bytes.map(size)))
                }
            }
        };
        let groups = html! {
            @for it in &self.groups { tr { td { a href=(link("group", &[("id", &it.id)])) { (it.id) } } (number(it.lag)) } }
        };
        let columns =
            ["Partition", "Leader", "Replicas", "In sync", "#First offset", "#Next offset", "#Size"];
        let action = |page| link(page, &[("name", &self.name)]);
        html! {
            (pages(&self.name))
            @for it in &self.partitions {
                @for replica in &it.unavailable {
                    p class="notice bad" {
                        strong { (replica.describe(&format!("{}-{}", self.name, it.index))) } " " (replica.advice())
                    }
                }
            }
            @if let Some(rate) = &self.rate { div class="charts" { (rate) } }
            (table("Partitions", &columns, &partitions))
            (self.part.links(forms))
            @if !self.groups.is_empty() { (table("Groups with the largest lag", &["Id", "#Lag"], &groups)) }
            (forms.post(&action("grow-topic"), "Add partitions", &forms.input("Total partitions", "partitions", "")))
            (forms.post(&action("delete-topic"), "Delete the topic and its records", &crate::form::confirmation()))
        }
    }
}
