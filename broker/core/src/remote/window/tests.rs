//! Tests of the rules for points, one rule in each test. `model` combines the rules at random, and `stored` tests the encoding.

use milena_protocol::messages::metadata_records::{ConfigRecord, PartitionRecord, TopicRecord};
use milena_protocol::{MetadataRecord, PartitionIndex, ProducerEpoch, ProducerId, TopicId, Uuid};

use super::*;
use crate::metadata::ResourceType;
use crate::remote::{ClockOffset, Commit, EndedTransaction, Entry, OpenTransaction};

mod model;
mod stored;

/// The time of the journals with sequence 6.
const TIME: Timestamp = Timestamp(13_000);
const OPEN: OpenTransaction =
    OpenTransaction { producer: ProducerId(7), epoch: ProducerEpoch(1), first: Offset(8) };

/// Returns the only partition of a topic. Topic 0 is `__transaction_state`.
fn mk_key(topic: usize) -> Key {
    Key { topic_id: TopicId(Uuid::from_u128(topic as u128 + 100)), partition: PartitionIndex(0) }
}

/// Sets `config` for topic 1.
fn mk_image(topics: usize, config: &[(&str, &str)]) -> MetadataImage {
    let mut image = MetadataImage::default();
    let mut replay = |record: MetadataRecord| image.replay(image.next_offset(), &record).unwrap();
    for topic in 0..topics {
        let name = if topic == 0 { TRANSACTION_STATE.to_owned() } else { format!("t{topic}") };
        let topic_id = mk_key(topic).topic_id.0;
        replay(TopicRecord { name: name.into(), topic_id }.into());
        replay(PartitionRecord { topic_id, partition_id: 0, replicas: vec![0], ..Default::default() }.into());
    }
    for &(name, value) in config {
        let (resource_type, value) = (ResourceType::Topic as i8, Some(value.into()));
        replay(ConfigRecord { resource_type, resource_name: "t1".into(), name: name.into(), value }.into());
    }
    image
}

fn mk_entry(topic: usize) -> Entry {
    Entry {
        key: mk_key(topic),
        epoch: LeaderEpoch(3),
        claim: Claim::Covered,
        log_start: Offset(0),
        floor: None,
        compacted_copy: None,
        chunked: Offset(0),
        journaled_from: Timestamp::NONE,
        since: Timestamp(0),
        epochs: vec![(LeaderEpoch(0), Offset(0))],
        base: Offset(10),
        end: Offset(10),
        position: 0,
        size_bytes: 0,
        crc: 0,
        open: Vec::new(),
        ended: Vec::new(),
        is_compacted: false,
    }
}

/// Broker 0 leads topic 0, broker 1 leads topic 1, and broker 2 leads nothing. Every fourth journal is full.
fn mk_journal(node: usize, sequence: u64) -> Journal {
    let (time, is_full) = (Timestamp(10_000 + 500 * sequence as i64), sequence.is_multiple_of(4));
    Journal {
        name: JournalName { node: NodeId(node as i32), time, run: 9, sequence },
        taken: time.plus_ms(5),
        is_full,
        is_partial: false,
        stored_below: sequence,
        metadata: Timestamp(9000),
        metadata_offset: Offset(40),
        next_producer_id: 1000,
        brokers: (0..3).map(NodeId).collect(),
        clock: Some(mk_clock(0)),
        commits: Vec::new(),
        entries: if is_full && node < 2 { vec![mk_entry(node)] } else { Vec::new() },
    }
}

fn mk_clock(clock_offset_ms: i64) -> ClockOffset {
    ClockOffset { controller_epoch: LeaderEpoch(1), clock_offset_ms }
}

fn mk_commit(decided: i64, completed: Option<i64>) -> Commit {
    Commit {
        producer: OPEN.producer,
        decided: Timestamp(decided),
        completed: completed.map(Timestamp),
        partitions: vec![mk_key(1)],
    }
}

fn mk_marker(time: i64) -> EndedTransaction {
    EndedTransaction {
        producer: OPEN.producer,
        first: Offset(4),
        marker: Offset(6),
        is_commit: true,
        time: Timestamp(time),
    }
}

/// Returns an entry of topic 1 in which the transaction `OPEN` has no marker yet.
fn mk_open(marker_time: Option<i64>) -> Entry {
    Entry {
        base: Offset(5),
        open: vec![OPEN],
        ended: marker_time.map(mk_marker).into_iter().collect(),
        ..mk_entry(1)
    }
}

/// Journals by broker and sequence.
type Journals = [Vec<Journal>; 3];
type Change = fn(&mut Journals);

fn mk_window(change: impl FnOnce(&mut Journals)) -> Window {
    let mut journals: Journals =
        [0, 1, 2].map(|node| (0..7).map(|sequence| mk_journal(node, sequence)).collect());
    change(&mut journals);
    let mut window = Window::default();
    journals.into_iter().flatten().for_each(|journal| window.insert(Arc::new(journal)));
    window
}

fn point_after(change: impl FnOnce(&mut Journals)) -> Result<Point, NoPoint> {
    mk_window(change).cut(TIME, &mk_image(2, &[]))
}

fn fence_broker_2(journal: &mut Journal) {
    journal.brokers.pop();
    journal.metadata_offset += 1;
}

#[test]
fn point_needs_the_last_full_tick_and_the_journals_with_batches() {
    let point = point_after(|_| {}).unwrap();
    assert_eq!((point.needs_from, point.margin_ms), (Timestamp(11_500), 50));
    let partitions: Vec<_> = point.partitions.values().map(|it| (it.end.0, it.is_downloaded)).collect();
    assert_eq!(partitions, [(0, true), (10, false)]);
    assert_eq!(point_after(|it| it[1].retain(|it| it.name.time >= point.needs_from)).unwrap(), point);
    assert_eq!(
        point_after(|it| it[1].retain(|it| it.name.time > point.needs_from)),
        Err(NoPoint::NeedsOlder(NodeId(1)))
    );
    assert_eq!(
        point_after(|it| it[1][4].entries[0].journaled_from = Timestamp(7)).unwrap().needs_from,
        Timestamp(7)
    );
}

#[test]
fn incomplete_backup_is_no_point() {
    let cases: [(Change, &str); 12] = [
        (|it| it[2][6].is_partial = true, "broker 2 has no journal"),
        (
            |it| {
                it[2] = vec![Journal {
                    name: JournalName { time: Timestamp(20_000), ..it[2][0].name },
                    ..mk_journal(2, 0)
                }]
            },
            "broker 2 has no journal",
        ),
        (|it| _ = it[1].remove(5), "lacks the journal"),
        (
            |it| {
                it[1][6].stored_below = 1;
                it[1].remove(1);
            },
            "lacks the journal",
        ),
        (|it| it[1][6].is_full = true, "t1-0 has no leader"),
        (
            |it| {
                it[2][5].entries.push(Entry { epoch: LeaderEpoch(4), claim: Claim::Released, ..mk_entry(1) })
            },
            "t1-0 has no leader",
        ),
        (|it| it[1][4].entries[0].claim = Claim::Pending, "high watermark"),
        (|it| it[0][4].entries[0].since = Timestamp(12_851), "just changed"),
        (|it| it[1][4].entries[0].log_start = Offset(-2), "invalid offsets"),
        (|it| it[2][5].clock = Some(mk_clock(i64::MIN)), "clocks"),
        (|it| it[1][6].entries.push(mk_open(Some(14_000))), "future timestamp"),
        (
            |it| {
                it[2].clear();
                fence_broker_2(&mut it[0][6]);
            },
            "t1-0 may have had a newer leader",
        ),
    ];
    for (change, expected) in cases {
        let reason = point_after(change).unwrap_err().to_string();
        assert!(reason.contains(expected), "{reason}, expected {expected}");
    }
}

#[test]
fn late_journal_counts_only_if_its_broker_is_unfenced() {
    for (is_fenced, node) in [(false, 2), (true, 1)] {
        let window = mk_window(|it| {
            (it[2][6].name.time, it[2][6].metadata_offset) = (Timestamp(60_000), Offset(99));
            if is_fenced {
                it[..2].iter_mut().for_each(|journals| fence_broker_2(&mut journals[6]));
            }
        });
        assert_eq!(window.metadata_at(TIME), Ok((NodeId(node), Timestamp(9000))));
        assert!(window.cut(TIME, &mk_image(2, &[])).is_ok());
    }
}

#[test]
fn later_run_counts_if_two_runs_have_the_same_times() {
    for run in [8, 10] {
        let point = point_after(|it| {
            for mut journal in (0..7).map(|sequence| mk_journal(1, sequence)) {
                (journal.name.run, journal.metadata_offset) = (run, Offset(50));
                it[1].push(journal);
            }
        });
        assert_eq!(point.unwrap().partitions[&mk_key(1)].journal.run, run);
    }
}

#[test]
fn open_transaction_commits_only_if_it_is_certainly_the_decided_one() {
    // The commit, the sequence that first lists the transaction, the time of the marker before it, and the outcome.
    for (commit, sequence, marker, expected) in [
        (mk_commit(12_900, None), 6, None, Some(true)),
        (mk_commit(12_901, None), 6, None, Some(false)),
        (mk_commit(12_900, None), 6, Some(12_900), Some(false)),
        (Commit { partitions: Vec::new(), ..mk_commit(12_900, None) }, 6, None, Some(false)),
        (mk_commit(5000, Some(12_949)), 6, None, Some(false)),
        (mk_commit(5000, None), 5, None, Some(true)),
        (mk_commit(5000, None), 6, None, None),
    ] {
        let point = point_after(|it| {
            it[0][6].commits.push(commit.clone());
            it[1][sequence].entries.push(mk_open(marker));
        });
        assert_eq!(point.ok().map(|it| it.partitions[&mk_key(1)].added[0].1), expected, "{commit:?}");
    }
}

#[test]
fn deposed_coordinator_does_not_commit_a_later_transaction() {
    let point = point_after(|it| {
        it[0][6].commits.push(mk_commit(5000, None));
        it[1][5].entries.push(mk_open(None));
        it[2][4].entries.push(Entry { epoch: LeaderEpoch(4), ..mk_entry(0) });
    });
    assert_eq!(point.unwrap().partitions[&mk_key(1)].added, [(OPEN, false)]);
}

#[test]
fn late_commit_is_reverted_unless_it_is_mirrored() {
    let window = mk_window(|it| it[1][6].entries.push(mk_open(Some(12_901))));
    let check = |config: &[(&str, &str)]| {
        let point = window.cut(TIME, &mk_image(2, config)).unwrap();
        let it = &point.partitions[&mk_key(1)];
        (it.unchanged_end().0, it.restored_end().0, it.history(LeaderEpoch(9)).epochs.len(), it.is_downloaded)
    };
    assert_eq!(check(&[("cleanup.policy", "compact")]), (4, 11, 2, true));
    assert_eq!(check(&[("mirror.name", "m"), ("mirror.state", "following")]), (10, 10, 1, true));
    assert_eq!(
        check(&[("mirror.name", "m"), ("mirror.state", "promoted"), ("mirror.end.0", "7")]),
        (8, 11, 2, false)
    );
}

#[test]
fn partial_point_has_the_last_covered_claim_before_a_gap() {
    let window = mk_window(|it| {
        it[1][2].entries.push(Entry { end: Offset(12), ..mk_open(None) });
        it[1][4].entries[0].claim = Claim::Pending;
        it[1][6].entries.push(Entry { end: Offset(30), ..mk_entry(1) });
        it[1].remove(5);
    });
    assert_eq!(window.newest_metadata(), Some((NodeId(2), Timestamp(9000))));
    let point = window.partial(&mk_image(3, &[])).unwrap();
    assert_eq!(point.partitions.values().map(|it| it.restored_end().0).collect::<Vec<_>>(), [0, 13]);
}

#[test]
fn partition_that_only_its_entry_shows_as_compacted_is_downloaded() {
    let point = point_after(|it| it[1][4].entries[0].is_compacted = true).unwrap();
    assert!(point.partitions[&mk_key(1)].is_downloaded);
}
