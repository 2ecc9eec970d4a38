//! Requests that this broker sends to the active controller, to other brokers and to its own cluster.

pub(crate) mod broker_channel;
pub(crate) mod controller_channel;
pub(crate) mod local_client;
pub(crate) mod topic_creations;
pub(crate) mod update_queue;
