//! The log directories of a broker.

use milena_protocol::messages::describe_log_dirs::DescribeLogDirsRequest;
use milena_protocol::{NodeId, PartitionIndex};

use super::{Admin, TopicPartition};
use crate::{ClientError, Refused};

/// A log directory of a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogDirDescription {
    /// Free bytes on the disk, or `None` if the broker does not report them.
    pub usable_bytes: Option<u64>,
    /// Size of the disk, or `None` if the broker does not report it.
    pub total_bytes: Option<u64>,
    /// Whether the directory accepts no new partitions (KIP-1066).
    pub is_cordoned: bool,
    /// The partitions in it, and their size in bytes.
    pub partitions: Vec<(TopicPartition, u64)>,
}

/// All log directories of a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogDirs {
    /// The directories without an error.
    pub online: Vec<LogDirDescription>,
    /// The directories with an error. Their partition lists are empty, with one exception: a Milena broker still lists the
    /// partitions of a full directory.
    pub offline: Vec<LogDirDescription>,
}

impl Admin {
    /// Describes a broker's online log directories.
    pub async fn describe_log_dirs(&self, node: NodeId) -> Result<Vec<LogDirDescription>, ClientError> {
        Ok(self.describe_all_log_dirs(node).await?.online)
    }

    /// Describes the log directories of a broker, including those that are full or have failed.
    pub async fn describe_all_log_dirs(&self, node: NodeId) -> Result<LogDirs, ClientError> {
        let request = DescribeLogDirsRequest { topics: None };
        let response = self.broker(node).await?.send(&request).await?;
        Refused::check(response.error_code, None)?;
        let describe = |dir: milena_protocol::messages::describe_log_dirs::DescribeLogDirsResult| {
            let partitions = dir.topics.into_iter().flat_map(|topic| {
                let name = topic.name.to_string();
                topic.partitions.into_iter().filter(|partition| !partition.is_future_key).map(
                    move |partition| {
                        let key = (name.clone(), PartitionIndex(partition.partition_index));
                        (key, partition.partition_size.max(0).cast_unsigned())
                    },
                )
            });
            LogDirDescription {
                usable_bytes: u64::try_from(dir.usable_bytes).ok(),
                total_bytes: u64::try_from(dir.total_bytes).ok(),
                is_cordoned: dir.is_cordoned,
                partitions: partitions.collect(),
            }
        };
        let (online, offline): (Vec<_>, Vec<_>) =
            response.results.into_iter().partition(|dir| dir.error_code == 0);
        Ok(LogDirs {
            online: online.into_iter().map(describe).collect(),
            offline: offline.into_iter().map(describe).collect(),
        })
    }
}
