//! Decodes objects from a bucket, and builds their footers again.
//!
//! Input: one object. It is read unchanged, and again with a corrected footer CRC, which a fuzzer cannot guess.

use bytes::Bytes;
use milena_protocol::records::crc_of;
use milena_storage::pack::{ChunkFooter, TRAILER_BYTES, decode_start, encode_start, footer_bytes};

use super::bounded;

/// The number of leading bytes that `crc_of` skips.
const UNCOVERED_BYTES: usize = 21;

pub(super) fn run(data: &[u8]) {
    let corrected = with_correct_crc(data);
    std::iter::once(data).chain(corrected.as_deref()).for_each(check);
}

fn with_correct_crc(data: &[u8]) -> Option<Vec<u8>> {
    let footer = data.len().checked_sub(footer_bytes(data).ok()?)?;
    let trailer = data.len() - TRAILER_BYTES;
    let crc = crc_of(&[&[0_u8; UNCOVERED_BYTES][..], &data[footer..trailer]].concat());
    let mut object = data.to_vec();
    object[trailer + 4..][..4].copy_from_slice(&crc.to_be_bytes());
    Some(object)
}

fn check(object: &[u8]) {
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
    ]
}
