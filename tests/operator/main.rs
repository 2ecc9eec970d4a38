//! The operator's process against a real API server, and a real broker where topics are concerned.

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
