//! Tiered storage (KIP-405): serves the records that are in the bucket and no longer on the local disk.
//!
//! | module | job |
//! |---|---|
//! | `read`, `lookup` | serve fetches and offset lookups below the local start |
//! | `cache` | keeps the verified parts of chunks in memory |
//! | `resume` | chooses the offset at which a new replica starts to fetch |
//!
//! [`super::job`] uploads the chunks and deletes the local segments.

pub(super) mod cache;
mod lookup;
pub(super) mod read;
mod resume;

pub(crate) use lookup::{Goal, Lookup, Lookups};
pub(crate) use read::{Loading, RemoteRead};
pub(crate) use resume::LeaderTier;
