//! Replication between brokers: the fetchers of followers, ISR changes of leaders, and leader liveness.

pub(crate) mod alter_partition;
pub(crate) mod fetcher;
pub(crate) mod leader_liveness;
