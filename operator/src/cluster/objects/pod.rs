//! Reads the state of a pod.

use k8s_openapi::api::core::v1::{Pod, PodCondition, PodSpec};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

use super::CONTAINER;

/// The init container that Velero adds to a restored pod.
pub(crate) const RESTORE_CONTAINER: &str = "restore-wait";
/// The reason of the condition Ready while the operator has set it to false.
pub(crate) const FENCED_REASON: &str = "BrokerFenced";
/// Container waiting reasons that usually do not resolve by themselves.
pub(crate) const FAILURE_REASONS: [&str; 6] = [
    "CrashLoopBackOff",
    "CreateContainerConfigError",
    "CreateContainerError",
    "ErrImagePull",
    "ImagePullBackOff",
    "InvalidImageName",
];

pub(crate) fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.as_ref()?.iter().find(|it| it.type_ == kind)
}

pub(crate) fn is_ready(pod: &Pod) -> bool {
    condition(pod, "Ready").is_some_and(|it| it.status == "True")
}

pub(crate) fn ready_since(pod: &Pod) -> Option<Timestamp> {
    Some(condition(pod, "Ready").filter(|_| is_ready(pod))?.last_transition_time.as_ref()?.0)
}

/// Returns true if the broker container is running, regardless of sidecars. A ready pod always counts as running.
pub(crate) fn is_running(pod: &Pod) -> bool {
    let statuses = pod.status.as_ref().and_then(|status| status.container_statuses.as_ref());
    let runs = statuses.is_some_and(|all| {
        let broker = all.iter().find(|container| container.name == CONTAINER);
        broker.and_then(|container| container.state.as_ref()).is_some_and(|state| state.running.is_some())
    });
    runs || is_ready(pod)
}

/// Returns the restart count of the broker container if the kubelet delays its next start, and otherwise 0.
pub(crate) fn crashes(pod: &Pod) -> i32 {
    let mut containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let count = containers.find(|it| it.name == CONTAINER).and_then(|broker| {
        let reason = broker.state.as_ref()?.waiting.as_ref()?.reason.as_ref()?;
        (reason == "CrashLoopBackOff").then_some(broker.restart_count)
    });
    count.unwrap_or(0)
}

/// Returns the image of the broker container.
pub(crate) fn image(pod: &PodSpec) -> Option<&str> {
    pod.containers.iter().find(|container| container.name == CONTAINER)?.image.as_deref()
}

/// Returns an environment variable of the broker container.
pub(crate) fn variable(pod: &PodSpec, name: &str) -> Option<String> {
    let container = pod.containers.iter().find(|container| container.name == CONTAINER)?;
    container.env.iter().flatten().find(|variable| variable.name == name)?.value.clone()
}

/// Returns the Kubernetes reason and message that explain why a pod cannot become ready.
pub(crate) fn pod_failure(pod: &Pod) -> Option<(String, String)> {
    if is_ready(pod) {
        return None;
    }
    let status = pod.status.as_ref()?;
    for container in status.init_container_statuses.iter().chain(&status.container_statuses).flatten() {
        let Some(waiting) = container.state.as_ref().and_then(|state| state.waiting.as_ref()) else {
            continue;
        };
        let reason = waiting.reason.clone().unwrap_or_default();
        if FAILURE_REASONS.contains(&reason.as_str()) {
            let message = waiting.message.clone().unwrap_or_default();
            return Some((reason, format!("{}: {message}", pod.name_any())));
        }
    }
    let scheduled = condition(pod, "PodScheduled")?;
    if scheduled.status == "False" {
        let message = scheduled.message.clone().unwrap_or_default();
        return Some(("Unschedulable".to_owned(), format!("{}: {message}", pod.name_any())));
    }
    None
}

/// Returns the seconds since the pod was created.
pub(crate) fn age_seconds(pod: &Pod, now: Timestamp) -> i64 {
    pod.creation_timestamp().map_or(0, |created| now.as_second() - created.0.as_second())
}

pub(crate) fn host_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

/// Returns true if the pod waits for Velero's File System Backup. Its successor would start with a part of the files.
pub(crate) fn is_being_restored(pod: &Pod) -> bool {
    let mut containers = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
    containers.any(|it| it.name == RESTORE_CONTAINER)
        && condition(pod, "Initialized").is_none_or(|it| it.status != "True")
}
