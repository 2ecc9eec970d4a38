//! The page that lists topics with their size, write rate and health. The list can be searched and sorted.

use std::cmp::Reverse;

use maud::{Markup, html};
use milena_core::metadata::TopicImage;
use serde::Serialize;

use crate::failure::Failure;
use crate::fields::link;
use crate::form::Forms;
use crate::page::{Page, Pagination, number, table, topic_link};
use crate::quantity::grouped;
use crate::stats::is_healthy;
use crate::text::{amount, counted, size};
use crate::user::ConsoleUser;

const SORTS: [&str; 6] = ["name", "records", "size", "rate", "partitions", "health"];

#[derive(Debug, Serialize)]
pub(crate) struct Topics {
    #[serde(flatten)]
    part: Pagination,
    age: String,
    /// Number of internal topics in `count`.
    internal_count: usize,
    topics: Vec<Row>,
}

#[derive(Debug, Serialize)]
struct Row {
    name: String,
    partitions: i32,
    replicas: i16,
    /// Size with one replica counted per partition. Kafka shows sizes only to principals that may describe the cluster.
    size_bytes: Option<u64>,
    records_per_second: Option<f64>,
    /// Number of partitions that have no leader or have an out-of-sync replica.
    unhealthy: usize,
    records: Option<i64>,
    is_internal: bool,
}

pub(crate) async fn show(user: ConsoleUser) -> Result<Topics, Failure> {
    let stats = user.console.stats.latest().await;
    let sees_sizes = user.can_describe_cluster();
    let size = |topic: &TopicImage| stats.topics.get(&topic.id).filter(|_| sees_sizes)?.size_bytes();
    let rate = |topic: &TopicImage| stats.topics.get(&topic.id)?.rate;
    let records = |topic: &TopicImage| stats.topics.get(&topic.id)?.records();
    let unhealthy =
        |topic: &TopicImage| topic.partitions().filter(|(_, partition)| !is_healthy(partition)).count();
    let matches_search = user.fields.search();
    let mut found: Vec<_> = user.topics().filter(|topic| matches_search(&topic.name)).collect();
    let sort = user.fields.choice("sort", &SORTS)?;
    found.sort_by_cached_key(|topic| {
        let rank = match sort {
            "records" => records(topic).map(i64::unsigned_abs),
            "size" => size(topic),
            // Use the bits of the rate as an integer sort key. Non-negative floats have the same order as their bit patterns.
            "rate" => rate(topic).map(f64::to_bits),
            "partitions" => u64::try_from(topic.partition_count()).ok(),
            "health" => Some(unhealthy(topic) as u64),
            _ => None,
        };
        // Internal topics come last, unless the user looks for unhealthy topics.
        (topic.is_internal() && sort != "health", Reverse(rank), topic.is_internal())
    });
    let internal_count = found.iter().filter(|topic| topic.is_internal()).count();
    let (part, displayed) = Pagination::paginate(&user.fields, found)?;
    let row = |topic: &TopicImage| Row {
        name: topic.name.to_string(),
        partitions: topic.partition_count(),
        replicas: topic.replication_factor(),
        size_bytes: size(topic),
        records_per_second: rate(topic),
        unhealthy: unhealthy(topic),
        records: records(topic),
        is_internal: topic.is_internal(),
    };
    Ok(Topics { part, age: stats.age(), internal_count, topics: displayed.into_iter().map(row).collect() })
}

impl Page for Topics {
    fn title(&self) -> String {
        "Topics".to_owned()
    }

    fn actions(&self, _: &Forms) -> Markup {
        html! { a class="button primary" href="create-topic" { "Create a topic" } }
    }

    fn body(&self, forms: &Forms) -> Markup {
        let rows = html! {
            @for topic in &self.topics {
                tr {
                    td { (topic_link(&topic.name)) @if topic.is_internal { " " span class="badge" { "internal" } } }
                    td { @match topic.unhealthy {
                        0 => span class="badge good" { "in sync" },
                        count => span class="badge bad" { (counted(count, "partition")) " not in sync" },
                    } }
                    (number(topic.records.map(grouped)))
                    (number(topic.size_bytes.map(size)))
                    (number(topic.records_per_second.map(amount)))
                    (number(Some(grouped(topic.partitions))))
                    (number(Some(topic.replicas)))
                    td { a href=(link("records", &[("topic", &topic.name)])) { "Browse" } }
                }
            }
        };
        let mut caption = counted(self.part.count - self.internal_count, "topic");
        if self.internal_count > 0 {
            caption += &format!(" and {} internal", self.internal_count);
        }
        let columns =
            ["Name", "Health", "#Records", "#Size", "#Records/s", "#Partitions", "#Replicas", "Content"];
        html! {
            (forms.search("Part of the name", &SORTS))
            (table(&caption, &columns, &rows))
            (self.part.links(forms))
            p { small { (self.age) } }
        }
    }
}
