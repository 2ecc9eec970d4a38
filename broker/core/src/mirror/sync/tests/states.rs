//! Tests of promotions, failovers and stored divergences.

use super::*;
use crate::mirror::promotion::{Observation, SourceEnds, check_stop, new_failures};

type Change = fn(&mut Fixture);

fn promoting() -> Fixture {
    Fixture::new(&[("a", "promoting"), ("b", "promoting"), ("c", "following")])
}

/// Runs a round in which all source partitions end at `end`. `during` changes the clusters after the round has started.
fn round_with(fixture: &mut Fixture, now_ms: i64, end: i64, during: Change) -> Vec<AlterConfigsResource> {
    let (copies, asked_at) = (fixture.track(now_ms), Timestamp(now_ms));
    during(fixture);
    let current = fixture.track(now_ms);
    let ends: SourceEnds =
        copies.keys().map(|name| ((name.clone(), PartitionIndex(0)), Ok(Offset(end)))).collect();
    let Fixture { source, progress, findings, state, .. } = fixture;
    state.promotion.record_ends(asked_at, &copies, &ends);
    state
        .promotion
        .stop(&Observation { copies: &copies, progress, findings, source, ends: &ends, asked_at }, &current)
}

fn round(fixture: &mut Fixture, now_ms: i64, end: i64) -> Vec<AlterConfigsResource> {
    round_with(fixture, now_ms, end, |_| {})
}

fn note(fixture: &Fixture) -> String {
    fixture.describe().topics.remove(0).error.unwrap_or_default().to_string()
}

fn finish(fixture: &mut Fixture, now_ms: i64) -> Vec<String> {
    let (copies, now) = (fixture.track(now_ms), Timestamp(now_ms));
    let finished =
        fixture.state.promotion.finished(now, &copies, &fixture.progress, fixture.state.offsets.read_at);
    values(&fixture.state.promotion.promote(now, &finished, &fixture.progress, &fixture.findings))
}

#[test]
fn topics_stop_together_five_seconds_after_the_last_write() {
    let mut fixture = promoting();
    fixture.findings.block(Some(&"c".into()), "a group reads only this topic");
    fixture.partition("c").state = FAILED.into();
    for (now_ms, end) in [(0, 9), (4_000, 10), (8_999, 10)] {
        assert!(round(&mut fixture, now_ms, end).is_empty());
    }
    assert!(note(&fixture).contains("without a write"));
    assert_eq!(values(&round(&mut fixture, 9_000, 10)), ["a mirror.state=stopped", "b mirror.state=stopped"]);
}

#[test]
fn obstacle_of_one_topic_blocks_all_and_is_named() {
    let cases: [(Change, &str); 11] = [
        (|it| it.partition("b").end = Offset(8), "b-0 has a lag of 2"),
        (|it| it.partition("b").end = Offset(11), "longer than its source"),
        (|it| it.partition("b").end = Offset::NONE, "no leader"),
        (|it| it.partition("b").open_transactions = 1, "open transaction"),
        (|it| it.partition("b").state = FAILED.into(), "b-0 has failed"),
        (|it| it.partition("b").error = Some("denied".into()), "denied"),
        (|it| it.add_source("b", 2), "2 partitions at the source and 1 here"),
        (|it| it.recreate_source("b"), "recreated"),
        (|it| it.findings.block(Some(&"b".into()), "members"), "members"),
        (|it| it.findings.block(None, "unreadable"), "unreadable"),
        (|it| it.findings.fail("offsets not stored"), "offsets not stored"),
    ];
    for (change, expected) in cases {
        let mut fixture = promoting();
        round(&mut fixture, 0, 10);
        assert!(round_with(&mut fixture, 5_000, 10, change).is_empty(), "{expected}");
        assert!(note(&fixture).contains(expected), "{}", note(&fixture));
    }
}

#[test]
fn outdated_round_stops_nothing() {
    let mut fixture = promoting();
    round(&mut fixture, 0, 10);
    assert!(round_with(&mut fixture, 5_000, 10, |it| it.configure("c", keys::STATE, "promoting")).is_empty());
    let stop = round(&mut fixture, 5_000, 10).remove(0).configs;
    assert!(check_stop(&fixture.track(5_000)["a"].values, &stop).is_ok());
    fixture.configure("a", keys::STATE, "following");
    let cancelled = fixture.track(5_000)["a"].values.clone();
    assert!(check_stop(&cancelled, &stop).is_err());
    assert!(check_stop(&cancelled, &[set(keys::STATE, "stopped")]).is_ok(), "a failover");
}

#[test]
fn timeout_returns_all_topics_and_keeps_its_cause_until_the_next_promotion() {
    let mut fixture = promoting();
    fixture.configure("b", keys::PROMOTE_TIMEOUT_MS, "7000");
    round(&mut fixture, 0, 12);
    let copies = fixture.track(0);
    assert!(fixture.state.promotion.expire(Timestamp(6_999), &copies).is_empty());
    let changes = fixture.state.promotion.expire(Timestamp(7_000), &copies);
    assert_eq!(values(&changes), ["a mirror.state=following", "b mirror.state=following"]);
    fixture.state.promotion.expired(Timestamp(7_000));
    assert!(fixture.state.promotion.expire(Timestamp(7_001), &copies).is_empty());
    for (state, expected) in [("following", "the promotion timed out: a-0 has a lag of 2"), ("promoting", "")]
    {
        fixture.configure("a", keys::STATE, state);
        fixture.configure("b", keys::STATE, state);
        fixture.track(8_000);
        assert_eq!(note(&fixture), expected);
    }
}

#[test]
fn failover_needs_final_ends_and_waits_a_limited_time_for_offsets() {
    let promoted = ["b mirror.end.0=10", "b mirror.state=promoted"];
    let mut fixture = Fixture::new(&[("a", "stopped"), ("b", "stopped")]);
    fixture.partition("b").is_final = true;
    assert!(finish(&mut fixture, 999).is_empty());
    assert_eq!(finish(&mut fixture, 1_000), promoted, "the source does not respond");
    assert!(note(&fixture).starts_with("a-0 has not stopped"));
    fixture.state.offsets.read_at = Some(Timestamp(0));
    assert_eq!(finish(&mut fixture, 1), promoted);
    fixture.findings.fail("no coordinator");
    assert!(finish(&mut fixture, 14_999).is_empty());
    assert_eq!(finish(&mut fixture, 15_000), promoted);
    assert_eq!(fixture.describe().topics[1].error.as_deref(), Some("no coordinator"));
}

#[test]
fn write_at_the_source_after_the_promotion_is_described() {
    let mut fixture = Fixture::new(&[("a", "promoted")]);
    fixture.configure("a", "mirror.end.0", "10");
    for lag in [0, 3] {
        round(&mut fixture, 0, 10 + lag);
        let partition = fixture.describe().topics.remove(0).partitions.remove(0);
        assert_eq!((partition.lag(), partition.error.is_some()), (Some(lag), lag > 0));
        assert_eq!(fixture.state.promotion.topics_behind(), usize::from(lag > 0));
    }
}

#[test]
fn divergence_is_stored_once_and_outlives_its_leader() {
    let mut fixture = Fixture::new(&[("a", "following")]);
    fixture.partition("a").state = FAILED.into();
    fixture.partition("a").error = Some("shorter".into());
    assert_eq!(values(&new_failures(&fixture.track(0), &fixture.progress)), ["a mirror.failed.0=shorter"]);
    fixture.configure("a", "mirror.failed.0", "shorter");
    assert!(new_failures(&fixture.track(0), &fixture.progress).is_empty());
    fixture.progress.clear();
    let partition = fixture.describe().topics.remove(0).partitions.remove(0);
    assert_eq!((&*partition.state, partition.error.as_deref()), (FAILED, Some("shorter")));
}

#[test]
fn failed_partition_has_no_lag_and_keeps_its_cause_in_a_failover() {
    let mut fixture = Fixture::new(&[("a", "stopped")]);
    let reported = fixture.partition("a");
    (reported.state, reported.error, reported.is_final) = (FAILED.into(), Some("shorter".into()), true);
    assert_eq!(fixture.describe().topics[0].partitions[0].lag(), None);
    assert!(finish(&mut fixture, 1_000).is_empty());
    fixture.configure("a", "mirror.failed.0", "shorter");
    assert_eq!(finish(&mut fixture, 1_000), ["a mirror.end.0=10", "a mirror.state=promoted"]);

    fixture.configure("a", "mirror.end.0", "10");
    fixture.configure("a", keys::STATE, "promoted");
    round(&mut fixture, 2_000, 8);
    let partition = fixture.describe().topics.remove(0).partitions.remove(0);
    assert_eq!(partition.lag(), None);
    assert!(partition.error.unwrap().ends_with("shorter"));
}

#[test]
fn time_of_a_compacted_copy_advances_only_when_it_has_the_records_of_that_time() {
    let mut fixture = Fixture::new(&[("a", "following"), ("b", "following")]);
    for (key, value) in [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", "3200"),
        (keys::COMPLETE_RETENTION_MS, "3200"),
        (keys::COMPLETE_TIMESTAMP, "0"),
    ] {
        fixture.configure("a", key, value);
    }
    let mut times = completeness::Completeness::default();
    for (now, source_end, end, expected) in [
        (99, 10, 10, ""),
        (100, 20, 10, ""),
        (200, 30, 19, ""),
        (300, 40, 20, "a mirror.complete.timestamp=100"),
    ] {
        (fixture.partition("a").source_end, fixture.partition("a").end) = (Offset(source_end), Offset(end));
        assert_eq!(
            values(&times.update(Timestamp(now), &fixture.track(0), &fixture.progress)).concat(),
            expected
        );
    }
}

#[test]
fn longer_retention_of_tombstones_is_stored_only_for_a_complete_copy() {
    for (policy, retention_ms, end, expected) in [
        ("compact", "100", 9, Some(100)),
        ("compact", "9000", 9, None),
        ("compact", "9000", 10, Some(9000)),
        ("delete", "100", 9, None),
        ("delete", "100", 10, Some(i64::MAX)),
    ] {
        let mut fixture = Fixture::new(&[("a", "following")]);
        fixture.configure("a", "cleanup.policy", policy);
        fixture.configure("a", "delete.retention.ms", retention_ms);
        fixture.configure("a", keys::COMPLETE_RETENTION_MS, "3200");
        (fixture.partition("a").source_end, fixture.partition("a").end) = (Offset(10), Offset(end));
        let changes =
            completeness::Completeness::default().update(Timestamp(0), &fixture.track(0), &fixture.progress);
        let stored =
            changes.iter().flat_map(|it| &it.configs).find(|it| it.name == keys::COMPLETE_RETENTION_MS);
        assert_eq!(
            stored.map(|it| it.value.as_ref().unwrap().parse().unwrap()),
            expected,
            "{policy} {retention_ms} {end}"
        );
    }
}
