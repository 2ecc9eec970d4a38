//! The Kafka listeners and their connections.

pub(crate) mod connection;
pub(crate) mod listener;
