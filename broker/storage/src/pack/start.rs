//! The `start` object of a timeline. It names the cluster that owns the timeline, and has no batches.

use bytes::Bytes;

use super::footer::{FooterWriter, Kind, footer_bytes, read_sections};
use super::{PackError, require};

const CLUSTER_ID: u16 = 1;

/// Returns the whole object.
pub fn encode_start(cluster_id: &str) -> Bytes {
    FooterWriter::new(Kind::Start).bytes(CLUSTER_ID, cluster_id.as_bytes()).finish_small()
}

/// Returns the cluster id.
///
/// # Errors
/// Any [`PackError`].
pub fn decode_start(object: &[u8]) -> Result<String, PackError> {
    let [cluster_id] = read_sections(object, Kind::Start, [CLUSTER_ID])?;
    require(footer_bytes(object)? == object.len(), "the object has bytes before its footer")?;
    String::from_utf8(cluster_id.bytes()?.to_vec())
        .map_err(|_| PackError::Damaged("the cluster id is not UTF-8"))
}
