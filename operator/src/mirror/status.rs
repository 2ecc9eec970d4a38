//! Computes the status of a mirror from its observed state and the executed plan. This module does no I/O.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::observe::{ObservedMirror, is_in, read_only, writable};
use super::plan::{Action, COPYING, Plan, has_ended};
use crate::conditions::Health;
use crate::crd::{INTEGER_MAX, KafkaMirror, MirrorState, MirrorStatus};

/// Minimum time between writes that change only numbers or messages. Each write triggers a reconcile, which sees another lag.
const UPDATE_INTERVAL: SignedDuration = SignedDuration::from_secs(10);
/// Maximum number of problems in one message.
const LISTED_MAX: usize = 5;
/// Maximum number of warnings in a status.
const WARNINGS_MAX: usize = 20;
const NO_TOPICS: &str = "the mirror has no topics: check spec.topics, and the permissions at the source";
const ENDED: &str = "the mirror copies nothing, because all its topics are promoted or failed over";

pub(super) fn health(mirror: &KafkaMirror, plan: &Plan, observed: Option<&ObservedMirror>) -> Health {
    if let Some(problem) = &plan.problem {
        return problem.clone();
    }
    let starting =
        || Health::progressing("MirrorStarting", "waiting for the brokers to sync with the source");
    let observed = match observed {
        _ if plan.state.is_final() => return finished(recorded(mirror, plan, observed)),
        Some(observed) if !matches!(plan.action, Some(Action::Configure(_))) => observed,
        _ => return starting(),
    };
    if plan.state == MirrorState::FailingOver {
        return Health::progressing("FailingOver", progress(observed));
    }
    if let Some(failures) = partition_errors(observed, true) {
        return Health::failing("SourceDiverged", failures);
    }
    if let Some(error) = &observed.error {
        return Health::failing("SyncFailed", error.to_string());
    }
    match plan.state {
        MirrorState::Promoting if observed.last_sync_ms >= 0 => {
            Health::progressing("Promoting", progress(observed))
        }
        MirrorState::Following => following(mirror, observed),
        _ => starting(),
    }
}

fn following(mirror: &KafkaMirror, observed: &ObservedMirror) -> Health {
    if let Some(errors) = partition_errors(observed, false) {
        return Health::failing("SyncFailed", errors);
    }
    let message = format!("the mirror follows {}", mirror.spec.source.bootstrap_servers);
    let ended = has_ended(observed).then(|| ENDED.to_owned());
    let warnings = ended.into_iter().chain(late_writes(observed)).chain(sync_warnings(observed));
    ready(message, warnings.chain(observed.topics.is_empty().then(|| NO_TOPICS.to_owned())))
}

/// Returns the warnings with skipped topics first. The brokers limit their warnings, and drop them when a sync fails.
fn sync_warnings(observed: &ObservedMirror) -> Vec<String> {
    let mut warnings: Vec<_> = observed.warnings.iter().map(ToString::to_string).collect();
    for name in observed.skipped_topics.iter().take(WARNINGS_MAX) {
        let subject = format!("topic {name} ");
        if !warnings.iter().any(|warning| warning.starts_with(&subject)) {
            warnings.push(format!("{subject}has no copy"));
        }
    }
    warnings.sort_by_key(|warning| !warning.starts_with("topic "));
    warnings
}

/// Ignores sync errors, because the source may be shut down.
fn finished(status: MirrorStatus) -> Health {
    match status.records_not_copied {
        Some(partitions) => Health::failing("RecordsNotCopied", partitions),
        None => ready("all topics of the mirror are writable".to_owned(), status.warnings.into_iter()),
    }
}

fn ready(message: String, warnings: impl Iterator<Item = String>) -> Health {
    match list(warnings) {
        Some(warning) => Health::ReadyWithWarning { message, reason: "MirrorIncomplete", warning },
        None => Health::Ready { message },
    }
}

/// A promoted partition has an error only if its source has more records, or if it had failed before a failover.
fn late_writes(observed: &ObservedMirror) -> impl Iterator<Item = String> {
    writable(observed).flat_map(|topic| {
        topic
            .partitions
            .iter()
            .filter_map(move |it| Some(format!("{}-{}: {}", topic.name, it.index, it.error.as_ref()?)))
    })
}

/// Returns the previous status with the current reports of missing data. The brokers keep these only in memory, and stop
/// reporting skipped topics when the copy ends.
fn recorded(mirror: &KafkaMirror, plan: &Plan, observed: Option<&ObservedMirror>) -> MirrorStatus {
    let mut status = mirror.status.clone().unwrap_or_default();
    let Some(observed) = observed.filter(|_| plan.needs_finalizer) else { return status };
    let is_copying = observed.topics.iter().any(|topic| is_in(topic, &COPYING));
    if is_copying && observed.last_sync_ms >= 0 && observed.error.is_none() {
        status.warnings = sync_warnings(observed);
    }
    // The next reconcile deletes the mirror, and with it the report of incomplete partitions.
    if plan.state == MirrorState::FailedOver
        && status.state != MirrorState::FailedOver
        && let Some(partitions) = list(late_writes(observed))
    {
        status.warnings.insert(0, partitions);
    }
    let notes = writable(observed).filter_map(|it| Some(format!("{}: {}", it.name, it.error.as_ref()?)));
    for note in notes.take(WARNINGS_MAX) {
        if !status.warnings.contains(&note) {
            status.warnings.push(note);
        }
    }
    status.warnings.truncate(WARNINGS_MAX);
    if (plan.state == MirrorState::Promoted || plan.action == Some(Action::Close))
        && let Some(partitions) = list(late_writes(observed))
    {
        status.records_not_copied = Some(partitions);
    }
    status
}

/// Describes why topics are not writable yet.
fn progress(observed: &ObservedMirror) -> String {
    if observed.topics.is_empty() {
        return NO_TOPICS.to_owned();
    }
    let waiting =
        format!("{} of {} topics are not writable yet", read_only(observed).count(), observed.topics.len());
    match list(
        read_only(observed).filter_map(|topic| Some(format!("{}: {}", topic.name, topic.error.as_ref()?))),
    ) {
        Some(causes) => format!("{waiting}; {causes}"),
        None => waiting,
    }
}

/// Lists the errors of the partitions that have diverged, or of the others.
fn partition_errors(observed: &ObservedMirror, has_diverged: bool) -> Option<String> {
    let all = read_only(observed)
        .flat_map(|topic| topic.partitions.iter().map(move |partition| (topic, partition)));
    let selected = all.filter(|(_, partition)| (partition.state == "failed") == has_diverged);
    list(
        selected
            .filter_map(|(topic, it)| Some(format!("{}-{}: {}", topic.name, it.index, it.error.as_ref()?))),
    )
}

fn list(mut problems: impl Iterator<Item = String>) -> Option<String> {
    let mut listed: Vec<_> = problems.by_ref().take(LISTED_MAX).collect();
    let more = problems.count();
    listed.extend((more > 0).then(|| format!("and {more} more")));
    (!listed.is_empty()).then(|| listed.join("; "))
}

fn lag(observed: &ObservedMirror) -> Option<i64> {
    read_only(observed).next()?;
    let mut partitions = read_only(observed).flat_map(|topic| &topic.partitions);
    partitions.try_fold(0_i64, |sum, partition| Some(sum.saturating_add(partition.lag()?).min(INTEGER_MAX)))
}

/// Returns the status to write, or `None` if no write is due.
pub(super) fn update(
    mirror: &KafkaMirror,
    plan: &Plan,
    observed: Option<&ObservedMirror>,
    health: &Health,
    now: Timestamp,
) -> Option<MirrorStatus> {
    let before = mirror.status.clone().unwrap_or_default();
    let mut status = MirrorStatus {
        observed_generation: mirror.metadata.generation,
        conditions: health.conditions(&before.conditions, mirror.metadata.generation, now),
        state: plan.state,
        lag: None,
        ..recorded(mirror, plan, observed)
    };
    if let Some(Action::Configure(desired)) = &plan.action {
        status.settings_version = Some(desired.version.clone());
    }
    // Without the finalizer, the observed mirror may belong to another client.
    if let Some(observed) = observed.filter(|_| plan.needs_finalizer) {
        let count = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
        status.topics = count(observed.topics.len());
        status.promoted_topics = status.topics - count(read_only(observed).count());
        status.lag = lag(observed);
    }
    let is_due = before
        .last_update_time
        .as_ref()
        .is_none_or(|time| now.duration_since(time.0).abs() >= UPDATE_INTERVAL);
    if status == before || (!is_due && without_progress(&status) == without_progress(&before)) {
        return None;
    }
    Some(MirrorStatus { last_update_time: Some(Time(now)), ..status })
}

fn without_progress(status: &MirrorStatus) -> MirrorStatus {
    let records_not_copied = status.records_not_copied.is_some().then(String::new);
    let mut status =
        MirrorStatus { topics: 0, promoted_topics: 0, lag: None, records_not_copied, ..status.clone() };
    status.conditions.iter_mut().for_each(|condition| condition.message.clear());
    status
}

#[cfg(test)]
mod tests {
    use milena_protocol::Offset;
    use milena_protocol::messages::describe_mirrors::DescribedPartition;

    use super::*;
    use crate::mirror::plan::tests::{closed, observed, planned, resource};

    fn behind(lag: i64) -> ObservedMirror {
        let mut observed = observed("promoting promoted");
        observed.topics[0].error = Some(format!("lag {lag}").into());
        observed.topics[0].partitions =
            vec![DescribedPartition { source_end: Offset(lag), end: Offset(0), ..Default::default() }];
        observed
    }

    fn written(mirror: &KafkaMirror, observed: &ObservedMirror, second: i64) -> Option<MirrorStatus> {
        let plan = planned(mirror, Some(observed));
        let health = health(mirror, &plan, Some(observed));
        update(mirror, &plan, Some(observed), &health, Timestamp::from_second(second).unwrap())
    }

    #[test]
    fn progress_is_written_at_intervals_and_a_failure_at_once() {
        let mut mirror = resource("Promoted", "Promoting");
        mirror.status = written(&mirror, &behind(5), 0);
        assert_eq!(written(&mirror, &behind(5), 1000), None);
        assert_eq!(written(&mirror, &behind(6), 9), None);
        let status = written(&mirror, &behind(6), 10).unwrap();
        assert_eq!((status.topics, status.promoted_topics, status.lag), (2, 1, Some(6)));
        assert_eq!(status.conditions[0].message, "1 of 2 topics are not writable yet; promoting: lag 6");

        let mut diverged = behind(5);
        diverged.topics[0].partitions[0].state = "failed".into();
        diverged.topics[0].partitions[0].error = Some("shorter log".into());
        assert_eq!(written(&mirror, &diverged, 1).unwrap().conditions[0].reason, "SourceDiverged");
    }

    #[test]
    fn skipped_topics_and_late_writes_stay_in_the_status() {
        let mut mirror = resource("Promoted", "Promoting");
        let warnings = vec!["key b".into(), "topic a".into()];
        mirror.status = written(&mirror, &ObservedMirror { warnings, ..observed("promoting") }, 0);
        let mut promoted = closed("promoted");
        promoted.topics[0].error = Some("group c".into());
        mirror.status = written(&mirror, &promoted, 1);
        assert_eq!(
            mirror.status.as_ref().unwrap().conditions[2].message,
            "topic a; key b; promoted: group c"
        );
        assert_eq!(written(&mirror, &promoted, 100), None);

        promoted.topics[0].partitions =
            vec![DescribedPartition { error: Some("late".into()), ..Default::default() }];
        mirror.status = written(&mirror, &promoted, 2);
        assert_eq!(mirror.status.as_ref().unwrap().conditions[0].reason, "RecordsNotCopied");
        assert_eq!(written(&mirror, &closed("promoted"), 100), None);
        let open = ObservedMirror { topics: promoted.topics, ..observed("") };
        assert!(written(&resource("Promoted", "Promoting"), &open, 0).unwrap().records_not_copied.is_some());
        let partly_promoted = written(&resource("Following", "Following"), &open, 0);
        assert!(partly_promoted.unwrap().conditions[2].message.ends_with("late"));
    }

    #[test]
    fn unreachable_source_is_no_fault_after_the_promotion() {
        let down = ObservedMirror { error: Some("refused".into()), last_sync_ms: -1, ..closed("promoted") };
        let status = written(&resource("Promoted", "Promoted"), &down, 0).unwrap();
        assert_eq!(status.conditions[0].status, "True");
        assert_eq!(status.conditions[2].status, "False");
    }

    #[test]
    fn skipped_topic_is_listed_without_a_warning_from_the_brokers() {
        let skipping = ObservedMirror {
            warnings: vec!["key c".into(), "topic a exists".into()],
            skipped_topics: vec!["a".into(), "b".into()],
            ..observed("following")
        };
        let status = written(&resource("Following", "Following"), &skipping, 0).unwrap();
        assert_eq!(status.warnings, ["topic a exists", "topic b has no copy", "key c"]);
    }

    #[test]
    fn missing_records_are_written_before_the_brokers_lose_them() {
        let mut incomplete = observed("promoted");
        incomplete.topics[0].partitions =
            vec![DescribedPartition { error: Some("missing".into()), ..Default::default() }];
        let mut mirror = resource("Promoted", "Promoting");
        mirror.status = written(&mirror, &observed("stopped"), 0);
        assert!(written(&mirror, &incomplete, 1).unwrap().records_not_copied.is_some());

        let status = written(&resource("FailedOver", "FailingOver"), &incomplete, 0).unwrap();
        assert_eq!(status.conditions[0].status, "True");
        assert_eq!(status.warnings, ["promoted-0: missing"]);
    }

    #[test]
    fn lag_is_absent_if_unknown_and_fits_the_schema() {
        assert_eq!(lag(&behind(-1)), None);
        assert_eq!(lag(&behind(i64::MAX)), Some(INTEGER_MAX));
    }

    #[test]
    fn mirror_that_copies_nothing_has_a_warning() {
        for topics in ["", "promoted"] {
            let status = written(&resource("Following", "Following"), &observed(topics), 0).unwrap();
            assert_eq!(status.conditions[2].reason, "MirrorIncomplete");
        }
    }
}
