//! Reads the disk usage and free space of the brokers. Used only during a scale-down.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::Admin;
use milena_client::admin::TopicPartition;
use milena_protocol::NodeId;

use super::kafka::ClusterView;

/// The totals of all log directories of one broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Disk {
    /// Free bytes, or `None` if the broker does not report them.
    pub(crate) free: Option<u64>,
    /// True if all log directories are cordoned, so that the broker receives no new partitions.
    pub(crate) is_cordoned: bool,
    pub(crate) sizes: BTreeMap<TopicPartition, u64>,
}

/// Describes the log directories of every unfenced broker. Brokers that do not respond are skipped.
pub(crate) async fn observe(admin: &Admin, view: &mut ClusterView) {
    let unfenced = view.brokers.iter().filter(|(_, broker)| !broker.fenced);
    for id in unfenced.map(|(id, _)| *id).collect::<Vec<_>>() {
        let dirs = match admin.describe_log_dirs(id).await {
            Ok(dirs) => dirs,
            Err(error) => {
                tracing::warn!(broker = %id, %error, "cannot describe log directories");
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
    /// Returns the size of the replicas on the `leaving` brokers and the free space on the others, in bytes. Returns `None` if a
    /// remaining broker does not report its free space.
    pub(crate) fn required_and_free_bytes(&self, leaving: &BTreeSet<NodeId>) -> Option<(u64, u64)> {
        let staying = self.brokers.keys().filter(|id| !leaving.contains(id));
        let free_bytes = staying.map(|id| self.disks.get(id)?.free).sum::<Option<u64>>()?;
        let leave = leaving.iter().filter_map(|id| self.disks.get(id)).flat_map(|disk| disk.sizes.values());
        Some((leave.sum(), free_bytes))
    }
}
