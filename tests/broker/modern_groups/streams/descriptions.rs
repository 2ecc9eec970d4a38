//! Topology descriptions and the other additions of version 1, on a broker with Kafka's in-memory plugin.

use milena_protocol::messages::streams_group_topology_description_update::{
    StreamsGroupTopologyDescriptionUpdateRequest as Update, TopologyDescription,
    TopologyDescriptionGlobalStore as GlobalStore, TopologyDescriptionNode as Node,
    TopologyDescriptionSubtopology,
};

use super::*;

const SETTINGS: [(&str, &str); 2] = [
    (
        "group.streams.topology.description.plugin.class",
        "org.apache.kafka.server.streams.InMemoryTopologyDescriptionPlugin",
    ),
    ("group.streams.rack.aware.assignment.tags", "zone,cell"),
];
const MISSING_CLIENT_TAGS: i8 = 6;

/// Returns a description whose nodes have duplicates, and fields that do not apply to their types.
fn update(node_types: [i8; 3]) -> Update {
    let nodes = node_types.map(|node_type| Node {
        name: format!("node-{node_type}").into(),
        node_type,
        source_topics: vec!["two".into(); 2],
        sink_topic: Some("four".into()),
        stores: vec!["counts".into(); 2],
        successors: vec!["next".into(); 2],
    });
    let topology_description = TopologyDescription {
        global_stores: vec![GlobalStore { source: nodes[0].clone(), processor: nodes[1].clone() }],
        subtopologies: vec![TopologyDescriptionSubtopology {
            subtopology_id: "0".into(),
            nodes: nodes.into(),
        }],
    };
    Update { group_id: GROUP.into(), member_id: "a".into(), topology_epoch: 0, topology_description }
}

/// Returns the messages and descriptions in the responses.
fn store_and_describe(flavor: Flavor) -> Vec<String> {
    let (mut fixture, mut seen) = (Fixture::start(flavor), Vec::new());
    fixture.broker.stop();
    fixture.broker.restart_with(&SETTINGS).unwrap();
    fixture.reconnect();
    fixture.await_coordinator();
    let request = join("two", Vec::new());
    for version in [0, 1] {
        let response = fixture.call_at(version, &request);
        let status = response.status.iter().flatten().find(|it| it.status_code == MISSING_CLIENT_TAGS);
        assert_eq!([status.is_some(), response.topology_description_required], [version == 1; 2]);
        assert_eq!(response.task_offset_interval_ms, 60_000);
        seen.push(format!("{status:?}"));
    }
    let valid = update([1, 2, 3]);
    for (request, code) in [
        (Update { member_id: "".into(), ..valid.clone() }, ErrorCode::InvalidRequest),
        (Update { member_id: "b".into(), ..valid.clone() }, ErrorCode::UnknownMemberId),
        (Update { group_id: "absent".into(), ..valid.clone() }, ErrorCode::GroupIdNotFound),
        (Update { topology_epoch: 1, ..valid.clone() }, ErrorCode::InvalidRequest),
        (update([1, 2, 4]), ErrorCode::InvalidRequest),
        (update([1, 3, 2]), ErrorCode::InvalidRequest),
        (valid, ErrorCode::None),
    ] {
        let response = fixture.call(&request);
        assert_eq!(ErrorCode::from(response.error_code), code, "{request:?}");
        seen.push(format!("{response:?}"));
    }
    for (include_topology_description, expected) in [(false, (0, None)), (true, (3, Some(3)))] {
        let request = StreamsGroupDescribeRequest {
            group_ids: vec![GROUP.into()],
            include_topology_description,
            ..Default::default()
        };
        let group = fixture.call(&request).groups.remove(0);
        let node_count = group.topology_description.as_ref().map(|it| it.subtopologies[0].nodes.len());
        assert_eq!((group.topology_description_status, node_count), expected);
        seen.push(format!("{:?}", group.topology_description));
    }
    // Kafka's plugin has no size limit.
    if matches!(flavor, Flavor::Milena) {
        let mut oversized = update([1, 2, 3]);
        oversized.topology_description.subtopologies[0].nodes[1].stores = vec!["s".repeat(1024).into(); 1024];
        let failed = ErrorCode::StreamsTopologyDescriptionUpdateFailed;
        assert_eq!(fixture.call(&oversized).error_code, failed.code());
    }
    seen
}

#[test]
fn valid_topology_description_is_stored() {
    store_and_describe(Flavor::Milena);
}

#[test]
fn topology_descriptions_match_apache_kafka() {
    assert_alike([Flavor::Kafka, Flavor::Milena].map(store_and_describe));
}
