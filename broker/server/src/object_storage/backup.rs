//! Writes the backup. The crate `milena-backup` reads it.
//!
//! | module | job |
//! |---|---|
//! | [`journal`] | uploads the new batches and the metadata of this broker in each backup interval |
//! | `coverage` | tells `journal` the offset at which the compacted copy and the chunks of a log end |
//! | `compacted_copies` | lists the compacted copies of a partition, and checks them against its log |
//! | `status` | reports the lag of the backup and the state of a restore |
//!
//! [`super::job`] uploads the same records again as chunks and compacted copies, so that a restore needs only recent journals.

pub(super) mod compacted_copies;
pub(crate) mod coverage;
pub(crate) mod journal;
pub(super) mod status;
