//! UnregisterController: the request of key 94 and its response.

use crate::{ByteString, Message};

/// Unregister controller request, key 94, version 0.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(key = 94, response = UnregisterControllerResponse, versions = "0", flexible = "0+")]
pub struct UnregisterControllerRequest {
    pub controller_id: i32,
}

/// Unregister controller response, key 94, version 0.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(versions = "0", flexible = "0+")]
pub struct UnregisterControllerResponse {
    pub throttle_time_ms: i32,
    pub error_code: i16,
    #[field(nullable)]
    pub error_message: Option<ByteString>,
}
