//! Tests of a broker's console: its pages over HTTP, and user journeys in a real browser.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod browser;
mod cluster;
mod field_filter;
mod fixture;
mod groups;
mod mirrors;
mod permissions;
mod records;
mod round_trip;
mod storage;
#[path = "../tools/streams_members.rs"]
mod streams_members;
mod usability;
mod writes;

use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);
