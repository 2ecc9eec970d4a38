//! The page that lists open transactions, oldest first. Open transactions block `read_committed` consumers.

use maud::{Markup, html};
use milena_client::Refused;
use milena_core::acl::Kind;
use milena_core::transaction::State;
use milena_protocol::messages::describe_transactions::TransactionState;
use milena_protocol::messages::{DescribeTransactionsRequest, ListTransactionsRequest};
use milena_protocol::{NodeId, Timestamp};
use serde::Serialize;

use crate::failure::Failure;
use crate::form::Forms;
use crate::page::{Page, Pagination, number, state_badge, table, topic_link};
use crate::quantity::duration;
use crate::text::{format_time, list};
use crate::user::ConsoleUser;

const RUNNING: [State; 3] = [State::Ongoing, State::PrepareCommit, State::PrepareAbort];

#[derive(Debug, Serialize)]
pub(crate) struct Transactions {
    #[serde(flatten)]
    part: Pagination,
    transactions: Vec<Row>,
}

#[derive(Debug, Serialize)]
struct Row {
    id: String,
    state: String,
    producer_id: i64,
    epoch: i16,
    started: i64,
    timeout_ms: i32,
    partitions: std::collections::BTreeMap<String, Vec<i32>>,
}

pub(crate) async fn show(user: ConsoleUser) -> Result<Transactions, Failure> {
    let brokers: Vec<_> =
        user.image.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id).collect();
    let mut all = Vec::new();
    for broker in brokers {
        all.extend(running(&user, broker).await?);
    }
    all.sort_by_key(|transaction| transaction.transaction_start_time_ms);
    let (part, displayed) = Pagination::paginate(&user.fields, all)?;
    let rows = displayed.into_iter().map(|it| {
        let topics = it.topics.into_iter().filter(|topic| user.can_describe(Kind::Topic, &topic.topic));
        Row {
            id: it.transactional_id.to_string(),
            state: it.transaction_state.to_string(),
            producer_id: it.producer_id,
            epoch: it.producer_epoch,
            started: it.transaction_start_time_ms,
            timeout_ms: it.transaction_timeout_ms,
            partitions: topics.map(|topic| (topic.topic.to_string(), topic.partitions)).collect(),
        }
    });
    Ok(Transactions { part, transactions: rows.collect() })
}

async fn running(user: &ConsoleUser, coordinator: NodeId) -> Result<Vec<TransactionState>, Failure> {
    let connection = user.admin().broker(coordinator).await?;
    let request = ListTransactionsRequest {
        state_filters: RUNNING.map(State::name).map(Into::into).into(),
        ..Default::default()
    };
    let listed = connection.send(&request).await?;
    Refused::check(listed.error_code, None)?;
    let matches_search = user.fields.search();
    let mut transactional_ids: Vec<_> =
        listed.transaction_states.into_iter().map(|it| it.transactional_id).collect();
    transactional_ids.retain(|id| matches_search(id) && user.can_describe(Kind::TransactionalId, id));
    let mut described =
        connection.send(&DescribeTransactionsRequest { transactional_ids }).await?.transaction_states;
    described.retain(|it| RUNNING.map(State::name).contains(&&*it.transaction_state));
    Ok(described)
}

impl Page for Transactions {
    fn title(&self) -> String {
        "Transactions".to_owned()
    }

    fn body(&self, forms: &Forms) -> Markup {
        let rows = html! {
            @for it in &self.transactions {
                tr {
                    td { (it.id) }
                    td { (state_badge(&it.state)) }
                    td class="long" { time { (format_time(Timestamp(it.started))) } }
                    (number(u64::try_from(it.timeout_ms).ok().map(duration)))
                    (number(Some(it.producer_id)))
                    (number(Some(it.epoch)))
                    td class="long" { @for (topic, partitions) in &it.partitions { div { (topic_link(topic)) ": " (list(partitions)) } } }
                }
            }
        };
        let columns =
            ["Transactional id", "State", "Start, UTC", "#Timeout", "#Producer id", "#Epoch", "Partitions"];
        html! { (forms.search("Part of the id", &[])) (table("Running transactions", &columns, &rows)) (self.part.links(forms)) }
    }
}
