//! Authorization of streams group requests. A client needs the Describe permission on every topic of the topology. The handler of
//! StreamsGroupHeartbeat authorizes the creation of internal topics, because only the coordinator knows which ones are missing.

use bytestring::ByteString;
use milena_core::acl::{Kind, Operation};
use milena_protocol::messages::streams_group_describe::DescribedGroup;
use milena_protocol::messages::{
    StreamsGroupDescribeRequest, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
};
use milena_protocol::messages::{
    StreamsGroupTopologyDescriptionUpdateRequest, StreamsGroupTopologyDescriptionUpdateResponse,
};

use super::{Access, GROUP_DENIED, Guard, GuardOutcome, TOPIC_DENIED, message, remove_denied};
use crate::api::topology_topics;

const HIDDEN_TOPICS: &str = "The described group uses topics that the client is not authorized to describe.";

impl Guard for StreamsGroupHeartbeatRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<Self::Response> {
        let (error_code, error_message) = if !access.authorize_group(Operation::Read, &self.group_id) {
            (GROUP_DENIED, message(GROUP_DENIED))
        } else if let Err(rejection) = topology_topics::validate(self) {
            (rejection.code.code(), Some(rejection.text()))
        } else if !topology_topics::names(self).all(|name| access.authorize_topic(Operation::Describe, name))
        {
            (TOPIC_DENIED, message(TOPIC_DENIED))
        } else {
            return GuardOutcome::Proceed(None);
        };
        GuardOutcome::Rejected(StreamsGroupHeartbeatResponse {
            error_code,
            error_message,
            ..Default::default()
        })
    }
}

impl Guard for StreamsGroupTopologyDescriptionUpdateRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<Self::Response> {
        if access.authorize_group(Operation::Read, &self.group_id) {
            return GuardOutcome::Proceed(None);
        }
        GuardOutcome::Rejected(StreamsGroupTopologyDescriptionUpdateResponse {
            error_code: GROUP_DENIED,
            error_message: message(GROUP_DENIED),
            ..Default::default()
        })
    }
}

impl Guard for StreamsGroupDescribeRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<Self::Response> {
        let denied =
            remove_denied(&mut self.group_ids, |group| access.authorize_group(Operation::Describe, group));
        let access = access.clone();
        GuardOutcome::then(move |response: &mut Self::Response| {
            for group in &mut response.groups {
                if !topics(group).all(|name| access.authorize_topic(Operation::Describe, name)) {
                    *group = denied_group(group.group_id.clone(), TOPIC_DENIED, Some(HIDDEN_TOPICS.into()));
                }
                group.authorized_operations =
                    access.allowed_operations(group.authorized_operations, Kind::Group, &group.group_id);
            }
            let groups = denied.into_iter().map(|id| denied_group(id, GROUP_DENIED, message(GROUP_DENIED)));
            response.groups.splice(..0, groups);
        })
    }
}

fn topics(group: &DescribedGroup) -> impl Iterator<Item = &ByteString> {
    group.topology.iter().flat_map(|topology| topology.subtopologies.iter().flatten()).flat_map(|it| {
        let internal = it.repartition_source_topics.iter().chain(&it.state_changelog_topics);
        it.source_topics.iter().chain(&it.repartition_sink_topics).chain(internal.map(|topic| &topic.name))
    })
}

fn denied_group(group_id: ByteString, error_code: i16, error_message: Option<ByteString>) -> DescribedGroup {
    DescribedGroup { group_id, error_code, error_message, ..Default::default() }
}
