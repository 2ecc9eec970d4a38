//! Where logs are, told to the active controller: the AssignReplicasToDirs exchange of this broker (KIP-858).
//!
//! What was not taken is told again. Who is no replica any more has nothing to tell.
//!
//! Source: `AssignmentsManager` of Apache Kafka.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_client::ClientError;
use milena_protocol::messages::assign_replicas_to_dirs::{
    AssignReplicasToDirsRequest, AssignReplicasToDirsResponse, RequestDirectoryData, RequestPartitionData,
    RequestTopicData,
};
use milena_protocol::{ErrorCode, NodeId, PartitionIndex, TopicId, Uuid};
use tokio_util::sync::CancellationToken;

use crate::rpc::update_queue::{Exchange, Key, Pace};

/// Apache Kafka's controller takes no more partitions in one request.
const PACE: Pace = Pace { partitions_max: 2_250, pause: Duration::from_millis(200) };

/// The directories that wait; clones share them.
#[derive(Clone, Default)]
pub(crate) struct Assignments(Exchange<Uuid>);

impl Assignments {
    /// Tells the controller, in the background, that the log is in the directory `id`.
    pub(super) fn submit(&self, key: Key, id: Uuid) {
        self.0.submit(key, id);
    }

    #[cfg(test)]
    pub(super) fn waiting(&self) -> BTreeMap<Key, Uuid> {
        self.0.waiting().clone()
    }

    #[cfg(test)]
    pub(super) fn take_waiting(&self) -> BTreeMap<Key, Uuid> {
        std::mem::take(&mut self.0.waiting())
    }

    /// Tells the controller by `ask`, until `stop`. `broker` is this one and the epoch of its registration.
    pub(crate) async fn run<F>(
        self,
        ask: impl Fn(AssignReplicasToDirsRequest) -> F,
        broker: impl Fn() -> (NodeId, i64),
        stop: CancellationToken,
    ) where
        F: Future<Output = Result<AssignReplicasToDirsResponse, ClientError>>,
    {
        let tell = |told| {
            let asked = ask(request(broker(), &told));
            async { refused(told, asked.await) }
        };
        self.0.run(PACE, tell, &stop).await;
    }
}

fn request(
    (NodeId(broker_id), broker_epoch): (NodeId, i64),
    told: &BTreeMap<Key, Uuid>,
) -> AssignReplicasToDirsRequest {
    let mut directories = BTreeMap::<Uuid, Vec<RequestTopicData>>::new();
    for ((TopicId(topic_id), PartitionIndex(partition_index)), id) in told {
        let topics = directories.entry(*id).or_default();
        let partition = RequestPartitionData { partition_index: *partition_index };
        match topics.last_mut() {
            Some(last) if last.topic_id == *topic_id => last.partitions.push(partition),
            _ => topics.push(RequestTopicData { topic_id: *topic_id, partitions: vec![partition] }),
        }
    }
    let directory = |(id, topics)| RequestDirectoryData { id, topics };
    AssignReplicasToDirsRequest {
        broker_id,
        broker_epoch,
        directories: directories.into_iter().map(directory).collect(),
    }
}

/// What is to be told again: what was not answered, and what was refused for a reason that may pass.
fn refused(
    mut told: BTreeMap<Key, Uuid>,
    answer: Result<AssignReplicasToDirsResponse, ClientError>,
) -> BTreeMap<Key, Uuid> {
    let response = match answer {
        Ok(response) if response.error_code == ErrorCode::None.code() => response,
        Ok(response) => {
            let code = ErrorCode::from(response.error_code);
            tracing::warn!(%code, "the controller refused the directories of logs, telling it again");
            return told;
        }
        Err(error) => {
            tracing::warn!(%error, "no controller took the directories of logs, telling it again");
            return told;
        }
    };
    for topic in response.directories.into_iter().flat_map(|directory| directory.topics) {
        for partition in topic.partitions {
            let code = ErrorCode::from(partition.error_code);
            let is_settled = matches!(
                code,
                ErrorCode::None
                    | ErrorCode::NotLeaderOrFollower
                    | ErrorCode::UnknownTopicId
                    | ErrorCode::UnknownTopicOrPartition
            );
            if is_settled {
                told.remove(&(TopicId(topic.topic_id), PartitionIndex(partition.partition_index)));
            }
        }
    }
    told
}

#[cfg(test)]
mod tests;
