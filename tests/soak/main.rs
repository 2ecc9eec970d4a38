//! Soak test: a broker runs a long, mixed workload with many restarts. After every start, each acknowledged record must be
//! present exactly once and in order.
//!
//! A run is defined by a seed and a duration: `make soak SEED=7 SOAK_SECONDS=600`. The seed selects the operations, the amount of
//! work in each stage, and how the process ends. The interleaving of requests is not deterministic.
//!
//! franz-go and our own writers produce with every codec to topics of every kind. Meanwhile records are deleted, topics are
//! recreated, partitions are added and groups commit offsets. The process is killed or stopped, also during compaction, deletion,
//! startup and shutdown. After each start, the served records are compared with the acknowledged ones (`ledger`). Apache Kafka's
//! DumpLogSegments periodically reads all files. At the end, Apache Kafka must serve the same records from the same files.

#![allow(clippy::unwrap_used, reason = "a panic is the right way to fail a test")]

use std::time::{Duration, Instant};

use milena_tests::setting;
use stages::SoakRun;

mod administrator;
mod client;
mod content;
mod ending;
mod events;
mod external_producers;
mod files;
mod ledger;
mod stages;
mod topics;
mod writer;

/// Time limit for any single step, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum extra time for a run in which a required event has not occurred yet.
const EXTENSION: Duration = Duration::from_secs(300);
/// A run of at least this length must also produce the rare events.
const LONG: Duration = Duration::from_secs(300);
const SEED: u64 = 1;
const SECONDS: u64 = 10;

#[test]
fn acknowledged_records_outlive_everything() {
    let (seed, seconds) = (setting("MILENA_SOAK_SEED", SEED), setting("MILENA_SOAK_SECONDS", SECONDS));
    eprintln!("seed {seed}, {seconds} seconds");
    let (started, duration) = (Instant::now(), Duration::from_secs(seconds));
    let mut soak = SoakRun::begin(seed, duration >= LONG);
    while started.elapsed() < duration
        || (soak.has_missing_events() && started.elapsed() < duration + EXTENSION)
    {
        soak.stage();
    }
    soak.end().verify_with_kafka();
    eprintln!("seed {seed} ended after {:?}", started.elapsed());
}
