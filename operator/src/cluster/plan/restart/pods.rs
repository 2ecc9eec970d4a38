//! Finds the pods that must restart, each with its reason.

use std::collections::BTreeMap;
use std::sync::Arc;

use derive_more::Display;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use milena_protocol::NodeId;

use super::{is_ready, is_running};
use crate::cluster::objects::pod::{crashes, image};
use crate::cluster::objects::{CONFIG_ANNOTATION, Node};
use crate::cluster::observe::ObservedCluster;
use crate::cluster::plan::PlanInputs;
use crate::cluster::plan::served::ServedRecord;
use crate::cluster::validate::encryption::ENCRYPTION_ANNOTATION;
use crate::cluster::volumes::loss::LOSS_ANNOTATION;
use crate::cluster::volumes::pvc::is_replaced;
use crate::cluster::volumes::size::awaits_restart;
use crate::names::{REVISION_LABEL, Role};

/// Pod annotation with a hash of the bucket's credentials. A container reads its variables only when it starts.
pub(crate) const CREDENTIALS_ANNOTATION: &str = "kafka.milena.dev/credentials";
/// The kubelet's back-off spreads this many restarts of a container over about five minutes.
const CRASHES_MAX: i32 = 6;

/// Why a pod must restart. The first reason that applies counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display)]
pub(crate) enum Reason {
    #[display("the volumes are replaced")]
    VolumeReplaced,
    #[display("all volumes were lost")]
    VolumesLost,
    #[display("the TLS between the nodes changes")]
    Encryption,
    #[display("the credentials of the bucket have changed")]
    Credentials,
    #[display("the configuration has changed")]
    Config,
    #[display("the image has changed")]
    Image,
    #[display("the spec has changed")]
    Spec,
    #[display("the container may have started with other listeners")]
    OtherListeners,
    #[display("its file system grows only when it is mounted again")]
    OfflineExpansion,
    #[display("it keeps crashing, and a new pod mounts its volumes again")]
    Crashing,
}

/// The pod annotations that name the cause of a new revision.
const ANNOTATIONS: [(&str, Reason); 4] = [
    (LOSS_ANNOTATION, Reason::VolumesLost),
    (ENCRYPTION_ANNOTATION, Reason::Encryption),
    (CREDENTIALS_ANNOTATION, Reason::Credentials),
    (CONFIG_ANNOTATION, Reason::Config),
];

/// The information about a pod that is needed to plan a rolling restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PodView {
    pub(crate) id: NodeId,
    pub(crate) role: Role,
    pub(crate) name: String,
    /// `None` if the pod need not restart now.
    pub(crate) reason: Option<Reason>,
    pub(crate) ready: bool,
    /// True if the broker process is running.
    pub(crate) running: bool,
    pub(crate) stopping: bool,
}

impl PodView {
    pub(crate) fn is_outdated(&self) -> bool {
        self.reason.is_some()
    }
}

/// The pods of a cluster.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Pods {
    pub(crate) all: Vec<PodView>,
    /// False until the StatefulSet controller has observed the newest spec. `all` is then empty.
    pub(crate) are_known: bool,
    /// Number of pods that restart in the next maintenance window. They have no reason until then.
    pub(crate) deferred: usize,
    /// True while some pods do not serve the listeners of the ConfigMap.
    pub(super) change_listeners: bool,
}

impl Pods {
    pub(crate) fn new(observed: &ObservedCluster, served: &ServedRecord) -> Self {
        let Some(revisions) = observed.newest_revisions() else { return Self::default() };
        let view = |(node @ (role, id), pod): (&Node, &Arc<Pod>)| {
            let newest = revisions.get(role)?;
            let reason = if observed.pvcs_of(*node).any(|pvc| is_replaced(pvc)) {
                Some(Reason::VolumeReplaced)
            } else if pod.labels().get(REVISION_LABEL).is_some_and(|revision| revision != *newest) {
                Some(change(observed, *role, pod).unwrap_or(Reason::Spec))
            } else {
                served.other_configs(pod).map(|_| Reason::OtherListeners)
            };
            let (ready, running, stopping) =
                (is_ready(pod), is_running(pod), pod.metadata.deletion_timestamp.is_some());
            Some(PodView {
                id: NodeId(*id),
                role: *role,
                name: pod.name_any(),
                reason,
                ready,
                running,
                stopping,
            })
        };
        let all = observed.pods.iter().filter_map(view).collect();
        Self { all, are_known: true, deferred: 0, change_listeners: !served.is_settled() }
    }

    /// Adds the restarts that mount volumes again: for those that cannot grow while mounted, and those that may be read-only now.
    pub(crate) fn with_remounts(mut self, observed: &ObservedCluster, now: Timestamp) -> Self {
        for pod in self.all.iter_mut().filter(|pod| pod.reason.is_none()) {
            let node = (pod.role, pod.id.0);
            pod.reason = if pod.running {
                awaits_restart(observed, node, now).then_some(Reason::OfflineExpansion)
            } else {
                let keeps_data = observed.pvcs_of(node).next().is_some();
                let crashes = observed.pods.get(&node).map_or(0, |it| crashes(it));
                (keeps_data && crashes >= CRASHES_MAX).then_some(Reason::Crashing)
            };
        }
        self
    }

    /// Outside the maintenance windows, lets the running pods wait, unless their volumes are being replaced or enlarged.
    pub(crate) fn defer(mut self, inputs: &PlanInputs<'_>) -> Self {
        // A restore may need a restart, for new credentials or initial voters.
        let may_restore =
            inputs.target.cluster.object_storage.is_some() && self.all.iter().all(|pod| !pod.ready);
        // A changed listener is unavailable until the pods restart.
        if !may_restore && !self.change_listeners && inputs.target.defers_restarts(inputs.now) {
            let running = self.all.iter_mut().filter(|pod| pod.running);
            self.deferred = running
                .filter_map(|pod| {
                    pod.reason.take_if(|it| !matches!(it, Reason::VolumeReplaced | Reason::OfflineExpansion))
                })
                .count();
        }
        self
    }
}

/// Names the difference between a pod and its template.
fn change(observed: &ObservedCluster, role: Role, pod: &Pod) -> Option<Reason> {
    let template = &observed.stateful_sets.get(&role)?.spec.as_ref()?.template;
    let annotations = template.metadata.as_ref()?.annotations.as_ref()?;
    let changed =
        ANNOTATIONS.into_iter().find(|(name, _)| annotations.get(*name) != pod.annotations().get(*name));
    // A webhook may have replaced the registry.
    let [new, old] = [&template.spec, &pod.spec].map(|it| it.as_ref().and_then(image)?.rsplit('/').next());
    let is_other_image = new != old;
    changed.map(|(_, reason)| reason).or(is_other_image.then_some(Reason::Image))
}

/// Describes restarts, with one line for each reason.
pub(crate) fn describe<'a>(restarts: impl Iterator<Item = (&'a PodView, Reason)>) -> Vec<String> {
    let mut names = BTreeMap::<_, Vec<&str>>::new();
    restarts.for_each(|(pod, reason)| names.entry(reason).or_default().push(&pod.name));
    names.iter().map(|(reason, names)| format!("restart {}: {reason}", names.join(", "))).collect()
}
