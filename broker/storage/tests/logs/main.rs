//! Whole lives of logs on a disk in memory: what compaction keeps, and what a crash at any moment leaves.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod aborts;
mod cleanings;
mod compaction;
mod crashes;
mod losses;
mod recovery;
mod retention;
mod starts;
mod support;
