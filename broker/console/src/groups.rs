//! The page that lists groups and their lag.

use std::cmp::Reverse;

use maud::{Markup, html};
use milena_core::acl::Kind;
use serde::Serialize;

use crate::failure::Failure;
use crate::fields::link;
use crate::form::Forms;
use crate::page::{Page, Pagination, number, state_badge, table};
use crate::quantity::grouped;
use crate::user::ConsoleUser;

const SORTS: [&str; 2] = ["id", "lag"];

#[derive(Debug, Serialize)]
pub(crate) struct Groups {
    #[serde(flatten)]
    part: Pagination,
    age: String,
    groups: Vec<Row>,
}

#[derive(Debug, Serialize)]
struct Row {
    id: String,
    state: String,
    kind: String,
    /// Number of topics with committed offsets that the user is allowed to see.
    topics: usize,
    /// Total lag in those topics, in records.
    lag: Option<i64>,
    members: Option<usize>,
}

pub(crate) async fn show(user: ConsoleUser) -> Result<Groups, Failure> {
    let stats = user.console.stats.latest().await;
    let (matches_search, sees_all) = (user.fields.search(), user.can_describe_cluster());
    let rows = stats.groups.iter().filter(|(id, _)| matches_search(id)).filter_map(|(id, group)| {
        let sees_group = user.can_describe(Kind::Group, id);
        let lags = || group.lags.iter().filter(|it| sees_group && user.can_describe(Kind::Topic, &it.topic));
        let topics = lags().count();
        let lag = lags().map(|it| it.lag).sum::<Option<_>>().filter(|_| topics > 0);
        (sees_group || sees_all).then(|| Row {
            id: id.to_string(),
            state: group.state.clone(),
            kind: group.kind.clone(),
            topics,
            lag,
            members: group.members.filter(|_| sees_group),
        })
    });
    let mut rows: Vec<_> = rows.collect();
    if user.fields.choice("sort", &SORTS)? == "lag" {
        rows.sort_by_key(|row| Reverse(row.lag));
    }
    let (part, groups) = Pagination::paginate(&user.fields, rows)?;
    Ok(Groups { part, age: stats.age(), groups })
}

impl Page for Groups {
    fn title(&self) -> String {
        "Groups".to_owned()
    }

    fn body(&self, forms: &Forms) -> Markup {
        let rows = html! {
            @for group in &self.groups {
                tr {
                    td { a href=(link("group", &[("id", &group.id)])) { (group.id) } }
                    td { (state_badge(&group.state)) }
                    td { (group.kind) }
                    (number(group.members.map(grouped)))
                    (number(Some(grouped(group.topics))))
                    (number(group.lag.map(grouped)))
                }
            }
        };
        html! {
            (forms.search("Part of the id", &SORTS))
            (table("Consumer, share and streams groups", &["Id", "State", "Type", "#Members", "#Topics", "#Lag"], &rows))
            (self.part.links(forms))
            p { small { (self.age) } }
        }
    }
}
