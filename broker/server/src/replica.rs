//! The replicas on this broker: each partition, the registry of all of them, and the replication throttles.

pub(crate) mod partition;
pub(crate) mod registry;
pub(crate) mod throttle;
