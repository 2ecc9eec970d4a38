//! AbortedTxn, as Kafka writes it.

use crate::Message;

/// Aborted txn, version 0.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(versions = "0")]
pub struct AbortedTxn {
    pub producer_id: i64,
    pub first_offset: i64,
    pub last_offset: i64,
    pub last_stable_offset: i64,
}
