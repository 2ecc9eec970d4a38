//! The decisions of tiered storage: the keys of objects, which chunks a replica may use, and which chunks can be deleted.
//!
//! A *chunk* is an immutable object with committed batches of one partition and one leader epoch. Its key has all the facts
//! that these decisions need, so their only inputs are a listing of the bucket and the replica's leader epochs.
//!
//! A backup adds *journals*. From their footers, `window` decides whether a time can be restored, and `cut` decides the outcome
//! of each transaction.

mod catalog;
mod codec;
mod cut;
mod journal;
mod keys;
mod metadata;
mod plan;
mod run;
mod window;

pub use catalog::{Catalog, History, Limits, Span};
pub use codec::Malformed;
pub use journal::{
    Claim, ClockOffset, Commit, CompactedCopy, EndedTransaction, Entry, Journal, JournalName, OpenTransaction,
};
pub use keys::{Chunk, TIMELINE_KEY, Timeline};
pub use metadata::{
    IMPORTING_KEY, MetadataError, RESTORED_KEY, Restoration, awaits_first_leader, decode_metadata,
    durable_records, encode_metadata, has_durable_change, is_importing, restored_records,
};
pub(crate) use metadata::{is_state_key, state_record, timeline_records};
pub use plan::{PartitionCut, Plan, Point};
pub use window::{MARGIN_MS_MAX, NoPoint, Window};

/// The size of the batches at which a chunk ends.
pub const CHUNK_BYTES: usize = 16 << 20;
/// The number of chunks of one partition at which its uploads stop.
pub const CHUNKS_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests;
