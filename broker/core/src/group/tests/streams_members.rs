//! Tests of the heartbeats of streams group members, and the client that sends them.

use milena_protocol::messages::group_records::StreamsGroupMetadataValue;
use milena_protocol::messages::metadata_records::{PartitionRecord, TopicRecord};
use milena_protocol::messages::streams_group_describe::DescribedGroup;
use milena_protocol::messages::streams_group_heartbeat::{
    KeyValue, RequestEndpoint, RequestTaskIds, ResponseTaskIds,
    StreamsGroupHeartbeatRequest as HeartbeatRequest, StreamsGroupHeartbeatResponse as HeartbeatResponse,
    Subtopology, TopicInfo, Topology,
};

use super::*;
use crate::config::Properties;
use crate::controller::Rejection;
use crate::group::settings::WAITING_INTERVAL_MS;

mod descriptions;
mod faults;
mod rejections;
mod reports;
mod static_members;
mod task_offsets;

const SOURCE: &str = "truck_gps";
const CHANGELOG: &str = "trucks-changelog";
/// The default heartbeat interval.
const INTERVAL_MS: i32 = 5_000;
/// The default session timeout.
const TIMEOUT_MS: i64 = 45_000;
/// The rebalance timeout of the members.
const REVOKE_MS: i32 = 20_000;

/// The client-side state of a member. Its topology has one subtopology, so a partition identifies a task.
#[derive(Debug, Clone, Default)]
struct Client {
    id: ByteString,
    instance: Option<ByteString>,
    epoch: i32,
    endpoint_epoch: i32,
    has_endpoint: bool,
    active: Vec<i32>,
    standby: Vec<i32>,
    /// True if the coordinator has received the current tasks. Kafka's client then omits them.
    has_reported: bool,
}

impl Client {
    /// Members whose ids start with the same letter run in the same process.
    fn new(id: &str) -> Self {
        Self { id: id.into(), endpoint_epoch: -1, ..Self::default() }
    }

    fn with_endpoint(id: &str) -> Self {
        Self { has_endpoint: true, ..Self::new(id) }
    }

    fn request(&self) -> HeartbeatRequest {
        let is_joining = self.epoch == 0;
        let report = |partitions: &[i32]| (!self.has_reported).then(|| task_list(partitions));
        let endpoint = RequestEndpoint { host: self.id.clone(), port: 8080 };
        HeartbeatRequest {
            group_id: GROUP.into(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            instance_id: self.instance.clone(),
            endpoint_information_epoch: self.endpoint_epoch,
            rebalance_timeout_ms: if is_joining { REVOKE_MS } else { -1 },
            topology: is_joining.then(|| topology(0, SOURCE)),
            process_id: self.id.get(..1).filter(|_| is_joining).map(ByteString::from),
            user_endpoint: (is_joining && self.has_endpoint).then_some(endpoint),
            active_tasks: report(&self.active),
            standby_tasks: report(&self.standby),
            warmup_tasks: report(&[]),
            ..Default::default()
        }
    }

    fn receive(&mut self, response: &HeartbeatResponse) {
        let partitions =
            |list: &[ResponseTaskIds]| Vec::from_iter(list.iter().flat_map(|it| it.partitions.clone()));
        (self.epoch, self.endpoint_epoch) = (response.member_epoch, response.endpoint_information_epoch);
        self.has_reported = response.active_tasks.is_none();
        if let Some((active, standby)) =
            response.active_tasks.as_deref().zip(response.standby_tasks.as_deref())
        {
            (self.active, self.standby) = (partitions(active), partitions(standby));
        }
    }

    /// Sends a heartbeat that must succeed.
    fn beat(&mut self, fixture: &mut Fixture) -> HeartbeatResponse {
        let response = accepted(fixture, self.request());
        self.receive(&response);
        response
    }
}

fn task_list(partitions: &[i32]) -> Vec<RequestTaskIds> {
    let tasks = RequestTaskIds { subtopology_id: "0".into(), partitions: partitions.to_vec() };
    if partitions.is_empty() { Vec::new() } else { vec![tasks] }
}

fn topology(epoch: i32, source: &str) -> Topology {
    let subtopology = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec![source.into()],
        state_changelog_topics: vec![TopicInfo { name: CHANGELOG.into(), ..Default::default() }],
        ..Default::default()
    };
    Topology { epoch, subtopologies: vec![subtopology] }
}

fn joining(id: &str) -> HeartbeatRequest {
    Client::new(id).request()
}

fn leaving(id: &str) -> HeartbeatRequest {
    Client { epoch: -1, ..Client::new(id) }.request()
}

/// Returns settings with these `group.streams.*` keys. By default, assignments are not delayed.
fn streams_settings(keys: &[(&str, &str)]) -> GroupSettings {
    let mut properties = Properties::default();
    for (key, value) in
        [("initial.rebalance.delay.ms", "0"), ("assignment.interval.ms", "0")].iter().chain(keys)
    {
        properties.set(&format!("group.streams.{key}"), value).unwrap();
    }
    GroupSettings::from(&properties)
}

/// Returns a fixture in which the topology has two tasks.
fn with_topics(keys: &[(&str, &str)]) -> Fixture {
    let mut fixture = Fixture::with(streams_settings(keys));
    add_partitions(&mut fixture, &[SOURCE, CHANGELOG], 2);
    fixture
}

/// Adds partitions to topics, which are created if necessary.
fn add_partitions(fixture: &mut Fixture, topics: &[&str], count: i32) {
    let mut image = MetadataImage::clone(&fixture.image);
    for &name in topics {
        let topic_id = Uuid::from_u128(if name == SOURCE { 7 } else { 8 });
        let first = image.topic(name).map_or(0, |topic| topic.partition_count());
        if first == 0 {
            image.replay(image.next_offset(), &TopicRecord { name: name.into(), topic_id }.into()).unwrap();
        }
        for partition_id in first..first + count {
            let partition = PartitionRecord { topic_id, partition_id, ..PartitionRecord::default() };
            image.replay(image.next_offset(), &partition.into()).unwrap();
        }
    }
    fixture.image = Arc::new(image);
    fixture.coordinator.set_image(fixture.image.clone());
}

/// Returns `None` if the append was rejected.
fn send(fixture: &mut Fixture, request: HeartbeatRequest) -> Option<Result<StreamsMembership, Rejection>> {
    let heartbeat =
        StreamsHeartbeat { request, version: 1, client_id: "client".into(), client_host: "/host".into() };
    let call_id = fixture.send(Request::StreamsMember(Box::new(heartbeat)));
    let Reply::StreamsMember(result) = fixture.poll(call_id)? else { panic!("not a heartbeat") };
    Some(result)
}

fn accepted(fixture: &mut Fixture, request: HeartbeatRequest) -> HeartbeatResponse {
    send(fixture, request).unwrap().unwrap().response
}

/// Also checks that the rejection writes no record and changes no timer.
fn rejected(fixture: &mut Fixture, request: HeartbeatRequest) -> Rejection {
    let before = (fixture.log.len(), fixture.coordinator.deadlines.clone());
    let rejection = send(fixture, request).unwrap().unwrap_err();
    assert_eq!((fixture.log.len(), fixture.coordinator.deadlines.clone()), before);
    rejection
}

/// Returns the types of the records that a heartbeat writes.
fn written(fixture: &mut Fixture, request: HeartbeatRequest) -> Vec<u8> {
    let before = fixture.log.len();
    accepted(fixture, request);
    fixture.log[before..].iter().map(|(key, _)| key[1]).collect()
}

fn described(fixture: &mut Fixture) -> DescribedGroup {
    let request = DescribeStreams { group: GROUP.into(), includes_description: true };
    match fixture.call(Request::DescribeStreams(request)) {
        Reply::DescribeStreams(Ok(group)) => group,
        other => panic!("not described: {other:?}"),
    }
}

fn member_count(fixture: &mut Fixture) -> usize {
    described(fixture).members.len()
}

fn status_codes(response: &HeartbeatResponse) -> Vec<i8> {
    response.status.as_ref().unwrap().iter().map(|status| status.status_code).collect()
}

fn endpoint_count(response: &HeartbeatResponse) -> Option<usize> {
    response.partitions_by_user_endpoint.as_ref().map(Vec::len)
}

/// Sends heartbeats until the group is stable and every member has received all changes.
fn settled<const N: usize>(fixture: &mut Fixture, mut clients: [Client; N]) -> [Client; N] {
    for turn in 0..6 * N {
        clients[turn % N].beat(fixture);
    }
    assert_eq!(described(fixture).group_state, "Stable");
    clients
}

#[test]
fn join_and_leave_write_their_records_in_kafkas_order() {
    let mut fixture = with_topics(&[]);
    assert_eq!(written(&mut fixture, joining("a")), [19, 23, 17, 21, 20, 22]);
    assert_eq!(written(&mut fixture, joining("b")), [19, 17, 21, 21, 20, 22]);
    assert_eq!(written(&mut fixture, leaving("b")), [22, 21, 19, 17]);
    assert_eq!(written(&mut fixture, leaving("a")), [22, 21, 19, 17, 20]);
}

#[test]
fn task_moves_after_its_owner_has_revoked_it() {
    let (mut fixture, [mut first, mut second]) = (with_topics(&[]), ["a", "b"].map(Client::new));
    let mut beat = |client: &mut Client| {
        let interval_ms = client.beat(&mut fixture).heartbeat_interval_ms;
        (client.epoch, client.active.len(), interval_ms)
    };
    assert_eq!(beat(&mut first), (2, 2, INTERVAL_MS));
    assert_eq!(beat(&mut second), (3, 0, WAITING_INTERVAL_MS));
    assert_eq!(beat(&mut first), (2, 1, WAITING_INTERVAL_MS));
    assert_eq!(beat(&mut second), (3, 0, WAITING_INTERVAL_MS));
    assert_eq!(beat(&mut first), (3, 1, INTERVAL_MS));
    assert_eq!(beat(&mut second), (3, 1, INTERVAL_MS));
    fixture.pass_ms(REVOKE_MS.into());
    assert_eq!(member_count(&mut fixture), 2);
}

#[test]
fn steady_heartbeats_write_nothing_even_after_a_failover() {
    let mut fixture = with_topics(&[("num.standby.replicas", "1")]);
    let [mut member, _] = settled(&mut fixture, ["a", "b"].map(Client::with_endpoint));
    let records = fixture.log.len();
    for _ in 0..2 {
        let response = member.beat(&mut fixture);
        assert_eq!(
            (response.active_tasks, response.status, fixture.log.len()),
            (None, Some(vec![]), records)
        );
        fixture.fail_over();
    }
}

#[test]
fn group_rebalances_for_other_tags_but_not_for_their_order() {
    let mut fixture = with_topics(&[]);
    let epochs = [["zone", "cell"], ["cell", "zone"], ["cell", "row"]].map(|keys| {
        let tags = keys.map(|key| KeyValue { key: key.into(), value: "1".into() });
        accepted(&mut fixture, HeartbeatRequest { client_tags: Some(tags.into()), ..joining("a") })
            .member_epoch
    });
    assert_eq!(epochs, [2, 2, 3]);
}

#[test]
fn group_rebalances_for_another_number_of_standby_replicas() {
    let mut fixture = with_topics(&[]);
    let clients = settled(&mut fixture, ["a", "b"].map(Client::new));
    assert!(clients.iter().all(|client| client.standby.is_empty()));
    fixture.coordinator.settings = streams_settings(&[("num.standby.replicas", "1")]);
    let [first, second] = settled(&mut fixture, clients);
    assert_eq!((first.standby, second.standby), (second.active, first.active));
}

#[test]
fn status_follows_the_topics() {
    let (mut fixture, mut member) = (Fixture::with(streams_settings(&[])), Client::new("a"));
    let mut after_adding = |topics: &[&str]| {
        add_partitions(&mut fixture, topics, 2);
        let StreamsMembership { response, missing_topics } =
            send(&mut fixture, member.request()).unwrap().unwrap();
        member.receive(&response);
        let codes = status_codes(&response);
        assert_eq!(described(&mut fixture).group_state == "Stable", codes.is_empty());
        (codes, response.heartbeat_interval_ms, missing_topics.len(), member.active.len())
    };
    assert_eq!(after_adding(&[]), (vec![1], INTERVAL_MS, 0, 0));
    assert_eq!(after_adding(&[SOURCE]), (vec![3], WAITING_INTERVAL_MS, 1, 0));
    assert_eq!(after_adding(&[CHANGELOG]), (vec![], INTERVAL_MS, 0, 2));
    assert_eq!(after_adding(&[SOURCE]), (vec![2], INTERVAL_MS, 0, 0));
    // This heartbeat confirms the revocation.
    assert_eq!(after_adding(&[]), (vec![2], INTERVAL_MS, 0, 0));
    assert_eq!(after_adding(&[CHANGELOG]), (vec![], INTERVAL_MS, 0, 4));
}

#[test]
fn missing_source_topic_keeps_the_interval_during_the_initial_delay() {
    let mut fixture = Fixture::new();
    let response = accepted(&mut fixture, joining("a"));
    assert_eq!((status_codes(&response), response.heartbeat_interval_ms), (vec![5, 1], INTERVAL_MS));
    assert_eq!(described(&mut fixture).group_state, "NotReady");
}

#[test]
fn members_that_join_during_the_initial_delay_share_the_first_assignment() {
    let mut fixture = with_topics(&[("initial.rebalance.delay.ms", "3000")]);
    let mut clients = ["a", "b"].map(Client::new);
    for client in &mut clients {
        let response = client.beat(&mut fixture);
        assert_eq!((status_codes(&response), response.heartbeat_interval_ms), (vec![5], WAITING_INTERVAL_MS));
        assert_eq!((response.member_epoch, response.active_tasks), (1, Some(vec![])));
        fixture.pass_ms(1_500);
    }
    assert_eq!(described(&mut fixture).assignment_epoch, 3);
    for client in &mut clients {
        assert_eq!((client.beat(&mut fixture).status, client.active.len()), (Some(vec![]), 1));
    }
}

#[test]
fn assignment_interval_delays_the_target_unless_the_group_was_empty() {
    let mut fixture = with_topics(&[("assignment.interval.ms", "1000")]);
    accepted(&mut fixture, joining("a"));
    accepted(&mut fixture, leaving("a"));
    assert_eq!(accepted(&mut fixture, joining("a")).member_epoch, 4);
    let mut second = Client::new("b");
    fixture.pass_ms(999);
    assert_eq!((status_codes(&second.beat(&mut fixture)), second.epoch), (vec![5], 4));
    fixture.pass_ms(1);
    assert_eq!((status_codes(&second.beat(&mut fixture)), second.epoch), (vec![], 5));
}

#[test]
fn member_with_tasks_gets_no_status_for_a_delayed_assignment() {
    let mut fixture = with_topics(&[("assignment.interval.ms", "1000")]);
    let [mut member] = settled(&mut fixture, [Client::new("a")]);
    assert_eq!(status_codes(&accepted(&mut fixture, joining("b"))), [5]);
    let response = member.beat(&mut fixture);
    assert_eq!((response.status, response.heartbeat_interval_ms), (Some(vec![]), WAITING_INTERVAL_MS));
}

#[test]
fn shutdown_request_lasts_until_the_group_is_empty() {
    let staying = Client { epoch: 3, ..Client::new("b") }.request();
    for request in [staying, leaving("b"), leaving("removed")] {
        let (mut fixture, requester) = (with_topics(&[]), format!("member {} ", request.member_id));
        let [member, _] = settled(&mut fixture, ["a", "b"].map(Client::new));
        send(&mut fixture, HeartbeatRequest { shutdown_application: true, ..request });
        let response =
            accepted(&mut fixture, HeartbeatRequest { shutdown_application: true, ..member.request() });
        assert_eq!(status_codes(&response), [4]);
        assert!(response.status.unwrap()[0].status_detail.contains(&requester));
        fixture.pass_ms(TIMEOUT_MS);
        assert_eq!(accepted(&mut fixture, joining("a")).status, Some(vec![]));
    }
}

#[test]
fn members_receive_the_endpoints_once_after_each_change() {
    let mut fixture = with_topics(&[]);
    let [mut member, ..] = settled(&mut fixture, ["a", "b", "c"].map(Client::with_endpoint));
    // Keeps the tasks in place, so that only the endpoints change.
    fixture.coordinator.settings = streams_settings(&[
        ("assignment.interval.ms", "1000"),
        ("min.heartbeat.interval.ms", "50"),
        ("heartbeat.interval.ms", "50"),
    ]);
    let mut counts = |fixture: &mut Fixture| {
        [(); 2].map(|()| {
            fixture.pass_ms(50);
            endpoint_count(&member.beat(fixture))
        })
    };
    assert_eq!(counts(&mut fixture), [None, None]);
    fixture.fail_over();
    assert_eq!(counts(&mut fixture), [Some(3), None]);
    fixture.pass_ms(100);
    fixture.fail_over();
    assert_eq!(counts(&mut fixture), [Some(3), None]);
    accepted(&mut fixture, joining("b"));
    assert_eq!(counts(&mut fixture), [Some(2), None]);
    accepted(&mut fixture, leaving("c"));
    assert_eq!(counts(&mut fixture), [Some(1), None]);
    accepted(&mut fixture, leaving("b"));
    assert_eq!(counts(&mut fixture), [None, None]);
    fixture.pass_ms(1_000);
    assert_eq!(counts(&mut fixture), [Some(1), None], "the member has received more tasks");
}

#[test]
fn waiting_member_receives_the_endpoints_once_per_interval_and_with_new_tasks() {
    let (mut fixture, mut waiting) = (with_topics(&[]), Client::with_endpoint("b"));
    let join = |fixture: &mut Fixture, id: &str| Client::with_endpoint(id).beat(fixture);
    join(&mut fixture, "a");
    waiting.beat(&mut fixture);
    join(&mut fixture, "c");
    assert_eq!(endpoint_count(&waiting.beat(&mut fixture)), Some(3));
    join(&mut fixture, "d");
    fixture.pass_ms(i64::from(INTERVAL_MS) - 1);
    assert_eq!(endpoint_count(&waiting.beat(&mut fixture)), None);
    fixture.pass_ms(1);
    assert_eq!(endpoint_count(&waiting.beat(&mut fixture)), Some(4));
    accepted(&mut fixture, leaving("a"));
    assert_eq!(endpoint_count(&waiting.beat(&mut fixture)), Some(3));
}

#[test]
fn member_that_rejoins_an_empty_group_receives_the_endpoints() {
    let (mut fixture, mut member) = (with_topics(&[]), Client::with_endpoint("a"));
    member.beat(&mut fixture);
    fixture.pass_ms(TIMEOUT_MS);
    let mut member = Client { endpoint_epoch: member.endpoint_epoch, ..Client::with_endpoint("a") };
    assert_eq!(endpoint_count(&member.beat(&mut fixture)), Some(1));
}

#[test]
fn rack_aware_tags_cause_a_rebalance_and_a_status_for_members_without_them() {
    let mut fixture = with_topics(&[]);
    let client_tags = Some(vec![KeyValue { key: "cell".into(), value: "1".into() }]);
    let request = HeartbeatRequest { client_tags, ..joining("a") };
    assert_eq!(accepted(&mut fixture, request.clone()).member_epoch, 2);
    fixture.coordinator.settings = streams_settings(&[("rack.aware.assignment.tags", "zone, cell,row")]);
    let response = accepted(&mut fixture, request);
    assert_eq!((response.member_epoch, status_codes(&response)), (3, vec![6]));
    assert!(response.status.unwrap()[0].status_detail.contains("[zone, row]"));
}

#[test]
fn kafkas_order_of_configs_and_its_description_epochs_are_kept() {
    fn last_metadata(fixture: &mut Fixture) -> (StreamsGroupMetadataValue, &mut Bytes) {
        let bytes = fixture.log.iter_mut().rfind(|(key, _)| key[1] == 17).unwrap().1.as_mut().unwrap();
        (StreamsGroupMetadataValue::from_versioned_bytes(bytes.clone()).unwrap(), bytes)
    }
    let mut fixture = with_topics(&[("rack.aware.assignment.tags", "zone")]);
    let [member] = settled(&mut fixture, [Client::new("a")]);
    let (mut value, bytes) = last_metadata(&mut fixture);
    value.last_assignment_configs.as_mut().unwrap().swap(0, 1);
    (value.stored_description_topology_epoch, value.failed_description_topology_epoch) = (7, 8);
    *bytes = value.to_versioned_bytes(0);
    fixture.fail_over();
    assert!(written(&mut fixture, member.request()).is_empty());
    accepted(&mut fixture, joining("b"));
    assert_eq!(last_metadata(&mut fixture).0, StreamsGroupMetadataValue { epoch: 3, ..value });
}
