//! Tests that `verify` finds differences, and that they block a promotion.

use std::fs;
use std::process::Command;
use std::time::Duration;

use milena_protocol::records::{BatchBuilder, NewRecord, batches};
use milena_tests::{Flavor, TestCluster, client, eventually, java, paths};

use super::data::{GROUP, append, await_committed, commit, create_topic, only, topic_config, trim};
use super::pair::Pair;
use super::{PARTITION, TOPIC, assert_contains};
use crate::TIMEOUT;
use crate::retried::retry;

const AUTHORIZER: &[(&str, &str)] = &[
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("super.users", "User:ANONYMOUS"),
];

pub(super) fn tool(cluster: &TestCluster, line: &str) {
    let mut command = Command::new(paths::binary("milena"));
    command.args(line.split(' ')).args(["--bootstrap-server", &cluster.bootstrap()]);
    java::run(command, "").unwrap();
}

/// Waits until `verify` prints exactly one difference for each of the beginnings in `expected`.
fn await_differences(pair: &Pair, expected: &[&str]) {
    retry("see the differences", async || {
        let output = pair.command("verify", &["-o", "json"]).output()?;
        let rows: Vec<serde_json::Value> =
            serde_json::from_slice(&output.stdout).map_err(|_| anyhow::anyhow!("{output:?}"))?;
        let found = Vec::from_iter(
            rows.iter().map(|it| format!("{} {}", it["severity"], it["difference"]).replace('"', "")),
        );
        let has_all = expected.iter().all(|start| found.iter().any(|it| it.starts_with(start)));
        anyhow::ensure!(has_all && found.len() == expected.len(), "{found:#?}");
        assert_eq!(output.status.success(), found.iter().all(|it| it.starts_with("info")));
        Ok(())
    });
}

/// Replaces the value of the copy's only record in the batch at `offset`, with a correct CRC.
fn change_record(pair: &mut Pair, offset: i64) {
    pair.target.stop(1);
    let path = pair.target.node(1).dir().join("data/orders-0/00000000000000000000.log");
    let changed = batches(fs::read(&path).unwrap().into()).map(Result::unwrap).flat_map(|batch| {
        let header = *batch.header();
        if header.base_offset.0 != offset {
            return batch.into_bytes();
        }
        let (mut other, value) = (BatchBuilder::default(), "x".repeat(offset.to_string().len()));
        other.push(NewRecord {
            timestamp: header.max_timestamp,
            value: Some(value.as_bytes()),
            ..NewRecord::default()
        });
        let other = other.build().stamped(header.base_offset, header.leader_epoch);
        assert_eq!(other.size_bytes(), batch.size_bytes());
        other.into_bytes()
    });
    fs::write(&path, Vec::from_iter(changed)).unwrap();
    pair.target.restart(1).unwrap();
}

#[test]
fn each_planted_difference_is_listed() {
    let mut pair = Pair::prepare(Flavor::Milena, 1, AUTHORIZER).launch();
    let [revoked, granted] = ["User:alice", "User:bob"].map(|user| [client::allow(user, 3, (2, TOPIC))]);
    retry("create an ACL", async || Ok(pair.source.admin().create_acls(&revoked).await?));
    ["deleted", "grown", "split", "trimmed"].iter().for_each(|name| create_topic(&pair.source, name, &[]));
    (0..3).for_each(|it| _ = append(&pair.source, PARTITION, it..it + 1));
    append(&pair.source, ("trimmed", 0), 0..3);
    commit(&pair.source, 1);
    pair.create(&["--acls"]);
    await_differences(&pair, &[]);

    // Otherwise the mirror would remove half of the differences.
    tool(
        &pair.target,
        "kafka-configs --alter --entity-type brokers --entity-default --add-config mirror.old.paused=true",
    );
    change_record(&mut pair, 1);
    [&pair.source, &pair.target].iter().for_each(|it| create_topic(it, "taken", &[]));
    create_topic(&pair.source, "new", &[]);
    retry("delete a topic", async || only(pair.source.admin().delete_topics(&["deleted".to_owned()]).await?));
    tool(&pair.source, "kafka-topics --alter --topic grown --partitions 2");
    tool(&pair.target, "kafka-topics --alter --topic split --partitions 2");
    tool(&pair.source, "topic config orders retention.bytes=77777 min.insync.replicas=2");
    trim(&pair.source, "trimmed", 2);
    append(&pair.source, ("trimmed", 0), 3..4);
    commit(&pair.target, 3);
    retry("delete an ACL", async || Ok(pair.source.admin().delete_acls(&revoked).await?));
    retry("create an ACL", async || Ok(pair.source.admin().create_acls(&granted).await?));
    await_differences(
        &pair,
        &[
            "blocker orders-0 has different records at offset 1",
            "blocker topic taken has no copy",
            "pending topic new has no copy",
            "blocker topic deleted was deleted",
            "pending topic grown has 2 partition(s) at the source and 1 here",
            "blocker topic split has 1 partition(s) at the source and 2 here",
            "pending topic orders has retention.bytes=77777 at the source and -1 here",
            "info topic orders has min.insync.replicas=2",
            "info trimmed-0 starts at offset 2 at the source and at 0 here",
            "pending trimmed-0 ends at offset 4 at the source and at 3 here",
            "blocker group billing has the offset 1 for orders-0 at the source and 3 here",
            "blocker ACL Allow User:alice from * to Read on Topic Literal:orders exists only here",
            "pending ACL Allow User:bob from * to Read on Topic Literal:orders exists only at the source",
        ],
    );
}

#[test]
fn records_that_a_group_would_skip_and_acls_of_future_topics_are_blockers() {
    let no_retention =
        [("log.initial.task.delay.ms", "3600000"), ("log.retention.check.interval.ms", "3600000")];
    let pair = Pair::prepare(Flavor::Milena, 1, &[AUTHORIZER, &no_retention].concat()).launch();
    create_topic(&pair.source, "tried", &[]);
    create_topic(&pair.source, "expired", &[("retention.ms", "86400000")]);
    create_topic(&pair.source, "sized", &[("retention.bytes", "99999")]);
    [PARTITION, ("tried", 0), ("expired", 0), ("sized", 0)]
        .into_iter()
        .for_each(|it| _ = append(&pair.source, it, 0..3));
    commit(&pair.source, 1);
    pair.create(&["--acls", "--own-retention"]);
    await_differences(&pair, &[]);

    trim(&pair.source, TOPIC, 2);
    [TOPIC, "expired", "sized"].iter().for_each(|name| trim(&pair.target, name, 3));
    for line in [
        "topic config tried cleanup.policy=compact retention.bytes=77777",
        "topic config sized retention.bytes=77777",
        "kafka-consumer-groups --reset-offsets --group billing --topic tried --to-latest --execute",
        "kafka-acls --add --allow-principal User:eve --operation Read --topic future",
        "kafka-acls --add --allow-principal User:eve --operation Read --topic pay- --resource-pattern-type prefixed",
        "kafka-acls --add --deny-principal User:eve --operation All --cluster",
    ] {
        tool(&pair.target, line);
    }
    await_differences(
        &pair,
        &[
            "info topic tried has retention.bytes=-1",
            "blocker topic sized has retention.bytes=99999",
            "info sized-0 starts at offset 0",
            "blocker sized-0 has deleted records that the source keeps, from offset 0",
            "info expired-0 starts at offset 0",
            "blocker orders-0 has deleted records that the source keeps, from offset 2",
            "info orders-0 starts at offset 2 at the source and at 3 here",
            "blocker group billing has the offset 1 for orders-0 at the source and 1 here, so it would skip",
            "blocker topic tried has cleanup.policy=delete",
            "blocker group billing has the offset none for tried-0",
            "blocker ACL Allow User:eve from * to Read on Topic Literal:future",
            "blocker ACL Allow User:eve from * to Read on Topic Prefixed:pay-",
        ],
    );
}

#[test]
fn record_outside_the_samples_is_found_with_all_records() {
    let mut pair = Pair::start();
    [0..25, 25..26, 26..100].into_iter().for_each(|numbers| _ = append(&pair.source, PARTITION, numbers));
    commit(&pair.source, 0);
    pair.create(&[]);
    await_differences(&pair, &[]);
    assert_contains(&pair.run("verify", &["--all-records"]), "Compared 100 of 100 offsets.");
    change_record(&mut pair, 25);
    await_differences(&pair, &[]);
    assert_contains(&pair.run_failing("verify", &["--all-records"]), "different records at offset 25");
}

#[test]
fn group_that_is_ahead_blocks_the_promotion_of_every_client() {
    let pair = Pair::following();
    commit(&pair.source, 1);
    await_committed(&pair.target, 1);
    commit(&pair.target, 3);
    assert_contains(&pair.run_failing("promote", &[]), "would skip records");
    assert_contains(&pair.run("describe", &[]), "Copied groups: billing.");

    retry("promote", async || {
        Ok(pair.target.admin().promote_topics(&[TOPIC], Duration::from_secs(600)).await?)
    });
    pair.await_row(PARTITION, |row| row.error.as_ref().is_some_and(|it| it.contains("would skip records")));
    pair.assert_read_only();
    tool(&pair.target, &format!("kafka-consumer-groups --delete-offsets --group {GROUP} --topic {TOPIC}"));
    pair.await_row(PARTITION, |row| row.state == "promoted");
    await_committed(&pair.target, 1);
}

#[test]
fn pattern_without_a_group_blocks_the_promotion_until_it_is_accepted() {
    let pair = Pair::start();
    commit(&pair.source, 0);
    pair.create(&["--groups", "billing,shipping"]);
    assert_contains(&pair.run_failing("promote", &[]), "blocker: no source group matches");
    eventually("the warning", TIMEOUT, || {
        pair.run("describe", &[]).contains("no source group matches").then_some(())
    });
    assert_contains(&pair.run("promote", &["--accept-differences"]), "group billing is not copied");
    assert_eq!(topic_config(&pair.target, "mirror.promote.accept.differences"), None);
}

mod slow {
    use super::*;

    #[test]
    fn quick_form_compares_10_000_partitions() {
        let pair = Pair::start();
        let records = Vec::from_iter((0..500).map(|index| format!(r#"{{"partition":{index},"value":"v"}}"#)));
        for number in 0..20 {
            tool(&pair.source, &format!("topic create t{number} --partitions 500"));
            let mut produce = Command::new(paths::binary("milena"));
            produce.args([
                "produce",
                &format!("t{number}"),
                "--json",
                "--keep-partitions",
                "-b",
                &pair.source.bootstrap(),
            ]);
            java::run(produce, &records.join("\n")).unwrap();
        }
        pair.create(&[]);
        retry("see equal clusters", async || java::run(pair.command("verify", &[]), ""));
        let started = std::time::Instant::now();
        assert_contains(&pair.run("verify", &[]), "Topics: 21.");
        eprintln!("mirror verify of 10,000 partitions: {:.1?}", started.elapsed());
    }
}
