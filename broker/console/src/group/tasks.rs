//! The tasks and endpoints of the members of a streams group.

use maud::{Markup, html};
use serde::Serialize;

use crate::failure::Failure;
use crate::page::table;
use crate::user::ConsoleUser;

#[derive(Debug, Serialize)]
pub(super) struct MemberTasks {
    member: String,
    process: String,
    /// The `host:port` for interactive queries.
    endpoint: Option<String>,
    active: Vec<String>,
    standby: Vec<String>,
}

pub(super) async fn describe(user: &ConsoleUser, id: &str) -> Result<Vec<MemberTasks>, Failure> {
    let group = user.admin().describe_streams_group(id).await?;
    let members = group.members.into_iter().map(|member| MemberTasks {
        member: member.id,
        process: member.process_id,
        endpoint: member.endpoint,
        active: member.tasks.active.iter().map(ToString::to_string).collect(),
        standby: member.tasks.standby.iter().map(ToString::to_string).collect(),
    });
    Ok(members.collect())
}

pub(super) fn render(members: &[MemberTasks]) -> Markup {
    let rows = html! {
        @for it in members {
            tr {
                td { code { (it.member) } }
                td class="long" { code { (it.process) } }
                td { (it.endpoint.as_deref().unwrap_or_default()) }
                td class="long" { (it.active.join(", ")) }
                td class="long" { (it.standby.join(", ")) }
            }
        }
    };
    table("Tasks", &["Member", "Process", "Endpoint", "Active", "Standby"], &rows)
}
