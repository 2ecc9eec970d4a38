//! Real clients in a consumer group and in a share group, while members, leaders and coordinators are killed.
//!
//! A member program takes the arguments `BOOTSTRAP TOPIC join classic|consumer|share`. It joins the group that is named after the
//! topic, and leaves when its stdin closes. It prints:
//!
//! | line | when |
//! |---|---|
//! | `gets PARTITION MICROSECONDS`, `loses PARTITION MICROSECONDS` | it gains or loses a partition |
//! | `reads PARTITION OFFSET` | a record is delivered |
//! | `accepted PARTITION OFFSET` | the broker confirmed the acknowledgement. A record with the value `poison` is released instead. |

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use milena_client::admin::{ConfigChange, ConfigResource, GroupDescription, ResourceType};
use milena_client::{Admin, Options};
use milena_tests::{Process, TestCluster, client, eventually, java, paths, within};
use tokio::runtime::Runtime;

use crate::TIMEOUT;

/// The name of both the topic and the group.
const NAME: &str = "work";
const DELIVERIES: usize = 6;
const SETTINGS: [(&str, &str); 9] = [
    ("min.insync.replicas", "2"),
    ("group.consumer.heartbeat.interval.ms", "500"),
    ("group.consumer.min.heartbeat.interval.ms", "500"),
    ("group.consumer.session.timeout.ms", "12000"),
    ("group.consumer.min.session.timeout.ms", "12000"),
    ("group.share.heartbeat.interval.ms", "500"),
    ("group.share.min.heartbeat.interval.ms", "500"),
    ("group.share.delivery.count.limit", "6"),
    ("share.coordinator.state.topic.num.partitions", "3"),
];

struct Member {
    process: Process,
    ended_at: Option<i64>,
}

impl Member {
    /// Returns the two numbers of each line that begins with `word`.
    fn events(&self, word: &str) -> Vec<(i32, i64)> {
        let event = |line: &String| {
            let (partition, number) = line.strip_prefix(word)?.trim().split_once(' ')?;
            partition.parse().ok().zip(number.parse().ok())
        };
        self.process.lines().iter().filter_map(event).collect()
    }

    /// Returns each partition that the member has owned, with the start and end time of the ownership.
    fn ownerships(&self) -> Vec<(i32, i64, i64)> {
        let (gains, losses) = (self.events("gets"), self.events("loses"));
        let end = |partition, since| {
            losses.iter().find(|(lost, at)| *lost == partition && *at > since).map(|(_, at)| *at)
        };
        gains
            .into_iter()
            .map(|(it, since)| (it, since, end(it, since).or(self.ended_at).unwrap_or(i64::MAX)))
            .collect()
    }
}

struct Fixture {
    cluster: TestCluster,
    runtime: Runtime,
    admin: Admin,
    partitions: i32,
    members: Vec<Member>,
    /// Maps the partition and offset of each record to whether it is a poison record.
    written: BTreeMap<(i32, i64), bool>,
}

impl Fixture {
    fn start(partitions: i32) -> Self {
        let (cluster, runtime) = (TestCluster::start(3, &SETTINGS).unwrap(), Runtime::new().unwrap());
        let admin = Admin::new(cluster.bootstrap().split(',').map(Into::into), Options::default());
        let earliest = ("share.auto.offset.reset".to_owned(), ConfigChange::Set("earliest".to_owned()));
        let group = ConfigResource { kind: ResourceType::Group, name: NAME.to_owned() };
        runtime.block_on(admin.incremental_alter_configs(&[(group, [earliest].into())], false)).unwrap();
        let topic = client::topic(NAME, partitions, Some(3), &[]);
        runtime.block_on(admin.create_topics(&[topic], false)).unwrap();
        Self { cluster, runtime, admin, partitions, members: Vec::new(), written: BTreeMap::new() }
    }

    fn join(&mut self, family: &str, protocol: &str) -> usize {
        let clients = paths::cache().join("clients");
        let (mut command, program) = match family {
            "java" => (java::java_with(&clients.join("java")), Some("Member".into())),
            "librdkafka" => (
                Command::new(clients.join("venv/bin/python")),
                Some(paths::repository().join("tests/clients/python/member.py")),
            ),
            _ => (Command::new(clients.join("franz")), None),
        };
        command.args(program).args([&self.cluster.bootstrap(), NAME, "join", protocol]);
        self.members.push(Member { process: Process::start_held(command).unwrap(), ended_at: None });
        self.members.len() - 1
    }

    fn kill(&mut self, member: usize) {
        self.members[member].process.kill();
        self.members[member].ended_at =
            SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros().try_into().ok();
    }

    fn leave(&mut self, member: usize) {
        let process = &mut self.members[member].process;
        process.release();
        assert!(
            eventually("a member to exit", TIMEOUT, || process.ended()).success(),
            "{:?}",
            process.lines()
        );
        self.kill(member);
    }

    fn crash(&mut self, node: i32) {
        self.cluster.kill(node);
        self.cluster.restart(node).unwrap();
        eventually("replicas in sync", TIMEOUT, || {
            let topics = self.runtime.block_on(self.admin.list_topics()).ok()?.into_values().flatten();
            topics.flat_map(|topic| topic.partitions).all(|partition| partition.isr.len() == 3).then_some(())
        });
    }

    fn write(&mut self, batches: usize) {
        for (batch, partition) in
            (0..batches).flat_map(|batch| (0..self.partitions).map(move |it| (batch, it)))
        {
            let values = Vec::from_iter(
                (0..10).map(|at| if (batch, at) == (0, 5) { "poison" } else { "job" }.to_owned()),
            );
            let base = self.cluster.append((NAME, partition), &values);
            self.written
                .extend((base..).zip(values).map(|(offset, value)| ((partition, offset), value == "poison")));
        }
    }

    fn events(&self, word: &str) -> Vec<(i32, i64)> {
        self.members.iter().flat_map(|member| member.events(word)).collect()
    }

    /// Waits until the group consists of the running members and each has a partition.
    fn await_members(&mut self) -> GroupDescription {
        eventually("a stable group", TIMEOUT, || {
            let mut running = 0;
            for member in self.members.iter_mut().filter(|member| member.ended_at.is_none()) {
                assert_eq!(
                    member.process.ended(),
                    None,
                    "{:?}",
                    member.process.lines().iter().rev().take(30).collect::<Vec<_>>()
                );
                running += 1;
            }
            let group = self.runtime.block_on(self.admin.describe_any_group(NAME)).ok()?;
            let is_complete = group.members.len() == running
                && group.members.iter().all(|member| !member.partitions.is_empty());
            (group.state == "Stable" && is_complete).then_some(group)
        })
    }

    /// Writes records, and waits until the stable group has read and committed all.
    fn settle(&mut self) -> GroupDescription {
        self.await_members();
        self.write(1);
        self.await_offsets();
        self.await_members()
    }

    fn await_offsets(&self) {
        let ends =
            BTreeMap::from_iter(self.written.keys().map(|(partition, offset)| (*partition, offset + 1)));
        let offsets = || {
            let offsets = self.runtime.block_on(self.admin.any_group_offsets(NAME));
            offsets.map(|it| BTreeMap::from_iter(it.iter().map(|((_, index), at)| (index.0, at.offset.0))))
        };
        let unread = || {
            let read = BTreeSet::from_iter(self.events("reads"));
            Vec::from_iter(self.written.keys().filter(|record| !read.contains(record)))
        };
        assert!(
            within(TIMEOUT, || (offsets().ok()? == ends && unread().is_empty()).then_some(())).is_some(),
            "the group has not finished\nends: {ends:?}\ncommitted: {:?}\nunread: {:?}\n{:?}",
            offsets(),
            unread(),
            self.runtime.block_on(self.admin.describe_any_group(NAME))
        );
    }
}

#[test]
fn partition_has_one_owner_through_an_upgrade_kills_and_a_downgrade() {
    let (mut fixture, families) = (Fixture::start(12), ["java", "librdkafka", "franz-go"]);
    let old = families.map(|family| fixture.join(family, "classic"));
    assert_eq!(fixture.settle().epochs, None);
    let new = families.map(|family| fixture.join(family, "consumer"));
    let mixed = fixture.settle();
    assert_eq!(mixed.members.iter().filter(|member| member.is_classic).count(), 3);
    fixture.leave(old[0]);
    fixture.crash(mixed.coordinator.id.0);
    fixture.leave(old[1]);
    fixture.kill(old[2]);
    fixture.kill(new[2]);
    let successor = fixture.join("franz-go", "consumer");
    let upgraded = fixture.settle();
    fixture.crash(upgraded.coordinator.id.0);
    assert_eq!(fixture.settle().members.len(), 3);
    for family in families {
        fixture.join(family, "classic");
    }
    fixture.settle();
    [new[0], new[1], successor].into_iter().for_each(|member| fixture.leave(member));
    assert_eq!(fixture.settle().epochs, None);

    let members = fixture.members.iter().enumerate();
    let mut ownerships = Vec::from_iter(
        members.flat_map(|(at, it)| it.ownerships().into_iter().map(move |ownership| (ownership, at))),
    );
    ownerships.sort_unstable();
    assert_eq!(BTreeSet::from_iter(ownerships.iter().map(|(_, member)| member)).len(), fixture.members.len());
    for (((partition, _, end), first), ((next, since, _), second)) in ownerships.iter().zip(&ownerships[1..])
    {
        assert!(
            partition != next || first == second || end <= since,
            "members {first} and {second} own {partition}: {ownerships:?}"
        );
    }
}

#[test]
fn shared_record_is_delivered_until_it_is_accepted_or_given_up() {
    let mut fixture = Fixture::start(3);
    let families = ["java", "franz-go", "franz-go", "java", "franz-go", "franz-go"];
    let members = families.map(|family| fixture.join(family, "share"));
    fixture.settle();
    let count = |events: &[(i32, i64)], record| events.iter().filter(|it| **it == record).count();
    eventually("every delivery of the poison", TIMEOUT, || {
        let reads = fixture.events("reads");
        fixture
            .written
            .iter()
            .all(|(it, is_poison)| count(&reads, *it) == if *is_poison { DELIVERIES } else { 1 })
            .then_some(())
    });
    // Each broker leads a partition or is a coordinator. The members are slow, so they hold acquired records when it is killed.
    for (node, victim) in (1..=3).zip(members) {
        let finished = BTreeSet::from_iter(fixture.written.keys().copied());
        let deliveries = |fixture: &Fixture| {
            fixture.events("reads").iter().filter(|record| finished.contains(record)).count()
        };
        let before = deliveries(&fixture);
        fixture.write(15);
        fixture.kill(victim);
        fixture.crash(node);
        let successor = fixture.join("franz-go", "share");
        fixture.await_offsets();
        assert_eq!(deliveries(&fixture), before, "finished records are delivered again");
        assert_eq!(fixture.members[successor].process.ended(), None);
    }
    let accepted = fixture.events("accepted");
    assert_eq!(BTreeSet::from_iter(&accepted).len(), accepted.len(), "records are accepted twice");
    assert!(fixture.members[3..6].iter().all(|member| !member.events("accepted").is_empty()));
    eprintln!(
        "{} records, {} deliveries, {} confirmed",
        fixture.written.len(),
        fixture.events("reads").len(),
        accepted.len()
    );
}
