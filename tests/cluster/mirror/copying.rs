//! Tests a mirror while it follows its source.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use milena_client::admin::{ConfigChange, ConfigResource};
use milena_tests::{Flavor, client, eventually};

use super::data::{append, await_committed, commit, create_topic, only, read, topic_config};
use super::pair::Pair;
use super::{PARTITION, TOPIC, assert_contains};
use crate::TIMEOUT;
use crate::retried::retry;

#[test]
fn changed_configs_and_new_partitions_and_topics_are_copied() {
    let pair = Pair::following();
    let values = [("max.message.bytes", "54321"), ("unclean.leader.election.enable", "true")];
    let values = values.map(|(key, value)| (key.to_owned(), ConfigChange::Set(value.to_owned())));
    let changes = [(ConfigResource::topic(TOPIC), BTreeMap::from(values))];
    retry("change the topic", async || {
        only(pair.source.admin().incremental_alter_configs(&changes, false).await?)
    });
    let counts = BTreeMap::from([(TOPIC.to_owned(), 2)]);
    retry("add a partition", async || only(pair.source.admin().create_partitions(&counts).await?));
    create_topic(&pair.source, "later", &[]);

    for partition in [(TOPIC, 1), ("later", 0)] {
        append(&pair.source, partition, 0..2);
        pair.await_copy(partition);
    }
    eventually("the copied value", TIMEOUT, || {
        topic_config(&pair.target, "max.message.bytes").filter(|value| value == "54321")
    });
    assert_eq!(topic_config(&pair.target, "unclean.leader.election.enable").as_deref(), Some("false"));
}

#[test]
fn only_matching_topics_and_their_acls_are_copied() {
    let settings = [
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("super.users", "User:ANONYMOUS"),
    ];
    let pair = Pair::prepare(Flavor::Milena, 1, &settings).launch();
    create_topic(&pair.source, "orders-archive", &[]);
    let may_read = [TOPIC, "orders-archive"].map(|topic| client::allow("User:alice", 3, (2, topic)));
    let results = retry("create ACLs", async || Ok(pair.source.admin().create_acls(&may_read).await?));
    assert!(results.iter().all(Result::is_ok), "{results:?}");

    pair.create(&["--topics", TOPIC, "--acls"]);
    pair.await_copy(PARTITION);
    let copied = retry("find copied ACLs", async || {
        let acls = pair.target.admin().describe_acls().await?;
        ensure!(!acls.is_empty(), "the target has no ACLs");
        Ok(acls)
    });
    assert_eq!(copied, BTreeSet::from([may_read[0].clone()]));
    assert_eq!(pair.rows().unwrap().len(), 1);
}

#[test]
fn existing_topic_is_skipped_with_a_warning() {
    let pair = Pair::start();
    append(&pair.source, PARTITION, 0..3);
    create_topic(&pair.source, "other", &[]);
    create_topic(&pair.target, TOPIC, &[]);

    pair.create(&[]);
    pair.await_copy(("other", 0));
    eventually("the warning", TIMEOUT, || {
        pair.run("describe", &[]).contains("topic orders is skipped: it already exists").then_some(())
    });
    assert!(pair.rows().unwrap().iter().all(|row| row.topic != TOPIC));
    assert_eq!(append(&pair.target, PARTITION, 10..11), 0);
}

#[test]
fn produce_and_delete_are_rejected_until_the_promotion() {
    let pair = Pair::following();
    pair.assert_read_only();
    assert_contains(&pair.run_failing("delete", &[]), "not promoted");
    append(&pair.source, PARTITION, 3..5);
    pair.await_copy(PARTITION);

    pair.run("promote", &[]);
    pair.run("delete", &[]);
    eventually("the removal of the mirror", TIMEOUT, || pair.rows().err());
    assert_eq!(read(&pair.target, PARTITION), read(&pair.source, PARTITION));
    assert_eq!(append(&pair.target, PARTITION, 5..6), 5);
}

#[test]
fn replicated_copy_continues_after_its_leader_is_killed() {
    let mut pair = Pair::prepare(Flavor::Milena, 3, &[]).launch();
    pair.create(&[]);
    pair.await_copy(PARTITION);
    let leader = eventually("a leader", TIMEOUT, || pair.target.leader(PARTITION)).id();
    for number in 0..100 {
        append(&pair.source, PARTITION, number..number + 1);
        if number == 50 {
            pair.target.kill(leader);
        }
    }
    commit(&pair.source, 70);
    pair.await_copy(PARTITION);
    await_committed(&pair.target, 70);

    pair.target.restart(leader).unwrap();
    pair.run("promote", &[]);
    assert_eq!(read(&pair.target, PARTITION), read(&pair.source, PARTITION));
    assert_eq!(append(&pair.target, PARTITION, 100..101), 100);
    for node in pair.target.nodes() {
        eventually(&format!("all records on node {}", node.id()), TIMEOUT, || {
            node.log_end(PARTITION).ok()?.ok().filter(|end| *end == 101)
        });
    }
}
