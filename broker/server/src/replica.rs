//! The replicas on this broker: the log directories, each partition, the registry of all of them, and the replication throttles.

pub(crate) mod log_dir;
pub(crate) mod partition;
pub(crate) mod registry;
pub(crate) mod throttle;
