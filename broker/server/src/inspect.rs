//! Lets the simulation format and inspect the brokers in its process, and inject a bug to verify that it detects the bug.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytestring::ByteString;
use milena_core::check_logs::CheckLogsResponse;
use milena_core::metadata::MetadataImage;
use milena_protocol::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};
use milena_sim_runtime::{HostId, task};
use milena_storage::Disk;

use crate::broker::Broker;
use crate::config::Config;
use crate::replica::partition::Following;
pub use crate::replica::partition::skip_truncation;

thread_local! {
    static BROKERS: RefCell<BTreeMap<HostId, Weak<Broker>>> = const { RefCell::new(BTreeMap::new()) };
}

/// Read-only access to a running broker.
pub struct BrokerProbe(Arc<Broker>);

/// This broker's view of the metadata quorum leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quorum {
    /// The leader's node id, if known.
    pub leader: Option<NodeId>,
    /// The leader's epoch.
    pub epoch: LeaderEpoch,
    /// True if this node is the leader.
    pub is_local: bool,
}

/// A replica of a partition on this broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replica {
    /// The topic name.
    pub topic: ByteString,
    /// The topic id.
    pub topic_id: TopicId,
    /// The partition index.
    pub index: PartitionIndex,
    /// The leader epoch in which the replica leads or follows.
    pub leader_epoch: LeaderEpoch,
    /// True if this replica is the leader.
    pub is_leader: bool,
    /// The high watermark known to this replica.
    pub high_watermark: Offset,
    /// The offset below which all transactions are committed or aborted.
    pub last_stable_offset: Offset,
    /// The log start offset.
    pub log_start: Offset,
    /// The first offset on this replica's disk. Earlier records of the log are in the bucket.
    pub local_start: Offset,
    /// The log end offset.
    pub log_end: Offset,
    /// True if the log may be old, and has not caught up since.
    pub is_unconfirmed: bool,
}

/// Formats the directories of a node that is not running. `levels` overrides the feature levels of a new cluster.
pub fn format(config: &Config, disk: &Arc<dyn Disk>, levels: &[(String, i16)]) -> anyhow::Result<()> {
    crate::quorum::format(config, disk, levels, Vec::new())
}

/// Returns the broker that runs on `host`.
pub fn broker(host: HostId) -> Option<BrokerProbe> {
    BROKERS.with_borrow(|brokers| brokers.get(&host).and_then(Weak::upgrade)).map(BrokerProbe)
}

/// Forgets the broker of `host`. Its memory can outlive a simulated kill.
pub fn unregister(host: HostId) {
    BROKERS.with_borrow_mut(|brokers| brokers.remove(&host));
}

/// Registers a started broker under the simulated host of the calling task.
pub(crate) fn register(broker: &Arc<Broker>) {
    if let Some(host) = task::current() {
        BROKERS.with_borrow_mut(|brokers| brokers.insert(host, Arc::downgrade(broker)));
    }
}

impl BrokerProbe {
    /// Returns this broker's view of the metadata quorum leader.
    pub fn quorum(&self) -> Quorum {
        let leader = self.0.quorum.leader();
        let leader = leader.borrow();
        Quorum { leader: leader.id, epoch: leader.epoch, is_local: leader.is_local }
    }

    /// Returns the committed metadata.
    pub fn image(&self) -> Arc<MetadataImage> {
        self.0.quorum.committed()
    }

    /// Returns the replicas on this broker.
    pub fn replicas(&self) -> Vec<Replica> {
        let replica = |partition: Arc<crate::replica::partition::Partition>| {
            let progress = partition.progress();
            Replica {
                topic: partition.topic().clone(),
                topic_id: partition.topic_id(),
                index: partition.index(),
                leader_epoch: progress.leader_epoch,
                is_leader: progress.is_leader,
                high_watermark: progress.high_watermark,
                last_stable_offset: progress.last_stable_offset,
                log_start: partition.log_start_offset(),
                local_start: partition.local_start_offset(),
                log_end: progress.log_end,
                is_unconfirmed: Following::of(&partition).is_unconfirmed(),
            }
        };
        self.0.partitions.all().into_iter().map(replica).collect()
    }

    /// Like a CheckLogs request for one topic.
    pub fn check_logs(&self, topic: &str, begins_check: bool) -> CheckLogsResponse {
        if begins_check {
            self.0.repairs.begin_check(Some(topic));
        }
        self.0.repairs.status(Some(topic))
    }

    /// Returns the broker epoch, or `None` before the broker is registered.
    pub fn broker_epoch(&self) -> Option<i64> {
        Some(self.0.lifecycle.epoch()).filter(|epoch| *epoch >= 0)
    }

    /// Returns true if the broker serves clients and is not fenced.
    pub fn is_ready(&self) -> bool {
        self.0.readiness().is_ok()
    }
}
