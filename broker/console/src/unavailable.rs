//! Finds the replicas, on any broker, that cannot serve reads or cannot append.
//!
//! The directory ids in the metadata identify most unavailable replicas. There are two exceptions: a replica on a full disk, and
//! a replica whose log cannot be created. Such a replica keeps its directory id as long as no other replica can become leader, so
//! the console finds it in the cluster statistics instead.

use milena_core::metadata::directory::{CLOSED, INCOMPLETE, LOST};
use milena_core::metadata::{MetadataImage, PartitionImage};
use milena_protocol::NodeId;
use serde::Serialize;

use crate::stats::PartitionStats;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct UnavailableReplica {
    pub(crate) broker: i32,
    pub(crate) reason: Reason,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reason {
    Closed,
    Incomplete,
    Missing,
    DirectoryFailed,
    DirectoryFull,
}

impl UnavailableReplica {
    /// Returns a sentence that describes the problem with this broker's replicas of `partitions`.
    pub(crate) fn describe(self, partitions: &str) -> String {
        let broker = self.broker;
        match self.reason {
            Reason::Closed => format!("Broker {broker} cannot open or write the log of {partitions}."),
            Reason::Incomplete => format!("Broker {broker} has lost committed records of {partitions}."),
            Reason::Missing => format!("Broker {broker} has lost the log of {partitions}."),
            Reason::DirectoryFailed => {
                format!("Broker {broker} has {partitions} in an offline log directory.")
            }
            Reason::DirectoryFull => {
                format!("Broker {broker} cannot append to {partitions}: its disk is full.")
            }
        }
    }

    pub(crate) fn advice(self) -> &'static str {
        match self.reason {
            Reason::Closed => "The broker logs the cause, and retries by itself.",
            Reason::Incomplete | Reason::Missing => {
                "The broker copies the records from the leader. Without a leader, start a broker that has them."
            }
            Reason::DirectoryFailed => "Repair or replace the disk, and restart the broker.",
            Reason::DirectoryFull => "Enlarge the disk, or lower the retention of the largest topics.",
        }
    }
}

/// Returns the unavailable replicas of a partition. `stats` is `None` if the user may not describe the cluster.
pub(crate) fn replicas(
    image: &MetadataImage,
    partition: &PartitionImage,
    stats: Option<&PartitionStats>,
) -> Vec<UnavailableReplica> {
    let unavailable = |node: &NodeId| {
        let reason = if stats.is_some_and(|stats| stats.on_full_disk.contains(node)) {
            Reason::DirectoryFull
        } else if image.broker(*node).is_none() || image.is_in_online_directory(partition, *node) {
            stats?.leader_without_log.filter(|leader| leader == node).map(|_| Reason::Closed)?
        } else {
            match partition.directory(*node)? {
                CLOSED => Reason::Closed,
                INCOMPLETE => Reason::Incomplete,
                LOST => Reason::Missing,
                _ => Reason::DirectoryFailed,
            }
        };
        Some(UnavailableReplica { broker: node.0, reason })
    };
    partition.replicas.iter().filter_map(unavailable).collect()
}
