//! The status conditions `Ready`, `Progressing` and `Degraded`. Each records the resource generation that it refers to.
//!
//! `kubectl wait` and kstatus (the status library that Flux uses) read `Ready` and the top-level `observedGeneration`. For a
//! rejected spec the operator also sets `Stalled`, so that kstatus reports a failure immediately instead of waiting.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;

/// Maximum length of a condition's message.
const MESSAGE_BYTES_MAX: usize = 4096;

/// The state of a resource after one reconcile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Health {
    /// The resource matches its spec.
    Ready { message: String },
    /// The resource matches its spec, but is degraded for the given reason.
    ReadyWithWarning { message: String, reason: &'static str, warning: String },
    /// The resource is converging to its spec and needs no user action.
    Progressing { reason: &'static str, message: String },
    /// The cluster is stopped, as its spec requests.
    Stopped,
    /// The spec was rejected. The user must change either the spec or an object that the spec refers to.
    Rejected { reason: String, message: String },
    /// An operation failed and will be retried.
    Failing { reason: String, message: String },
}

impl Health {
    pub(crate) fn progressing(reason: &'static str, message: impl Into<String>) -> Self {
        Self::Progressing { reason, message: message.into() }
    }

    pub(crate) fn rejected(reason: impl Into<String>, message: impl Into<String>) -> Self {
        Self::Rejected { reason: reason.into(), message: message.into() }
    }

    pub(crate) fn failing(reason: impl Into<String>, message: impl Into<String>) -> Self {
        Self::Failing { reason: reason.into(), message: message.into() }
    }

    /// Adds a warning to a ready state. A condition has one reason, but its message lists all warnings.
    pub(crate) fn with_warning(self, reason: &'static str, warning: String) -> Self {
        match self {
            Self::Ready { message } => Self::ReadyWithWarning { message, reason, warning },
            Self::ReadyWithWarning { message, reason, warning: first } => {
                Self::ReadyWithWarning { message, reason, warning: format!("{first}; {warning}") }
            }
            other => other,
        }
    }

    pub(crate) fn is_ready(&self) -> bool {
        matches!(self, Self::Ready { .. } | Self::ReadyWithWarning { .. })
    }

    pub(crate) fn is_failing(&self) -> bool {
        matches!(self, Self::Failing { .. } | Self::Rejected { .. })
    }

    /// Builds the conditions. A condition whose status is unchanged keeps its transition time.
    pub(crate) fn conditions(
        &self,
        before: &[Condition],
        generation: Option<i64>,
        now: Timestamp,
    ) -> Vec<Condition> {
        let make = |kind: &str, status: bool, reason: &str, message: &str| {
            condition(before, kind, status, reason, message, generation, now)
        };
        match self {
            Self::Ready { message } => vec![
                make("Ready", true, "Ready", message),
                make("Progressing", false, "Settled", "the resource matches its spec"),
                make("Degraded", false, "AsExpected", ""),
            ],
            Self::ReadyWithWarning { message, reason, warning } => vec![
                make("Ready", true, "Ready", message),
                make("Progressing", false, "Settled", "the resource matches its spec"),
                make("Degraded", true, reason, warning),
            ],
            Self::Progressing { reason, message } => vec![
                make("Ready", false, reason, message),
                make("Progressing", true, reason, message),
                make("Degraded", false, "AsExpected", ""),
            ],
            Self::Stopped => vec![
                make("Ready", false, "Stopped", "all nodes are stopped"),
                make("Progressing", false, "Settled", "the resource matches its spec"),
                make("Degraded", false, "AsExpected", ""),
            ],
            Self::Rejected { reason, message } => vec![
                make("Ready", false, reason, message),
                make(
                    "Progressing",
                    false,
                    reason,
                    "waiting for a change to the spec or to an object that it refers to",
                ),
                make("Degraded", true, reason, message),
                make("Stalled", true, reason, message),
            ],
            Self::Failing { reason, message } => vec![
                make("Ready", false, reason, message),
                make("Progressing", true, reason, "retrying"),
                make("Degraded", true, reason, message),
            ],
        }
    }
}

/// Builds one condition. It keeps its previous transition time if its status is unchanged.
pub(crate) fn condition(
    before: &[Condition],
    kind: &str,
    status: bool,
    reason: &str,
    message: &str,
    generation: Option<i64>,
    now: Timestamp,
) -> Condition {
    let status = if status { "True" } else { "False" };
    let transition_time =
        find(before, kind).filter(|old| old.status == status).map(|old| old.last_transition_time.clone());
    Condition {
        type_: kind.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: truncate(message),
        observed_generation: generation,
        last_transition_time: transition_time.unwrap_or(Time(now)),
    }
}

/// Returns the conditions of a paused resource: the previous ones, with `Progressing` set to `Paused` and without `Stalled`.
pub(crate) fn paused(before: &[Condition], generation: Option<i64>, now: Timestamp) -> Vec<Condition> {
    let message = "reconciliation is paused while the annotation kafka.milena.dev/paused is true";
    let mut conditions: Vec<_> = before
        .iter()
        .filter(|it| !["Progressing", "Stalled"].contains(&it.type_.as_str()))
        .cloned()
        .collect();
    let transition_time = find(before, "Progressing")
        .filter(|old| old.status == "False")
        .map(|old| old.last_transition_time.clone());
    let progressing = Condition {
        type_: "Progressing".to_owned(),
        status: "False".to_owned(),
        reason: "Paused".to_owned(),
        message: message.to_owned(),
        observed_generation: generation,
        last_transition_time: transition_time.unwrap_or(Time(now)),
    };
    conditions.insert(conditions.len().min(1), progressing);
    conditions
}

pub(crate) fn find<'a>(conditions: &'a [Condition], kind: &str) -> Option<&'a Condition> {
    conditions.iter().find(|condition| condition.type_ == kind)
}

fn truncate(message: &str) -> String {
    let end = (0..=message.len().min(MESSAGE_BYTES_MAX))
        .rev()
        .find(|at| message.is_char_boundary(*at))
        .unwrap_or(0);
    message[..end].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn the_transition_time_moves_only_with_the_status() {
        let waiting = Health::progressing("BrokersStarting", "0 of 1");
        let first = waiting.conditions(&[], Some(1), at(10));
        let second = Health::rejected("Bad", "no").conditions(&first, Some(2), at(20));
        assert_eq!(find(&second, "Stalled").unwrap().status, "True");
        assert!(find(&waiting.conditions(&second, Some(3), at(30)), "Stalled").is_none());
        let time = |conditions: &[Condition], kind| find(conditions, kind).unwrap().last_transition_time.0;
        assert_eq!(time(&second, "Ready"), at(10));
        assert_eq!(time(&second, "Degraded"), at(20));
        assert_eq!(find(&second, "Ready").unwrap().observed_generation, Some(2));
    }

    #[test]
    fn paused_resource_keeps_its_previous_conditions() {
        let ready = Health::Ready { message: String::new() }.conditions(&[], Some(1), at(10));
        let paused = paused(&ready, Some(2), at(20));
        assert_eq!(find(&paused, "Ready").unwrap().status, "True");
        assert_eq!(find(&paused, "Progressing").unwrap().reason, "Paused");
        assert_eq!(paused.len(), 3);
    }

    #[test]
    fn long_messages_are_cut_between_characters() {
        assert_eq!(truncate(&"ä".repeat(4000)).len(), 4096);
        assert_eq!(truncate("short"), "short");
    }
}
