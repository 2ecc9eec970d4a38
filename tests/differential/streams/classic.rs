//! Conversions between classic groups and streams groups. Only an empty group changes its type, and it keeps its offsets.

use milena_protocol::messages::{
    DescribeGroupsRequest, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
};
use milena_tests::{Flavor, Random};

use super::offsets::ADMIN;
use super::requests::{self, SOURCE};
use super::{Client, GROUP, MEMBER};
use crate::groups;
use crate::lockstep::{Effect, Lockstep};
use crate::side::Side;

/// A group with only offsets becomes a streams group, a classic group, and a streams group again.
pub(crate) fn convert(lockstep: &mut Lockstep, random: &mut Random) {
    let mut client = Client { lockstep, random, epoch: 0 };
    client.commit_as(ADMIN, SOURCE);
    client.join();
    client.join_classic();
    let heartbeat = HeartbeatRequest {
        group_id: GROUP.into(),
        member_id: MEMBER.into(),
        generation_id: client.epoch,
        group_instance_id: None,
    };
    client.compare(Effect::Writes, &heartbeat);
    client
        .compare(Effect::Writes, &DescribeGroupsRequest { groups: vec![GROUP.into()], ..Default::default() });
    client.heartbeat(requests::heartbeat(-1));
    client.commit();
    if let Some((theirs, ours)) = client.join_classic() {
        client.heartbeat(requests::join());
        client.describe();
        client.fetch_offsets_as(ADMIN, SOURCE);
        let leave = |_: &mut Random, side: &Side| {
            let joined = if side.flavor() == Flavor::Kafka { &theirs } else { &ours };
            LeaveGroupRequest {
                group_id: GROUP.into(),
                member_id: joined.member_id.clone(),
                members: Vec::new(),
            }
        };
        client.lockstep.compare_at(2, Effect::Writes, client.random, leave, |_, _| {});
    }
    client.join();
    client.fetch_offsets_as(ADMIN, SOURCE);
    client.leave_and_delete();
    client.fetch_offsets_as(ADMIN, SOURCE);
}

impl Client<'_> {
    fn join_classic(&mut self) -> Option<(JoinGroupResponse, JoinGroupResponse)> {
        let make = |_: &mut Random, _: &Side| JoinGroupRequest {
            group_id: GROUP.into(),
            session_timeout_ms: groups::TIMEOUT_MS,
            rebalance_timeout_ms: groups::TIMEOUT_MS,
            protocol_type: "consumer".into(),
            protocols: vec![groups::protocol(&"stream")],
            ..Default::default()
        };
        // Later versions need a second request, with the member id.
        self.lockstep.compare_at(3, Effect::Writes, self.random, make, |_, _| {})
    }
}
