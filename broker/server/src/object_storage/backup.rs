//! Writes the backup. `milena-backup` reads it.
//!
//! | module | job |
//! |---|---|
//! | [`journal`] | uploads the new batches and the metadata of this broker in each backup interval |
//! | `coverage` | tells the journal which offsets of a log are already in the bucket |
//! | `compacted_copies` | lists the uploaded copies of a compacted log |
//! | `status` | reports the lag of the backup and the state of a restore |
//!
//! [`super::job`] uploads chunks and compacted copies, which replace the older journals.

pub(super) mod compacted_copies;
pub(crate) mod coverage;
pub(crate) mod journal;
pub(super) mod status;
