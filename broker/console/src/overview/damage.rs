//! The damaged replicas and the last repairs, for the topics that the user may describe.

use maud::{Markup, html};
use milena_core::acl::Kind;
use milena_protocol::Timestamp;
use serde::Serialize;

use super::problems::Problem;
use crate::page::table;
use crate::stats::ClusterStats;
use crate::text::format_time;
use crate::user::ConsoleUser;

/// Limit for the damaged replicas of one broker, and for all repairs.
const SHOWN_MAX: usize = 20;

#[derive(Debug, Serialize)]
pub(super) struct Repair {
    time_ms: i64,
    broker: i32,
    partition: String,
    reason: String,
    lost_offsets: Option<String>,
}

pub(super) fn collect(user: &ConsoleUser, stats: &ClusterStats) -> (Vec<Problem>, Vec<Repair>) {
    let (mut problems, mut repairs) = (Vec::new(), Vec::new());
    for (broker, state) in &stats.damage {
        let [damaged, repaired] = [&state.damaged, &state.repaired]
            .map(|all| all.iter().filter(|it| user.can_describe(Kind::Topic, &it.topic)));
        problems.extend(damaged.take(SHOWN_MAX).map(|it| Problem {
            what: format!("The replica of {}-{} on broker {broker} is damaged.", it.topic, it.partition),
            advice:
                it.error.as_ref().map_or_else(
                    || "It is being repaired.".to_owned(),
                    |it| format!("Its repair fails: {it}"),
                ),
        }));
        repairs.extend(repaired.map(|it| Repair {
            time_ms: it.repaired_ms,
            broker: broker.0,
            partition: format!("{}-{}", it.topic, it.partition),
            reason: it.reason.to_string(),
            lost_offsets: it.lost_text(),
        }));
    }
    repairs.sort_by_key(|it| std::cmp::Reverse(it.time_ms));
    repairs.truncate(SHOWN_MAX);
    (problems, repairs)
}

pub(super) fn render(repairs: &[Repair]) -> Markup {
    let rows = html! {
        @for it in repairs {
            tr {
                td { (format_time(Timestamp(it.time_ms))) } td { (it.broker) } td { (it.partition) }
                td class="long" { (it.reason) } td { (it.lost_offsets.as_deref().unwrap_or("none")) }
            }
        }
    };
    html! { @if !repairs.is_empty() { (table("Last repairs", &["Time", "Broker", "Partition", "Damage", "Lost offsets"], &rows)) } }
}
