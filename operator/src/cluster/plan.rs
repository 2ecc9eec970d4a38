//! Decides the next changes to a cluster. These modules take observed values and never hold a client.

pub(crate) mod approval;
pub(crate) mod bucket;
pub(crate) mod external_access;
pub(crate) mod features;
pub(crate) mod nodes;
pub(crate) mod prune;
pub(crate) mod pvcs;
pub(crate) mod quorum;
pub(crate) mod roll;
pub(crate) mod routing;
pub(crate) mod scale_down;
pub(crate) mod scale_up;
pub(crate) mod served;
pub(crate) mod target;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod tls_migration;
pub(crate) mod volume_loss;
pub(crate) mod volume_migration;
