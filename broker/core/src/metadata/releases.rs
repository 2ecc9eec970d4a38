//! Apache Kafka releases and the feature levels that a new cluster of each release has.

use std::collections::BTreeMap;

use super::features::{
    KRAFT_VERSION, METADATA_VERSION, METADATA_VERSION_LEVEL, METADATA_VERSION_LEVEL_MIN, is_supported,
};
use crate::config::ConfigError;

/// The release name of each `metadata.version` level, starting at [`FIRST`].
pub const NAMES: [&str; 28] = [
    "3.3-IV3", "3.4-IV0", "3.5-IV0", "3.5-IV1", "3.5-IV2", "3.6-IV0", "3.6-IV1", "3.6-IV2", "3.7-IV0",
    "3.7-IV1", "3.7-IV2", "3.7-IV3", "3.7-IV4", "3.8-IV0", "3.9-IV0", "4.0-IV0", "4.0-IV1", "4.0-IV2",
    "4.0-IV3", "4.1-IV0", "4.1-IV1", "4.2-IV0", "4.2-IV1", "4.3-IV0", "4.4-IV0", "4.4-IV1", "4.4-IV2",
    "4.5-IV0",
];
/// The broker key with the release whose feature levels a new cluster gets.
pub const INITIAL_KEY: &str = "initial.release.version";
/// The lowest level that Apache Kafka 4 supports.
pub const FIRST: i16 = 7;
/// The features other than `metadata.version`. For each level from 1, the list has the first `metadata.version` that enables it.
pub const FEATURES: [(&str, &[i16]); 6] = [
    ("kraft.version", &[21]),
    ("transaction.version", &[24, 24]),
    ("group.version", &[22]),
    ("eligible.leader.replicas.version", &[26]),
    ("share.version", &[28, 31]),
    ("streams.version", &[29]),
];

/// Returns the release name of a `metadata.version` level.
pub fn name(level: i16) -> Option<&'static str> {
    NAMES.get(usize::try_from(level.checked_sub(FIRST)?).ok()?).copied()
}

/// Returns the `metadata.version` level of a release, such as `4.3-IV0`. A release without that suffix means its highest level.
pub fn level(release: &str) -> Option<i16> {
    let is_match = |name: &str| name == release || name.split('-').next() == Some(release);
    (FIRST..).zip(NAMES).filter(|(_, name)| is_match(name)).map(|(level, _)| level).last()
}

/// Like [`level`], for a release whose level this version can run.
pub fn supported_level(release: &str) -> Result<i16, ConfigError> {
    level(release).filter(|level| is_supported(METADATA_VERSION, *level)).ok_or_else(|| {
        let [min, max] =
            [METADATA_VERSION_LEVEL_MIN, METADATA_VERSION_LEVEL].map(|it| name(it).unwrap_or_default());
        ConfigError(format!("{release:?} is not a release from {min} to {max}"))
    })
}

/// Returns the features of a release with their levels, except `metadata.version`.
pub fn features(metadata_version: i16) -> impl Iterator<Item = (&'static str, i16)> {
    FEATURES.into_iter().map(move |(name, levels)| {
        (name, levels.iter().map(|since| i16::from(metadata_version >= *since)).sum::<i16>())
    })
}

/// Returns the `metadata.version` of a new cluster that is formatted with the levels `requested`.
pub fn bootstrap_version(requested: &[(String, i16)]) -> i16 {
    requested
        .iter()
        .rfind(|(name, _)| name == METADATA_VERSION)
        .map_or(METADATA_VERSION_LEVEL, |(_, level)| *level)
}

/// Returns the levels that a new cluster finalizes, `metadata.version` first. An implemented feature that is not in `requested`
/// gets the level of the release. `kraft.version` is omitted, because it is stored in a control record.
pub fn bootstrap_levels(requested: &[(String, i16)]) -> Vec<(&str, i16)> {
    let version = bootstrap_version(requested);
    let mut levels: BTreeMap<&str, i16> =
        features(version).filter(|(name, level)| is_supported(name, *level)).collect();
    levels.extend(requested.iter().map(|(name, level)| (name.as_str(), *level)));
    levels.retain(|name, level| *level > 0 && ![METADATA_VERSION, KRAFT_VERSION].contains(name));
    [(METADATA_VERSION, version)].into_iter().chain(levels).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::features::{
        GROUP_VERSION, SHARE_VERSION, STREAMS_VERSION, SUPPORTED, TRANSACTION_VERSION,
    };

    #[test]
    fn new_cluster_has_only_the_features_of_its_release() {
        let version = |level| (METADATA_VERSION.to_owned(), level);
        assert_eq!(bootstrap_levels(&[version(21)]), [(METADATA_VERSION, 21)]);
        assert_eq!(
            bootstrap_levels(&[(TRANSACTION_VERSION.to_owned(), 1), version(25)]),
            [(METADATA_VERSION, 25), (GROUP_VERSION, 1), (TRANSACTION_VERSION, 1)]
        );
        assert!(!bootstrap_levels(&[version(28)]).contains(&(STREAMS_VERSION, 1)));
        assert!(bootstrap_levels(&[version(29)]).contains(&(STREAMS_VERSION, 1)));
        assert!(bootstrap_levels(&[version(30)]).contains(&(SHARE_VERSION, 1)));
        assert!(bootstrap_levels(&[version(31)]).contains(&(SHARE_VERSION, 2)));
        let initial = SUPPORTED.iter().filter(|it| it.initial > 0).map(|it| (it.name, it.initial));
        assert_eq!(BTreeMap::from_iter(bootstrap_levels(&[])), BTreeMap::from_iter(initial));
    }
}
