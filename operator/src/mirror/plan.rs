//! Plans the next action for a mirror, and the state to record after it. This module does no I/O.
//!
//! | From | To | Trigger |
//! |---|---|---|
//! | Starting | Following | The brokers have completed their first sync. |
//! | Starting, Following | Promoting | The spec says Promoted, and the settings are applied. |
//! | Promoting | Following | The spec says Following. Topics that have stopped still become writable. |
//! | Starting, Following, Promoting | FailingOver | The spec says FailedOver, and no readable partition has a lag. |
//! | Any | Promoted | The spec says so, all topics are writable, and the mirror is closed. |
//! | Any | FailedOver | The spec says so, and all topics are writable. |
//!
//! Promoting is recorded before a promotion starts, so the operator cancels only promotions of its own. FailedOver is recorded
//! before the mirror is deleted from the cluster. A promoted mirror stays as long as its resource, to detect late writes.

use std::collections::BTreeSet;

use milena_core::mirror::TopicState;

use super::observe::{ObservedMirror, catching_up, has_late_writes, is_in, read_only};
use super::validate::{Rejection, ValidatedMirror};
use crate::conditions::Health;
use crate::crd::{KafkaMirror, MirrorState, MirrorTarget};
use crate::finalizer;

/// The topic pattern of a closed mirror. It matches no valid topic name.
pub(super) const CLOSED_PATTERN: &str = "<promoted>";
pub(super) const COPYING: [TopicState; 2] = [TopicState::Following, TopicState::Promoting];

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Action {
    /// Creates the mirror or replaces its settings.
    Configure(ValidatedMirror),
    Promote(Vec<String>),
    CancelPromotion(Vec<String>),
    FailOver(Vec<String>),
    /// Selects no more topics and no ACLs. Otherwise the mirror would copy again when all its topics are deleted.
    Close,
    /// Deletes the settings. The topics stay.
    Delete,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Plan {
    pub(super) action: Option<Action>,
    pub(super) state: MirrorState,
    /// Why the mirror cannot reach its spec.
    pub(super) problem: Option<Health>,
    /// The finalizer is added before the action, and removed after it. `Configure` adds it once the source is checked.
    pub(super) needs_finalizer: bool,
}

impl Plan {
    fn new(state: MirrorState, action: Option<Action>) -> Self {
        Self { needs_finalizer: action != Some(Action::Delete), action, state, problem: None }
    }

    fn unchanged(mirror: &KafkaMirror) -> Self {
        Self { needs_finalizer: finalizer::is_set(mirror), ..Self::new(mirror.state(), None) }
    }

    pub(super) fn blocked(mirror: &KafkaMirror, problem: Health) -> Self {
        Self { problem: Some(problem), ..Self::unchanged(mirror) }
    }
}

pub(super) fn plan(
    mirror: &KafkaMirror,
    desired: Result<ValidatedMirror, Rejection>,
    observed: Option<&ObservedMirror>,
) -> Plan {
    let planned = match observed {
        Some(observed) if !is_replaced(mirror, observed) => plan_existing(mirror, desired, observed),
        _ => plan_missing(mirror, desired),
    };
    planned.unwrap_or_else(|rejection| Plan::blocked(mirror, rejection.health()))
}

/// Returns true if the resource has finished, and `observed` is a later mirror with the same name.
fn is_replaced(mirror: &KafkaMirror, observed: &ObservedMirror) -> bool {
    match mirror.state() {
        MirrorState::Promoted => !is_closed(observed),
        MirrorState::FailedOver => !finalizer::is_set(mirror),
        _ => false,
    }
}

/// Returns true if all topics have stopped following. The brokers then add no topics.
pub(super) fn has_ended(observed: &ObservedMirror) -> bool {
    !observed.topics.is_empty() && !observed.topics.iter().any(|topic| is_in(topic, &COPYING))
}

fn is_closed(observed: &ObservedMirror) -> bool {
    observed.topics_pattern.trim() == CLOSED_PATTERN
}

fn plan_missing(
    mirror: &KafkaMirror,
    desired: Result<ValidatedMirror, Rejection>,
) -> Result<Plan, Rejection> {
    let released = Plan { needs_finalizer: false, ..Plan::unchanged(mirror) };
    match (mirror.spec.state, mirror.state().is_final()) {
        _ if mirror.is_terminating() => Ok(released),
        (MirrorTarget::Following, false) => {
            Ok(Plan { state: MirrorState::Starting, ..configure(mirror, desired?) })
        }
        (MirrorTarget::Following, true) => Err(Rejection::AlreadyPromoted),
        (_, false) => Err(Rejection::MirrorNotFound),
        (_, true) => Ok(released),
    }
}

fn plan_existing(
    mirror: &KafkaMirror,
    desired: Result<ValidatedMirror, Rejection>,
    observed: &ObservedMirror,
) -> Result<Plan, Rejection> {
    // A mirror with the same source is adopted. This also covers a resource that was restored without its status.
    if !finalizer::is_set(mirror) && applied_version(mirror).is_none() && !has_same_source(mirror, observed) {
        return Err(Rejection::MirrorExists(observed.bootstrap_servers.to_string()));
    }
    let (state, remaining) = (mirror.state(), read_only(observed).count());
    if remaining == 0 && (state == MirrorState::FailedOver || mirror.is_terminating()) {
        check_all_copied(mirror, observed)?;
        return Ok(Plan::new(state, Some(Action::Delete)));
    }
    let topics = |states: &[TopicState]| {
        let selected = observed.topics.iter().filter(|topic| is_in(topic, states));
        let names: Vec<_> = selected.map(|topic| topic.name.to_string()).collect();
        (!names.is_empty()).then_some(names)
    };
    let is_current = desired.as_ref().is_ok_and(|desired| is_applied(mirror, desired, observed));
    let has_synced = observed.last_sync_ms >= 0;
    Ok(match mirror.spec.state {
        MirrorTarget::FailedOver if remaining == 0 => Plan::new(MirrorState::FailedOver, None),
        MirrorTarget::FailedOver => plan_failover(mirror, observed, topics(&COPYING)),
        MirrorTarget::Following if state == MirrorState::Promoting => {
            Plan::new(MirrorState::Following, topics(&COPYING).map(Action::CancelPromotion))
        }
        MirrorTarget::Following if mirror.is_terminating() => return Err(Rejection::TopicsFollow(remaining)),
        MirrorTarget::Following if remaining == 0 && state.is_final() => {
            return Err(Rejection::AlreadyPromoted);
        }
        MirrorTarget::Promoted if remaining == 0 && is_closed(observed) => {
            Plan::new(MirrorState::Promoted, None)
        }
        // A mirror adds no topics after its last promotion, so this needs neither the source nor the Secrets.
        MirrorTarget::Promoted if remaining == 0 && !observed.topics.is_empty() => {
            Plan::new(MirrorState::Promoting, Some(Action::Close))
        }
        // A sync that was still running has created another topic.
        _ if state == MirrorState::Promoted => Plan::new(MirrorState::Promoting, None),
        _ if !is_current => configure(mirror, desired?),
        MirrorTarget::Following if state == MirrorState::Starting && !has_synced => Plan::new(state, None),
        MirrorTarget::Following => Plan::new(MirrorState::Following, None),
        // Before a complete sync, some topics of the source may have no copy.
        MirrorTarget::Promoted
            if state != MirrorState::Promoting || !has_synced || observed.topics.is_empty() =>
        {
            Plan::new(MirrorState::Promoting, None)
        }
        MirrorTarget::Promoted => plan_promotion(mirror, observed, topics),
    })
}

/// Fails if only the source has some records. The status still has them after a restart of the brokers without the source.
fn check_all_copied(mirror: &KafkaMirror, observed: &ObservedMirror) -> Result<(), Rejection> {
    if mirror.spec.state == MirrorTarget::FailedOver || mirror.spec.accept_differences == Some(true) {
        return Ok(());
    }
    let reported = observed.topics.iter().find(|topic| has_late_writes(topic));
    let reported = reported.map(|topic| format!("topic {}", topic.name));
    let recorded = mirror.status.as_ref().and_then(|status| status.records_not_copied.clone());
    reported.or(recorded).map_or(Ok(()), |details| Err(Rejection::RecordsNotCopied(details)))
}

/// Needs neither the source nor the Secrets. A failover that has started is completed.
fn plan_failover(mirror: &KafkaMirror, observed: &ObservedMirror, topics: Option<Vec<String>>) -> Plan {
    let is_checked =
        mirror.spec.accept_differences != Some(true) && mirror.state() != MirrorState::FailingOver;
    if let Some(topic) = catching_up(observed).filter(|_| is_checked) {
        let message = format!(
            "the source responds, and topic {} has a lag: stop the producers there, or set acceptDifferences",
            topic.name
        );
        return Plan::blocked(mirror, Health::progressing("FailingOver", message));
    }
    Plan::new(MirrorState::FailingOver, topics.map(Action::FailOver))
}

/// The brokers compare the topics that they promote, so only the skipped ones are checked here.
fn plan_promotion(
    mirror: &KafkaMirror,
    observed: &ObservedMirror,
    topics: impl Fn(&[TopicState]) -> Option<Vec<String>>,
) -> Plan {
    let is_checked = mirror.spec.accept_differences != Some(true) && !has_ended(observed);
    if let Some(name) = observed.skipped_topics.first().filter(|_| is_checked) {
        let action = topics(&[TopicState::Promoting]).map(Action::CancelPromotion);
        return Plan { action, ..Plan::blocked(mirror, Rejection::TopicsSkipped(name.to_string()).health()) };
    }
    // A running promotion must get a changed `acceptDifferences`.
    let is_new = mirror.status.as_ref().and_then(|it| it.observed_generation) != mirror.metadata.generation;
    Plan::new(
        mirror.state(),
        topics(if is_new { &COPYING } else { &[TopicState::Following] }).map(Action::Promote),
    )
}

fn configure(mirror: &KafkaMirror, desired: ValidatedMirror) -> Plan {
    Plan { action: Some(Action::Configure(desired)), ..Plan::unchanged(mirror) }
}

fn applied_version(mirror: &KafkaMirror) -> Option<&String> {
    mirror.status.as_ref()?.settings_version.as_ref()
}

fn has_same_source(mirror: &KafkaMirror, observed: &ObservedMirror) -> bool {
    addresses(&mirror.spec.source.bootstrap_servers) == addresses(&observed.bootstrap_servers)
}

fn addresses(list: &str) -> BTreeSet<&str> {
    list.split(',').map(str::trim).filter(|address| !address.is_empty()).collect()
}

/// The brokers report neither the credentials nor the rate, so the version stands for them.
fn is_applied(mirror: &KafkaMirror, desired: &ValidatedMirror, observed: &ObservedMirror) -> bool {
    applied_version(mirror) == Some(&desired.version)
        && has_same_source(mirror, observed)
        && mirror.spec.topics.trim() == observed.topics_pattern.trim()
        && mirror.spec.groups.trim() == observed.groups_pattern.trim()
        && mirror.spec.acls == observed.acls
}

#[cfg(test)]
pub(super) mod tests;
