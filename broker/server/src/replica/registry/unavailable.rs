//! Lists the replicas of this broker that do not serve or cannot append. Used by the metrics.
//!
//! The list is computed on demand from the open partitions, the offline replicas and the state of the log directories.

use milena_storage::PartitionKey;

use super::offline::{OfflineReplica, State};
use super::{Inner, Partitions, key};
use crate::replica::partition::Partition;
use crate::rpc::update_queue::Key;

/// A replica that is assigned to this broker but does not serve or cannot append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UnavailableReplica {
    pub(crate) key: PartitionKey,
    pub(crate) reason: Reason,
}

/// The reason why a replica is unavailable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Reason {
    /// The log was closed after a failure and has not been reopened yet.
    Closed,
    /// The log cannot be recovered or created.
    CannotOpen,
    /// The last append failed, and none has succeeded for some seconds.
    CannotAppend,
    /// The log has lost committed records.
    Incomplete,
    /// The log is lost and must not be recreated yet.
    Missing,
    /// The log is, or may be, in a directory that has failed.
    DirectoryFailed,
    /// The log directory has no free space.
    DirectoryFull,
    /// The log directory is stalled, or the replica has not returned since a stall.
    DirectoryStalled,
}

impl Reason {
    /// Returns the value of the metric label `reason`.
    pub(crate) fn label(self) -> &'static str {
        self.into()
    }

    fn for_open(partition: &Partition, is_reported_closed: bool) -> Option<Self> {
        let dir = partition.dir();
        if !dir.is_online() {
            Some(Self::DirectoryFailed)
        } else if partition.failures().close_cause().is_some() {
            Some(Self::Closed)
        } else if dir.health.is_stalled() || is_reported_closed && dir.io.status().is_unstable {
            Some(Self::DirectoryStalled)
        } else if dir.health.is_full() {
            Some(Self::DirectoryFull)
        } else {
            partition.failures().keeps_failing().then_some(Self::CannotAppend)
        }
    }

    fn for_offline(replica: &OfflineReplica) -> Self {
        match replica.state {
            _ if !replica.dir.is_online() => Self::DirectoryFailed,
            State::Incomplete(_) => Self::Incomplete,
            _ if replica.dir.health.is_stalled() => Self::DirectoryStalled,
            _ if replica.dir.health.is_full() => Self::DirectoryFull,
            State::Closed => Self::Closed,
            State::NotCreated | State::Unopened => Self::CannotOpen,
        }
    }
}

impl Partitions {
    /// Returns the unavailable replicas of this broker, ordered by topic and partition.
    pub(crate) fn unavailable(&self) -> Vec<UnavailableReplica> {
        let hosted = self.0.hosted.load_full();
        let mut replicas = Vec::new();
        for topic in hosted.image.topics() {
            let open = hosted.by_id.get(&topic.id);
            for (index, assigned) in
                topic.partitions().filter(|(_, it)| it.replicas.contains(&self.0.node_id))
            {
                let reason = match open.and_then(|partitions| partitions.get(&index)) {
                    Some(partition) => Reason::for_open(partition, self.0.is_closed(assigned)),
                    None => self.0.reason_without_log(&(topic.id, index)),
                };
                replicas.extend(reason.map(|reason| UnavailableReplica { key: key(topic, index), reason }));
            }
        }
        replicas.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        replicas
    }
}

impl Inner {
    /// Returns the reason for a replica that has no open log, or `None` if its log was just opened and is about to serve.
    fn reason_without_log(&self, id: &Key) -> Option<Reason> {
        if let Some(dir) = self.creating_dir(id) {
            return dir.health.is_stalled().then_some(Reason::DirectoryStalled);
        }
        let offline_reason = self.offline.lock().get(id).map(Reason::for_offline);
        match offline_reason {
            Some(reason) => Some(reason),
            None if self.is_missing(id) => Some(Reason::Missing),
            None => self.dirs.all().iter().any(|dir| !dir.is_online()).then_some(Reason::DirectoryFailed),
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_core::metadata::MetadataImage;
    use milena_protocol::PartitionIndex;
    use milena_storage::{Call, MemDisk, StorageError};
    use rustix::io::Errno;

    use super::*;
    use crate::replica::registry::tests::{mk_image_of, open};

    const TOPIC: &str = "orders";

    fn listed(partitions: &Partitions) -> Vec<String> {
        partitions.unavailable().iter().map(|it| format!("{} {}", it.key, it.reason.label())).collect()
    }

    #[tokio::test]
    async fn log_that_cannot_be_created_is_listed_until_it_opens() {
        let disk = MemDisk::new();
        let partitions = open(&disk, &MetadataImage::default()).await;
        disk.inject_error(Call::Open, Some(Errno::MFILE.raw_os_error()));
        partitions.apply(&mk_image_of(TOPIC, 1));
        assert_eq!(listed(&partitions), ["orders-0 cannot_open"]);
        disk.inject_error(Call::Open, None);
        partitions.report_failures();
        partitions.reopen_logs();
        assert!(listed(&partitions).is_empty());
    }

    #[tokio::test]
    async fn closed_replica_is_listed_before_and_after_it_is_taken_offline() {
        let partitions = open(&MemDisk::new(), &mk_image_of(TOPIC, 1)).await;
        partitions.by_name(TOPIC, PartitionIndex(0)).unwrap().close_for("a test");
        assert_eq!(listed(&partitions), ["orders-0 closed"]);
        partitions.report_failures();
        partitions.reopen_logs();
        assert_eq!(listed(&partitions), ["orders-0 closed"]);
    }

    #[tokio::test]
    async fn replicas_of_a_full_or_failed_directory_are_listed() {
        let partitions = open(&MemDisk::new(), &mk_image_of(TOPIC, 1)).await;
        let dir = &partitions.dirs()[0];
        let source = std::io::Error::from_raw_os_error(Errno::NOSPC.raw_os_error());
        dir.health.report(&StorageError::Io { action: "write", path: dir.path.clone(), source });
        assert_eq!(listed(&partitions), ["orders-0 directory_full"]);
        partitions.report_failures();
        partitions.reopen_logs();
        assert!(listed(&partitions).is_empty());
        dir.health.fail("a test");
        assert_eq!(listed(&partitions), ["orders-0 directory_failed"]);
        partitions.take_dir_offline(dir);
        assert_eq!(listed(&partitions), ["orders-0 directory_failed"]);
    }
}
