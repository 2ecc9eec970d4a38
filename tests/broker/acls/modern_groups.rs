//! The table entries for consumer groups and share groups.

use super::calls::{cluster, on_topics};
use super::*;

pub(super) fn member_calls(there: Uuid) -> Vec<Call> {
    let joins = |group| move |topic| vec![(GROUP, READ, group), (TOPIC, DESCRIBE, topic)];
    let mut calls =
        on_topics(joins("assigned"), |topic| request::join_consumer_group("assigned", topic, topic));
    let described = ConsumerGroupDescribeRequest { group_ids: vec!["assigned".into()], ..Default::default() };
    calls.push(call(&[(GROUP, DESCRIBE, "assigned"), (TOPIC, DESCRIBE, "there")], described));
    calls.extend(on_topics(joins("shared"), |topic| request::share_heartbeat("shared", topic, 0, topic)));
    let (group_id, member_id) = (Some("shared".into()), Some("there".into()));
    let topics = vec![share_fetch::FetchTopic { topic_id: there, partitions: vec![Default::default()] }];
    let fetch = ShareFetchRequest { group_id, member_id, topics, ..Default::default() };
    let ShareFetchRequest { group_id, member_id, .. } = fetch.clone();
    calls.extend([
        call(
            &[(GROUP, DESCRIBE, "none")],
            ShareGroupDescribeRequest { group_ids: vec!["none".into()], ..Default::default() },
        ),
        call(&[(GROUP, READ, "shared"), (TOPIC, READ, "there")], fetch),
        call(
            &[(GROUP, READ, "shared")],
            ShareAcknowledgeRequest { group_id, member_id, ..Default::default() },
        ),
    ]);
    calls
}

pub(super) fn share_offset_calls() -> Vec<Call> {
    use {
        alter_share_group_offsets as alter, delete_share_group_offsets as delete,
        describe_share_group_offsets as describe,
    };
    let needs = |group_op, topic_op| move |topic| vec![(GROUP, group_op, "idle"), (TOPIC, topic_op, topic)];
    let mut calls = on_topics(needs(READ, READ), |topic| AlterShareGroupOffsetsRequest {
        group_id: "idle".into(),
        topics: vec![alter::AlterShareGroupOffsetsRequestTopic {
            topic_name: topic.into(),
            partitions: vec![Default::default()],
        }],
    });
    calls.extend(on_topics(needs(DESCRIBE, DESCRIBE), |topic| {
        let topics = Some(vec![describe::DescribeShareGroupOffsetsRequestTopic {
            topic_name: topic.into(),
            partitions: vec![0],
        }]);
        DescribeShareGroupOffsetsRequest {
            groups: vec![describe::DescribeShareGroupOffsetsRequestGroup { group_id: "idle".into(), topics }],
        }
    }));
    calls.extend(on_topics(needs(DELETE, READ), |topic| DeleteShareGroupOffsetsRequest {
        group_id: "idle".into(),
        topics: vec![delete::DeleteShareGroupOffsetsRequestTopic { topic_name: topic.into() }],
    }));
    calls
}

pub(super) fn share_coordinator_calls() -> Vec<Call> {
    macro_rules! calls {
        ($($request:ident),*) => {
            vec![$({
                let mut request = $request { group_id: "none".into(), topics: vec![Default::default()] };
                request.topics[0].partitions.push(Default::default());
                call(&cluster(CLUSTER_ACTION), request)
            }),*]
        };
    }
    let mut calls = calls!(
        InitializeShareGroupStateRequest,
        ReadShareGroupStateRequest,
        WriteShareGroupStateRequest,
        DeleteShareGroupStateRequest,
        ReadShareGroupStateSummaryRequest
    );
    let coordinator_keys = vec!["none:AAAAAAAAAAAAAAAAAAAAAg:0".into()];
    calls.push(call(
        &cluster(CLUSTER_ACTION),
        FindCoordinatorRequest { key_type: 2, coordinator_keys, ..Default::default() },
    ));
    calls
}
