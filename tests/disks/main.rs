//! Loses disks while their broker is down, on Milena and on Apache Kafka. Every acknowledged record must stay readable if one
//! in-sync replica survived, and no replica may count as in sync without its records.
//!
//! `make test-slow` runs each case (`cases`) once on Milena. `MILENA_DISKS_TRIES=20` repeats the cases, and
//! `MILENA_DISKS_FLAVORS=kafka,milena` compares both brokers. Each prints a Markdown table. `MILENA_DISKS_CASES=metadata` selects
//! the rows that contain this text, and `MILENA_DISKS_AT_ONCE=4` sets how many clusters run in parallel.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::time::Duration;

mod btrfs;
mod cases;
mod damage;
mod defaults;
mod fixture;
mod mounts;
mod old_formats;
mod outcome;
mod table;
mod undecided;
mod volume;

/// Timeout for each step, long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);

mod slow {
    use super::*;

    #[test]
    fn acknowledged_records_outlive_a_lost_disk() {
        let table = table::Table::fill();
        table.print();
        let broken = table.broken();
        assert!(broken.is_empty(), "{} cases failed:\n{}", broken.len(), broken.join("\n"));
    }
}
