//! End-to-end tests of logs on an in-memory disk: what compaction retains, and what remains after a crash at any point.

#![allow(clippy::unwrap_used, reason = "a test should panic if it cannot continue")]

mod aborts;
mod cleanings;
mod compaction;
mod crashes;
mod damage;
mod evictions;
mod expiry;
mod losses;
mod recovery;
mod remote;
mod retention;
mod starts;
mod support;

use milena_storage::{Log, ProducerState, StorageError};
