//! Tests of the object format. The golden files were assembled from the documented layouts without this crate. Do not edit them.

use bytes::Bytes;
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{
    LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, Timestamp, TopicId, Uuid,
};

use super::PackError::Damaged;
use super::footer::{FooterWriter, Kind, read_sections};
use super::*;
use crate::{AbortedTransaction, EpochStart, ProducerEntry};

const START: &[u8] = include_bytes!("golden/start-v1.bin");
const CHUNK: &[u8] = include_bytes!("golden/chunk-v1.bin");
/// Size of the only batch in `CHUNK`.
const BATCH_BYTES: usize = 69;

fn mk_aborted(producer: i64, first: i64, last: i64) -> AbortedTransaction {
    AbortedTransaction {
        first_offset: Offset(first),
        producer_id: ProducerId(producer),
        last_offset: Offset(last),
        last_stable_offset: Offset(last + 1),
    }
}

fn mk_info() -> ChunkInfo {
    let start = |epoch, offset| EpochStart { epoch: LeaderEpoch(epoch), start_offset: Offset(offset) };
    ChunkInfo {
        topic_id: TopicId(Uuid::from_u128(0x0102)),
        partition: PartitionIndex(3),
        base: Offset(10),
        end: Offset(20),
        log_start: Offset(2),
        epochs: vec![start(1, 2), start(4, 9)],
        producers: vec![ProducerEntry {
            producer_id: ProducerId(7),
            epoch: ProducerEpoch(1),
            last_sequence: 5,
            last_offset: Offset(10),
            offset_delta: 0,
            timestamp: Timestamp(1000),
            coordinator_epoch: 6,
            transaction_start: Offset(8),
        }],
        aborted: vec![mk_aborted(7, 8, 25)],
    }
}

/// Builds a batch of two records at each base offset. The timestamps fall.
fn mk_batches(bases: &[i64], value_bytes: usize) -> Bytes {
    let (value, mut bytes) = (vec![0_u8; value_bytes], Vec::<u8>::new());
    for base in bases {
        let mut batch = BatchBuilder::new(Offset(*base));
        for _ in 0..2 {
            batch.push(NewRecord {
                timestamp: Timestamp(100 - base),
                value: Some(&value[..]),
                ..NewRecord::default()
            });
        }
        bytes.extend_from_slice(batch.build().bytes());
    }
    bytes.into()
}

/// Decodes a chunk and verifies all of its blocks.
fn read(object: &[u8]) -> Result<ChunkFooter, PackError> {
    let footer = ChunkFooter::decode(object, object.len() as u64)?;
    for block in &footer.blocks {
        block.verify(&object[block.position as usize..][..block.size_bytes as usize])?;
    }
    Ok(footer)
}

#[test]
fn golden_objects_are_read_and_written() {
    assert_eq!(encode_start("MkU3OEVBNTcwNTJENDM2Qg"), START);
    assert_eq!(decode_start(START).unwrap(), "MkU3OEVBNTcwNTJENDM2Qg");
    let (batches, tail) = CHUNK.split_at(BATCH_BYTES);
    let footer = ChunkFooter::build(mk_info(), &Bytes::from_static(batches)).unwrap();
    assert_eq!(footer.encode().unwrap(), tail);
    assert_eq!(footer_bytes(&CHUNK[CHUNK.len() - TRAILER_BYTES..]), Ok(tail.len()));
    assert_eq!(ChunkFooter::decode(tail, CHUNK.len() as u64), Ok(footer));
}

#[test]
fn golden_objects_of_a_backup_are_read_and_written() {
    // Zeros stand for the journal's batches. `milena-core` tests the payloads.
    let journal = Bytes::from_static(include_bytes!("golden/journal-v1.bin"));
    let payload = unwrap_footer(Kind::Journal, &journal).unwrap();
    assert_eq!(wrap(Kind::Journal, &payload).unwrap(), journal.slice(80..));
    assert_eq!(unwrap_footer(Kind::Metadata, &journal), Err(Damaged("the object is of another kind")));
    assert!(wrap(Kind::Metadata, b"m").unwrap().starts_with(b"\x04\0\x01\0\0\0\x01m"));
    assert_eq!(checksum(b"123456789"), 0xe306_9283);

    let metadata = Bytes::from_static(include_bytes!("golden/metadata-v1.bin"));
    assert_eq!(wrap(Kind::Metadata, &unwrap_footer(Kind::Metadata, &metadata).unwrap()).unwrap(), metadata);

    let start = Bytes::from_static(include_bytes!("golden/restored-start-v1.bin"));
    let plan = start_plan(&start).unwrap().unwrap();
    assert_eq!(encode_restored_start(&decode_start(&start).unwrap(), &plan).unwrap(), start);
    assert_eq!(start_plan(&Bytes::from_static(START)), Ok(None));
}

#[test]
fn every_changed_or_missing_byte_is_detected() {
    assert!(read(CHUNK).is_ok());
    for position in 0..CHUNK.len() {
        let mut changed = CHUNK.to_vec();
        changed[position] ^= 1;
        for damaged in [&changed[..], &CHUNK[..position], &CHUNK[position + 1..]] {
            assert!(read(damaged).is_err(), "byte {position}");
        }
    }
}

#[test]
fn other_versions_kinds_and_sizes_are_rejected() {
    assert_eq!(footer_bytes(b"\0\0\0\0\0\0\0\0\0\x02MLNA"), Err(PackError::UnknownVersion(2)));
    assert_eq!(footer_bytes(b"\x04\0\0\0\0\0\0\0\0\x01MLNA"), Err(PackError::TooLarge));
    assert_eq!(decode_start(CHUNK), Err(Damaged("the object is of another kind")));
    assert_eq!(ChunkFooter::decode(CHUNK, 1), Err(Damaged("the footer is larger than the object")));
}

#[test]
fn only_sections_with_high_tags_may_be_unknown() {
    let with = |tags: &[u16]| {
        let writer =
            tags.iter().fold(FooterWriter::new(Kind::Start), |writer, tag| writer.bytes(*tag, b"id"));
        decode_start(&writer.finish().unwrap())
    };
    assert_eq!(with(&[0x8000, 1]).unwrap(), "id");
    assert_eq!(with(&[1, 0x7fff]), Err(Damaged("a section needs a newer version of Milena")));
    assert_eq!(with(&[1, 1]), Err(Damaged("a section is repeated")));
    assert_eq!(with(&[]), Err(Damaged("the footer lacks a section")));
}

#[test]
fn count_of_a_list_must_match_its_section() {
    for (count, expected) in [(0, None), (1, Some(vec![9_u8])), (u32::MAX, None)] {
        let mut contents = u32::to_be_bytes(count).to_vec();
        contents.push(9);
        let object = FooterWriter::new(Kind::Start).bytes(1, &contents).finish().unwrap();
        let [section] = read_sections(&object, Kind::Start, [1]).unwrap();
        assert_eq!(section.value::<Vec<u8>>().ok(), expected);
    }
}

#[test]
fn inconsistent_footer_with_a_correct_crc_is_rejected() {
    let changes: [fn(&mut ChunkFooter); 8] = [
        |it| it.info.base = Offset(-1),
        |it| it.info.log_start = Offset(21),
        |it| it.info.epochs.reverse(),
        |it| it.blocks[0].end = Offset(10),
        |it| it.blocks[0].end = Offset(21),
        |it| it.blocks[0].position = u64::MAX,
        |it| it.blocks[0].size_bytes = u32::MAX,
        |it| it.blocks.clear(),
    ];
    for change in changes {
        let mut footer = read(CHUNK).unwrap();
        change(&mut footer);
        let tail = footer.encode().unwrap();
        assert!(ChunkFooter::decode(&tail, (BATCH_BYTES + tail.len()) as u64).is_err(), "{footer:?}");
    }
}

#[test]
fn blocks_hold_whole_batches_and_are_found_by_offset() {
    let batches = mk_batches(&[9, 11, 16], BLOCK_BYTES / 4);
    let footer = ChunkFooter::build(mk_info(), &batches).unwrap();
    let blocks: Vec<_> = footer.blocks.iter().map(|block| (block.end.0, block.max_timestamp.0)).collect();
    assert_eq!(blocks, [(13, 91), (18, 84)]);
    assert_eq!([12, 13, 18].map(|offset| footer.block_at(Offset(offset))), [Some(0), Some(1), None]);
    assert_eq!(footer.max_timestamp(), Timestamp(91));
    assert_eq!(read(&[batches, footer.encode().unwrap()].concat()), Ok(footer));
}

#[test]
fn chunk_over_a_gap_has_no_blocks() {
    let footer = ChunkFooter::build(mk_info(), &Bytes::new()).unwrap();
    assert_eq!((footer.block_at(Offset(10)), footer.max_timestamp()), (None, Timestamp::NONE));
    assert_eq!(read(&footer.encode().unwrap()), Ok(footer));
}

#[test]
fn invalid_batches_do_not_become_a_chunk() {
    let build = |batches: Bytes| ChunkFooter::build(mk_info(), &batches);
    for bases in [[8, 10], [10, 11], [14, 10], [10, 19]] {
        assert!(build(mk_batches(&bases, 1)).is_err(), "{bases:?}");
    }
    for (position, damage) in [
        (10, "a batch has the wrong length"),
        (16, "a batch is not in record format v2"),
        (BATCH_BYTES - 1, "a batch has the wrong CRC"),
    ] {
        let mut batch = CHUNK[..BATCH_BYTES].to_vec();
        batch[position] = 1;
        assert_eq!(build(batch.into()), Err(Damaged(damage)));
    }
}

#[test]
fn aborts_that_overlap_a_read_are_sorted_by_first_offset() {
    let aborted =
        vec![mk_aborted(1, 10, 12), mk_aborted(2, 11, 13), mk_aborted(3, 15, 16), mk_aborted(4, 5, 30)];
    let footer = ChunkFooter { info: ChunkInfo { aborted, ..mk_info() }, blocks: Vec::new() };
    assert_eq!(
        footer.aborted_in(Offset(13)..Offset(15)),
        [(ProducerId(4), Offset(5)), (ProducerId(2), Offset(11))]
    );
}
