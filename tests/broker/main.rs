//! What a broker process must stand: being killed at any moment, and bytes that no client would send.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::time::Duration;

mod access_tokens;
mod acls;
mod audit;
mod authentication;
mod configs;
mod connections;
mod controllers;
mod crash;
mod delegation_tokens;
mod directory;
mod disk_full;
mod environments;
mod features;
mod formats;
mod groups;
mod handover;
mod hostile;
mod initial_users;
mod machine;
mod metrics;
mod modern_groups;
mod names;
mod never_reads;
mod pitfalls;
mod principals;
mod quotas;
mod records;
mod replicas;
mod replication;
mod sessions;
mod storage;
mod tls;
mod transactions;
mod validation;
mod waiting;

/// How long any step may take on a busy machine.
const PATIENCE: Duration = Duration::from_secs(90);
