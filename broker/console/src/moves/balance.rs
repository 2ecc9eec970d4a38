//! The active controller's report of the balance, and the forms that control its moves.

use std::collections::BTreeMap;
use std::time::Duration;

use maud::{Markup, html};
use milena_client::Refused;
use milena_core::acl::Operation;
use milena_core::balance::messages::{BalanceRequest, BalanceResponse};
use milena_core::quantity;
use serde::Serialize;

use crate::failure::Failure;
use crate::fields::link;
use crate::form::{Forms, panel};
use crate::page::{ROWS_MAX, fact, number, table, topic_link};
use crate::quantity::grouped;
use crate::route::Done;
use crate::text::{list, size};
use crate::user::ConsoleUser;

/// A broker holds the request while there is no active controller.
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize)]
pub(super) struct Balance {
    state: String,
    message: String,
    is_enabled: bool,
    is_paused: bool,
    rate_bytes: u64,
    moves_left: i32,
    bytes_left: i64,
    bytes_total: i64,
    seconds_left: i64,
    skew_percent: BTreeMap<&'static str, i64>,
    brokers: Vec<Broker>,
    /// The first moves of the plan.
    plan: Vec<Move>,
}

#[derive(Debug, Serialize)]
struct Broker {
    id: i32,
    rack: Option<String>,
    is_drained: bool,
    replicas: i64,
    leaders: i64,
    size_bytes: Option<u64>,
    disk_percent: Option<u64>,
    produced: Option<u64>,
    consumed: Option<u64>,
}

#[derive(Debug, Serialize)]
struct Move {
    topic: String,
    partition: i32,
    from: Vec<i32>,
    to: Vec<i32>,
    reason: String,
    bytes_left: u64,
}

async fn send(user: &ConsoleUser, request: BalanceRequest) -> Result<BalanceResponse, Failure> {
    let call = async { user.admin().connection().await?.send(&request).await };
    let response = tokio::time::timeout(TIMEOUT, call).await;
    let response = response.map_err(|_| Failure::unavailable("No active controller responds."))??;
    Refused::check(response.error_code, response.error_message.as_ref())?;
    Ok(response)
}

pub(crate) async fn change(user: ConsoleUser) -> Result<Done, Failure> {
    user.fields.reject_unknown(&["action", "rate"])?;
    user.require_cluster(Operation::Alter)?;
    let mut request = BalanceRequest::default();
    match user.fields.choice("action", &["start", "stop", "pause", "resume", "cancel", "rate"])? {
        "start" => (request.enable, request.pause) = (1, 0),
        "stop" => request.enable = 0,
        "pause" => request.pause = 1,
        "resume" => request.pause = 0,
        "cancel" => request.cancels = true,
        _ if user.fields.text("rate") == "default" => request.rate_bytes = 0,
        _ => {
            let rate = quantity::bytes(user.fields.text("rate")).filter(|bytes| *bytes >= 1.0);
            request.rate_bytes = rate.ok_or_else(|| {
                Failure::bad_request("Write the rate in bytes per second, such as 50Mi, or `default`.")
            })? as i64;
        }
    }
    send(&user, request).await?;
    Ok(Done::new(link("moves", &[])))
}

impl Balance {
    pub(super) async fn read(user: &ConsoleUser) -> Result<Self, Failure> {
        let report =
            send(user, BalanceRequest { moves_max: ROWS_MAX as i32, ..BalanceRequest::default() }).await?;
        let known = |value: i64| u64::try_from(value).ok();
        let brokers = report.brokers.iter().map(|it| Broker {
            id: it.id,
            rack: it.rack.as_ref().map(ToString::to_string),
            is_drained: report.drain.contains(&it.id),
            replicas: it.replicas,
            leaders: it.leaders,
            size_bytes: known(it.size_bytes),
            disk_percent: known(it.disk_percent),
            produced: known(it.produced),
            consumed: known(it.consumed),
        });
        let plan = report.moves.iter().map(|it| Move {
            topic: it.topic.to_string(),
            partition: it.partition.0,
            from: it.from.clone(),
            to: it.to.clone(),
            reason: it.reason.to_string(),
            bytes_left: it.bytes_left.unsigned_abs(),
        });
        Ok(Self {
            state: report.state.to_string(),
            message: report.message.to_string(),
            is_enabled: report.is_enabled,
            is_paused: report.is_paused,
            rate_bytes: report.rate_bytes.unsigned_abs(),
            moves_left: report.moves_left,
            bytes_left: report.bytes_left,
            bytes_total: report.bytes_total,
            seconds_left: report.seconds_left,
            skew_percent: report.skew().into_iter().collect(),
            brokers: brokers.collect(),
            plan: plan.collect(),
        })
    }

    pub(super) fn brokers(&self) -> Markup {
        let rate = |bytes: Option<u64>| number(bytes.map(|it| size(it) + "/s"));
        let rows = html! {
            @for it in &self.brokers {
                tr {
                    td { (it.id) @if it.is_drained { " " span class="badge warning" { "drained" } } }
                    td { (it.rack.as_deref().unwrap_or_default()) }
                    (number(Some(grouped(it.replicas))))
                    (number(Some(grouped(it.leaders))))
                    (number(it.size_bytes.map(size)))
                    (number(it.disk_percent.map(|percent| format!("{percent}%"))))
                    (rate(it.produced))
                    (rate(it.consumed))
                }
            }
        };
        let columns =
            ["Broker", "Rack", "#Replicas", "#Leaders", "#Size", "#Disk used", "#Produced", "#Consumed"];
        html! {
            dl class="facts" {
                (fact("State", Some(self.state.clone()), &self.message))
                @for (measure, percent) in &self.skew_percent {
                    (fact(&format!("Skew of {measure}"), Some(format!("+{percent}%")), "highest broker over the mean"))
                }
            }
            (table("Brokers", &columns, &rows))
        }
    }

    pub(super) fn plan(&self, forms: &Forms) -> Markup {
        let rows = html! {
            @for it in &self.plan {
                tr {
                    td { (topic_link(&it.topic)) }
                    (number(Some(it.partition)))
                    td { (list(&it.from)) }
                    td { (list(&it.to)) }
                    td { (it.reason) }
                    (number(Some(size(it.bytes_left))))
                }
            }
        };
        let action = |name: &str| link("moves", &[("action", &name)]);
        let button = |name, label| forms.post(&action(name), label, &html! {});
        let caption = format!("Plan: {} of {} moves", self.plan.len(), grouped(self.moves_left));
        let operator = "On Kubernetes, the KafkaCluster decides this.";
        html! {
            (table(&caption, &["Topic", "#Partition", "From brokers", "To brokers", "Reason", "#To copy"], &rows))
            @if self.is_enabled {
                (panel("Stop balancing", &format!("Drains and replication factors continue. {operator}"), &button("stop", "Stop")))
            } @else {
                (panel("Start balancing", &format!("The plan runs, and the brokers stay even. {operator}"), &button("start", "Start")))
            }
            @if self.is_paused {
                (panel("Resume the moves", "No move starts during the pause.", &button("resume", "Resume")))
            } @else {
                (panel("Pause the moves", "No further move starts. The running ones finish.", &button("pause", "Pause")))
            }
            (panel("Cancel the moves", "Pauses, and reverts the running moves of the controller.", &button("cancel", "Cancel")))
            @let rate = forms.post(&action("rate"), "Set the rate", &forms.input("Bytes per second", "rate", "50Mi"));
            (panel("Limit the rate", &format!("Each broker copies at most {}/s. {operator}", size(self.rate_bytes)), &rate))
        }
    }
}
