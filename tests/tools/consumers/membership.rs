//! A group member through failed partitions, new partitions and broker restarts.

use std::time::Duration;

use milena_client::{ConsumerOptions, GroupConsumer, GroupOptions, Reset, Subscription};
use milena_tests::wait::eventually;

use super::{Fixture, TIMEOUT, TOPIC};

const GROUP: &str = "readers";
const ADD_PARTITION: &str = "kafka-topics {b} --alter --topic events --partitions 2";

/// Options with a heartbeat every second, and without periodic commits during a test.
fn options() -> GroupOptions {
    GroupOptions {
        session_timeout: Duration::from_secs(15),
        commit_interval: Some(TIMEOUT * 10),
        ..GroupOptions::new(GROUP)
    }
}

fn member(fixture: &Fixture, group: GroupOptions, reset: Reset) -> GroupConsumer {
    let options =
        ConsumerOptions { reset, fetch_wait: Duration::from_millis(50), ..ConsumerOptions::default() };
    GroupConsumer::new(fixture.admin.clone(), Subscription::Topics(vec![TOPIC.to_owned()]), (group, options))
}

fn poll(fixture: &Fixture, member: &mut GroupConsumer, max_wait: Duration) -> Vec<String> {
    let records = fixture.runtime.block_on(member.poll(max_wait)).unwrap();
    records.into_iter().map(|it| String::from_utf8(it.record.value.unwrap().to_vec()).unwrap()).collect()
}

#[test]
fn failed_partition_does_not_drop_the_records_of_others() {
    let fixture = Fixture::new(&["one", "two"]);
    fixture.run(ADD_PARTITION);
    fixture.produce(1, &["other"]);
    fixture.set_offset(GROUP, 0, 0);
    fixture.set_offset(GROUP, 1, 99);
    let line =
        "kafka-console-consumer {b} --topic events --group readers --command-property auto.offset.reset=none";
    let output = fixture.command(line).output().unwrap();
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "one\ntwo\n");
    assert_eq!((output.status.code(), fixture.committed(GROUP)), (Some(1), 2));
}

#[test]
fn member_reads_a_new_topic_and_new_partitions_from_their_start() {
    let fixture = Fixture::without_topic();
    // A short session makes the member look for partitions more often.
    let group = GroupOptions { session_timeout: Duration::from_secs(3), ..options() };
    let mut member = member(&fixture, group, Reset::Latest);
    eventually("the member joins", TIMEOUT, || {
        poll(&fixture, &mut member, Duration::ZERO);
        member.positions()
    });
    fixture.run("topic create events --partitions 1");
    fixture.produce(0, &["one"]);
    assert_eq!(poll(&fixture, &mut member, TIMEOUT), ["one"]);
    fixture.run(ADD_PARTITION);
    fixture.produce(1, &["two"]);
    assert_eq!(poll(&fixture, &mut member, TIMEOUT), ["two"]);
}

#[test]
fn member_keeps_its_id_and_position_through_a_broker_restart() {
    let mut fixture = Fixture::new(&["one"]);
    let mut member = member(&fixture, options(), Reset::Earliest);
    assert_eq!(poll(&fixture, &mut member, TIMEOUT), ["one"]);
    let ids = fixture.member_ids(GROUP);
    fixture.broker.kill();
    // A heartbeat fails in this time.
    assert!(poll(&fixture, &mut member, Duration::from_millis(1200)).is_empty());
    fixture.broker.restart().unwrap();
    fixture.produce(0, &["two"]);
    assert_eq!(poll(&fixture, &mut member, TIMEOUT), ["two"]);
    assert_eq!(fixture.member_ids(GROUP), ids);
    fixture.runtime.block_on(member.close()).unwrap();
    assert_eq!(fixture.committed(GROUP), 2);
}

#[test]
fn member_that_does_not_poll_is_removed_and_later_continues() {
    let (fixture, second) = (Fixture::new(&["one"]), Duration::from_secs(1));
    let group = GroupOptions { session_timeout: second, rebalance_timeout: second, ..options() };
    let mut member = member(&fixture, group, Reset::Earliest);
    assert_eq!(poll(&fixture, &mut member, TIMEOUT), ["one"]);
    eventually("the member expires", TIMEOUT, || fixture.member_ids(GROUP).is_empty().then_some(()));
    fixture.produce(0, &["two"]);
    assert_eq!(poll(&fixture, &mut member, TIMEOUT), ["two"]);
}
