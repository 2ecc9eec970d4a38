//! Compares the cluster's feature levels with `spec.metadataVersion`. This module does no I/O.

use std::cmp::Ordering;

use milena_core::metadata::features::METADATA_VERSION;
use milena_core::metadata::releases;

use crate::cluster::approve::ApprovedSpec;
use crate::cluster::observe::ObservedCluster;

pub(crate) enum FeaturePlan {
    Done,
    Raise(Vec<(String, i16)>),
    /// Describes why the cluster cannot get the levels.
    Blocked(String),
}

/// The other features change only together with `metadata.version`, so that a user can still disable one of them.
pub(crate) fn plan(cluster: &ApprovedSpec, observed: &ObservedCluster) -> FeaturePlan {
    let Some(desired) = cluster.metadata_version else { return FeaturePlan::Done };
    let Some(features) = observed.features() else {
        return FeaturePlan::Blocked("no node reports its feature levels".to_owned());
    };
    let current = |name: &str| features.get(name).copied().unwrap_or(0);
    match current(METADATA_VERSION).cmp(&desired.into()) {
        Ordering::Equal => FeaturePlan::Done,
        Ordering::Greater => {
            FeaturePlan::Blocked("the cluster has a higher level, which cannot be lowered".to_owned())
        }
        Ordering::Less => {
            let release = [(METADATA_VERSION.to_owned(), desired)];
            let levels = releases::bootstrap_levels(&release).into_iter();
            let higher = levels.filter(|(name, level)| current(name) < i32::from(*level));
            FeaturePlan::Raise(higher.map(|(name, level)| (name.to_owned(), level)).collect())
        }
    }
}
