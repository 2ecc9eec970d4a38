//! Computes the conditions `BackupCurrent` and `Restored`, and `status.objectStorage`. This module does no I/O.
//!
//! The range and the messages change all the time, and each write of the status triggers a reconcile. They are therefore updated
//! only with a new reason, generation or timeline, or after an interval.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;

use super::FAILURES_MAX;
use crate::cluster::objects::Node;
use crate::cluster::observe::object_storage::{BackupReport, RestoreState};
use crate::conditions;
use crate::crd::{KafkaCluster, ObjectStorage, ObjectStorageStatus};

const BACKUP_CURRENT: &str = "BackupCurrent";
const RESTORED: &str = "Restored";
/// The reason of [`RESTORED`] until the metadata is restored.
const PENDING: &str = "RestorePending";
/// The same limit as in the alert `MilenaBackupBehind`.
const LAG_SECONDS_MAX: f64 = 60.0;
const UPDATE_INTERVAL_SECONDS: i64 = 300;
/// The interval while a restore waits. The user then needs the current cause.
const PENDING_UPDATE_INTERVAL_SECONDS: i64 = 10;

type Reports = BTreeMap<Node, BackupReport>;

/// The status, reason and message of a condition.
struct State(bool, &'static str, String);

/// Returns true unless the backup or the restore has yet to catch up.
pub(crate) fn is_settled(conditions: &[Condition]) -> bool {
    conditions.iter().filter(|it| is_own(it)).all(|it| it.status == "True")
}

/// Returns the approximate time of the cluster's last restore.
pub(crate) fn restored_at(cluster: &KafkaCluster) -> Option<Timestamp> {
    let restored = conditions::find(&cluster.status.as_ref()?.conditions, RESTORED)?;
    (restored.reason != PENDING).then_some(restored.last_transition_time.0)
}

fn is_own(condition: &Condition) -> bool {
    [BACKUP_CURRENT, RESTORED].contains(&condition.type_.as_str())
}

pub(crate) fn assess(
    cluster: &KafkaCluster,
    applied: Option<&ObjectStorage>,
    reports: &Reports,
    now: Timestamp,
) -> (Option<ObjectStorageStatus>, Vec<Condition>) {
    // The removal of the field can be rejected.
    let Some(storage) = cluster.spec.object_storage.as_ref().or(applied) else { return (None, Vec::new()) };
    let before = cluster.status.clone().unwrap_or_default();
    let old_status = before.object_storage.unwrap_or_default();
    let old = Vec::from_iter(before.conditions.into_iter().filter(is_own));
    let mut status = old_status.clone();
    let timeline = reports.values().find_map(|report| report.timeline.clone());
    if timeline.is_some() && timeline != status.timeline || !storage.backs_up() {
        let timeline = timeline.or(status.timeline.take());
        status = ObjectStorageStatus { timeline, restorable_from: None, restorable_until: None, ..status };
    }
    if let Some(report) = reports.values().find(|it| it.until.is_some() && it.timeline == status.timeline) {
        (status.restorable_from, status.restorable_until) = (report.from.clone(), report.until.clone());
    }
    let is_same_timeline = status.timeline == old_status.timeline;
    let restored = restored(reports, conditions::find(&old, RESTORED).filter(|_| is_same_timeline));
    let is_pending = restored.as_ref().is_some_and(|state| state.1 == PENDING);
    let mut new = Vec::new();
    for (kind, state) in
        [(BACKUP_CURRENT, storage.backs_up().then(|| backup(reports, &status))), (RESTORED, restored)]
    {
        let Some(State(is_true, reason, message)) = state else { continue };
        new.push(conditions::condition(
            &old,
            kind,
            is_true,
            reason,
            &message,
            cluster.metadata.generation,
            now,
        ));
    }
    let summary = |all: &[Condition]| {
        BTreeSet::from_iter(all.iter().map(|it| (it.reason.clone(), it.observed_generation)))
    };
    let interval = if is_pending { PENDING_UPDATE_INTERVAL_SECONDS } else { UPDATE_INTERVAL_SECONDS };
    let age = old_status.last_update_time.as_ref().map(|time| now.as_second() - time.0.as_second());
    let can_wait =
        is_same_timeline && summary(&old) == summary(&new) && age.is_some_and(|age| age < interval);
    if can_wait || (status == old_status && new == old && age.is_some()) {
        return (Some(old_status), old);
    }
    (Some(ObjectStorageStatus { last_update_time: Some(Time(now)), ..status }), new)
}

/// Returns the reason and message of the most relevant error of the bucket.
pub(super) fn first_error(reports: &Reports) -> Option<(&'static str, String)> {
    let errors = reports.iter().filter_map(|((_, id), report)| Some((id, report.error.as_ref()?)));
    // Nodes that wait for the active controller report `Unreachable`, which must not hide that controller's error.
    let (id, error) = errors.min_by_key(|(_, error)| error.reason == "Unreachable")?;
    let reason = ["Denied", "Full"].into_iter().find(|it| *it == error.reason).unwrap_or("Unreachable");
    Some((reason, format!("node {id}: {}", error.message)))
}

/// A node that does not respond is ignored: the lag of the active controller includes all partitions.
fn backup(reports: &Reports, status: &ObjectStorageStatus) -> State {
    if let Some((reason, message)) = first_error(reports) {
        return State(false, reason, message);
    }
    let lags = reports.values().filter(|it| it.timeline.is_some()).filter_map(|it| it.lag_seconds);
    let message = match lags.reduce(f64::max) {
        None => "no node reports a running backup".to_owned(),
        Some(lag) if lag > LAG_SECONDS_MAX => {
            format!("the backup is more than {LAG_SECONDS_MAX} seconds behind")
        }
        Some(_) if status.restorable_until.is_none() => "this timeline cannot be restored yet".to_owned(),
        Some(_) => return State(true, "Current", String::new()),
    };
    State(false, "Behind", message)
}

/// Returns `None` for a cluster that was not restored. `before` is the condition of the same timeline.
fn restored(reports: &Reports, before: Option<&Condition>) -> Option<State> {
    // A node that joins a running cluster has no metadata at first, but does not wait for a restore.
    let has_timeline = reports.values().any(|it| it.timeline.is_some());
    let informed = reports.values().filter(|it| it.timeline.is_some() == has_timeline);
    let restores = Vec::from_iter(informed.filter_map(|it| it.restore.as_ref()));
    let (state, message) = match restores.iter().map(|it| it.state).min() {
        Some(state) => {
            let messages = restores.iter().filter(|it| it.state == state).map(|it| it.message.as_str());
            (state, Vec::from_iter(BTreeSet::from_iter(messages).into_iter().take(FAILURES_MAX)).join("; "))
        }
        None => match before.filter(|it| it.reason != PENDING)? {
            before if before.status == "True" => (RestoreState::Done, before.message.clone()),
            _ if has_timeline => (RestoreState::Done, String::new()),
            before => (RestoreState::Importing, before.message.clone()),
        },
    };
    Some(match state {
        RestoreState::Waiting => State(false, PENDING, message),
        RestoreState::Importing => State(false, "Importing", message),
        RestoreState::Done => State(true, RESTORED, message),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crd::ClusterStatus;
    use crate::names::Role;

    const CURRENT: &str = "{timeline: a, lagSeconds: 0.5, from: t0, until: t1}";

    fn cluster() -> KafkaCluster {
        let spec = "{brokers: 3, storage: {size: 1Gi}, objectStorage: {url: 's3://a'}}";
        KafkaCluster::new("demo", serde_saphyr::from_str(spec).unwrap())
    }

    /// Stores the next status, and returns its reasons.
    fn update(cluster: &mut KafkaCluster, pages: &[&str], second: i64) -> String {
        let reports: Reports = (0..)
            .zip(pages)
            .map(|(id, page)| ((Role::Broker, id), serde_saphyr::from_str(page).unwrap()))
            .collect();
        let (object_storage, conditions) =
            assess(cluster, None, &reports, Timestamp::from_second(second).unwrap());
        let reasons = Vec::from_iter(conditions.iter().map(|it| it.reason.as_str())).join(" ");
        cluster.status = Some(ClusterStatus { object_storage, conditions, ..ClusterStatus::default() });
        reasons
    }

    #[test]
    fn reasons_follow_the_reports_at_once() {
        let (mut cluster, waiting) = (cluster(), "{restore: {state: Waiting, message: m}}");
        for (pages, expected) in [
            (vec![], "Behind"),
            (vec![waiting], "Behind RestorePending"),
            (vec!["{timeline: a, lagSeconds: 0.5}"], "Behind"),
            (vec![CURRENT, waiting], "Current"),
            (vec!["{timeline: a, lagSeconds: 0.5}"], "Current"),
            (vec![CURRENT, "{timeline: a, lagSeconds: 61.0}"], "Behind"),
            (vec![CURRENT, "{error: {reason: Denied, message: m}}"], "Denied"),
            (
                vec!["{error: {reason: Unreachable, message: m}}", "{error: {reason: Full, message: m}}"],
                "Full",
            ),
            (vec![CURRENT, "{error: {reason: Full, message: m}}"], "Full"),
            (vec![CURRENT, "{error: {reason: Unreachable, message: m}}"], "Unreachable"),
            (
                vec!["{timeline: b, lagSeconds: 0.5, restore: {state: Importing, message: m}}"],
                "Behind Importing",
            ),
            (vec![], "Behind Importing"),
            (
                vec!["{timeline: b, lagSeconds: 0.5, until: t2, restore: {state: Done, message: m}}"],
                "Current Restored",
            ),
            (vec![], "Behind Restored"),
        ] {
            assert_eq!(update(&mut cluster, &pages, 0), expected, "{pages:?}");
        }
    }

    #[test]
    fn a_later_range_waits_for_the_interval() {
        let (mut cluster, later) = (cluster(), CURRENT.replace("t1", "t2"));
        update(&mut cluster, &[CURRENT], 0);
        let before = cluster.status.clone();
        update(&mut cluster, &[&later], UPDATE_INTERVAL_SECONDS - 1);
        assert_eq!(cluster.status, before);
        update(&mut cluster, &[&later], UPDATE_INTERVAL_SECONDS);
        assert_eq!(cluster.status.unwrap().object_storage.unwrap().restorable_until.unwrap(), "t2");
    }
}
