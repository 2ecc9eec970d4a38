//! Random valid and invalid requests for classic groups (join, sync, heartbeat and leave) and for group offsets.
//!
//! A join or sync may wait for other members, see `pending`.

use std::collections::BTreeMap;

use bytes::Bytes;
use milena_protocol::messages::DeleteGroupsRequest;
use milena_protocol::messages::join_group::JoinGroupRequestProtocol;
use milena_protocol::messages::leave_group::MemberIdentity;
use milena_protocol::messages::offset_commit::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use milena_protocol::messages::offset_delete::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use milena_protocol::messages::offset_fetch::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use milena_protocol::messages::sync_group::SyncGroupRequestAssignment;
use milena_protocol::messages::{
    DescribeGroupsRequest, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    ListGroupsRequest, OffsetCommitRequest, OffsetDeleteRequest, OffsetFetchRequest, SyncGroupRequest,
    SyncGroupResponse,
};

use crate::lockstep::{Effect, Lockstep};
use crate::side::{Reply, Side};
use crate::topics;
use milena_tests::Random;

/// The groups of a run. Some never have members.
pub(crate) const GROUPS: &[&str] = &["group-a", "group-b", "group-c"];
pub(crate) const ODD_GROUPS: &[&str] = &["", "käse", "absent", LONG];
/// A group id that is longer than the longest valid topic name.
const LONG: &str = "g1234567890123456789012345678901234567890123456789012345678901234567890123456789012345678901234\
5678901234567890123456789012345678901234567890123456789012345678901234567890123456789012345678901234\
56789012345678901234567890123456789012345678901234567890";
/// Number of clients that may join each group.
const CLIENTS: usize = 2;
/// Long enough that nothing expires during a run.
pub(crate) const TIMEOUT_MS: i32 = 1_000_000;

fn group(random: &mut Random) -> &'static str {
    random.mostly(GROUPS, ODD_GROUPS)
}

/// A client of a group. `slot` is the key of its member id and connection.
#[derive(Clone, Copy)]
struct Client {
    group: &'static str,
    slot: usize,
}

impl Client {
    fn any(random: &mut Random) -> Self {
        let number = random.below(GROUPS.len());
        Self { group: GROUPS[number], slot: number * CLIENTS + random.below(CLIENTS) }
    }

    fn member(self, random: &mut Random, side: &Side) -> String {
        if random.percent(90) { side.member(self.slot) } else { random.choose(&["", "stranger"]).to_owned() }
    }

    fn instance(self, random: &mut Random) -> Option<bytestring::ByteString> {
        // Clients of the last group are static.
        let is_static = self.group == "group-c" && random.percent(90) || random.percent(3);
        is_static.then(|| format!("instance-{}", self.slot).into())
    }
}

fn generation(random: &mut Random, side: &Side, client: Client) -> i32 {
    random.mostly(&[side.generation(client.group)], &[-1, 0, 1, 99])
}

/// A client joins or rejoins its group.
pub(crate) fn join(lockstep: &mut Lockstep, random: &mut Random) {
    let client = Client::any(random);
    let make = |random: &mut Random, side: &Side| JoinGroupRequest {
        group_id: random.mostly(&[client.group], &[""]).into(),
        session_timeout_ms: random.mostly(&[TIMEOUT_MS], &[0, 1, -1, i32::MAX]),
        rebalance_timeout_ms: TIMEOUT_MS,
        member_id: if random.percent(5) { "".into() } else { client.member(random, side).into() },
        group_instance_id: client.instance(random),
        protocol_type: random.mostly(&["consumer"], &["", "connect"]).into(),
        protocols: random
            .mostly(&[&["range"][..], &["range", "roundrobin"]], &[&[], &["sticky"]])
            .iter()
            .map(protocol)
            .collect(),
        reason: None,
    };
    lockstep.send_as_client(
        client.slot,
        random,
        make,
        move |side: &mut Side, response: &mut JoinGroupResponse| {
            if response.error_code == 0 || response.error_code == MEMBER_ID_REQUIRED {
                side.learn_member(client.slot, &response.member_id);
            }
            if response.error_code == 0 {
                side.learn_generation(client.group, response.generation_id);
            }
            response.members.sort_by_cached_key(|member| side.common_name(&member.member_id));
        },
    );
}

const MEMBER_ID_REQUIRED: i16 = 79;

pub(crate) fn protocol(name: &&str) -> JoinGroupRequestProtocol {
    JoinGroupRequestProtocol { name: (*name).into(), metadata: Bytes::from_static(b"\0\x01\0\0\0\0\0\0\0\0") }
}

/// A client sends SyncGroup. The leader's request contains the assignments of all members.
pub(crate) fn sync(lockstep: &mut Lockstep, random: &mut Random) {
    let client = Client::any(random);
    let make = |random: &mut Random, side: &Side| SyncGroupRequest {
        group_id: client.group.into(),
        generation_id: generation(random, side, client),
        member_id: client.member(random, side).into(),
        group_instance_id: client.instance(random),
        protocol_type: random.mostly(&[Some("consumer"), None], &[Some("connect")]).map(Into::into),
        protocol_name: random.mostly(&[Some("range"), None], &[Some("sticky")]).map(Into::into),
        assignments: random.several(3, |random| SyncGroupRequestAssignment {
            member_id: Client { slot: client.slot / CLIENTS * CLIENTS + random.below(CLIENTS), ..client }
                .member(random, side)
                .into(),
            assignment: Bytes::from_static(b"\0\0\0\0\0\0\0\0\0\0"),
        }),
    };
    lockstep.send_as_client(client.slot, random, make, |_: &mut Side, _: &mut SyncGroupResponse| {});
}

/// A client sends a heartbeat.
pub(crate) fn heartbeat(lockstep: &mut Lockstep, random: &mut Random) {
    let client = Client::any(random);
    let make = |random: &mut Random, side: &Side| HeartbeatRequest {
        group_id: random.mostly(&[client.group], &["", "absent"]).into(),
        generation_id: generation(random, side, client),
        member_id: client.member(random, side).into(),
        group_instance_id: client.instance(random),
    };
    lockstep.compare(random, Effect::Writes, make, |_, _| {});
}

/// Clients leave their group or are removed from it.
pub(crate) fn leave(lockstep: &mut Lockstep, random: &mut Random) {
    let client = Client::any(random);
    let make = |random: &mut Random, side: &Side| LeaveGroupRequest {
        group_id: random.mostly(&[client.group], &["", "absent"]).into(),
        member_id: client.member(random, side).into(),
        members: random.several(2, |random| MemberIdentity {
            member_id: if random.percent(80) { client.member(random, side).into() } else { "".into() },
            group_instance_id: client.instance(random),
            reason: None,
        }),
    };
    lockstep.compare(random, Effect::Writes, make, |_, _| {});
    lockstep.compare_arrived();
}

/// Describes groups.
pub(crate) fn describe(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| DescribeGroupsRequest {
        groups: random.several(3, |random| group(random).into()),
        include_authorized_operations: random.percent(30),
    };
    lockstep.compare(random, Effect::Reads, make, |side, response| {
        response.groups.sort_by(|a, b| a.group_id.cmp(&b.group_id));
        // Milena returns a duplicate entry only once.
        response.groups.dedup_by(|later, group| later.group_id == group.group_id);
        for group in &mut response.groups {
            group.members.sort_by_cached_key(|member| side.common_name(&member.member_id));
        }
    });
}

/// Returns the state and member count of each group that has members.
pub(crate) fn states(side: &mut Side) -> BTreeMap<String, (String, usize)> {
    let groups = GROUPS.iter().map(|group| (*group).into()).collect();
    let request = DescribeGroupsRequest { groups, include_authorized_operations: false };
    let Reply::Response(response) = side.exchange(5, &request) else { return BTreeMap::new() };
    let with_members = response.groups.into_iter().filter(|group| !group.members.is_empty());
    with_members
        .map(|group| (group.group_id.to_string(), (group.group_state.to_string(), group.members.len())))
        .collect()
}

/// Lists groups.
pub(crate) fn list(lockstep: &mut Lockstep, random: &mut Random) {
    let states = ["Stable", "Empty", "PreparingRebalance", "stable", "Dead", "CompletingRebalance"];
    let make = |random: &mut Random, _: &Side| ListGroupsRequest {
        states_filter: if random.percent(50) {
            Vec::new()
        } else {
            random.several(3, |random| random.mostly(&states, &["x", ""]).into())
        },
        types_filter: if random.percent(50) {
            Vec::new()
        } else {
            random.several(2, |random| {
                random.mostly(&["classic", "consumer", "Classic"], &["x", "share"]).into()
            })
        },
    };
    lockstep.compare(random, Effect::Reads, make, |_, response| {
        response.groups.sort_by(|a, b| a.group_id.cmp(&b.group_id));
    });
}

/// Deletes groups.
pub(crate) fn delete(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| DeleteGroupsRequest {
        groups_names: random.several(2, |random| group(random).into()),
    };
    lockstep.compare(random, Effect::Writes, make, |_, response| {
        response.results.sort_by(|a, b| a.group_id.cmp(&b.group_id));
    });
}

/// Commits offsets, as a member or without membership.
pub(crate) fn commit(lockstep: &mut Lockstep, random: &mut Random) {
    let client = Client::any(random);
    let make = |random: &mut Random, side: &Side| {
        let is_member = random.percent(50);
        OffsetCommitRequest {
            group_id: if is_member { client.group } else { group(random) }.into(),
            generation_id_or_member_epoch: if is_member { generation(random, side, client) } else { -1 },
            member_id: if is_member { client.member(random, side).into() } else { "".into() },
            group_instance_id: client.instance(random).filter(|_| is_member),
            retention_time_ms: random.mostly(&[-1], &[-2, 3_600_000_000]),
            topics: random.several(2, |random| {
                let name = topics::name(random);
                let partitions = vec![committed(random)];
                OffsetCommitRequestTopic { name: name.into(), topic_id: side.topic_id(name), partitions }
            }),
        }
    };
    lockstep.compare(random, Effect::Writes, make, |side, response| {
        response
            .topics
            .sort_by_cached_key(|topic| (topic.name.clone(), side.common_name(&topic.topic_id.to_string())));
        // A topic that is in the request twice may be in the response only once.
        response.topics.dedup_by(|later, topic| {
            let is_same = (&later.name, later.topic_id) == (&topic.name, topic.topic_id);
            if is_same {
                topic.partitions.append(&mut later.partitions);
            }
            is_same
        });
        for topic in &mut response.topics {
            topic.partitions.sort_by_key(|partition| (partition.partition_index, partition.error_code));
        }
    });
}

fn committed(random: &mut Random) -> OffsetCommitRequestPartition {
    OffsetCommitRequestPartition {
        partition_index: random.mostly(&[0, 1], &[-1, 9]),
        committed_offset: random.mostly(&[0, 5, 17], &[-1, -2, i64::MAX, i64::MIN]),
        committed_leader_epoch: random.mostly(&[-1, 0], &[7, -2, i32::MIN]),
        committed_metadata: match random.below(12) {
            0 => None,
            1 => Some("m".repeat(4096).into()),
            2 => Some("m".repeat(4097).into()),
            _ => Some(random.choose(&["", "metadata"]).into()),
        },
    }
}

/// Fetches committed offsets.
pub(crate) fn offsets(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, side: &Side| OffsetFetchRequest {
        group_id: group(random).into(),
        topics: random.percent(60).then(|| {
            random.several(2, |random| OffsetFetchRequestTopic {
                name: topics::name(random).into(),
                partition_indexes: random.several(2, |random| random.mostly(&[0, 1], &[-1, 9])),
            })
        }),
        groups: random.several(3, |random| OffsetFetchRequestGroup {
            group_id: group(random).into(),
            member_id: None,
            member_epoch: -1,
            topics: random.percent(60).then(|| {
                random.several(2, |random| {
                    let name = topics::name(random);
                    let partition_indexes = random.several(2, |random| random.mostly(&[0, 1], &[-1, 9]));
                    OffsetFetchRequestTopics {
                        name: name.into(),
                        topic_id: side.topic_id(name),
                        partition_indexes,
                    }
                })
            }),
        }),
        require_stable: random.percent(30),
    };
    lockstep.compare(random, Effect::Reads, make, |side, response| {
        response.topics.sort_by(|a, b| a.name.cmp(&b.name));
        // Milena returns a duplicate entry only once.
        response.topics.dedup_by(|later, topic| {
            let is_same = later.name == topic.name;
            if is_same {
                topic.partitions.append(&mut later.partitions);
            }
            is_same
        });
        for topic in &mut response.topics {
            topic.partitions.sort_by_key(|partition| partition.partition_index);
            topic.partitions.dedup_by_key(|partition| partition.partition_index);
        }
        response.groups.sort_by(|a, b| a.group_id.cmp(&b.group_id));
        for topics in response.groups.iter_mut().map(|group| &mut group.topics) {
            topics.sort_by_cached_key(|topic| {
                (topic.name.clone(), side.common_name(&topic.topic_id.to_string()))
            });
            topics.dedup_by(|later, topic| {
                let is_same = (&later.name, later.topic_id) == (&topic.name, topic.topic_id);
                if is_same {
                    topic.partitions.append(&mut later.partitions);
                }
                is_same
            });
            for topic in topics {
                topic.partitions.sort_by_key(|partition| partition.partition_index);
                topic.partitions.dedup_by_key(|partition| partition.partition_index);
            }
        }
    });
}

/// Deletes committed offsets.
pub(crate) fn delete_offsets(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| OffsetDeleteRequest {
        group_id: group(random).into(),
        topics: topics::names(random)
            .into_iter()
            .map(|name| OffsetDeleteRequestTopic {
                name: name.into(),
                partitions: vec![OffsetDeleteRequestPartition {
                    partition_index: random.mostly(&[0, 1], &[-1, 9]),
                }],
            })
            .collect(),
    };
    lockstep.compare(random, Effect::Writes, make, |_, response| {
        response.topics.sort_by(|a, b| a.name.cmp(&b.name));
        for topic in &mut response.topics {
            topic.partitions.sort_by_key(|partition| partition.partition_index);
        }
    });
}
