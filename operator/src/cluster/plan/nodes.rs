//! Which nodes a cluster has while it becomes what its spec says: as many as there shall be, and those that others cannot do
//! without yet. Pure. Every change of the number of pods comes from here.

use milena_protocol::NodeId;

use super::quorum::surplus_voters;
use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::validate::{COMBINED_CONTROLLERS, ControllerNodes, ValidatedCluster};
use crate::crd::Controllers;
use crate::names::Role;

/// What there is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Present {
    /// Pods of brokers.
    pub(crate) pods: i32,
    /// Volumes of brokers, which may be left of pods that are gone.
    pub(crate) volumes: i32,
    /// Pods of controllers.
    pub(crate) controllers: i32,
    /// The brokers can vote.
    pub(crate) combined: bool,
    /// Brokers that were about to leave, and take no new partitions, are among those from this number on.
    pub(crate) leaving_from: Option<i32>,
}

impl Present {
    /// Whether a node is a pod of the cluster, or was one.
    pub(crate) fn has(self, id: NodeId) -> bool {
        let controllers = Role::Controller.first_id();
        (0..self.pods.max(self.volumes)).contains(&id.0)
            || (controllers..controllers + self.controllers).contains(&id.0)
    }
}

/// The cluster with the nodes that it needs now. Where it does not answer, those that there are stay what they are.
pub(crate) fn running(
    cluster: &ValidatedCluster,
    present: Present,
    view: Option<&ClusterView>,
) -> ValidatedCluster {
    // Nobody votes while the quorum has no leader: that says nothing.
    let view = view.filter(|view| !view.voters.is_empty());
    let controller_nodes = controller_nodes(cluster, present, view);
    let dedicated = |it: &Controllers| Controllers { replicas: controller_nodes.dedicated, ..it.clone() };
    // Brokers that cannot leave leave everything as it is.
    let may_shrink = present.pods <= cluster.brokers || present.leaving_from == Some(cluster.brokers);
    ValidatedCluster {
        brokers: brokers(cluster, present, view),
        sized_for: if may_shrink { cluster.brokers } else { present.pods },
        controllers: cluster.controllers.as_ref().map(dedicated),
        controller_nodes,
        ..cluster.clone()
    }
}

/// What the spec says, and all up to the last one that has replicas or votes.
fn brokers(cluster: &ValidatedCluster, present: Present, view: Option<&ClusterView>) -> i32 {
    let most = present.pods.max(present.volumes).max(cluster.brokers);
    let Some(view) = view else { return present.pods.max(cluster.brokers) };
    let replicas = view.partitions.iter().flat_map(|partition| &partition.replicas);
    // The word to a broker to take new partitions again must reach it.
    let cordoned = view.disks.iter().filter(|(_, disk)| disk.is_cordoned).map(|(id, _)| *id);
    let ids = replicas.copied().chain(surplus_voters(cluster, view, present)).chain(cordoned);
    // Others are controllers, or brokers that somebody else runs.
    let ids = ids.filter(|id| id.0 < most);
    let needed = ids.map(|id| id.0 + 1).max().unwrap_or(0);
    // The Services of voters go by the number of brokers: below three they go together.
    let is_small = cluster.brokers < COMBINED_CONTROLLERS
        && (needed > cluster.brokers || surplus_voters(cluster, view, present).any(|id| id.0 < most));
    let least = if is_small { present.pods.min(COMBINED_CONTROLLERS) } else { 0 };
    needed.max(least).max(cluster.brokers)
}

/// What the spec says, and those that still vote.
fn controller_nodes(
    cluster: &ValidatedCluster,
    present: Present,
    view: Option<&ClusterView>,
) -> ControllerNodes {
    let wanted = cluster.controller_nodes;
    let first = Role::Controller.first_id();
    let Some(view) = view else {
        return ControllerNodes {
            combined: wanted.combined || present.combined,
            dedicated: wanted.dedicated.max(present.controllers),
        };
    };
    let ids = view.voters.keys().map(|id| id.0);
    let voting = ids.clone().filter(|id| (first..first + present.controllers).contains(id)).max();
    ControllerNodes {
        combined: wanted.combined || (present.combined && ids.clone().any(|id| id < present.pods)),
        dedicated: wanted.dedicated.max(voting.map_or(0, |id| id + 1 - first)),
    }
}

#[cfg(test)]
mod tests;
