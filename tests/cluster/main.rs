//! Tests clusters of several processes: how they form and which failures they tolerate.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::time::Duration;

mod authentication;
mod backup;
mod balance;
mod copies;
mod damage;
mod dead_letters;
mod decided;
mod dirs;
mod durability;
mod failing;
mod failover;
mod followers;
mod health;
mod histories;
mod in_place;
mod leaders;
mod limits;
mod members;
mod min_isr;
mod mirror;
mod mixed;
mod moves;
mod pipelined;
mod producer_ids;
mod recovery;
mod released;
mod requests;
mod retried;
mod secured;
mod settings;
mod stalls;
mod storage;
mod tiered;
mod tools;
mod unenforced_acls;
mod upgrade;
mod volumes;
mod voters;

/// Timeout for each step, long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);
