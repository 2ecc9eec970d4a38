//! Copies that are older than the tombstones of a log, or are written over its newer files.

use super::*;
use crate::tiered::fixture::{Tiered, old};

/// Writes a key and its tombstone with a copy of broker 3 between them, and waits until no broker has either.
fn copy_before_a_deletion(cluster: &TestCluster) {
    ["first", "kept-by-the-copy", "deleted", "other"]
        .into_iter()
        .for_each(|key| produce(cluster, key, Some("value")));
    save(cluster.node(3));
    produce(cluster, "deleted", None);
    eventually("the end of the tombstone", TIMEOUT, || {
        produce(cluster, "other", Some("value"));
        (1..=3).all(|id| !has_text(cluster.node(id), "deleted")).then_some(())
    });
}

#[test]
fn copy_older_than_the_delete_retention_brings_no_key_back() {
    let rsync = "rsync -a --delete --modify-window=-1 copy/ data/";
    for (is_hot, is_killed, command) in [
        (false, false, rsync),
        (true, false, rsync),
        (false, false, "rsync -a --delete --modify-window=-1 copy/orders-0/ data/orders-0/"),
        (true, false, "rsync -a copy/orders-0/ data/orders-0/"),
        (true, false, "rsync -r copy/orders-0 data"),
        (true, true, r#"cp -a copy/orders-0 data; chown -R "$(id -u)" data/orders-0"#),
        (
            true,
            true,
            r#"cp -r copy/orders-0/*.log data/orders-0; milena recover restored --config "$config" --yes"#,
        ),
    ] {
        let mut cluster = start_brokers(&[("log.cleaner.backoff.ms", "50"), ("min.insync.replicas", "1")]);
        create_topic(&cluster, PARTITION.0, &COMPACTED);
        ["deleted", "other"].into_iter().for_each(|key| produce(&cluster, key, Some("value")));
        if !is_hot {
            cluster.stop(3);
        }
        save(cluster.node(3));
        cluster.start_all().unwrap();
        produce(&cluster, "deleted", None);
        eventually("the end of the tombstone", TIMEOUT, || {
            produce(&cluster, "other", Some("value"));
            (1..=3).all(|id| !has_text(cluster.node(id), "deleted")).then_some(())
        });
        end(&mut cluster, 3, is_killed);
        run(cluster.node(3), command, &[]).unwrap();
        cluster.start_all().unwrap();
        leave_third(&mut cluster);
        assert_eq!(
            keys(&cluster),
            ["other".to_owned()].into(),
            "hot: {is_hot}, killed: {is_killed}, {command}"
        );
    }
}

#[test]
fn restored_follower_keeps_its_old_log_if_the_leader_is_damaged() {
    let settings =
        [("log.cleaner.backoff.ms", "50"), ("min.insync.replicas", "1"), ("log.scrub.bytes.per.second", "0")];
    let mut cluster = start_brokers(&settings);
    create_topic(&cluster, PARTITION.0, &COMPACTED);
    copy_before_a_deletion(&cluster);
    [3, 2, 1].into_iter().for_each(|id| cluster.stop(id));
    let path = segment(cluster.node(1), 1);
    let intact = std::fs::read(&path).unwrap();
    backup::damage(&path, |size| size - 3);
    shell(cluster.node(3), "rsync -a --delete --modify-window=-1 copy/ data/");
    [1, 3].into_iter().for_each(|id| cluster.restart(id).unwrap());
    eventually("the damage", TIMEOUT, || {
        warnings(cluster.node(1)).into_iter().find(|it| it.contains("cannot repair"))
    });
    eventually("the names of the side files", TIMEOUT, || {
        warnings(cluster.node(3)).into_iter().find(|it| it.contains("keeping the old segments"))
    });

    cluster.stop(1);
    std::fs::write(&path, intact).unwrap();
    cluster.start_all().unwrap();
    await_isr(&cluster, 3);
    leave_third(&mut cluster);
    assert_eq!(keys(&cluster), ["first", "kept-by-the-copy", "other"].map(str::to_owned).into());
    run(cluster.node(3), "grep -q kept-by-the-copy data/orders-0/*.truncated", &[]).unwrap();
}

#[test]
fn copy_of_a_running_log_leaves_no_gap_before_the_newer_segments() {
    for is_killed in [false, true] {
        let mut cluster = start_brokers(&[("min.insync.replicas", "1")]);
        create_topic(&cluster, PARTITION.0, &[("segment.bytes", "1048576")]);
        let write = |cluster: &TestCluster, count| {
            (0..count).for_each(|_| _ = cluster.append(PARTITION, &["x".repeat(300_000)]))
        };
        write(&cluster, 4);
        save(cluster.node(3));
        write(&cluster, 6);
        // The recovery point is then above the gap.
        cluster.stop(3);
        cluster.restart(3).unwrap();
        await_isr(&cluster, 3);
        end(&mut cluster, 3, is_killed);
        shell(cluster.node(3), "rsync -aX --exclude leader-epoch-checkpoint copy/orders-0/ data/orders-0/");
        cluster.start_all().unwrap();
        leave_third(&mut cluster);
        assert_eq!(read(&cluster, PARTITION).len(), 10, "killed: {is_killed}");
    }
}

#[test]
fn overwritten_follower_keeps_the_record_that_an_unclean_election_has_lost() {
    let mut cluster = start_brokers(&[("log.cleaner.backoff.ms", "50"), ("min.insync.replicas", "1")]);
    create_topic(&cluster, PARTITION.0, &COMPACTED);
    copy_before_a_deletion(&cluster);
    leave_third(&mut cluster);
    produce(&cluster, "only-on-the-third", Some("value"));
    cluster.stop(3);
    shell(cluster.node(3), "cp -r copy/orders-0 data");
    [1, 2].into_iter().for_each(|id| cluster.restart(id).unwrap());
    await_output(cluster.node(1), ELECT, |_| cluster.leader(PARTITION));
    produce(&cluster, "other", Some("value"));
    cluster.restart(3).unwrap();
    eventually("an error", TIMEOUT, || {
        warnings(cluster.node(3)).into_iter().find(|it| it.contains("truncated committed records"))
    });
    run(cluster.node(3), "grep -q only-on-the-third data/orders-0/*.truncated", &[]).unwrap();
}

#[test]
fn longest_log_with_old_segments_supplies_only_its_newest_record() {
    for (has_empty_replica, command) in [
        (false, "cp -r copy/orders-0 data"),
        (
            true,
            r#"cp -a copy/orders-0/*.log data/orders-0; milena recover restored --config "$config" --yes"#,
        ),
    ] {
        let mut cluster = start_brokers(&[("log.cleaner.backoff.ms", "50"), ("min.insync.replicas", "1")]);
        create_topic(&cluster, PARTITION.0, &COMPACTED);
        copy_before_a_deletion(&cluster);
        leave_third(&mut cluster);
        produce(&cluster, "newest", Some("value"));
        cluster.stop(3);
        run(cluster.node(3), command, &[]).unwrap();
        if has_empty_replica {
            wipe(cluster.node(1));
        }
        [3, 1, 2].into_iter().for_each(|id| cluster.restart(id).unwrap());
        let expected = ["first", "kept-by-the-copy", "newest", "other"].map(str::to_owned).into();
        assert_eq!(keys(&cluster), expected, "{command}");
        eventually("three replicas without the key", TIMEOUT, || {
            let is_right = |node| has_text(node, "newest") && !has_text(node, "deleted");
            cluster.nodes()[..3].iter().all(is_right).then_some(())
        });
        eventually("the removal of the old log", TIMEOUT, || {
            let find = "find data/orders-0 -name '*.truncated' -o -name .milena_mixed";
            run(cluster.node(3), find, &[]).ok().filter(String::is_empty)
        });
        leave_third(&mut cluster);
        assert_eq!(keys(&cluster), expected, "{command}");
    }
}

#[test]
fn longest_log_with_a_hole_supplies_only_the_next_longest_also_after_a_restart() {
    for is_restarted in [false, true] {
        let mut cluster = start_brokers(&[("log.cleaner.backoff.ms", "50"), ("min.insync.replicas", "1")]);
        create_topic(&cluster, PARTITION.0, &COMPACTED);
        ["deleted", "other"].into_iter().for_each(|key| produce(&cluster, key, Some("value")));
        // A gap then counts as compaction.
        cluster.stop(3);
        shell(cluster.node(3), MOVES[1]);
        cluster.restart(3).unwrap();
        await_isr(&cluster, 3);
        save(cluster.node(3));
        cluster.stop(1);
        (0..5).for_each(|key| produce(&cluster, &key.to_string(), Some("value")));
        produce(&cluster, "deleted", None);
        cluster.stop(2);
        produce(&cluster, "newest", Some("value"));
        eventually("a compaction", TIMEOUT, || {
            produce(&cluster, "other", Some("value"));
            let first = std::fs::read(segment(cluster.node(3), 0)).ok()?;
            (!first.windows(5).any(|it| it == b"value")).then_some(())
        });
        cluster.stop(3);
        shell(cluster.node(3), "rsync -a copy/orders-0 data");
        remove_segment(&segment(cluster.node(3), 4));
        [3, 1].into_iter().for_each(|id| cluster.restart(id).unwrap());
        cluster.launch(2).unwrap();
        if is_restarted {
            eventually("the election", TIMEOUT, || {
                cluster.node(3).lines().into_iter().find(|it| it.contains("reads wait"))
            });
            [2, 1, 3].into_iter().for_each(|id| cluster.kill(id));
            [3, 1, 2].into_iter().for_each(|id| cluster.restart(id).unwrap());
        }
        let expected = ["0", "1", "2", "3", "4", "newest", "other"].map(str::to_owned).into();
        assert_eq!(keys(&cluster), expected, "restarted: {is_restarted}");
        eventually("the new copy", TIMEOUT, || {
            run(cluster.node(3), "test ! -e data/orders-0/.milena_mixed", &[]).ok()
        });
        await_isr(&cluster, 3);
        [2, 3].into_iter().for_each(|id| cluster.stop(id));
        assert_eq!(keys(&cluster), expected, "restarted: {is_restarted}");
    }
}

#[test]
fn log_that_has_lost_an_epoch_truncates_no_intact_replica() {
    for configs in [&COMPACTED[..1], &COMPACTED] {
        let mut cluster =
            start_brokers(&[("log.cleaner.backoff.ms", "3600000"), ("min.insync.replicas", "1")]);
        create_topic(&cluster, PARTITION.0, configs);
        produce(&cluster, "first", Some("value"));
        leave_third(&mut cluster);
        save(cluster.node(3));
        cluster.start_all().unwrap();
        await_isr(&cluster, 3);
        // Offset 1 is the only one of its epoch.
        cluster.stop(3);
        produce(&cluster, "second", Some("value"));
        cluster.start_all().unwrap();
        leave_third(&mut cluster);
        produce(&cluster, "newest", Some("value"));
        cluster.stop(3);
        shell(cluster.node(3), "rsync -a copy/orders-0 data");
        remove_segment(&segment(cluster.node(3), 1));
        // The second start has no old file of the epochs.
        cluster.restart(3).unwrap();
        cluster.stop(3);
        cluster.start_all().unwrap();
        assert!(keys(&cluster).is_superset(&["first", "second"].map(str::to_owned).into()), "{configs:?}");
        await_isr(&cluster, 3);
        run(cluster.node(3), "grep -q newest data/orders-0/*.truncated", &[]).unwrap();
    }
}

#[test]
fn smallest_of_equal_restored_logs_leads() {
    let mut cluster = start_brokers(&[("log.cleaner.backoff.ms", "50"), ("min.insync.replicas", "1")]);
    create_topic(&cluster, PARTITION.0, &COMPACTED);
    copy_before_a_deletion(&cluster);
    leave_third(&mut cluster);
    cluster.stop(3);
    shell(cluster.node(3), "cp -r copy/orders-0 data");
    shell(cluster.node(2), MOVES[6]);
    for id in 1..=3 {
        run(cluster.node(id), r#"milena recover restored --config "$config" --yes"#, &[]).unwrap();
    }
    cluster.start_all().unwrap();
    assert_eq!(keys(&cluster), ["first", "kept-by-the-copy", "other"].map(str::to_owned).into());
}

#[test]
fn restored_follower_fills_the_hole_of_a_longer_restored_log() {
    for command in [MOVES[2], "mv data old; mkdir data; cp -r old/* data"] {
        let mut cluster = start_brokers(&[("log.cleaner.backoff.ms", "50"), ("min.insync.replicas", "1")]);
        create_topic(&cluster, PARTITION.0, &COMPACTED);
        produce(&cluster, "0", Some("replaced"));
        (0..5).for_each(|key| produce(&cluster, &key.to_string(), Some("value")));
        eventually("a compaction", TIMEOUT, || {
            (1..=3).all(|id| !has_text(cluster.node(id), "replaced")).then_some(())
        });
        leave_third(&mut cluster);
        produce(&cluster, "newest", Some("value"));
        cluster.stop(3);
        shell(cluster.node(3), command);
        remove_segment(&segment(cluster.node(3), 3));
        for id in 1..=3 {
            run(cluster.node(id), r#"milena recover restored --config "$config" --yes"#, &[]).unwrap();
        }
        cluster.start_all().unwrap();
        assert_eq!(
            keys(&cluster),
            ["0", "1", "2", "3", "4", "newest"].map(str::to_owned).into(),
            "{command}"
        );
    }
}

#[test]
fn overwritten_tiered_follower_reads_the_chunks_of_later_leaders() {
    let mut tiered = Tiered::start(3, &[("min.insync.replicas", "1")]);
    tiered.create_offloaded(PARTITION.0, 10);
    save(tiered.cluster.node(3));
    for end in [20, 30] {
        let leader = tiered.cluster.leader(PARTITION).unwrap().id();
        tiered.cluster.stop(leader);
        tiered.restart(leader);
        tiered.append(PARTITION, end - 10..end, old);
        tiered.await_remote(PARTITION, 0..end);
    }
    tiered.append(PARTITION, 30..40, recent);
    await_isr(&tiered.cluster, 3);
    tiered.cluster.stop(3);
    shell(tiered.cluster.node(3), "rsync -r --exclude '0*' copy/orders-0 data");
    run(tiered.cluster.node(3), r#"milena recover restored --config "$config" --yes"#, &[]).unwrap();
    tiered.restart(3);
    await_isr(&tiered.cluster, 3);
    let reassign = r#"milena kafka-reassign-partitions --bootstrap-server "$server" --execute --reassignment-json-file <(
        echo '{"version": 1, "partitions": [{"topic": "orders", "partition": 0, "replicas": [3]}]}')"#;
    run(tiered.cluster.node(3), reassign, &[]).unwrap();
    eventually("the third as the leader", TIMEOUT, || {
        tiered.cluster.leader(PARTITION).filter(|it| it.id() == 3)
    });
    tiered.assert_reads(PARTITION, 0..40);
}

#[test]
fn copy_of_another_topic_leaves_the_longest_compacted_log_in_the_lead() {
    let mut cluster = start_brokers(&[("log.cleaner.backoff.ms", "50")]);
    create_topic(&cluster, PARTITION.0, &COMPACTED);
    create_topic(&cluster, "visits", &[]);
    append(&cluster, ("visits", 0), 0..1);
    [2, 3].into_iter().for_each(|id| save(cluster.node(id)));
    append(&cluster, ("visits", 0), 1..2);
    produce(&cluster, "same", Some("replaced"));
    eventually("a compaction", TIMEOUT, || {
        produce(&cluster, "same", Some("value"));
        (1..=3).all(|id| !has_text(cluster.node(id), "replaced")).then_some(())
    });
    cluster.stop(1);
    produce(&cluster, "last", Some("value"));
    for id in [2, 3] {
        cluster.stop(id);
        shell(cluster.node(id), "rm -r data/visits-0; cp -a copy/visits-0 data");
    }
    cluster.start_all().unwrap();
    assert_eq!(keys(&cluster), ["last", "same"].map(str::to_owned).into());
}
