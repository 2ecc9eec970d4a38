//! Decodes objects from a bucket, and builds their footers again.
//!
//! Input: one object. It is read unchanged, and again with a corrected footer CRC, which a fuzzer cannot guess.

use bytes::Bytes;
use milena_core::metadata::MetadataImage;
use milena_core::remote::{
    Journal, Plan, Restoration, Timeline, Window, decode_metadata, encode_metadata, restored_records,
};
use milena_protocol::{LeaderEpoch, NodeId, Timestamp};
use milena_storage::pack::{
    ChunkFooter, Kind, TRAILER_BYTES, checksum, decode_start, encode_start, footer_bytes, start_plan,
    unwrap_footer,
};

use super::bounded;

pub(super) fn run(data: &[u8]) {
    let corrected = with_correct_crc(data);
    std::iter::once(data).chain(corrected.as_deref()).for_each(check);
}

fn with_correct_crc(data: &[u8]) -> Option<Vec<u8>> {
    let footer = data.len().checked_sub(footer_bytes(data).ok()?)?;
    let trailer = data.len() - TRAILER_BYTES;
    let crc = checksum(&data[footer..trailer]);
    let mut object = data.to_vec();
    object[trailer + 4..][..4].copy_from_slice(&crc.to_be_bytes());
    Some(object)
}

fn check_backup(object: &Bytes) {
    if let Ok(payload) = unwrap_footer(Kind::Metadata, object) {
        check_metadata(payload);
    }
    // A varint of one byte becomes eight bytes, in a list that grows by doubling.
    let bytes_max = 64 * 1024 + 64 * object.len();
    if let Some(plan) = bounded(bytes_max, || Plan::decode(start_plan(object).ok()??).ok()) {
        assert!(plan.point.partitions.values().all(|it| it.unchanged_end() <= it.history(plan.epoch).end));
        assert_eq!(Plan::decode(plan.encode()), Ok(plan));
    }
    if let Some(journal) =
        bounded(bytes_max, || Journal::decode(unwrap_footer(Kind::Journal, object).ok()?).ok())
    {
        assert_eq!(Journal::decode(journal.encode()).as_ref(), Ok(&journal));
        let (mut window, time) = (Window::default(), journal.name.time);
        window.insert(journal.into());
        assert_eq!(
            window.cut(time, &MetadataImage::default()).map(|it| it.metadata),
            window.metadata_at(time)
        );
    }
}

/// A restored record that cannot be replayed would stop every controller.
fn check_metadata(payload: Bytes) {
    let Ok(backup) = bounded((64 << 20) + 1_000 * payload.len(), || decode_metadata(payload)) else { return };
    let encoded = encode_metadata(&backup);
    assert_eq!(decode_metadata(encoded.clone()).map(|again| encode_metadata(&again)), Ok(encoded));
    let (now, brokers) = (Timestamp(1), [NodeId(1), NodeId(2)].into());
    let restoration = Restoration {
        timeline: Timeline::new(now, 1),
        now,
        epoch: LeaderEpoch(1),
        next_producer_id: 1,
        brokers,
    };
    let mut image = MetadataImage::default();
    for record in restored_records(&backup, &restoration).unwrap_or_default() {
        image.replay(image.next_offset(), &record).expect("a restored record can be replayed");
    }
}

fn check(object: &[u8]) {
    check_backup(&Bytes::copy_from_slice(object));
    let bytes_max = 64 * 1024 + 8 * object.len();
    if let Ok(cluster_id) = bounded(bytes_max, || decode_start(object)) {
        assert_eq!(decode_start(&encode_start(&cluster_id)), Ok(cluster_id));
    }
    let Ok(footer) = bounded(bytes_max, || ChunkFooter::decode(object, object.len() as u64)) else { return };
    let batches = &object[..object.len() - footer_bytes(object).expect("the footer was decoded")];
    for (index, block) in footer.blocks.iter().enumerate() {
        assert_eq!(footer.block_at(block.end + -1), Some(index));
        assert!(block.position + u64::from(block.size_bytes) <= batches.len() as u64);
    }
    let rebuilt = ChunkFooter::build(footer.info.clone(), &Bytes::copy_from_slice(batches));
    for footer in std::iter::once(footer).chain(rebuilt) {
        let tail = footer.encode().expect("the footer is small");
        assert_eq!(ChunkFooter::decode(&tail, (batches.len() + tail.len()) as u64), Ok(footer));
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    vec![
        include_bytes!("../../../broker/storage/src/pack/golden/start-v1.bin").to_vec(),
        include_bytes!("../../../broker/storage/src/pack/golden/chunk-v1.bin").to_vec(),
        include_bytes!("../../../broker/storage/src/pack/golden/journal-v1.bin").to_vec(),
        include_bytes!("../../../broker/storage/src/pack/golden/metadata-v1.bin").to_vec(),
        include_bytes!("../../../broker/storage/src/pack/golden/restored-start-v1.bin").to_vec(),
    ]
}
