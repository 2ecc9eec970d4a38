//! Integration tests of a broker process, including kills at any moment and malformed input.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::time::Duration;

mod access_tokens;
mod acls;
mod api_versions;
mod audit;
mod authentication;
mod configs;
mod connections;
mod controllers;
mod crash;
mod delegation_tokens;
mod deletion;
mod directory;
mod disk_full;
mod dynamic_keys;
mod environments;
mod features;
mod formats;
mod groups;
mod handover;
mod hostile;
mod initial_users;
mod machine;
mod memory;
mod metrics;
mod modern_groups;
mod names;
mod never_reads;
mod pipelines;
mod pitfalls;
mod principals;
mod quotas;
mod reconfiguration;
mod records;
mod replicas;
mod replication;
mod revocation;
mod security_files;
mod sessions;
mod start_guards;
mod storage;
mod tls;
mod transactions;
mod validation;
mod waiting;

/// Timeout for each step, long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);
