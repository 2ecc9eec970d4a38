//! The Kafka APIs: `dispatch` decodes a request, `authorize` checks its ACLs, and one file of `handlers` executes it.

pub(crate) mod admission;
pub(crate) mod audit;
pub(crate) mod authorize;
pub(crate) mod auto_create;
pub(crate) mod dispatch;
pub(crate) mod forward;
pub(crate) mod handlers;
mod patterns;
mod topology_topics;
