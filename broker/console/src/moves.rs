//! The page that shows the balance of the brokers, and lists partition reassignments with their progress.

use maud::{Markup, html};
use milena_core::acl::Operation;
use milena_protocol::NodeId;
use serde::Serialize;

use self::balance::Balance;
use crate::failure::Failure;
use crate::form::Forms;
use crate::page::{Page, Pagination, number, table, topic_link};
use crate::text::{list, size};
use crate::user::ConsoleUser;

pub(crate) mod balance;

#[derive(Debug, Serialize)]
pub(crate) struct Moves {
    balance: Option<Balance>,
    /// The reason why `balance` is missing.
    balance_error: Option<String>,
    #[serde(flatten)]
    part: Pagination,
    moves: Vec<Row>,
}

#[derive(Debug, Serialize)]
struct Row {
    topic: String,
    partition: i32,
    adding: Vec<i32>,
    removing: Vec<i32>,
    /// Bytes copied so far: the size of the smallest replica among those being added.
    copied_bytes: Option<u64>,
    size_bytes: Option<u64>,
}

pub(crate) async fn show(user: ConsoleUser) -> Result<Moves, Failure> {
    user.require_cluster(Operation::Describe)?;
    let stats = user.console.stats.latest().await;
    let all =
        user.image.topics().flat_map(|topic| topic.partitions().map(move |(index, it)| (topic, index, it)));
    let moving = all.filter(|(_, _, it)| !it.adding_replicas.is_empty() || !it.removing_replicas.is_empty());
    let (part, displayed) = Pagination::paginate(&user.fields, moving)?;
    let ids = |replicas: &[NodeId]| replicas.iter().map(|replica| replica.0).collect();
    let rows = displayed.into_iter().map(|(topic, index, partition)| {
        let partition_stats = stats.partition(topic.id, index.0);
        let size_at = |replica: &NodeId| {
            partition_stats?.sizes.iter().find(|(node, _)| node == replica).map(|(_, size)| *size)
        };
        Row {
            topic: topic.name.to_string(),
            partition: index.0,
            adding: ids(&partition.adding_replicas),
            removing: ids(&partition.removing_replicas),
            copied_bytes: partition.adding_replicas.iter().map(size_at).min().flatten(),
            size_bytes: size_at(&partition.leader),
        }
    });
    let moves = rows.collect();
    let balance = Balance::read(&user).await;
    Ok(Moves {
        balance_error: balance.as_ref().err().map(ToString::to_string),
        balance: balance.ok(),
        part,
        moves,
    })
}

impl Page for Moves {
    fn title(&self) -> String {
        "Balance".to_owned()
    }

    fn body(&self, forms: &Forms) -> Markup {
        let rows = html! {
            @for it in &self.moves {
                tr {
                    td { (topic_link(&it.topic)) }
                    (number(Some(it.partition)))
                    td { (list(&it.removing)) }
                    td { (list(&it.adding)) }
                    (number(it.copied_bytes.map(size)))
                    (number(it.size_bytes.map(size)))
                }
            }
        };
        let columns = ["Topic", "#Partition", "From brokers", "To brokers", "#Copied", "#Size"];
        html! {
            @if let Some(error) = &self.balance_error { p role="alert" class="notice bad" { "The balance is unknown: " (error) } }
            @if let Some(balance) = &self.balance { (balance.brokers()) }
            (table("Partition reassignments", &columns, &rows))
            (self.part.links(forms))
            @if let Some(balance) = &self.balance { (balance.plan(forms)) }
        }
    }
}
