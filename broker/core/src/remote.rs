//! The decisions of tiered storage and backups, without I/O. `docs/development/style.md` defines the terms.
//!
//! `catalog` decides which chunks a replica may read, and which can be deleted. It needs only the keys from a listing, and the
//! replica's history. From the footers of journals, `window` decides whether a time is a point, and `cut` decides whether a
//! restore commits or aborts each transaction.

mod catalog;
mod codec;
mod cut;
mod journal;
mod keys;
mod metadata;
mod plan;
mod run;
mod window;

pub use catalog::{Catalog, History, Span};
pub use codec::Malformed;
pub use journal::{
    Claim, ClockOffset, Commit, CompactedCopy, EndedTransaction, Entry, Journal, JournalName, OpenTransaction,
};
pub(crate) use keys::PREDECESSORS_KEY;
pub use keys::{Chunk, TIMELINE_KEY, Timeline, Upload};
pub use metadata::{
    IMPORTING_KEY, MetadataError, RESTORED_KEY, Restoration, awaits_first_leader, decode_metadata,
    durable_records, encode_metadata, has_durable_change, is_importing, pause_mirrors, restored_records,
};
pub(crate) use metadata::{is_state_key, state_record, timeline_records};
pub use plan::{PartitionCut, Plan, Point};
pub use window::{MARGIN_MS_MAX, NO_LEADER, NoPoint, Window};

/// A chunk ends when its batches reach this size.
pub const CHUNK_BYTES: usize = 16 << 20;
/// The uploads of a partition stop when it has this many chunks.
pub const CHUNKS_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests;
