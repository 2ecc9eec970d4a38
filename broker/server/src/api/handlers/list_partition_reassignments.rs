//! ListPartitionReassignments (key 46, version 0): lists the partitions with an ongoing reassignment.
//!
//! - The response uses this process's metadata image, which includes all changes that AlterPartitionReassignments has
//!   acknowledged.
//! - Topics and partitions that do not exist or are not being reassigned are omitted.

use std::sync::Arc;

use milena_core::metadata::{PartitionImage, TopicImage};
use milena_protocol::messages::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, OngoingPartitionReassignment,
    OngoingTopicReassignment,
};
use milena_protocol::{NodeId, PartitionIndex};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let image = broker.image_at(&context.listener);
    let topics = match request.topics {
        _ if image.partition_counts().reassigning == 0 => Vec::new(),
        None => image.topics().filter_map(|topic| ongoing(topic, topic.partitions())).collect(),
        Some(topics) => {
            let requested = topics.iter().filter_map(|requested| {
                let topic = image.topic(&requested.name)?;
                let indexes = requested.partition_indexes.iter().copied().map(PartitionIndex);
                ongoing(topic, indexes.filter_map(|index| Some((index, topic.partition(index)?))))
            });
            requested.collect()
        }
    };
    ListPartitionReassignmentsResponse { topics, error_message: None, ..Default::default() }
}

fn ongoing<'a>(
    topic: &TopicImage,
    partitions: impl Iterator<Item = (PartitionIndex, &'a PartitionImage)>,
) -> Option<OngoingTopicReassignment> {
    let partitions: Vec<_> = partitions.filter(|(_, p)| p.is_reassigning()).map(reassignment).collect();
    (!partitions.is_empty()).then(|| OngoingTopicReassignment { name: topic.name.clone(), partitions })
}

fn reassignment((index, partition): (PartitionIndex, &PartitionImage)) -> OngoingPartitionReassignment {
    let numbers = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    OngoingPartitionReassignment {
        partition_index: index.0,
        replicas: numbers(&partition.replicas),
        adding_replicas: numbers(&partition.adding_replicas),
        removing_replicas: numbers(&partition.removing_replicas),
    }
}
