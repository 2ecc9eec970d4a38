//! Consumer groups and share groups under lost replies, refused appends, new coordinators and time. `tests/broker/modern_groups`
//! compares the answers with Kafka's.

use milena_protocol::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, RequestTopicPartitions,
};
use milena_protocol::messages::metadata_records::{PartitionRecord, TopicRecord};
use proptest::prelude::*;

use super::*;

/// A member as its client sees it.
#[derive(Debug, Clone, Default)]
struct Client {
    id: ByteString,
    epoch: i32,
    owned: Partitions,
}

fn client(id: &str) -> Client {
    Client { id: id.into(), ..Client::default() }
}

impl World {
    fn with_partitions(count: i32) -> Self {
        let mut world = Self::new();
        world.set_partitions(count);
        world
    }

    fn set_partitions(&mut self, count: i32) {
        let (mut image, topic_id) = (MetadataImage::default(), topic_id().0);
        image.replay(Offset(0), &TopicRecord { name: "truck_gps".into(), topic_id }.into()).unwrap();
        for partition_id in 0..count {
            let partition = PartitionRecord { topic_id, partition_id, ..PartitionRecord::default() };
            image.replay(image.next_offset(), &partition.into()).unwrap();
        }
        self.image = Arc::new(image);
        self.coordinator.set_image(self.image.clone());
    }

    /// The client takes in the answer, if the log lets one come.
    fn beat(&mut self, kind: ModernType, client: &mut Client) -> Option<Result<Membership, ErrorCode>> {
        let owned = by_topic(client.owned.clone())
            .map(|(topic_id, partitions)| RequestTopicPartitions { topic_id, partitions });
        let request = ConsumerGroupHeartbeatRequest {
            group_id: GROUP.into(),
            member_id: client.id.clone(),
            member_epoch: client.epoch,
            rebalance_timeout_ms: if kind == ModernType::Share { -1 } else { REBALANCE_MS },
            subscribed_topic_names: Some(vec!["truck_gps".into()]),
            topic_partitions: Some(owned.collect()),
            ..Default::default()
        };
        let beat = MemberHeartbeat { kind, request, client_id: "client".into(), client_host: "/host".into() };
        let ticket = self.send(Request::Member(Box::new(beat)));
        let Reply::Member(answer) = self.poll(ticket)? else { panic!("no heartbeat") };
        let membership = answer.clone().unwrap_or_default();
        (client.epoch, client.owned) = (membership.epoch.max(0), membership.assignment.unwrap_or_default());
        Some(answer.map_err(|refusal| refusal.code))
    }

    fn consume(&mut self, client: &mut Client) -> Result<Membership, ErrorCode> {
        self.pass_ms(1_000);
        self.beat(ModernType::Consumer, client).unwrap()
    }

    fn share(&mut self, client: &mut Client) -> Option<Initialization> {
        self.pass_ms(1_000);
        self.beat(ModernType::Share, client).unwrap().unwrap().initialization
    }

    fn initialized(&mut self, work: Initialization) -> bool {
        let step = SharedPartitions(GROUP.into(), SharedStep::Initialized(work));
        matches!(self.ask(Request::Shared(step)), Reply::Shared(Ok(_)))
    }

    fn member_ids(&mut self) -> Vec<ByteString> {
        match self.ask(Request::DescribeModern(DescribeModern(ModernType::Consumer, GROUP.into()))) {
            Reply::DescribeModern(Ok(group)) => {
                group.members.into_iter().map(|member| member.member_id).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Keeps the last record of each key.
    fn compact(&mut self) {
        let last: BTreeMap<_, _> =
            self.log.iter().enumerate().map(|(place, (key, _))| (key.clone(), place)).collect();
        let kept = self
            .log
            .drain(..)
            .enumerate()
            .filter(|(place, (key, value))| last[key] == *place && value.is_some());
        self.log = kept.map(|(_, record)| record).collect();
    }
}

#[test]
fn member_that_does_not_revoke_is_fenced_and_its_heir_asks_often() {
    let (mut world, mut first, mut second) = (World::with_partitions(2), client("a"), client("b"));
    assert_eq!(world.consume(&mut first).unwrap().interval_ms, 5_000);
    for _ in 0..=REBALANCE_MS / 2_000 {
        assert_eq!(world.consume(&mut second).unwrap().interval_ms, settings::WAITING_INTERVAL_MS);
        assert!(second.owned.is_empty());
        world.consume(&mut first.clone()).ok();
    }
    assert_eq!(world.consume(&mut first), Err(ErrorCode::UnknownMemberId));
    assert_eq!((world.consume(&mut second).unwrap().interval_ms, second.owned.len()), (5_000, 2));
}

#[test]
fn heir_of_a_silent_member_sends_a_heartbeat_when_its_session_has_ended() {
    let (mut world, mut silent, mut heir) = (World::with_partitions(2), client("a"), client("b"));
    world.consume(&mut silent).unwrap();
    world.consume(&mut heir).unwrap();
    assert_eq!(world.consume(&mut silent).unwrap().interval_ms, settings::WAITING_INTERVAL_MS, "it revokes");
    world.consume(&mut silent).unwrap();
    let (mut interval_ms, mut intervals) = (4_000, Vec::new());
    while heir.owned.len() < 2 && intervals.len() < 20 {
        world.pass_ms(interval_ms.into());
        interval_ms = world.beat(ModernType::Consumer, &mut heir).unwrap().unwrap().interval_ms;
        intervals.push(interval_ms);
    }
    assert_eq!(intervals, [&[5_000; 8][..], &[1_000 + settings::WAITING_INTERVAL_MS, 5_000]].concat());
}

#[test]
fn offsets_of_a_consumer_group_expire_when_no_member_subscribes() {
    let mut world = World::with(GroupSettings {
        offsets_retention_ms: 1,
        offsets_retention_check_interval_ms: 1_000,
        ..GroupSettings::default()
    });
    let mut member = client("a");
    world.consume(&mut member).unwrap();
    world.ask(commit(caller(&member.id, member.epoch), 5));
    world.pass_ms(44_000);
    assert_eq!(fetch(&mut world).len(), 1);
    world.pass_ms(3_000);
    assert_eq!((fetch(&mut world).len(), world.coordinator.groups.len()), (0, 0));
    world.compact();
    assert_eq!(world.log, []);
}

#[test]
fn downgraded_group_rebalances_under_the_next_coordinator_too() {
    let (mut world, mut member) = (World::with_partitions(2), client("a"));
    world.consume(&mut member).unwrap();
    let (classic, ticket) = world.join_new("b");
    world.joined(ticket);
    world.consume(&mut Client { epoch: -1, ..member }).unwrap();
    world.fail_over();
    assert_eq!(
        (world.state(), Vec::from_iter(world.group().members.keys())),
        ("PreparingRebalance", vec![&classic])
    );
}

#[test]
fn share_partitions_are_assigned_after_the_last_attempt_and_new_ones_start_at_zero() {
    let (mut world, mut member) = (World::with_partitions(1), client("a"));
    let first = world.share(&mut member).unwrap();
    assert_eq!(world.share(&mut member), None, "an attempt runs");
    world.fail_over();
    let second = world.share(&mut member).unwrap();
    assert!(second.state_epoch > first.state_epoch && !world.initialized(first));
    assert_eq!((world.share(&mut member), member.owned.len(), second.starts[0].1), (None, 0, Offset::NONE));
    assert!(world.initialized(second));
    assert_eq!((world.share(&mut member), member.owned.len()), (None, 1));
    world.set_partitions(2);
    assert_eq!(world.share(&mut member).unwrap().starts, [((topic_id(), PartitionIndex(1)), Offset::ZERO)]);
    let living = world.coordinator.groups.modern(GROUP).cloned();
    world.fail_over();
    assert_eq!(world.coordinator.groups.modern(GROUP).cloned(), living);
}

proptest! {
    #[test]
    fn partition_has_one_owner_and_the_log_rebuilds_the_group(steps in prop::collection::vec((0..4usize, 0..20u8), 1..80)) {
        let (mut world, mut partitions) = (World::with_partitions(5), 5);
        let mut clients = ["a", "b", "c", "d"].map(client);
        for (who, step) in steps {
            world.pass_ms(if step == 0 { 30_000 } else { 400 });
            let members = world.member_ids();
            clients.iter_mut().filter(|it| !members.contains(&it.id)).for_each(|fenced| fenced.owned.clear());
            world.refuses_appends = step == 1;
            match step {
                2 | 3 => drop(world.beat(ModernType::Consumer, &mut clients[who].clone())),
                4 => clients[who] = Client { epoch: -1, ..client(&clients[who].id) },
                5 => {
                    partitions += 1;
                    world.set_partitions(partitions);
                }
                6 | 7 => {
                    let living = world.coordinator.groups.modern(GROUP).cloned();
                    if step == 7 {
                        world.compact();
                    }
                    world.fail_over();
                    prop_assert_eq!(world.coordinator.groups.modern(GROUP).cloned(), living);
                }
                _ => drop(world.beat(ModernType::Consumer, &mut clients[who])),
            }
            let owned = Vec::from_iter(clients.iter().flat_map(|client| client.owned.iter().copied()));
            prop_assert_eq!(Partitions::from_iter(owned.clone()).len(), owned.len(), "{:?}", clients);
        }
        world.refuses_appends = false;
        for turn in 0..8 * clients.len() {
            world.consume(&mut clients[turn % 4]).ok();
        }
        prop_assert_eq!(world.coordinator.groups.modern(GROUP).unwrap().state(), "Stable");
        prop_assert_eq!(Ok(clients.iter().map(|client| client.owned.len()).sum()), usize::try_from(partitions));
    }
}
