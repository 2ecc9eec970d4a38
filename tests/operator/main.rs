//! Tests the operator process against a real API server, and against real brokers for topics and users.

mod api;
mod brokers;
mod cluster;
mod control_plane;
mod fixture;
mod kubelet;
mod process;
mod released;
mod replicated;
mod scale;
mod security;
mod topic;
mod user;
