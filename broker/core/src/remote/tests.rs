//! Object keys, and the decisions of a catalog.

use milena_protocol::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, Uuid};
use proptest::collection::vec;
use proptest::proptest;

use super::{Catalog, Chunk, History, Timeline};
use crate::fetcher::Key;
use crate::retention::Limits;

/// Returns a chunk of 100 bytes whose largest timestamp equals its end.
fn chunk(base: i64, end: i64, epoch: i32) -> Chunk {
    Chunk {
        upload: None,
        base: Offset(base),
        end: Offset(end),
        epoch: LeaderEpoch(epoch),
        max_timestamp: Timestamp(end),
        written: Timestamp(90),
        size_bytes: 100,
    }
}

fn mk_catalog(chunks: &[Chunk], epochs: &[(i32, i64)], end: i64) -> Catalog {
    let epochs = epochs.iter().map(|&(epoch, start)| (LeaderEpoch(epoch), Offset(start))).collect();
    Catalog::new(chunks.to_vec(), &History { epochs, end: Offset(end) })
}

#[test]
fn keys_keep_their_stored_format() {
    let timeline = Timeline::new(Timestamp(1234), 0xab);
    let key = Key { topic_id: TopicId(Uuid::from_u128(1)), partition: PartitionIndex(7) };
    assert_eq!(timeline.start_key(), "0000000001234-00000000000000ab/start");
    for (timestamp, name) in [
        (12, "00000000000000000005-00000000000000000010-3-12-90"),
        (-1, "00000000000000000005-00000000000000000010-3-none-90"),
    ] {
        let chunk = Chunk { max_timestamp: Timestamp(timestamp), ..chunk(5, 10, 3) };
        assert_eq!(
            timeline.chunk_key(key, &chunk),
            format!("{timeline}/chunks/AAAAAAAAAAAAAAAAAAAAAQ/7/{name}")
        );
        assert_eq!(Chunk::parse(name, 100), Some(chunk));
    }
}

#[test]
fn other_names_are_not_chunks() {
    for name in [
        "",
        "5-10-3-12-90",
        "00000000000000000005-00000000000000000010-3-12",
        "00000000000000000005-00000000000000000010-3-12-90-1",
        "00000000000000000005-00000000000000000010-3-12-90#1",
        "00000000000000000005-00000000000000000010-+3-12-90",
        "00000000000000000005-00000000000000000010--1-12-90",
        "00000000000000000005-00000000000000000005-3-12-90",
        "00000000000000000005-99999999999999999999-3-12-90",
    ] {
        assert_eq!(Chunk::parse(name, 100), None, "{name}");
    }
}

#[test]
fn chunks_count_only_as_far_as_the_history_agrees() {
    let chunks = [
        chunk(30, 50, 3),
        chunk(0, 10, 1),
        chunk(5, 20, 1),
        chunk(20, 30, 1),
        chunk(15, 40, 2),
        chunk(15, 25, 3),
    ];
    let catalog = mk_catalog(&chunks, &[(1, 0), (3, 15)], 45);
    let spans: Vec<_> = catalog.spans().iter().map(|it| (it.base.0, it.end.0, it.chunk.epoch.0)).collect();
    assert_eq!(spans, [(0, 10, 1), (10, 15, 1), (15, 25, 3), (30, 45, 3)]);
    assert_eq!(
        [0, 24, 25, 29, 30, 60].map(|from| catalog.covered_end(Offset(from)).0),
        [25, 25, 25, 29, 45, 60]
    );
    assert_eq!(
        [0, 10, 11, 40].map(|from| catalog.resume_point(Offset(from)).unwrap().end.0),
        [10, 10, 25, 25]
    );
}

#[test]
fn clipped_chunk_is_no_resume_point_and_replaces_nothing() {
    let (short, long) = (chunk(0, 10, 1), chunk(0, 20, 1));
    assert_eq!(mk_catalog(&[long], &[(1, 0), (2, 10)], 30).resume_point(Offset(0)), None);
    let catalog = mk_catalog(&[short, long], &[(1, 0), (2, 10)], 30);
    assert_eq!(catalog.resume_point(Offset(0)), Some(short));
    assert!(catalog.garbage(None, LeaderEpoch(2)).is_empty());
}

#[test]
fn confirmed_start_skips_no_chunk_of_any_epoch() {
    let catalog = mk_catalog(&[chunk(10, 20, 9), chunk(30, 40, 1)], &[(1, 0)], 50);
    for (start, local_start, expected) in
        [(0, 50, 10), (15, 50, 15), (20, 50, 30), (20, 25, 25), (40, 50, 50)]
    {
        assert_eq!(catalog.confirmed_start(Offset(start)..Offset(local_start)), Offset(expected));
    }
}

#[test]
fn retention_expires_the_oldest_chunks_up_to_a_gap_or_the_local_start() {
    let plain = [chunk(0, 10, 1), chunk(10, 20, 1), chunk(20, 30, 1)];
    let with_second = |second: Chunk| [plain[0], second, plain[2]];
    let untimed = with_second(Chunk { max_timestamp: Timestamp::NONE, ..plain[1] });
    for (chunks, local_start, age_ms_max, bytes_max, expected) in [
        (plain, 30, None, None, 0),
        (plain, 30, Some(80), None, 10),
        (plain, 30, Some(79), Some(250), 20),
        (plain, 25, Some(0), None, 25),
        (plain, 30, None, Some(251), 0),
        (plain, 30, None, Some(250), 10),
        (plain, 30, Some(80), Some(150), 20),
        (plain, 25, None, Some(151), 0),
        (untimed, 30, Some(10), None, 10),
        (untimed, 30, Some(9), None, 30),
        (with_second(chunk(5, 20, 1)), 30, None, Some(151), 0),
        (with_second(chunk(11, 20, 1)), 30, Some(0), Some(0), 10),
        (with_second(Chunk { size_bytes: u64::MAX, ..plain[1] }), 30, None, Some(151), 10),
    ] {
        let (catalog, limits) =
            (mk_catalog(&chunks, &[(1, 0)], 50), Limits { age_ms_max, bytes_max, restored_at: None });
        let start = catalog.retained_start(Offset(0)..Offset(local_start), 50, limits, Timestamp(100));
        assert_eq!(start, Offset(expected), "{chunks:?} {local_start} {limits:?}");
    }
}

#[test]
fn garbage_is_replaced_or_below_the_floor_and_not_of_a_later_leader() {
    let (old, abandoned, copy, inner) =
        (chunk(0, 10, 1), chunk(5, 10, 2), chunk(10, 30, 3), chunk(15, 20, 3));
    let kept = Chunk { written: Timestamp(91), ..copy };
    let chunks = [kept, Chunk { size_bytes: 7, ..kept }, inner, copy, abandoned, old, chunk(0, 5, 4)];
    let catalog = mk_catalog(&chunks, &[(1, 0), (3, 10)], 30);
    assert_eq!(catalog.garbage(None, LeaderEpoch(3)), [copy, inner]);
    assert_eq!(catalog.garbage(Some(Offset(9)), LeaderEpoch(3)), [copy, inner]);
    assert_eq!(catalog.garbage(Some(Offset(10)), LeaderEpoch(3)), [old, abandoned, copy, inner]);
}

proptest! {
    #[test]
    fn valid_offsets_stay_readable_after_leaders_with_other_histories_collect(
        listed in vec((0..12_i64, 1..6_i64, 1..4_i32, 8..12_i64), 0..30),
        histories in vec((0..18_i64, 0..18_i64), 3),
    ) {
        let mut chunks = Vec::new();
        for (base, length, epoch, written) in listed {
            chunks.push(Chunk { written: Timestamp(written), ..chunk(base, base + length, epoch) });
        }
        let mut rest = chunks.clone();
        for &(election, end) in &histories {
            let catalog = mk_catalog(&chunks, &[(1, 0), (3, election)], end);
            let garbage = catalog.garbage(None, LeaderEpoch(3));
            assert!(catalog.spans().iter().all(|span| span.base < span.end && !garbage.contains(&span.chunk)));
            assert!(catalog.spans().is_sorted_by(|a, b| a.end <= b.base));
            rest.retain(|it| !garbage.contains(it));
        }
        for (election, end) in histories {
            let catalog = mk_catalog(&rest, &[(1, 0), (3, election)], end);
            for offset in 0..18 {
                let serves = |it: &Chunk| {
                    (it.base.0..it.end.0.min(end)).contains(&offset)
                        && (it.epoch.0 == 3 || (it.epoch.0 == 1 && offset < election))
                };
                let found = catalog.span_at(Offset(offset)).map(|span| serves(&span.chunk));
                assert_eq!(found, chunks.iter().any(serves).then_some(true));
            }
        }
    }
}

#[test]
fn name_of_format_version_2_has_the_size_and_the_position_in_one_timeline() {
    let position = crate::metadata::history::Position::parse("20-7-000000000000000b").unwrap();
    let [own, other] = [10, 11].map(|random| Timeline::new(Timestamp(1), random));
    let (short, long) = (chunk(0, 5, 3), chunk(0, 10, 3).with_upload(&own, position));
    let name = format!("{}-100-000000000000000a-20-7-000000000000000b", chunk(0, 10, 3).name());
    assert_eq!(Chunk::parse(&name, 100), Some(long));
    assert_eq!(Chunk::parse(&format!("{name}-1"), 100), None);
    assert_eq!([long.position_in(&own), long.position_in(&other)], [Some(position), None]);

    let history = History { epochs: vec![(LeaderEpoch(3), Offset(0))], end: Offset(10) };
    let truncated = Chunk::parse(&name, 99).unwrap();
    let catalog = Catalog::new(vec![short, truncated], &history);
    assert_eq!((catalog.covered_end(Offset(0)), catalog.garbage(None, LeaderEpoch(3))), (Offset(5), vec![]));
    assert_eq!(Catalog::new(vec![truncated, long], &history).covered_end(Offset(0)), Offset(10));
}
