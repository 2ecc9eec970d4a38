//! Apache Kafka releases and the feature levels that a new cluster of each release has.

/// The release name of each `metadata.version` level, starting at [`FIRST`].
pub const NAMES: [&str; 25] = [
    "3.3-IV3", "3.4-IV0", "3.5-IV0", "3.5-IV1", "3.5-IV2", "3.6-IV0", "3.6-IV1", "3.6-IV2", "3.7-IV0",
    "3.7-IV1", "3.7-IV2", "3.7-IV3", "3.7-IV4", "3.8-IV0", "3.9-IV0", "4.0-IV0", "4.0-IV1", "4.0-IV2",
    "4.0-IV3", "4.1-IV0", "4.1-IV1", "4.2-IV0", "4.2-IV1", "4.3-IV0", "4.4-IV0",
];
/// The lowest level that Apache Kafka 4 supports.
pub const FIRST: i16 = 7;
/// The features other than `metadata.version`: name, level, and the first `metadata.version` that enables that level.
pub const FEATURES: [(&str, i16, i16); 6] = [
    ("kraft.version", 1, 21),
    ("transaction.version", 2, 24),
    ("group.version", 1, 22),
    ("eligible.leader.replicas.version", 1, 26),
    ("share.version", 1, 28),
    ("streams.version", 1, 29),
];

/// Returns the release name of a `metadata.version` level.
pub fn name(level: i16) -> Option<&'static str> {
    NAMES.get(usize::try_from(level - FIRST).ok()?).copied()
}

/// Returns the features of a release with their levels, except `metadata.version`.
pub fn features(metadata_version: i16) -> impl Iterator<Item = (&'static str, i16)> {
    FEATURES
        .into_iter()
        .map(move |(name, level, since)| (name, if metadata_version >= since { level } else { 0 }))
}
