//! The `start` object of a timeline. It names the cluster that owns the timeline, and has no batches.

use bytes::Bytes;

use super::footer::{FooterWriter, Kind, footer_bytes, read_sections};
use super::{PackError, require};

const CLUSTER_ID: u16 = 1;
const PLAN: u16 = 2;

/// Returns the `start` object for a timeline that does not begin with a restore.
pub fn encode_start(cluster_id: &str) -> Bytes {
    FooterWriter::new(Kind::Start).bytes(CLUSTER_ID, cluster_id.as_bytes()).finish_small()
}

/// Returns the `start` object for a timeline that begins with a restore.
///
/// # Errors
/// `TooLarge`.
pub fn encode_restored_start(cluster_id: &str, plan: &[u8]) -> Result<Bytes, PackError> {
    FooterWriter::new(Kind::Start).bytes(CLUSTER_ID, cluster_id.as_bytes()).bytes(PLAN, plan).finish()
}

/// Returns the encoded plan, if the timeline began with a restore.
pub fn start_plan(object: &Bytes) -> Result<Option<Bytes>, PackError> {
    read_start(object).map(|(_, plan)| plan.map(|plan| object.slice_ref(plan)))
}

/// Returns the cluster id that a `start` object stores.
pub fn decode_start(object: &[u8]) -> Result<String, PackError> {
    read_start(object).map(|(cluster_id, _)| cluster_id)
}

fn read_start(object: &[u8]) -> Result<(String, Option<&[u8]>), PackError> {
    let [cluster_id, plan] = read_sections(object, Kind::Start, [CLUSTER_ID, PLAN])?;
    require(footer_bytes(object)? == object.len(), "the object has bytes before its footer")?;
    let cluster_id = String::from_utf8(cluster_id.bytes()?.to_vec())
        .map_err(|_| PackError::Damaged("the cluster id is not UTF-8"))?;
    Ok((cluster_id, plan.bytes().ok()))
}
