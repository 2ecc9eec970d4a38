//! The nodes that exist, and the cluster id, the version and the feature levels that each node serves at `/node`.

use std::collections::{BTreeMap, BTreeSet};

use milena_protocol::NodeId;
use serde::Deserialize;

use super::{ObservedCluster, pages};
use crate::cluster::objects::pod::{is_ready, is_running};
use crate::names::Role;

/// The response of one node.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NodeReport {
    pub(crate) cluster_id: String,
    pub(crate) version: String,
    features: BTreeMap<String, i32>,
    /// Empty for version 0.3.0.
    #[serde(default)]
    pub(crate) disks: Vec<DiskUsage>,
}

/// The file system of one volume. The rates are averages of its growth, in bytes per second.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DiskUsage {
    pub(crate) total_bytes: f64,
    /// Without short-lived files and preallocated space.
    pub(crate) lasting_bytes: f64,
    pub(crate) recent_rate: f64,
    pub(crate) hourly_rate: f64,
}

impl ObservedCluster {
    pub(crate) async fn read_reports(&mut self) {
        let pods =
            self.pods.iter().filter(|(_, pod)| is_running(pod) && pod.metadata.deletion_timestamp.is_none());
        self.reports = pages::fetch_json(pods.collect(), "/node").await;
    }

    /// Only a ready node has shown that it belongs to a quorum.
    fn ready_reports(&self) -> impl Iterator<Item = &NodeReport> {
        self.pods.iter().filter(|(_, pod)| is_ready(pod)).filter_map(|(node, _)| self.reports.get(node))
    }

    /// Returns the cluster id if all ready nodes have the same one.
    pub(crate) fn reported_cluster_id(&self) -> Option<String> {
        let mut ids = BTreeSet::from_iter(self.ready_reports().map(|it| &it.cluster_id));
        ids.pop_first().filter(|_| ids.is_empty()).cloned()
    }

    /// Returns the finalized feature levels, if a ready node reports them.
    pub(crate) fn features(&self) -> Option<&BTreeMap<String, i32>> {
        self.ready_reports().map(|it| &it.features).find(|it| !it.is_empty())
    }
}

/// The nodes that currently exist.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CurrentNodes {
    /// Number of broker pods.
    pub(crate) pods: i32,
    /// Number of brokers that have PVCs, including brokers whose pods are gone.
    pub(crate) volumes: i32,
    /// Number of dedicated controller pods.
    pub(crate) controllers: i32,
    /// True if the brokers also have the controller role.
    pub(crate) combined: bool,
    /// True if a broker's pod is stopping, or its StatefulSet may be about to stop one.
    pub(crate) is_stopping: bool,
    /// The lowest id among the brokers that are being removed. Brokers with this id or a higher id may be drained.
    pub(crate) leaving_from: Option<i32>,
}

impl CurrentNodes {
    /// Returns true if the node is, or was, a pod of this cluster.
    pub(crate) fn has(self, id: NodeId) -> bool {
        let controllers = Role::Controller.first_id();
        (0..self.pods.max(self.volumes)).contains(&id.0)
            || (controllers..controllers + self.controllers).contains(&id.0)
    }
}
