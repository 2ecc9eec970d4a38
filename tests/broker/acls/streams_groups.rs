//! The table entries for streams groups, and the permissions for their internal topics.

use milena_protocol::ErrorCode;
use milena_protocol::messages::streams_group_heartbeat::KeyValue;
use milena_tests::eventually;

use super::calls::{cluster, on_topics};
use super::*;
use crate::modern_groups::streams::{changelog, join, missing_topics};

pub(super) fn member_calls() -> Vec<Call> {
    let needs = |topic: &'static str| vec![(GROUP, READ, "app"), (TOPIC, DESCRIBE, topic)];
    let mut calls = on_topics(needs, |topic| join(topic, Vec::new()));
    let describe = StreamsGroupDescribeRequest {
        group_ids: vec!["app".into()],
        include_authorized_operations: true,
        ..Default::default()
    };
    calls.push(call(&[(GROUP, DESCRIBE, "app"), (TOPIC, DESCRIBE, "there")], describe));
    // An invalid name is rejected before its permission is checked.
    calls.push(call(&[(GROUP, READ, "app")], join("a b", Vec::new())));
    calls
}

/// Repeats alice's heartbeat until its status MISSING_INTERNAL_TOPICS contains `detail`, or is absent for `None`.
fn await_status(fixture: &Fixture, request: &StreamsGroupHeartbeatRequest, detail: Option<&str>) {
    let handle = tokio::runtime::Handle::current();
    tokio::task::block_in_place(|| {
        eventually(&format!("{:?}: the status {detail:?}", fixture.layout), TIMEOUT, || {
            let response = handle.block_on(fixture.alice[0].send(request)).unwrap();
            if response.error_code == ErrorCode::CoordinatorLoadInProgress.code() {
                return None;
            }
            match (missing_topics(&response), detail) {
                (Some(found), Some(detail)) if found.contains(detail) => Some(()),
                (None, None) => Some(()),
                _ => None,
            }
        });
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn internal_topics_need_the_permissions_of_create_topics() {
    let (read, describe, [create_any]) = ((GROUP, READ, "*"), (TOPIC, DESCRIBE, "*"), cluster(CREATE));
    for layout in [Layout::Combined(Flavor::Milena), Layout::Separate] {
        let fixture = Fixture::start(layout).await;
        let request = join("there", vec![changelog("first"), changelog("second")]);
        fixture.allow(&[read, describe, (TOPIC, CREATE, "first")]).await;
        await_status(&fixture, &request, Some("; Unauthorized to CREATE on topics second."));
        // The first topic is still missing, because one denial prevents all creations.
        fixture.allow(&[read, describe, (TOPIC, CREATE, "second")]).await;
        await_status(&fixture, &request, Some("; Unauthorized to CREATE on topics first."));
        fixture.allow(&[read, describe, create_any]).await;
        await_status(&fixture, &request, None);

        // No member creates a mirrored topic, not even a super user that joins with an older topology.
        let mut copy = changelog("copy");
        copy.topic_configs.push(KeyValue { key: "mirror.name".into(), value: "m".into() });
        let mut mirrored =
            StreamsGroupHeartbeatRequest { group_id: "copier".into(), ..join("there", vec![copy]) };
        mirrored.topology.as_mut().unwrap().epoch = 1;
        let rejected = "; Internal topics cannot have mirror.* keys: copy.";
        await_status(&fixture, &mirrored, Some(rejected));
        let older = StreamsGroupHeartbeatRequest {
            group_id: "copier".into(),
            member_id: "admin".into(),
            ..join("there", Vec::new())
        };
        let response = fixture.admin.send(&older).await.unwrap();
        assert!(missing_topics(&response).unwrap().ends_with(rejected), "{response:?}");

        let needs = [read, (TOPIC, DESCRIBE, "there"), (TOPIC, DESCRIBE, "copy")];
        let described =
            StreamsGroupDescribeRequest { group_ids: vec!["copier".into()], ..Default::default() };
        let calls = vec![call(&needs, mirrored), call(&needs, described)];
        assert_eq!(fixture.run_calls(calls).await.1, Vec::<String>::new());
    }
}
