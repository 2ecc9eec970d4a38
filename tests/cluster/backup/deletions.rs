//! A restore must not lose records to a deletion that belongs to a later state.

use std::collections::BTreeMap;

use anyhow::ensure;
use milena_protocol::{PartitionIndex, Timestamp};
use milena_tests::now_ms;

use super::fixture::{directory, start, url};
use crate::mirror::data::{only, trim};
use crate::retried::retry;
use crate::tiered::fixture::{Tiered, recent};
use crate::tiered::{PARTITION, TOPIC};

#[test]
fn input_stays_if_the_restore_undoes_its_commit() {
    let mut tiered = start(directory(), 1, &[]);
    tiered.create_with(TOPIC, 1, &[]);
    tiered.append(PARTITION, 0..500, recent);
    let consume = |offset| {
        let offsets = BTreeMap::from([((TOPIC.to_owned(), PartitionIndex(0)), offset)]);
        retry("commit", async || only(tiered.cluster.admin().alter_group_offsets("app", &offsets).await?));
        trim(&tiered.cluster, TOPIC, offset);
    };
    consume(0);
    tiered.await_backup();
    let until = Timestamp(now_ms()).plus_ms(1500);
    (1..500).take_while(|_| now_ms() < until.0).for_each(consume);
    tiered.lose_disks();
    tiered.start_all();
    let committed =
        retry("read the offset", async || Ok(tiered.cluster.admin().group_offsets("app").await?));
    let start = retry("read the log start", async || Ok(tiered.cluster.node(1).log_start(PARTITION)??));
    assert!(committed.values().any(|it| it.offset.0 >= start), "{committed:?} is below {start}");
}

#[test]
fn mirror_of_a_clone_is_paused() {
    let (source, standby) = (Tiered::start(1, &[]), start(directory(), 1, &[]));
    source.create_with(TOPIC, 1, &[]);
    source.append(PARTITION, 0..20, recent);
    let mut settings = BTreeMap::from([("bootstrap.servers".to_owned(), source.cluster.bootstrap())]);
    retry("create a mirror", async || Ok(standby.cluster.admin().set_mirror("m", &settings).await?));
    retry("see the copy", async || {
        ensure!(standby.cluster.node(1).log_end(PARTITION)? == Ok(20));
        Ok(())
    });
    let time = standby.await_backup();
    trim(&source.cluster, TOPIC, 10);

    let clone = start(directory(), 1, &[("restore.from", url(&standby.storage)), ("restore.time", &time)]);
    retry("see the pause", async || {
        let mirrors = clone.cluster.admin().describe_mirrors(None).await?;
        ensure!(mirrors[0].error.as_ref().is_some_and(|it| it.contains("mirror.m.paused")), "{mirrors:?}");
        Ok(())
    });
    clone.assert_reads(PARTITION, 0..20);
    settings.insert("paused".to_owned(), "false".to_owned());
    retry("resume the mirror", async || Ok(clone.cluster.admin().set_mirror("m", &settings).await?));
    retry("see the deletion", async || {
        ensure!(clone.cluster.node(1).log_start(PARTITION)? == Ok(10));
        Ok(())
    });
}
