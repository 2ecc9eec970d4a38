//! Tests `promote` and `failover`.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use milena_client::{ConsumerOptions, GroupConsumer, GroupOptions, Reset, Subscription};
use milena_protocol::messages::{ElectLeadersRequest, InitProducerIdRequest};
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{ProducerEpoch, ProducerId, Timestamp};
use milena_tests::{Flavor, Process, Role, TestCluster, eventually, java, now_ms, paths, request};

use super::data::{GROUP, append, await_committed, commit, create_topic, only, read, topic_config};
use super::pair::{Pair, SETTINGS};
use super::{PARTITION, TOPIC, assert_contains};
use crate::TIMEOUT;
use crate::retried::{open_transaction, retry, send};

/// Longer than the 5 s without a write that every promotion needs.
const SHORT_TIMEOUT: &[&str] = &["--timeout", "8"];

#[test]
fn local_producer_with_the_id_of_a_source_producer_loses_no_record() {
    let mut pair = Pair::start();
    let [first, second] = [(); 2].map(|()| new_producer(&pair.target));
    assert_eq!([first, second].map(|id| produce_first_batch(&pair.source, id)), [0, 1]);
    pair.create(&[]);
    pair.await_copy(PARTITION);
    pair.run("promote", &[]);

    assert_eq!(produce_first_batch(&pair.target, first), 2);
    pair.target.kill(1);
    pair.target.restart(1).unwrap();
    assert_eq!(produce_first_batch(&pair.target, second), 3);
    assert_eq!(produce_first_batch(&pair.target, first), 2, "a local retry is a duplicate");
    assert_eq!(read(&pair.target, PARTITION).len(), 4);
}

#[test]
fn replica_that_missed_a_failover_leads_without_the_records_above_the_end() {
    let nodes = [Role::Broker, Role::Broker, Role::Controller].map(|role| (role, Flavor::Milena));
    let settings = [SETTINGS, &[("default.replication.factor", "2"), ("min.insync.replicas", "2")]].concat();
    let target = TestCluster::prepare(&nodes, &settings).unwrap();
    let mut pair = Pair { target, ..Pair::prepare(Flavor::Milena, 1, &[]) }.launch();
    let producer = new_producer(&pair.target);
    append(&pair.source, PARTITION, 0..3);
    pair.create(&[]);
    pair.await_copy(PARTITION);
    let expected = read(&pair.target, PARTITION);

    // Only node 1 copies these records, so they are not committed.
    pair.target.stop(2);
    assert_eq!(produce_first_batch(&pair.source, producer), 3);
    append(&pair.source, PARTITION, 4..6);
    eventually("the uncommitted records", TIMEOUT, || {
        let [source, copy] = [&pair.source, &pair.target].map(|cluster| {
            cluster.node(1).dir().join("data/orders-0/00000000000000000000.log").metadata().unwrap().len()
        });
        (copy >= source).then_some(())
    });
    pair.source.kill(1);
    pair.target.stop(1);
    pair.target.launch(2).unwrap();
    eventually("node 2 as the leader", TIMEOUT, || {
        pair.target.leader(PARTITION).filter(|node| node.id() == 2)
    });
    let mut lower = Command::new(paths::binary("milena"));
    lower.args(["topic", "config", TOPIC, "min.insync.replicas=1", "-b", &pair.target.node(2).bootstrap()]);
    java::run(lower, "").unwrap();
    pair.run("failover", &[]);

    replace_leader(&mut pair.target, 2, 1);
    assert_eq!(read(&pair.target, PARTITION), expected);
    assert_eq!(produce_first_batch(&pair.target, producer), 3);
    pair.target.stop(1);
    pair.target.launch(1).unwrap();
    assert_eq!(read(&pair.target, PARTITION).len(), 4, "the local record stays");
}

#[test]
fn copied_batch_that_an_unclean_election_restores_makes_no_local_batch_a_duplicate() {
    let nodes = [Role::Broker, Role::Broker, Role::Controller].map(|role| (role, Flavor::Milena));
    let target =
        TestCluster::prepare(&nodes, &[SETTINGS, &[("default.replication.factor", "2")]].concat()).unwrap();
    let mut pair = Pair { target, ..Pair::prepare(Flavor::Milena, 1, &[]) }.launch();
    let [first, second] = [(); 2].map(|()| new_producer(&pair.target));
    append(&pair.source, PARTITION, 0..3);
    pair.create(&[]);
    pair.await_copy(PARTITION);
    pair.target.stop(2);
    assert_eq!([first, second].map(|id| produce_first_batch(&pair.source, id)), [3, 4]);
    pair.await_copy(PARTITION);
    pair.source.kill(1);

    replace_leader(&mut pair.target, 1, 2);
    pair.run("failover", &[]);
    replace_leader(&mut pair.target, 2, 1);
    assert_eq!(produce_first_batch(&pair.target, first), 5);
    replace_leader(&mut pair.target, 1, 1);
    assert_eq!([second, first].map(|id| produce_first_batch(&pair.target, id)), [6, 5]);
}

/// Stops one node, starts another, and forces its election.
fn replace_leader(cluster: &mut TestCluster, old: i32, new: i32) {
    cluster.stop(old);
    cluster.launch(new).unwrap();
    let unclean = ElectLeadersRequest { election_type: 1, topic_partitions: None, timeout_ms: 10_000 };
    eventually("an unclean election", TIMEOUT, || {
        cluster.node(new).send(2, &unclean).ok()?;
        cluster.leader(PARTITION).filter(|node| node.id() == new).map(drop)
    });
}

#[test]
fn open_transaction_blocks_promote_and_is_aborted_by_failover() {
    let pair = Pair::start();
    open_transaction(&pair.source, TOPIC);
    append(&pair.source, PARTITION, 1..2);
    pair.create(&[]);
    pair.await_copy(PARTITION);

    assert_contains(&pair.run_failing("promote", SHORT_TIMEOUT), "orders-0 has an open transaction");
    pair.await_row(PARTITION, |row| row.state == "following");
    pair.assert_read_only();
    assert!(pair.target.read_committed(PARTITION).unwrap().is_empty());

    pair.run("failover", &[]);
    assert_eq!(append(&pair.target, PARTITION, 3..4), 3, "the abort marker has offset 2");
    let committed = pair.target.read_committed(PARTITION).unwrap();
    assert_eq!(committed.iter().map(|record| record.offset.0).collect::<Vec<_>>(), [1, 3]);
}

#[test]
fn late_writer_blocks_promote_and_is_reported_after_it() {
    let pair = Pair::following();
    let mut tool = Process::start(pair.command("promote", SHORT_TIMEOUT)).unwrap();
    let status = eventually("the end of `promote`", TIMEOUT, || {
        append(&pair.source, PARTITION, 0..1);
        tool.ended()
    });
    assert!(!status.success());
    // The cause is the lag or the recent write, depending on the time of the last fetch.
    eventually("the cause", TIMEOUT, || tool.lines().into_iter().find(|line| line.contains("orders-0 has")));
    pair.await_row(PARTITION, |row| row.state == "following");
    pair.assert_read_only();

    pair.run("promote", &[]);
    let expected = read(&pair.source, PARTITION);
    append(&pair.source, PARTITION, 0..2);
    let row = pair.await_row(PARTITION, |row| row.state == "promoted" && row.lag == Some(2));
    assert_contains(&row.error.unwrap(), "records that were not copied");
    assert_eq!(read(&pair.target, PARTITION), expected);
}

#[test]
fn mirror_is_not_deleted_while_only_the_source_has_records() {
    let pair = Pair::following();
    pair.run("failover", &[]);
    append(&pair.source, PARTITION, 3..5);
    let output = pair.command("delete", &[]).output().unwrap();
    assert_contains(&String::from_utf8_lossy(&output.stderr), "records that were not copied");
    assert!(!output.status.success() && pair.rows().is_ok());
    super::verify::tool(&pair.source, "topic create late");
    assert_contains(&pair.run_failing("delete", &[]), "topic late has no copy");
    pair.run("delete", &["--accept-differences"]);
}

#[test]
fn failover_does_not_leave_records_at_a_source_that_responds() {
    let pair = Pair::start();
    // The first batch uses up the rate for minutes.
    let records = ["x".repeat(500_000)];
    for _ in 0..3 {
        pair.source.append(PARTITION, &records);
    }
    pair.create(&["--rate", "1000"]);
    pair.await_row(PARTITION, |row| row.error.is_none() && row.lag.is_some_and(|lag| lag > 0));
    let output = pair.command("failover", &[]).output().unwrap();
    assert_contains(&String::from_utf8_lossy(&output.stderr), "are not copied yet");
    pair.assert_read_only();
    pair.run("failover", &["--accept-differences"]);
}

#[test]
fn paused_mirror_does_not_fail_over_by_default() {
    let pair = Pair::following();
    let pause = "--entity-type brokers --entity-default --add-config mirror.old.paused=true";
    super::verify::tool(&pair.target, &format!("kafka-configs --alter {pause}"));
    pair.await_row(PARTITION, |row| row.error.is_some());
    let output = pair.command("failover", &[]).output().unwrap();
    assert_contains(&String::from_utf8_lossy(&output.stderr), "the lag of a paused mirror is unknown");
    pair.assert_read_only();
}

#[test]
fn failover_with_a_dead_source_keeps_records_and_group_offsets() {
    let mut pair = Pair::following();
    let expected = read(&pair.source, PARTITION);
    commit(&pair.source, 2);
    await_committed(&pair.target, 2);
    pair.source.kill(1);
    pair.await_row(PARTITION, |row| row.state == "following" && row.error.is_some());

    pair.run("failover", &[]);
    assert_eq!(pair.rows().unwrap()[0].state, "promoted");
    assert_eq!(read(&pair.target, PARTITION), expected);
    await_committed(&pair.target, 2);
    assert_eq!(append(&pair.target, PARTITION, 3..4), 3);
    pair.run("delete", &[]);
}

#[test]
fn skipped_topic_blocks_promote_if_it_is_selected() {
    let pair = Pair::start();
    create_topic(&pair.source, "taken", &[]);
    create_topic(&pair.target, "taken", &[]);
    pair.create(&[]);
    pair.await_copy(PARTITION);
    retry("see the skipped topic", async || {
        let mirrors = pair.target.admin().describe_mirrors(None).await?;
        ensure!(mirrors.iter().any(|it| !it.skipped_topics.is_empty()), "{mirrors:?}");
        Ok(())
    });

    assert_contains(&pair.run_failing("promote", &[]), "no copy, such as taken");
    assert_contains(&pair.run_failing("promote", &["--topics", "orders|taken"]), "no copy, such as taken");
    pair.assert_read_only();
    pair.run("promote", &["--topics", TOPIC]);
}

#[test]
fn divergence_directly_before_a_failover_is_stored() {
    let pair = Pair::following();
    retry("delete the topic", async || only(pair.source.admin().delete_topics(&[TOPIC.to_owned()]).await?));
    create_topic(&pair.source, TOPIC, &[]);
    assert_eq!(pair.await_row(PARTITION, |row| row.state == "failed").lag, None);

    assert_contains(&pair.run("failover", &[]), "had failed before the failover");
    assert_contains(&topic_config(&pair.target, "mirror.failed.0").unwrap(), "recreated");
}

#[test]
fn source_group_blocks_promote_until_its_member_leaves() {
    let pair = Pair::following();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut member = runtime.block_on(async {
        // The member must stay in the group although it does not poll during the command.
        let limit = Duration::from_secs(900);
        let group =
            GroupOptions { session_timeout: limit, rebalance_timeout: limit, ..GroupOptions::new(GROUP) };
        let options = ConsumerOptions { reset: Reset::Earliest, ..ConsumerOptions::default() };
        let topics = Subscription::Topics(vec![TOPIC.to_owned()]);
        GroupConsumer::new(Arc::new(pair.source.admin()), topics, (group, options))
    });
    let mut count = 0;
    eventually("the three records", TIMEOUT, || {
        count += runtime.block_on(member.poll(Duration::from_secs(1))).unwrap().len();
        (count == 3).then_some(())
    });

    assert_contains(
        &pair.run_failing("promote", SHORT_TIMEOUT),
        "source group billing has members that read orders",
    );
    pair.await_row(PARTITION, |row| row.state == "following");
    pair.assert_read_only();

    runtime.block_on(member.close()).unwrap();
    pair.run("promote", &[]);
    await_committed(&pair.target, 3);
}

fn new_producer(cluster: &TestCluster) -> ProducerId {
    let request = InitProducerIdRequest { transactional_id: None, ..Default::default() };
    ProducerId(send(cluster, 4, &request, |response| response.error_code).producer_id)
}

/// Sends one record with sequence 0, and returns its offset.
fn produce_first_batch(cluster: &TestCluster, producer: ProducerId) -> i64 {
    // The state of a producer with an old timestamp would expire.
    let mut batch = BatchBuilder::default().producer(producer, ProducerEpoch(0), 0);
    batch.push(NewRecord { timestamp: Timestamp(now_ms()), ..NewRecord::default() });
    let request = request::produce((TOPIC, 0), -1, batch.build().into_bytes());
    let response =
        send(cluster, 9, &request, |response| response.responses[0].partition_responses[0].error_code);
    response.responses[0].partition_responses[0].base_offset
}
