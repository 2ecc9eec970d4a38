//! The partitions that each member serves at its endpoint. Clients use them to route interactive queries.

use milena_protocol::messages::streams_group_heartbeat::{
    EndpointToPartitions, ResponseEndpoint, TopicPartition,
};

use super::configure::ConfiguredTopology;
use super::tasks::{TaskSet, by_subtopology};
use super::{Member, StreamsGroup};
use crate::metadata::{MetadataImage, TopicImage};

/// Returns one entry for each member with an endpoint, in the order of the member ids. Warm-up tasks count as standby tasks.
pub(super) fn endpoints(
    group: &StreamsGroup,
    configured: &ConfiguredTopology,
    image: &MetadataImage,
) -> Vec<EndpointToPartitions> {
    let entry = |member: &Member| {
        let endpoint = member.metadata.user_endpoint.as_ref()?;
        let tasks = &member.current.assigned;
        Some(EndpointToPartitions {
            user_endpoint: ResponseEndpoint { host: endpoint.host.clone(), port: endpoint.port },
            active_partitions: input_partitions(&tasks.active, configured, image),
            standby_partitions: input_partitions(&(&tasks.standby | &tasks.warmup), configured, image),
        })
    };
    group.members.values().filter_map(entry).collect()
}

/// Returns the existing partitions that the tasks read. An input topic can have fewer partitions than its subtopology has tasks.
fn input_partitions(
    tasks: &TaskSet,
    configured: &ConfiguredTopology,
    image: &MetadataImage,
) -> Vec<TopicPartition> {
    let mut list = Vec::new();
    for (id, numbers) in by_subtopology(tasks) {
        let Some(subtopology) = configured.subtopologies.get(&id) else { continue };
        for topic in &subtopology.input_topics {
            let count = image.topic(topic).map_or(0, TopicImage::partition_count);
            let partitions: Vec<_> = numbers.iter().copied().take_while(|&number| number < count).collect();
            if !partitions.is_empty() {
                list.push(TopicPartition { topic: topic.clone(), partitions });
            }
        }
    }
    list
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use milena_protocol::messages::group_records::streams_group_member_metadata::Endpoint;

    use super::*;
    use crate::group::streams::configure::configure;
    use crate::group::streams::configure::tests::image;
    use crate::group::streams::reconcile::tests::group_of;
    use crate::group::streams::topology::tests::topology;

    #[test]
    fn an_endpoint_has_the_existing_input_partitions_of_its_tasks() {
        // The topology has only the subtopology `0`.
        let mut group = group_of(&[("p", "01 02 x0 / 04 / 03"), ("q", "00")]);
        let metadata = &mut group.members.get_mut("0").unwrap().metadata;
        Arc::make_mut(metadata).user_endpoint = Some(Endpoint { host: "host".into(), port: 80 });
        let configured = configure(&topology(&["two <five:5 <missing:5"]), &image()).unwrap();

        let topic = |name: &str, partitions: Vec<i32>| TopicPartition { topic: name.into(), partitions };
        let expected = EndpointToPartitions {
            user_endpoint: ResponseEndpoint { host: "host".into(), port: 80 },
            active_partitions: vec![topic("five", vec![1, 2]), topic("two", vec![1])],
            standby_partitions: vec![topic("five", vec![3, 4])],
        };
        assert_eq!(endpoints(&group, &configured, &image()), [expected]);
    }
}
