//! Tables of retention's decisions for a log of four segments, each with 10 offsets and 100 bytes.

use super::DiskState::{Full, HasSpace, NearlyFull};
use super::Reason::{Age, LogStart, Size};
use super::*;

const NOW: Timestamp = Timestamp(10 * RESTORE_PAUSE_MS);
const OLD: SegmentTime = SegmentTime::At(ago(101));
const NEW: SegmentTime = SegmentTime::At(ago(100));
const DAMAGED: SegmentTime = SegmentTime::Damaged;
const BY_AGE: Limits = Limits { age_ms_max: Some(100), bytes_max: None, restored_at: None };

const fn ago(ms: i64) -> Timestamp {
    NOW.plus_ms(-ms)
}

fn committed() -> LogState {
    LogState { deletable_end: Offset(40), ..LogState::default() }
}

fn expiry(times: [SegmentTime; 4], limits: Limits, log: LogState) -> Option<Expiry> {
    let segment = |(index, time): (i64, _)| SegmentInfo {
        offsets: Offset(10 * index)..Offset(10 * index + 10),
        size_bytes: 100,
        time,
    };
    decide(NOW, &Vec::from_iter((0..).zip(times).map(segment)), limits, log)
}

#[test]
fn segments_expire_in_order_until_one_is_within_all_limits() {
    let age = BY_AGE.age_ms_max;
    for (times, age_ms_max, bytes_max, start, deletable_end, expected) in [
        ([OLD; 4], None, None, 0, 40, None),
        ([OLD, OLD, NEW, OLD], age, None, 0, 40, Some((20, Age))),
        ([NEW, OLD, OLD, OLD], age, None, 0, 40, None),
        ([OLD; 4], age, None, 0, 40, Some((40, Age))),
        ([OLD; 4], age, None, 0, 39, Some((30, Age))),
        ([OLD; 4], age, Some(0), 0, 9, None),
        ([NEW; 4], age, Some(301), 0, 40, None),
        ([NEW; 4], age, Some(300), 0, 40, Some((10, Size))),
        ([NEW; 4], None, Some(0), 0, 40, Some((40, Size))),
        ([NEW, OLD, NEW, OLD], age, Some(300), 0, 40, Some((20, Age))),
        ([NEW; 4], None, None, 29, 40, Some((20, LogStart))),
        ([NEW; 4], None, None, 40, 40, Some((30, LogStart))),
        ([NEW; 4], None, None, 40, 10, Some((10, LogStart))),
        ([NEW, OLD, NEW, NEW], age, None, 10, 40, Some((20, Age))),
        ([OLD, DAMAGED, NEW, OLD], age, None, 0, 40, Some((10, Age))),
        ([DAMAGED, DAMAGED, OLD, NEW], age, None, 0, 40, Some((30, Age))),
        ([DAMAGED; 4], age, Some(300), 0, 40, Some((10, Size))),
        ([OLD, SegmentTime::Unknown, OLD, OLD], age, None, 0, 40, Some((10, Age))),
        ([OLD; 4], Some(i64::MAX), Some(u64::MAX), 0, 40, None),
    ] {
        let log = LogState { start: Offset(start), deletable_end: Offset(deletable_end), ..committed() };
        let found = expiry(times, Limits { age_ms_max, bytes_max, ..BY_AGE }, log);
        assert_eq!(
            found.map(|it| (it.end.0, it.reason)),
            expected,
            "{times:?} {age_ms_max:?} {bytes_max:?} {log:?}"
        );
    }
}

#[test]
fn age_waits_after_a_restore_and_for_remote_records() {
    let remote =
        |age_ms: Option<i64>, are_tiered| Some(RemoteRecords { timestamp: age_ms.map(ago), are_tiered });
    for (restored_ms_ago, remote, disk, expires) in [
        (Some(RESTORE_PAUSE_MS), None, HasSpace, true),
        (Some(RESTORE_PAUSE_MS - 1), None, HasSpace, false),
        (Some(101), None, NearlyFull, true),
        (Some(100), None, Full, false),
        (None, remote(Some(101), true), HasSpace, true),
        (None, remote(Some(100), true), Full, false),
        (None, remote(None, true), Full, false),
        (Some(101), remote(Some(101), false), HasSpace, false),
        (Some(101), remote(None, false), NearlyFull, true),
        (Some(101), remote(None, true), Full, false),
        (Some(RESTORE_PAUSE_MS), remote(None, false), HasSpace, false),
    ] {
        let limits = Limits { restored_at: restored_ms_ago.map(ago), ..BY_AGE };
        let log = LogState { remote, disk, ..committed() };
        assert_eq!(expiry([OLD; 4], limits, log).is_some(), expires, "{restored_ms_ago:?} {log:?}");
        let by_size = expiry([NEW; 4], Limits { bytes_max: Some(300), ..limits }, log);
        assert_eq!(by_size.map(|it| it.end), Some(Offset(10)), "the size never waits");
    }
}

#[test]
fn records_wait_for_their_upload_unless_the_disk_or_the_upload_needs_their_deletion() {
    for (uploaded, are_awaited, stuck_at, disk, expected) in [
        (30, false, None, HasSpace, (30, false)),
        (29, true, None, HasSpace, (29, true)),
        (0, false, None, NearlyFull, (0, true)),
        (0, true, None, NearlyFull, (30, true)),
        (0, false, None, Full, (30, true)),
        (10, false, Some(29), HasSpace, (30, false)),
        (10, false, Some(30), HasSpace, (10, true)),
    ] {
        let uploads = Uploads { end: Offset(uploaded), are_awaited, stuck_at: stuck_at.map(Offset) };
        let found =
            expiry([OLD, OLD, OLD, NEW], BY_AGE, LogState { uploads: Some(uploads), disk, ..committed() });
        assert_eq!(found.map(|it| (it.end.0, it.awaits_upload)), Some(expected), "{uploads:?} {disk:?}");
    }
}

#[test]
fn disk_is_nearly_full_above_90_percent() {
    assert_eq!([100, 99].map(|usable| DiskState::from_space(usable, 1_000)), [HasSpace, NearlyFull]);
}
