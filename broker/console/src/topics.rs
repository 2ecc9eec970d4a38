//! The page that lists topics with their size, write rate and health. The list can be searched and sorted.

use std::cmp::Reverse;

use maud::{Markup, html};
use milena_core::metadata::TopicImage;
use serde::Serialize;

use crate::failure::Failure;
use crate::form::Forms;
use crate::overview::is_healthy;
use crate::page::{Page, Pagination, link, number, table, topic_link};
use crate::text::{amount, counted, size};
use crate::user::ConsoleUser;

const SORTS: [&str; 5] = ["name", "size", "rate", "partitions", "health"];

#[derive(Debug, Serialize)]
pub(crate) struct Topics {
    #[serde(flatten)]
    part: Pagination,
    age: String,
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
}

pub(crate) async fn show(user: ConsoleUser) -> Result<Topics, Failure> {
    let stats = user.console.stats.latest().await;
    let sees_sizes = user.can_describe_cluster();
    let size = |topic: &TopicImage| stats.topics.get(&topic.id).filter(|_| sees_sizes)?.size_bytes();
    let rate = |topic: &TopicImage| stats.topics.get(&topic.id)?.rate;
    let unhealthy =
        |topic: &TopicImage| topic.partitions().filter(|(_, partition)| !is_healthy(partition)).count();
    let matches_search = user.fields.search();
    let mut found: Vec<_> = user.topics().filter(|topic| matches_search(&topic.name)).collect();
    let sort = user.fields.choice("sort", &SORTS)?;
    found.sort_by_cached_key(|topic| {
        Reverse(match sort {
            "size" => size(topic),
            // Use the bits of the rate as an integer sort key. Non-negative floats have the same order as their bit patterns.
            "rate" => rate(topic).map(f64::to_bits),
            "partitions" => u64::try_from(topic.partition_count()).ok(),
            "health" => Some(unhealthy(topic) as u64),
            _ => None,
        })
    });
    let (part, displayed) = Pagination::paginate(&user.fields, found)?;
    let row = |topic: &TopicImage| Row {
        name: topic.name.to_string(),
        partitions: topic.partition_count(),
        replicas: topic.replication_factor(),
        size_bytes: size(topic),
        records_per_second: rate(topic),
        unhealthy: unhealthy(topic),
    };
    Ok(Topics { part, age: stats.age(), topics: displayed.into_iter().map(row).collect() })
}

impl Page for Topics {
    fn title(&self) -> String {
        "Topics".to_owned()
    }

    fn body(&self, forms: &Forms) -> Markup {
        let rows = html! {
            @for topic in &self.topics {
                tr {
                    td { (topic_link(&topic.name)) }
                    (number(Some(topic.partitions)))
                    (number(Some(topic.replicas)))
                    (number(topic.size_bytes.map(size)))
                    (number(topic.records_per_second.map(amount)))
                    @match topic.unhealthy {
                        0 => td class="good" { "in sync" },
                        count => td class="bad" { (counted(count, "partition")) " not in sync" },
                    }
                    td { a href=(link("records", &[("topic", &topic.name)])) { "Records" } }
                }
            }
        };
        html! {
            p { a href="create-topic" { "Create a topic" } }
            (forms.search("Part of the name", &SORTS))
            (table("Topics", &["Name", "#Partitions", "#Replicas", "#Size", "#Records per second", "Health", "Content"], &rows))
            (self.part.links(forms))
            p { small { (self.age) } }
        }
    }
}
