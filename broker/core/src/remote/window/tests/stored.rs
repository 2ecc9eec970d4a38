//! Tests of the stored forms of a backup. The golden files were assembled from the documented layouts without this crate.

use bytes::Bytes;

use super::*;
use crate::metadata::features::METADATA_VERSION_LEVEL_MIN;
use crate::remote::{CompactedCopy, Plan, Timeline, decode_metadata, durable_records, encode_metadata};

const JOURNAL: &[u8] = include_bytes!("../../../../../storage/src/pack/golden/journal-v1.bin");
const START: &[u8] = include_bytes!("../../../../../storage/src/pack/golden/restored-start-v1.bin");
const METADATA: &[u8] = include_bytes!("../../../../../storage/src/pack/golden/metadata-v1.bin");
const TRAILER_BYTES: usize = 14;

/// Returns the last section's contents, which begin at `position`.
fn payload(object: &'static [u8], position: usize) -> Bytes {
    Bytes::from_static(&object[position..object.len() - TRAILER_BYTES])
}

#[test]
fn golden_journal_and_plan_are_read_and_written() {
    let entry = Entry {
        log_start: Offset(2),
        floor: Some(Offset(1)),
        compacted_copy: Some(CompactedCopy { id: Timestamp(8000), end: Offset(3) }),
        chunked: Offset(4),
        since: Timestamp(8500),
        position: 11,
        size_bytes: 69,
        crc: u32::MAX,
        is_compacted: true,
        ..mk_open(Some(12_901))
    };
    let commits = vec![mk_commit(12_901, Some(12_910))];
    let journal = Journal {
        is_full: true,
        clock: Some(mk_clock(-3)),
        commits,
        entries: vec![entry],
        ..mk_journal(1, 6)
    };
    assert_eq!(journal.encode(), payload(JOURNAL, 87));
    assert_eq!(Journal::decode(payload(JOURNAL, 87)).unwrap(), journal);

    let mut point = point_after(|it| it[1][6] = journal).unwrap();
    point.partitions.remove(&mk_key(0));
    let (url, source) = (Some("s3://a/b".to_owned()), Timeline::new(Timestamp(5), 255));
    let plan =
        Plan { url, source, point, is_partial: false, epoch: LeaderEpoch(1003), next_producer_id: i64::MAX };
    assert_eq!(plan.encode(), payload(START, 35));
    assert_eq!(Plan::decode(payload(START, 35)), Ok(plan));
}

/// The file has each durable type of record, and both versions of a partition's record.
#[test]
fn golden_metadata_stays_readable() {
    let image = decode_metadata(payload(METADATA, 7)).unwrap();
    assert!(
        (METADATA_VERSION_LEVEL_MIN..22).contains(&image.metadata_version()),
        "a restore must accept level 21"
    );
    let topic = image.topic_by_id(mk_key(0).topic_id).unwrap();
    let replicas: Vec<Vec<i32>> =
        topic.partitions().map(|(_, it)| it.replicas.iter().map(|node| node.0).collect()).collect();
    assert_eq!(replicas, [[1, 2], [2, 3]]);
    let config = image.topic_config(NodeId(1), &topic.name, &Properties::default());
    assert_eq!((config.retention_ms, config.cleanup_compact), (5, true));
    assert!(image.acl_records().any(|acl| &*acl.principal == "User:alice"));
    assert_eq!(image.credential("alice", 1).unwrap().iterations, 4096);
    assert_eq!(image.token("token").unwrap().expiration_timestamp, 2);
    let records = durable_records(&image);
    assert_eq!(records.len(), 10);
    assert_eq!(durable_records(&decode_metadata(encode_metadata(&image)).unwrap()), records);
}

#[test]
fn stored_record_that_is_not_durable_is_skipped() {
    let (resource_type, value) = (ResourceType::Broker as i8, Some("1".into()));
    let record =
        ConfigRecord { resource_type, resource_name: "1".into(), name: "num.io.threads".into(), value };
    let frame = MetadataRecord::from(record).to_bytes();
    let stored = [&(frame.len() as u32).to_be_bytes()[..], &frame[..]].concat();
    assert!(decode_metadata(stored.into()).unwrap().to_records().is_empty());
}

#[test]
fn payload_with_the_wrong_length_is_rejected() {
    for whole in [payload(JOURNAL, 87), payload(START, 35)] {
        let longer = Bytes::from([&whole[..], &[0_u8][..]].concat());
        for bytes in (0..whole.len()).map(|length| whole.slice(..length)).chain([longer]) {
            assert!(Journal::decode(bytes.clone()).is_err() && Plan::decode(bytes).is_err());
        }
    }
}

#[test]
fn keys_keep_their_form() {
    let (timeline, time) = (Timeline::new(Timestamp(5), 255), Timestamp(7_260_000));
    let name = JournalName { node: NodeId(1), time, run: u64::MAX, sequence: 2 };
    for (key, expected) in [
        (
            timeline.journal_key(name),
            "journal/1/0000002/000000121/0000007260000-18446744073709551615-00000000000000000002",
        ),
        (timeline.metadata_key(NodeId(1), time), "metadata/1/0000007260000"),
        (
            timeline.compacted_copy_prefix(mk_key(0), time),
            "generations/AAAAAAAAAAAAAAAAAAAAZA/0/0000007260000/",
        ),
        (timeline.horizon_key(time), "horizon/0000007260000"),
        (timeline.pin_key(&timeline, time), "pins/0000000000005-00000000000000ff-0000007260000"),
        (timeline.imported_key(), "imported"),
    ] {
        assert_eq!(key.strip_prefix(&timeline.prefix()), Some(expected));
    }
    assert_eq!(JournalName::parse(NodeId(1), &name.name()), Some(name));
    assert_eq!(JournalName::parse(NodeId(1), "1-2-3"), None);
    assert_eq!(Timeline::parse(&timeline.to_string()).map(|it| it.started()), Some(Timestamp(5)));
    assert_eq!(Timeline::parse("5-ff"), None);
}
