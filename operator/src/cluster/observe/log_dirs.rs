//! What the disks of the brokers hold and have room for. Asked only while brokers leave.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::Admin;
use milena_client::admin::TopicPartition;
use milena_protocol::NodeId;

use super::kafka::ClusterView;

/// The log directories of a broker, together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Disk {
    /// Bytes that are free; none where the broker does not say.
    pub(crate) free: Option<u64>,
    /// It takes no new partitions.
    pub(crate) is_cordoned: bool,
    pub(crate) sizes: BTreeMap<TopicPartition, u64>,
}

/// Asks every broker that takes part. One that does not answer is left out.
pub(crate) async fn look(admin: &Admin, view: &mut ClusterView) {
    let taking_part = view.brokers.iter().filter(|(_, broker)| !broker.fenced);
    for id in taking_part.map(|(id, _)| *id).collect::<Vec<_>>() {
        let dirs = match admin.describe_log_dirs(id).await {
            Ok(dirs) => dirs,
            Err(error) => {
                tracing::warn!(broker = %id, %error, "does not describe its disks");
                continue;
            }
        };
        let disk = Disk {
            free: dirs.iter().map(|dir| dir.usable_bytes).sum(),
            is_cordoned: !dirs.is_empty() && dirs.iter().all(|dir| dir.is_cordoned),
            sizes: dirs.into_iter().flat_map(|dir| dir.partitions).collect(),
        };
        view.disks.insert(id, disk);
    }
}

impl ClusterView {
    /// How much the replicas on some brokers weigh, and how much room the others have; `None` where they do not say.
    pub(crate) fn room(&self, leaving: &BTreeSet<NodeId>) -> Option<(u64, u64)> {
        let staying = self.brokers.keys().filter(|id| !leaving.contains(id));
        let room = staying.map(|id| self.disks.get(id)?.free).sum::<Option<u64>>()?;
        let leave = leaving.iter().filter_map(|id| self.disks.get(id)).flat_map(|disk| disk.sizes.values());
        Some((leave.sum(), room))
    }
}
