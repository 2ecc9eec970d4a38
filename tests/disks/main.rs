//! Disks that are lost while their broker is down, on our brokers and on Apache Kafka's: every record that was acknowledged
//! stays readable where one replica in sync survived, and no replica counts as in sync without its records.
//!
//! `make test` takes each case (`cases`) once on our brokers. `MILENA_DISKS_TRIES=20` repeats them, and
//! `MILENA_DISKS_FLAVORS=kafka,milena` compares; either prints a table in Markdown. `MILENA_DISKS_CASES=metadata` takes the
//! rows that hold this text, and `MILENA_DISKS_AT_ONCE=4` runs so many clusters side by side.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::time::Duration;

mod cases;
mod damage;
mod fixture;
mod outcome;
mod table;
mod undecided;
mod volume;

/// How long any step may take on a busy machine.
const PATIENCE: Duration = Duration::from_secs(90);

#[test]
fn acknowledged_records_outlive_a_lost_disk() {
    let table = table::Table::fill();
    table.print();
    let broken = table.broken();
    assert!(broken.is_empty(), "{} of our cases:\n{}", broken.len(), broken.join("\n"));
}
