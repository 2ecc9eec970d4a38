//! Adds the brokers' health report to the state of a cluster. This module does no I/O.
//!
//! A restart makes a broker down and its replicas out of sync. Such problems count only if a pod outside a restart causes them.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use milena_core::health::Reason;
use milena_core::quantity::list;

use super::spread::COMBINED_VOTERS;
use crate::cluster::objects::pod::{FENCED_REASON, age_seconds, condition, is_ready};
use crate::cluster::observe::ObservedCluster;
use crate::cluster::observe::health::Problem;
use crate::conditions::Health;
use crate::names::Role;

/// The time for a new pod to start and catch up.
const RESTART_SECONDS: i64 = 60;
/// The time for a new pod to pull its image and recover its logs, while clients are served.
const SLOW_START_SECONDS: i64 = 600;
/// Limit for the problems in a message.
const PROBLEMS_MAX: usize = 3;

/// Returns `health` with the problems that no restart explains.
pub(crate) fn add(health: Health, observed: &ObservedCluster, now: Timestamp) -> Health {
    let known = observed.problems.iter().filter_map(|it| Some((it.reason()?, it)));
    let restarts = Restarts { observed, now, creates_pods: !health.is_failing() };
    let problems = Vec::from_iter(known.filter(|(reason, it)| !restarts.explain(*reason, it)));
    let Some(&(reason, first)) = problems.first() else { return health };
    let describe = |(_, it): &(Reason, &Problem)| {
        let pods = list(pods_of(it, observed).map(ResourceExt::name_any));
        if pods.is_empty() { it.what.clone() } else { format!("{pods}: {}", it.what) }
    };
    let texts = Vec::from_iter(problems.iter().take(PROBLEMS_MAX).map(describe));
    let (name, message): (&'static str, _) = (reason.into(), format!("{} {}", texts.join(" "), first.advice));
    match health {
        Health::Stopped | Health::Progressing { reason: "Stopping", .. } => health,
        Health::Failing { reason, .. } if first.stops_clients && reason == "ClusterUnreachable" => {
            Health::failing(name, message)
        }
        Health::Failing { reason, message: cause } if first.stops_clients => {
            Health::failing(reason, format!("{cause}; {message}"))
        }
        Health::Rejected { reason, message: cause } if first.stops_clients => {
            Health::rejected(reason, format!("{cause}; {message}"))
        }
        // Such a problem blocks a roll or a scaling, so waiting does not help.
        Health::Progressing { reason: change, message: step } if reason <= Reason::BrokerDown => {
            Health::failing(name, format!("{message} ({change}: {step})"))
        }
        Health::Progressing { reason, message: step } => {
            Health::progressing(reason, format!("{step}; {message}"))
        }
        _ if first.stops_clients => Health::failing(name, message),
        _ => health.with_warning(name, message),
    }
}

struct Restarts<'a> {
    observed: &'a ObservedCluster,
    now: Timestamp,
    /// False if a missing pod may not return soon.
    creates_pods: bool,
}

impl Restarts<'_> {
    fn explain(&self, reason: Reason, problem: &Problem) -> bool {
        let is_restarting = |id: i32| self.is_restarting(id, problem.stops_clients);
        let ids = |role: Role, count: i32| {
            role.first_id()..role.first_id() + self.observed.replicas(role).min(count)
        };
        match reason {
            // A busy broker can miss one request. One that stays silent is fenced.
            Reason::BrokerUnchecked => true,
            Reason::DiskFull | Reason::DiskNearlyFull | Reason::DiskFailed | Reason::DiskStalled => false,
            // A voter that is ready has finished its restart, as far as the quorum is concerned.
            Reason::NoActiveController => ids(Role::Broker, COMBINED_VOTERS)
                .chain(ids(Role::Controller, i32::MAX))
                .filter(|id| self.pod(*id).is_none_or(|pod| !is_ready(pod)))
                .any(is_restarting),
            _ if problem.nodes.is_empty() => ids(Role::Broker, i32::MAX).any(is_restarting),
            _ => problem.nodes.iter().copied().all(is_restarting),
        }
    }

    fn pod(&self, id: i32) -> Option<&Pod> {
        Role::ALL.iter().find_map(|role| self.observed.pods.get(&(*role, id))).map(|pod| &**pod)
    }

    fn is_restarting(&self, id: i32, stops_clients: bool) -> bool {
        let Some(pod) = self.pod(id) else { return self.creates_pods };
        let mut containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
        // On a dead node, only the condition Ready becomes false.
        let is_starting = containers.all(|it| it.restart_count == 0)
            && condition(pod, "ContainersReady").is_some_and(|it| it.status == "False");
        match &pod.metadata.deletion_timestamp {
            // The kubelet's last step moves the timestamp back to the first deletion.
            Some(began) if pod.metadata.deletion_grace_period_seconds == Some(0) => {
                self.now.as_second() - began.0.as_second() < RESTART_SECONDS
            }
            // This is the end of the grace period. A pod on a dead node stays after it.
            Some(deadline) => self.now < deadline.0,
            None if is_starting && !stops_clients => age_seconds(pod, self.now) < SLOW_START_SECONDS,
            // A pod that has served, and is no longer ready, is not starting.
            None if condition(pod, "Ready").is_some_and(|it| it.reason.as_deref() == Some(FENCED_REASON))
                && !is_starting =>
            {
                false
            }
            None => age_seconds(pod, self.now) < RESTART_SECONDS,
        }
    }
}

fn pods_of<'a>(problem: &'a Problem, observed: &'a ObservedCluster) -> impl Iterator<Item = &'a Pod> {
    let is_cause = |node: &(Role, i32)| match problem.reason() {
        Some(Reason::NoActiveController) => !observed.reports.contains_key(node),
        _ => problem.nodes.contains(&node.1),
    };
    observed.pods.iter().filter(move |(node, _)| is_cause(node)).map(|(_, pod)| &**pod)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;

    const OFFLINE: (&str, bool) = ("PartitionsOffline", true);
    const DOWN: (&str, bool) = ("BrokerDown", false);

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// Returns the pod of broker 0, which was created at second 0.
    fn pod() -> Value {
        json!({"metadata": {"name": "p-0", "creationTimestamp": at(0).to_string()}})
    }

    fn assessed(health: &Health, (reason, stops): (&str, bool), second: i64, pod: Option<Value>) -> Health {
        let problem =
            json!({"reason": reason, "stopsClients": stops, "nodes": [0], "what": "Bad.", "advice": "Act."});
        let pod = pod.map(|it| ((Role::Broker, 0), Arc::new(serde_json::from_value(it).unwrap())));
        let observed = ObservedCluster {
            pods: pod.into_iter().collect(),
            problems: vec![serde_json::from_value(problem).unwrap()],
            ..ObservedCluster::default()
        };
        add(health.clone(), &observed, at(second))
    }

    #[test]
    fn problem_counts_unless_a_restart_explains_it() {
        let rolling = Health::progressing("Rolling", "waits");
        let failing = |reason| Health::failing(reason, "p-0: Bad. Act. (Rolling: waits)");
        let (mut deleted, mut starting) = (pod(), pod());
        deleted["metadata"]["deletionTimestamp"] = json!(at(510).to_string());
        let mut ended = deleted.clone();
        ended["metadata"]["deletionGracePeriodSeconds"] = json!(0);
        starting["status"] = json!({"conditions": [{"type": "ContainersReady", "status": "False"}]});
        for (problem, pod, counts_from) in [
            (OFFLINE, pod(), 60),
            (DOWN, pod(), 60),
            (OFFLINE, deleted, 510),
            (DOWN, ended, 570),
            (OFFLINE, starting.clone(), 60),
            (DOWN, starting, 600),
        ] {
            assert_eq!(assessed(&rolling, problem, counts_from - 1, Some(pod.clone())), rolling);
            assert_eq!(assessed(&rolling, problem, counts_from, Some(pod)), failing(problem.0));
        }
        assert_eq!(assessed(&rolling, ("DiskFull", false), 1, Some(pod())), failing("DiskFull"));
        assert_eq!(assessed(&rolling, OFFLINE, 1, None), rolling);
    }

    #[test]
    fn no_state_hides_a_problem_that_stops_clients() {
        let with = |health: Health, problem| assessed(&health, problem, 60, Some(pod()));
        let ready = || Health::Ready { message: String::new() };
        assert_eq!(with(ready(), OFFLINE), Health::failing("PartitionsOffline", "p-0: Bad. Act."));
        assert_eq!(with(ready(), DOWN), ready().with_warning("BrokerDown", "p-0: Bad. Act.".to_owned()));
        assert_eq!(with(ready(), ("BrokerUnchecked", false)), ready());
        assert_eq!(
            with(Health::rejected("Invalid", "no"), OFFLINE),
            Health::rejected("Invalid", "no; p-0: Bad. Act.")
        );
        assert_eq!(with(Health::failing("ClusterUnreachable", "no"), OFFLINE), with(ready(), OFFLINE));
        let refused = |message| Health::failing("PodsNotCreated", message);
        assert_eq!(assessed(&refused("quota"), OFFLINE, 1, None), refused("quota; Bad. Act."));
    }
}
