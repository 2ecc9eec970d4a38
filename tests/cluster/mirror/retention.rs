//! Tests deletions of records at the source, and of promoted topics at the target.

use milena_tests::eventually;

use super::data::{append, create_topic, only, read, trim};
use super::pair::Pair;
use super::{PARTITION, TOPIC, assert_contains};
use crate::TIMEOUT;
use crate::retried::{open_transaction, retry};

#[test]
fn copy_continues_after_the_source_has_deleted_records_during_an_outage() {
    let mut pair = Pair::start();
    open_transaction(&pair.source, TOPIC);
    append(&pair.source, PARTITION, 1..4);
    pair.create(&[]);
    pair.await_copy(PARTITION);
    pair.target.stop(1);
    append(&pair.source, PARTITION, 4..6);
    append(&pair.source, PARTITION, 6..9);
    trim(&pair.source, TOPIC, 6);
    pair.target.restart(1).unwrap();

    pair.await_copy(PARTITION);
    assert_contains(&pair.run("describe", &[]), "deleted 2 offset(s) of orders-0");
    assert_contains(&pair.target.node(1).page("/metrics").unwrap().1, r#"missed_offsets{mirror="old"} 2"#);
    pair.target.kill(1);
    pair.target.restart(1).unwrap();
    pair.run("promote", &[]);
    assert_eq!(pair.target.read_committed(PARTITION).unwrap().len(), 3);
}

#[test]
fn copy_with_its_own_retention_keeps_deleted_records() {
    let pair = Pair::start();
    append(&pair.source, PARTITION, 0..3);
    pair.create(&["--own-retention"]);
    pair.await_copy(PARTITION);
    trim(&pair.source, TOPIC, 3);
    pair.create(&["--replace"]);
    append(&pair.source, PARTITION, 3..4);
    pair.run("promote", &[]);
    assert_eq!(read(&pair.target, PARTITION).len(), 4);
}

#[test]
fn promoted_topic_stays_deleted_while_others_follow() {
    let pair = Pair::following();
    create_topic(&pair.source, "other", &[]);
    pair.await_copy(("other", 0));
    pair.run("failover", &["--topics", TOPIC]);
    retry("delete the topic", async || only(pair.target.admin().delete_topics(&[TOPIC.to_owned()]).await?));
    pair.create(&["--replace"]);
    create_topic(&pair.source, "later", &[]);
    pair.await_copy(("later", 0));
    assert!(pair.rows().unwrap().iter().all(|row| row.topic != TOPIC));

    pair.run("failover", &[]);
    pair.run("delete", &[]);
    super::settings::await_no_mirror(&pair);
}

mod slow {
    use milena_tests::{Flavor, client};

    use super::*;

    /// `MILENA_MIRROR_TRIES` repeats the test.
    #[test]
    fn first_copy_of_partitions_at_their_retention_limit_is_promoted() {
        let tries = std::env::var("MILENA_MIRROR_TRIES").map_or(2, |it| it.parse().unwrap());
        (0..tries).for_each(|_| copy_under_load());
    }

    fn copy_under_load() {
        let pair = Pair::prepare(Flavor::Milena, 1, &[("log.retention.check.interval.ms", "100")]).launch();
        let topics =
            [client::topic("full", 8, None, &[("segment.bytes", "1048576"), ("retention.bytes", "2097152")])];
        retry("create a topic", async || only(pair.source.admin().create_topics(&topics, false).await?));
        let write =
            || (0..8).for_each(|index| _ = pair.source.append(("full", index), &["v".repeat(500_000)]));
        (0..8).for_each(|_| write());
        pair.create(&["--rate", "4000000"]);
        eventually("missed offsets", TIMEOUT, || {
            write();
            pair.run("describe", &[]).contains("before they were copied").then_some(())
        });
        pair.run("promote", &[]);
        for index in 0..8 {
            let [source, copy] = [&pair.source, &pair.target].map(|it| read(it, ("full", index)));
            assert!(copy.len() >= 4 && source.ends_with(&copy), "partition {index}");
        }
    }
}
