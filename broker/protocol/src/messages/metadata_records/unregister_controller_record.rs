//! UnregisterControllerRecord, as Kafka writes it.

use crate::Message;

/// Unregister controller record (record, key 29), version 0.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(key = 29, versions = "0", flexible = "0+")]
pub struct UnregisterControllerRecord {
    pub controller_id: i32,
}
