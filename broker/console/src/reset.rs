//! Resets the offsets of a group in two steps. The preview computes the new offsets and puts them in a form, so exactly those
//! offsets are committed.

use std::collections::BTreeMap;

use maud::{Markup, html};
use milena_client::admin::{OffsetSpec, TopicPartition};
use milena_core::acl::{Kind, Operation};
use milena_protocol::PartitionIndex;
use serde::Serialize;

use crate::failure::{Failure, check_results};
use crate::fields::link;
use crate::form::{Forms, panel};
use crate::group;
use crate::page::{Page, Pagination, number, table};
use crate::quantity::grouped;
use crate::records::offsets;
use crate::route::Done;
use crate::text::counted;
use crate::user::ConsoleUser;

const TARGETS: [&str; 5] = ["earliest", "latest", "time", "offset", "shift"];
const IS_ACTIVE: &str = "The group has members. Stop its consumers before you reset its offsets.";

#[derive(Debug, Serialize)]
pub(crate) struct Preview {
    id: String,
    is_active: bool,
    /// Comma-separated `topic:partition:offset` for all partitions. This is the `offsets` field of the reset request.
    offsets: String,
    #[serde(flatten)]
    part: Pagination,
    partitions: Vec<Row>,
}

#[derive(Debug, Serialize)]
struct Row {
    topic: String,
    partition: i32,
    committed: Option<i64>,
    new: i64,
    /// The lag after the reset.
    lag: i64,
}

pub(crate) async fn preview(user: ConsoleUser) -> Result<Preview, Failure> {
    let (fields, described) = (&user.fields, group::describe(&user).await?);
    let committed = user.admin().any_group_offsets(fields.exact("id")).await?;
    let mut keys: Vec<TopicPartition> = match fields.text("topic") {
        "" => {
            let skipped = user.admin().repartition_topics(fields.exact("id")).await?;
            committed
                .keys()
                .filter(|(topic, _)| !skipped.contains(topic))
                .filter(|(topic, _)| user.can_describe(Kind::Topic, &topic.as_str().into()))
                .cloned()
                .collect()
        }
        name => user
            .topic("topic", Operation::Describe)?
            .partitions()
            .map(|(index, _)| (name.to_owned(), index))
            .collect(),
    };
    let partition: Option<i32> = fields.optional("partition")?;
    keys.retain(|(_, index)| partition.is_none_or(|partition| partition == index.0));
    let starts = offsets(&user, &keys, OffsetSpec::Earliest, false).await?;
    let ends = offsets(&user, &keys, OffsetSpec::Latest, false).await?;
    let committed: Vec<_> = keys.iter().map(|key| committed.get(key).map(|it| it.offset.0)).collect();
    let targets = match fields.choice("to", &TARGETS)? {
        "earliest" => starts.clone(),
        "latest" => ends.clone(),
        "time" => offsets(&user, &keys, OffsetSpec::At(fields.time("value")?), false).await?,
        "offset" => vec![fields.required("value")?; keys.len()],
        _ => {
            let by: i64 = fields.required("value")?;
            let shifted = committed.iter().map(|offset| offset.map(|offset| offset.saturating_add(by)));
            shifted
                .collect::<Option<_>>()
                .ok_or_else(|| Failure::bad_request("A partition has no committed offset to shift."))?
        }
    };
    let rows = keys.into_iter().enumerate().map(|(at, (topic, index))| {
        let new = targets[at].min(ends[at]).max(starts[at]);
        Row { topic, partition: index.0, committed: committed[at], new, lag: ends[at] - new }
    });
    let rows: Vec<_> = rows.collect();
    let offsets = rows
        .iter()
        .map(|row| format!("{}:{}:{}", row.topic, row.partition, row.new))
        .collect::<Vec<_>>()
        .join(",");
    let (part, partitions) = Pagination::paginate(fields, rows)?;
    Ok(Preview {
        id: fields.exact("id").to_owned(),
        is_active: !described.members.is_empty(),
        offsets,
        part,
        partitions,
    })
}

pub(crate) async fn apply(user: ConsoleUser) -> Result<Done, Failure> {
    // The form repeats the fields of its preview, so that the preview can be shown again after an error.
    user.fields.reject_unknown(&["id", "offsets", "topic", "partition", "to", "value", "part"])?;
    let id = user.fields.exact("id");
    user.require(Operation::Read, Kind::Group, id)?;
    let mut offsets = BTreeMap::new();
    // Validate all partitions first. Otherwise the commit could succeed for some partitions and fail for others.
    for item in user.fields.text("offsets").split(',') {
        let ((topic, index), offset) = parse(item).ok_or_else(|| {
            Failure::bad_request(format!("{item:?} is not of the form topic:partition:offset."))
        })?;
        user.require(Operation::Read, Kind::Topic, &topic)?;
        user.image
            .partition(&topic, index)
            .ok_or_else(|| Failure::not_found(format!("{topic} has no partition {index}.")))?;
        offsets.insert((topic, index), offset);
    }
    if !group::describe(&user).await?.members.is_empty() {
        return Err(Failure::bad_request(IS_ACTIVE));
    }
    check_results(user.admin().alter_any_group_offsets(id, &offsets).await?.into_values())?;
    Ok(Done::new(link("group", &[("id", &id)])))
}

fn parse(item: &str) -> Option<(TopicPartition, i64)> {
    let (topic, rest) = item.trim().split_once(':')?;
    let (partition, offset) = rest.split_once(':')?;
    Some((
        (topic.to_owned(), PartitionIndex(partition.parse().ok()?)),
        offset.parse().ok().filter(|offset| *offset >= 0)?,
    ))
}

impl Page for Preview {
    fn title(&self) -> String {
        format!("Reset the offsets of {}", self.id)
    }

    fn section(&self) -> Option<&'static str> {
        Some("Groups")
    }

    fn body(&self, forms: &Forms) -> Markup {
        let takes_no_value = matches!(forms.fields.choice("to", &TARGETS), Ok("earliest" | "latest"));
        html! {
            form {
                input type="hidden" name="id" value=(self.id);
                (forms.input("Topic", "topic", "all"))
                (forms.input("Partition", "partition", "all"))
                (forms.select("Reset to", "to", &TARGETS))
                (forms.input("Time in UTC, offset or shift", "value", ""))
                button class="primary" { "Preview" }
            }
            @if takes_no_value && !forms.fields.text("value").is_empty() {
                p role="alert" class="notice bad" { "Choose time, offset or shift to use the value, or clear the value." }
            } @else if forms.error.is_none() {
                (self.results(forms))
            }
        }
    }
}

impl Preview {
    fn results(&self, forms: &Forms) -> Markup {
        let rows = html! {
            @for it in &self.partitions {
                tr {
                    td { (it.topic) }
                    (number(Some(it.partition)))
                    (number(it.committed))
                    (number(Some(it.new)))
                    (number(Some(grouped(it.lag))))
                    td class="long" { @match it.committed.map(|committed| it.new - committed) {
                        Some(by @ ..=-1) => { "reads " (counted(by.unsigned_abs() as usize, "record")) " again" }
                        Some(by @ 1..) => span class="bad" { "skips " (counted(by as usize, "record")) },
                        _ => {}
                    } }
                }
            }
        };
        html! {
            (table("New offsets", &["Topic", "#Partition", "#Committed", "#New", "#New lag", "Effect"], &rows))
            (self.part.links(forms))
            (forms.read_only_note())
            @if self.is_active { p class="notice bad" { (IS_ACTIVE) } } @else if !self.offsets.is_empty() {
                @let offsets = html! { input type="hidden" name="offsets" value=(self.offsets); };
                @let commit = forms.danger(&forms.fields.link("reset", &[]), "Commit these offsets", &offsets);
                (panel("Reset the offsets", "Replaces the committed offsets. Consumers continue at the new offsets.", &commit))
            }
        }
    }
}
