//! The broker process. [`command`] parses the arguments and handles stop signals, and [`run`] runs a node.
//!
//! The `simulation` feature replaces the network and the tasks in `runtime` with simulated ones and changes nothing else.
//! Released binaries never enable it.

// Standard error may be full or blocked. The `logging` module handles that; direct printing does not.
#![warn(clippy::print_stderr)]

mod api;
mod balance;
mod broker;
mod command;
mod config;
mod coordinator;
mod disk_io;
mod growth;
mod http;
mod initial_topics;
#[cfg(feature = "simulation")]
pub mod inspect;
mod logging;
mod membership;
mod memory;
mod metrics;
mod mirror;
mod network;
mod object_storage;
mod quorum;
pub mod recover_tool;
mod repair;
mod replica;
mod replication;
mod request;
mod rpc;
mod runtime;
mod security;
mod share;
mod silence;
mod startup;
pub mod storage_tool;
mod transactions;

pub use crate::command::{command, command_line};
pub use crate::config::{CheckedNode, Config, ConfigProviders, ConsoleSettings};
pub use crate::http::HttpListen;
pub use crate::logging::{AuditLog, LogFormat, install as install_telemetry};
pub use crate::startup::run;
