//! Streams groups (KIP-1071). Each step creates a group, uses it and deletes it, so that no session expires between steps.
//!
//! The responses for a group with one member are compared whole. These intentional differences are masked or avoided:
//!
//! | in Milena | in the test |
//! |---|---|
//! | a member that waits for tasks gets a shorter heartbeat interval | masked with the two statuses that cause this |
//! | a member that reports an old epoch or other tasks gets its tasks again | masked for these requests |
//! | the endpoint epoch rises on other events | masked; each request asks for the endpoints |
//! | a static member can rejoin with its own member id, and gets its tasks | it rejoins with another id |
//! | a member with an endpoint gets the status of an unusable topology, not an error | such members have no endpoint |
//! | Describe has the partition counts of internal topics after the first join | a second write comes first |
//! | the state filter of ListGroups also accepts `NotReady` | the filter is `not_ready` |
//! | ties are not decided by hash order | `scaling` compares only stable groups |

use milena_protocol::messages::streams_group_heartbeat::{
    StreamsGroupHeartbeatRequest as Heartbeat, StreamsGroupHeartbeatResponse as Response,
};
use milena_protocol::messages::{DeleteGroupsRequest, StreamsGroupDescribeRequest};
use milena_protocol::messages::{ListGroupsRequest, StreamsGroupTopologyDescriptionUpdateRequest};
use milena_tests::{Random, request};

use crate::configs;
use crate::lockstep::{DebugRequest, Effect, Lockstep};
use crate::side::Side;

mod classic;
mod offsets;
mod requests;
mod scaling;
mod transactional;

pub(crate) use classic::convert;
use requests::{CHANGELOG, INVALID, REPARTITION, SOURCE, UNUSABLE_TOPOLOGIES, VALID};
pub(crate) use scaling::scale;

pub(crate) const GROUPS: &[&str] = &[GROUP, DELAYED_GROUP];
const GROUP: &str = "streams-app";
const GROUP_CONFIGS: [(&str, &str); 3] = [
    ("streams.initial.rebalance.delay.ms", "0"),
    ("streams.assignment.interval.ms", "0"),
    ("streams.num.standby.replicas", "1"),
];
/// A group with the default initial delay.
const DELAYED_GROUP: &str = "streams-delayed";
const MEMBER: &str = "thread";
pub(crate) const TRANSACTIONAL_ID: &str = "streams-producer";
/// With two subtopologies, the tasks divide evenly among 1, 2 and 4 members.
const PARTITIONS: i32 = 4;
/// Number of random requests of a member in one step.
const REQUESTS: usize = 20;
/// Status codes.
const MISSING_INTERNAL_TOPICS: i8 = 3;
const ASSIGNMENT_DELAYED: i8 = 5;

/// Creates the topics that the steps need. Also compares each request of the tables, transactional commits, scaling and
/// conversion once, so that every seed covers them.
pub(crate) fn prepare(lockstep: &mut Lockstep, random: &mut Random) {
    let mut client = Client { lockstep, random, epoch: 0 };
    client.configure();
    client.create_internal_topics();
    for change in INVALID.iter().chain(VALID) {
        client.heartbeat_with(*change);
        client.describe();
    }
    client.leave_and_delete();
    for change in UNUSABLE_TOPOLOGIES {
        let mut join = Heartbeat { user_endpoint: None, ..requests::join() };
        change(&mut join);
        client.heartbeat(join);
        client.describe();
        client.list_in(Some("not_ready"));
        client.leave_and_delete();
    }
    for request in [requests::join(), requests::heartbeat(-1)] {
        client.heartbeat(Heartbeat { group_id: DELAYED_GROUP.into(), ..request });
    }
    client.delete(DELAYED_GROUP);
    client.restart_static_member();
    let update =
        StreamsGroupTopologyDescriptionUpdateRequest { group_id: GROUP.into(), ..Default::default() };
    client.compare(Effect::Writes, &update);
    client.commit_in_transaction();
    scale(lockstep, random);
    convert(lockstep, random);
}

/// One member joins, sends random valid and invalid requests, and leaves.
pub(crate) fn one_member(lockstep: &mut Lockstep, random: &mut Random) {
    let mut client = Client { lockstep, random, epoch: 0 };
    client.join();
    for _ in 0..REQUESTS {
        let change = client.random.mostly(VALID, INVALID);
        match client.random.below(12) {
            0..=2 => client.commit(),
            3 => client.fetch_offsets(),
            4 => client.delete_offsets(),
            5 => client.describe(),
            6 => client.list(),
            7 => client.delete(GROUP),
            _ => client.heartbeat_with(change),
        }
    }
    client.leave_and_delete();
}

/// Sends the same requests to both brokers, as the group's only member or as an admin client.
struct Client<'a> {
    lockstep: &'a mut Lockstep,
    random: &'a mut Random,
    /// The member epoch in Apache Kafka's last successful response.
    epoch: i32,
}

impl Client<'_> {
    /// Compares the whole responses at a random version.
    fn compare<R: DebugRequest + Clone>(&mut self, effect: Effect, request: &R) {
        self.lockstep.compare(self.random, effect, |_, _| R::clone(request), |_, _| {});
    }

    fn configure(&mut self) {
        let create = request::create_topics([request::topic(SOURCE, PARTITIONS, 1, &[])], 30_000);
        // Later versions return the configs, in any order.
        self.lockstep.compare_at(4, Effect::Writes, self.random, |_, _| create.clone(), |_, _| {});
        let values = GROUP_CONFIGS.map(|(name, value)| (name, Some(value)));
        self.compare(Effect::ChangesMetadata, &request::alter_configs((configs::GROUP, GROUP), 0, &values));
    }

    fn create_internal_topics(&mut self) {
        self.heartbeat(requests::join());
        self.lockstep.await_topics(&[REPARTITION, CHANGELOG]);
        self.heartbeat(requests::heartbeat(self.epoch));
        let describe = request::describe_config(configs::TOPIC, CHANGELOG, Some("cleanup.policy"));
        self.compare(Effect::Writes, &describe);
    }

    /// Joins, and then causes a second write.
    fn join(&mut self) {
        self.heartbeat(requests::join());
        self.heartbeat_with(requests::change_rack);
    }

    /// A member becomes static, leaves, and is replaced. The requests of the other member id are rejected each time.
    fn restart_static_member(&mut self) {
        self.join();
        let first = [(MEMBER, 0), ("next", 0), ("next", -2), (MEMBER, -2), (MEMBER, 1)];
        let second = [("next", 0), (MEMBER, 1), (MEMBER, -1), ("next", -1), ("next", -2)];
        for (id, epoch) in first.into_iter().chain(second) {
            let request = if epoch == 0 { requests::join() } else { requests::heartbeat(epoch) };
            self.heartbeat(Heartbeat {
                member_id: id.into(),
                instance_id: Some("instance".into()),
                ..request
            });
            self.describe();
        }
        self.delete(GROUP);
    }

    fn heartbeat_with(&mut self, change: requests::Change) {
        let mut request = requests::heartbeat(self.epoch);
        change(&mut request);
        self.heartbeat(request);
    }

    fn heartbeat(&mut self, request: Heartbeat) {
        let has_other_tasks = request.active_tasks.as_ref().is_some_and(|it| *it != requests::all_tasks());
        let is_outdated = request.member_epoch > 0 && (request.member_epoch != self.epoch || has_other_tasks);
        let tidy = |_: &Side, response: &mut Response| {
            if is_outdated {
                (response.active_tasks, response.standby_tasks, response.warmup_tasks) = (None, None, None);
            }
            tidy_heartbeat(response);
        };
        let responses = self.lockstep.compare(self.random, Effect::Writes, |_, _| request.clone(), tidy);
        if let Some((theirs, _)) = responses.filter(|(theirs, _)| theirs.error_code == 0) {
            self.epoch = theirs.member_epoch;
        }
    }

    fn describe(&mut self) {
        let other = self.random.mostly(&[None], &[Some(""), Some("absent"), Some("group-a")]);
        let request = StreamsGroupDescribeRequest {
            group_ids: other.into_iter().chain([GROUP]).map(Into::into).collect(),
            include_authorized_operations: self.random.percent(30),
            include_topology_description: self.random.percent(50),
        };
        let make = |_: &mut Random, _: &Side| request.clone();
        // `Effect::Reads` would retry after a mismatch, and the member's session could expire meanwhile.
        self.lockstep.compare(self.random, Effect::Writes, make, |_, response| {
            response.groups.sort_by(|a, b| a.group_id.cmp(&b.group_id));
        });
    }

    fn list(&mut self) {
        let state = self.random.choose(&[None, None, Some("stable"), Some("Empty"), Some("not_ready")]);
        self.list_in(state);
    }

    fn list_in(&mut self, state: Option<&str>) {
        let request = ListGroupsRequest {
            states_filter: state.into_iter().map(Into::into).collect(),
            types_filter: vec![self.random.choose(&["streams", "Streams"]).into()],
        };
        self.lockstep.compare_at(5, Effect::Writes, self.random, |_, _| request.clone(), |_, _| {});
    }

    fn leave_and_delete(&mut self) {
        self.list();
        self.heartbeat(requests::heartbeat(-1));
        self.describe();
        self.delete(GROUP);
    }

    fn delete(&mut self, group: &str) {
        self.compare(Effect::Writes, &DeleteGroupsRequest { groups_names: vec![group.into()] });
    }
}

fn tidy_heartbeat(response: &mut Response) {
    response.endpoint_information_epoch = 0;
    for status in response.status.iter_mut().flatten() {
        if [MISSING_INTERNAL_TOPICS, ASSIGNMENT_DELAYED].contains(&status.status_code) {
            response.heartbeat_interval_ms = 0;
        }
        if status.status_code == MISSING_INTERNAL_TOPICS {
            // Apache Kafka lists the topics in hash order.
            let mut words: Vec<_> = status.status_detail.split([' ', ',']).collect();
            words.sort_unstable();
            status.status_detail = words.join(" ").into();
        }
    }
    if let Some(tasks) = &mut response.active_tasks {
        tasks.sort_by(|a, b| a.subtopology_id.cmp(&b.subtopology_id));
        tasks.iter_mut().for_each(|ids| ids.partitions.sort_unstable());
    }
    for endpoint in response.partitions_by_user_endpoint.iter_mut().flatten() {
        endpoint.active_partitions.sort_by(|a, b| a.topic.cmp(&b.topic));
        endpoint.active_partitions.iter_mut().for_each(|topic| topic.partitions.sort_unstable());
    }
}
