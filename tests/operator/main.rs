//! Tests the operator process against a real API server, and against real brokers for topics and users.

mod api;
mod approval;
mod brokers;
mod certificates;
mod cluster;
mod control_plane;
mod disruptions;
mod extremes;
mod fixture;
mod isolation;
mod kubelet;
mod listeners;
mod mirror;
mod object_storage;
mod process;
mod proxy;
mod released;
mod replicated;
mod restore;
mod scale;
mod security;
mod tenants;
mod topic;
mod user;
mod volumes;
