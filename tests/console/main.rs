//! The console of a broker: its pages over HTTP, and what people do with them in a real browser.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod browser;
mod cluster;
mod fixture;
mod groups;
mod permissions;
mod records;
mod storage;

use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(60);
