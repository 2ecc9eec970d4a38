//! The entries of the index files of a segment.

pub mod aborted_txn;

pub use aborted_txn::AbortedTxn;
