//! The fuzz targets. Each parses arbitrary bytes as one kind of external input and checks invariants of the result.
//! A target panics if an invariant is violated. It never panics only because its input is invalid.

use crate::memory::allocated_by;

mod batches;
mod config;
mod files;
mod groups;
mod messages;
mod metadata;
mod objects;
mod requests;
mod security;

/// A fuzz target and its seed inputs.
pub(crate) struct Target {
    pub(crate) name: &'static str,
    pub(crate) run: fn(&[u8]),
    pub(crate) seeds: fn() -> Vec<Vec<u8>>,
}

pub(crate) const TARGETS: &[Target] = &[
    Target { name: "requests", run: requests::run, seeds: requests::seeds },
    Target { name: "messages", run: messages::run, seeds: messages::seeds },
    Target { name: "batches", run: batches::run, seeds: batches::seeds },
    Target { name: "metadata", run: metadata::run, seeds: metadata::seeds },
    Target { name: "groups", run: groups::run, seeds: groups::seeds },
    Target { name: "files", run: files::run, seeds: files::seeds },
    Target { name: "objects", run: objects::run, seeds: objects::seeds },
    Target { name: "config", run: config::run, seeds: config::seeds },
    Target { name: "security", run: security::run, seeds: security::seeds },
];

/// Runs `work` and asserts that it allocates at most `bytes_max` in total, including memory that it frees again.
fn bounded<T>(bytes_max: usize, work: impl FnOnce() -> T) -> T {
    let (result, allocated) = allocated_by(work);
    assert!(allocated <= bytes_max, "{allocated} bytes were allocated, the limit is {bytes_max}");
    result
}
