//! Derives the settings for the active controller's moves from the spec, and the condition `Balanced` from its report. The
//! controller plans and executes all moves.

use std::collections::BTreeSet;

use milena_core::balance::State;
use milena_core::balance::messages::BalanceRequest;
use milena_core::balance::wish::RATE_BYTES_DEFAULT;
use milena_protocol::NodeId;

use super::scale_down;
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::observe::nodes::CurrentNodes;

pub(crate) const EVEN: &str = "Even";
pub(crate) const MOVING: &str = "Moving";
pub(crate) const WAITING: &str = "BalanceWaiting";
pub(crate) const OFFERED: &str = "RebalanceOffered";
const BLOCKED: &str = "BalanceBlocked";
pub(crate) const UNSUPPORTED: &str =
    "the image of the brokers or controllers cannot move replicas; use Milena 0.4.0 or later";

/// The change of the controller's settings, and the reason and message of the condition `Balanced`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct BalancePlan {
    pub(crate) request: Option<BalanceRequest>,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

/// `unusable` has the brokers whose external address is missing, or whose pod is being removed. Nothing moves for balance unless the
/// plan `is_approved`.
pub(crate) fn plan(
    cluster: &ApprovedSpec,
    view: &ClusterView,
    current: CurrentNodes,
    unusable: &BTreeSet<i32>,
    is_approved: bool,
) -> BalancePlan {
    let Some(report) = &view.balance else {
        return BalancePlan { request: None, reason: "MovesUnsupported", message: UNSUPPORTED.to_owned() };
    };
    let unregistered =
        (0..cluster.brokers.max(current.pods)).filter(|id| !view.brokers.contains_key(&NodeId(*id)));
    // A broker can register while its pod is being removed. It stays spare until it is drained, or it is certain that its pod stays.
    let is_removed = |id: &i32| *id >= cluster.brokers && view.brokers.contains_key(&NodeId(*id));
    let late = report.spare.iter().copied().filter(|id| current.is_stopping || is_removed(id));
    let spare = unregistered
        .chain(late)
        .chain(unusable.iter().copied())
        .filter(|id| *id < cluster.brokers || !report.drain.contains(id));
    let (spare, is_enabled) = (Vec::from_iter(BTreeSet::from_iter(spare)), cluster.rebalance && is_approved);
    let restore_seconds = cluster.recovery.delay_seconds;
    let is_current = (report.is_enabled, report.rate_bytes, report.restore_seconds, &report.spare)
        == (is_enabled, cluster.move_rate.unwrap_or(RATE_BYTES_DEFAULT), restore_seconds, &spare);
    // After a cancelled scale-down, a broker stays drained until it is certain that its pod stays.
    let are_pods_staying = current.pods >= cluster.brokers && !current.is_stopping;
    let drain = scale_down::drain_without_retained(cluster, view, current).filter(|_| are_pods_staying);
    let request = (!is_current || drain.is_some()).then(|| BalanceRequest {
        enable: is_enabled.into(),
        rate_bytes: cluster.move_rate.unwrap_or(0),
        restore_seconds,
        spare: Some(spare),
        drain,
        ..BalanceRequest::default()
    });
    let (leaving, message) = (scale_down::leaving(cluster, view, current), report.message.to_string());
    let (reason, message) = match (report.known_state(), &report.drain_blocker) {
        (_, Some(blocker)) => (BLOCKED, blocker.to_string()),
        (Some(State::Moving), _) => (MOVING, message),
        (Some(State::Paused), _) => ("BalancePaused", format!("{message}: run milena balance resume")),
        (Some(State::Blocked), _) => (BLOCKED, message),
        _ if !leaving.is_empty() => {
            (WAITING, format!("brokers {} are being removed", scale_down::names(&leaving)))
        }
        _ if request.is_some() => (WAITING, "the controller is getting new settings".to_owned()),
        (Some(State::Even), _)
            if report.drain.iter().any(|id| *id < cluster.brokers) && current.leaving_from.is_some() =>
        {
            (WAITING, "a scale-down is being cancelled".to_owned())
        }
        (Some(State::Even), _) if report.drain.iter().any(|id| *id < cluster.brokers) => {
            (BLOCKED, format!("{message}: run milena balance drain to end the drain"))
        }
        (Some(State::Even), _) => (EVEN, message),
        (Some(State::Off), _) if cluster.rebalance => (OFFERED, message),
        (Some(State::Off), _) => (OFFERED, format!("{message}: set spec.rebalance to true")),
        (Some(State::Waiting) | None, _) => (WAITING, message),
    };
    BalancePlan { request, reason, message }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::plan::tests::{cluster, view};

    fn planned(spec: &str, view: &ClusterView, unreachable: &[i32], is_approved: bool) -> BalancePlan {
        plan(
            &cluster(spec),
            view,
            CurrentNodes::default(),
            &unreachable.iter().copied().collect(),
            is_approved,
        )
    }

    #[test]
    fn settings_follow_the_spec() {
        let three = view(&[0, 1, 2], &[], 3);
        for (spec, unreachable, is_approved, expected) in [
            ("brokers: 3", &[][..], true, None),
            ("brokers: 3", &[], false, Some((0, 0, vec![]))),
            ("brokers: 3, rebalance: false", &[], true, Some((0, 0, vec![]))),
            ("brokers: 3, moveRate: 1Ki", &[], true, Some((1, 1024, vec![]))),
            ("brokers: 4", &[2], true, Some((1, 0, vec![2, 3]))),
        ] {
            let BalancePlan { request, reason, .. } = planned(spec, &three, unreachable, is_approved);
            assert_eq!(reason, if expected.is_none() { EVEN } else { WAITING }, "{spec}");
            assert_eq!(request.map(|it| (it.enable, it.rate_bytes, it.spare.unwrap())), expected, "{spec}");
        }
    }

    #[test]
    fn cancelled_scale_down_keeps_the_drain_until_the_pod_stays() {
        let mut four = view(&[0, 1, 2], &[3], 4);
        four.balance.as_mut().unwrap().drain = vec![3];
        for (pods, is_stopping, expected) in [(3, false, None), (4, true, None), (4, false, Some(vec![]))] {
            let current =
                CurrentNodes { pods, is_stopping, leaving_from: Some(3), ..CurrentNodes::default() };
            let request = plan(&cluster("brokers: 4"), &four, current, &BTreeSet::new(), true).request;
            assert_eq!(request.and_then(|it| it.drain), expected);
        }
    }

    #[test]
    fn broker_that_registers_while_its_pod_is_removed_is_leaving() {
        let (mut four, current) =
            (view(&[0, 1, 2], &[3], 4), CurrentNodes { pods: 3, ..CurrentNodes::default() });
        four.balance.as_mut().unwrap().spare = vec![3];
        let planned = plan(&cluster("brokers: 3"), &four, current, &BTreeSet::new(), true);
        assert_eq!((planned.request, &*planned.message), (None, "brokers 3 are being removed"));
    }

    #[test]
    fn broker_that_is_wanted_again_stays_spare_until_its_pod_stays() {
        let mut four = view(&[0, 1, 2], &[3], 4);
        four.balance.as_mut().unwrap().spare = vec![3];
        for (is_stopping, expected) in [(true, None), (false, Some(vec![]))] {
            let current = CurrentNodes { pods: 4, is_stopping, ..CurrentNodes::default() };
            let request = plan(&cluster("brokers: 4"), &four, current, &BTreeSet::new(), true).request;
            assert_eq!(request.and_then(|it| it.spare), expected);
        }
    }

    #[test]
    fn cluster_is_not_balanced_during_a_scale_down_or_with_an_old_image() {
        let (mut four, current) =
            (view(&[0, 1, 2], &[3], 4), CurrentNodes { pods: 4, ..CurrentNodes::default() });
        let shrinking = plan(&cluster("brokers: 3"), &four, current, &BTreeSet::new(), true);
        assert_eq!((shrinking.reason, &*shrinking.message), (WAITING, "brokers 3 are being removed"));
        four.balance = None;
        assert_eq!(planned("brokers: 4", &four, &[], true).reason, "MovesUnsupported");
    }
}
