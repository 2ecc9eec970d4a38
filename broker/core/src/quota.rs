//! Quotas: limits on clients (bytes, request time, controller mutations, connections) and on replication.

mod accounts;
mod bucket;
pub mod connections;
pub mod limits;
pub mod per_ip;
mod rate;
pub mod replication;

pub use accounts::{Account, Accounts};
pub use bucket::{Bucket, Limit};
pub use limits::{Kind, Limits, QuotaKey};
pub use rate::{Rate, Windows};
pub use replication::{ByteRate, ThrottledReplicas};
