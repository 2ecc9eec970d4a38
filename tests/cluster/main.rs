//! Several processes that are one cluster: how it forms, and what it bears.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::time::Duration;

mod authentication;
mod decided;
mod dirs;
mod failing;
mod failover;
mod leaders;
mod limits;
mod members;
mod mixed;
mod moves;
mod pipelined;
mod released;
mod requests;
mod secured;
mod storage;
mod tools;
mod voters;

/// How long any step may take on a busy machine.
const PATIENCE: Duration = Duration::from_secs(90);
