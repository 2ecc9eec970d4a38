//! Membership of this node in its cluster: cluster id, registration, heartbeats and failure detection.

pub(crate) mod advertised;
pub(crate) mod cluster_id;
pub(crate) mod controller_registration;
pub(crate) mod failure_detector;
pub(crate) mod lifecycle;
pub(crate) mod registration;
mod unreplicated;
