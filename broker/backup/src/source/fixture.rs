//! A small backup, for the tests of this crate and of the import.
//!
//! | offset | epoch | batch | stored in |
//! |---|---|---|---|
//! | 0 | 0 | plain | the first chunk |
//! | 1, 2 | 0 | producers 1 and 2 | the second chunk |
//! | 3, 4 | 1 | abort of 1, commit of 2 (reverted) | journal 0 |
//! | 5, 6 | 1 | producers 3 and 4 | journal 1 |
//! | 7, 8 | 1000 | commit of 3, abort of 4 | the plan |

#![allow(clippy::unwrap_used, reason = "only tests use this module")]

use bytes::Bytes;
use milena_core::remote::{
    Claim, EndedTransaction, Entry, Journal, JournalName, OpenTransaction, Point, Timeline,
};
use milena_protocol::records::{BatchBuilder, ControlRecordType, NewRecord, control_record_type};
use milena_protocol::{LeaderEpoch, NodeId, PartitionIndex, ProducerEpoch, ProducerId, Timestamp, TopicId};
use milena_storage::pack::{self, ChunkFooter, ChunkInfo, Kind};

use super::*;

/// The partitions of the backup.
pub const KEYS: [Key; 2] = [
    Key { topic_id: TopicId::ZERO, partition: PartitionIndex(0) },
    Key { topic_id: TopicId::ZERO, partition: PartitionIndex(1) },
];
/// The offsets of each partition, with `a` after an abort marker and `c` after a commit marker.
pub const RESTORED: &str = "0 1 2 3a 4a 5 6 7c 8a ";

pub(super) fn data(offsets: Range<i64>) -> Bytes {
    let mut bytes = Vec::new();
    for offset in offsets {
        let mut builder = BatchBuilder::new(Offset(offset)).leader_epoch(LeaderEpoch(i32::from(offset > 2)));
        match offset {
            3 => builder.push_control(ControlRecordType::Abort, Timestamp(1), &[0; 6]),
            4 => builder.push_control(ControlRecordType::Commit, Timestamp(1), &[0; 6]),
            _ => builder.push(NewRecord::default()),
        }
        if offset > 0 {
            let producer = ProducerId(if offset > 2 { offset - 2 } else { offset });
            builder = builder.producer(producer, ProducerEpoch(0), 0).transactional();
        }
        bytes.extend_from_slice(builder.build().bytes());
    }
    bytes.into()
}

fn ended(first: i64, is_commit: bool) -> EndedTransaction {
    let (producer, marker) = (ProducerId(first), Offset(first + 2));
    EndedTransaction { producer, first: Offset(first), marker, is_commit, time: Timestamp(1) }
}

/// Returns the name of one of the journals.
pub fn journal_name(sequence: u64) -> JournalName {
    JournalName { node: NodeId(1), time: Timestamp(1000 + sequence as i64), run: 7, sequence }
}

pub(super) async fn put_chunk(
    bucket: &Arc<dyn Bucket>,
    prefix: &str,
    key: Key,
    offsets: Range<i64>,
    batches: Bytes,
) {
    let (base, end) = (Offset(offsets.start), Offset(offsets.end));
    let info = ChunkInfo {
        topic_id: key.topic_id,
        partition: key.partition,
        base,
        end,
        log_start: Offset(0),
        epochs: Vec::new(),
        producers: Vec::new(),
        aborted: layout::abort(ProducerId(1), Offset(1), Offset(3)).into_iter().collect(),
    };
    let footer = ChunkFooter::build(info, &batches).unwrap();
    let max_timestamp = footer.max_timestamp();
    let chunk = Chunk {
        base,
        end,
        epoch: LeaderEpoch(0),
        max_timestamp,
        written: Timestamp(0),
        upload: None,
        size_bytes: 0,
    };
    bucket.put(&format!("{prefix}{}", chunk.name()), vec![batches, footer.encode().unwrap()]).await.unwrap();
}

async fn put_journal(backup: &Backup, sequence: u64, offsets: Range<i64>, ended: &[EndedTransaction]) {
    let (name, batches) = (journal_name(sequence), data(offsets.clone()));
    let entries = KEYS.map(|key| Entry {
        key,
        epoch: LeaderEpoch(1),
        claim: Claim::Covered,
        log_start: Offset(0),
        floor: None,
        compacted_copy: None,
        chunked: Offset(3),
        journaled_from: journal_name(0).time,
        since: Timestamp(0),
        epochs: Vec::new(),
        base: Offset(offsets.start),
        end: Offset(offsets.end),
        position: key.partition.0 as u64 * batches.len() as u64,
        size_bytes: batches.len() as u32,
        crc: pack::checksum(&batches),
        open: Vec::new(),
        ended: ended.to_vec(),
        is_compacted: false,
    });
    let journal = Journal {
        name,
        taken: name.time,
        is_full: false,
        is_partial: false,
        stored_below: sequence,
        metadata: Timestamp(0),
        metadata_offset: Offset(0),
        next_producer_id: 0,
        brokers: Vec::new(),
        clock: None,
        commits: Vec::new(),
        entries: entries.to_vec(),
    };
    let parts = vec![batches.clone(), batches, pack::wrap(Kind::Journal, &journal.encode()).unwrap()];
    backup.bucket.put(&backup.timeline.journal_key(name), parts).await.unwrap();
}

/// Writes the backup, and returns the plan that restores it.
pub async fn mk_backup(bucket: &Arc<dyn Bucket>) -> Plan {
    let backup = Backup { bucket: bucket.clone(), timeline: Timeline::new(Timestamp(1), 1) };
    bucket.put(&backup.timeline.start_key(), vec![pack::encode_start("shop")]).await.unwrap();
    for key in KEYS {
        put_chunk(bucket, &backup.timeline.partition_prefix(key), key, 0..1, data(0..1)).await;
        put_chunk(bucket, &backup.timeline.partition_prefix(key), key, 1..3, data(1..3)).await;
    }
    put_journal(&backup, 0, 2..5, &[ended(1, false), ended(2, true)]).await;
    put_journal(&backup, 1, 5..7, &[]).await;
    put_journal(&backup, 2, 7..9, &[]).await;
    let open = |id: i64| OpenTransaction {
        producer: ProducerId(id),
        epoch: ProducerEpoch(0),
        first: Offset(id + 2),
    };
    let cut = PartitionCut {
        epoch: LeaderEpoch(1),
        log_start: Offset(0),
        floor: None,
        end: Offset(7),
        epochs: vec![(LeaderEpoch(0), Offset(0)), (LeaderEpoch(1), Offset(3))],
        compacted_copy: None,
        chunked: Offset(3),
        journal: journal_name(1),
        journaled_from: journal_name(0).time,
        is_downloaded: false,
        reverted: vec![ended(2, true)],
        added: vec![(open(3), true), (open(4), false)],
    };
    let point = Point {
        time: journal_name(1).time,
        margin_ms: 50,
        metadata: (NodeId(1), Timestamp(0)),
        next_producer_id: 0,
        needs_from: journal_name(0).time,
        partitions: KEYS.map(|key| (key, cut.clone())).into(),
    };
    Plan {
        url: None,
        source: backup.timeline,
        point,
        is_partial: false,
        epoch: LeaderEpoch(1000),
        next_producer_id: 0,
    }
}

/// Replaces both chunks of the first partition with one.
pub async fn replace_chunks(bucket: &Arc<dyn Bucket>, plan: &Plan) {
    let prefix = plan.source.partition_prefix(KEYS[0]);
    for chunk in list_chunks(bucket, &prefix).await.unwrap() {
        bucket.delete(&plan.source.chunk_key(KEYS[0], &chunk)).await.unwrap();
    }
    put_chunk(bucket, &prefix, KEYS[0], 0..3, data(0..3)).await;
}

/// Opens the source of `plan`.
pub async fn open(bucket: &Arc<dyn Bucket>, plan: &Plan) -> Arc<Source> {
    let opener: Opener = Arc::new(|_: &str| Err(BucketError::NotFound));
    Source::open(bucket.clone(), &opener, plan.clone()).await.unwrap()
}

/// Describes the restored partitions like [`RESTORED`].
pub async fn read(bucket: &Arc<dyn Bucket>, plan: &Plan) -> Result<[String; 2], BackupError> {
    let (mut items, mut logs) =
        (open(bucket, plan).await.read(KEYS.to_vec()), [String::new(), String::new()]);
    while let Some((key, batches)) = items.next().await.transpose()? {
        for batch in batches {
            let kind = match control_record_type(&batch.records().unwrap().next().unwrap().unwrap()) {
                Some(ControlRecordType::Abort) => "a",
                Some(_) => "c",
                None => "",
            };
            logs[key.partition.0 as usize] += &format!("{}{kind} ", batch.header().base_offset);
        }
    }
    Ok(logs)
}
