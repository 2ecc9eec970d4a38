//! Feature levels: those that this version supports, those that a new cluster finalizes, and those that a cluster migrated from
//! Apache Kafka may have.
//!
//! A feature must be implemented before it is listed as supported, because clients enable protocols based on the finalized
//! levels. Levels that are known but not implemented stay in the metadata and are not advertised. The records of such features
//! are retained too.

use std::ops::RangeInclusive;

use milena_protocol::metadata_record::ELR_LEVEL;

/// A feature and the levels that are supported.
#[derive(Debug, Clone)]
pub struct Feature {
    /// The feature name in FeatureLevelRecord and ApiVersions.
    pub name: &'static str,
    /// The supported levels.
    pub levels: RangeInclusive<i16>,
    /// The level of a new cluster.
    pub initial: i16,
}

/// The feature that versions the metadata records.
pub const METADATA_VERSION: &str = "metadata.version";
/// The lowest supported `metadata.version`. Kafka calls it 3.9-IV0.
pub const METADATA_VERSION_LEVEL_MIN: i16 = 21;
/// The highest supported `metadata.version`. Kafka calls it 4.4-IV2.
pub const METADATA_VERSION_LEVEL: i16 = 33;
/// The `metadata.version` from which the host of an ACL may be a CIDR block (KIP-1276). Kafka calls it 4.4-IV1.
pub const CIDR_ACL_LEVEL: i16 = 32;
/// The `metadata.version` from which a controller can be unregistered (KIP-1312). Kafka calls it 4.4-IV2.
pub const UNREGISTER_CONTROLLER_LEVEL: i16 = 33;
/// The feature that versions the quorum's control records. Its level is stored in a control record.
pub const KRAFT_VERSION: &str = "kraft.version";

/// The feature that enables eligible leader replicas (KIP-966).
pub const ELIGIBLE_LEADER_REPLICAS_VERSION: &str = "eligible.leader.replicas.version";

/// The feature that versions the transaction protocol (KIP-890).
pub const TRANSACTION_VERSION: &str = "transaction.version";

/// The feature that enables consumer groups (KIP-848).
pub const GROUP_VERSION: &str = "group.version";

/// The feature that enables share groups (KIP-932).
pub const SHARE_VERSION: &str = "share.version";
/// The `share.version` that enables dead-letter topics (KIP-1191).
pub const DEAD_LETTER_SHARE_LEVEL: i16 = 2;

/// The feature that enables streams groups (KIP-1071).
pub const STREAMS_VERSION: &str = "streams.version";

/// All implemented features.
pub const SUPPORTED: &[Feature] = &[
    Feature {
        name: METADATA_VERSION,
        levels: METADATA_VERSION_LEVEL_MIN..=METADATA_VERSION_LEVEL,
        initial: METADATA_VERSION_LEVEL,
    },
    Feature { name: KRAFT_VERSION, levels: 0..=1, initial: 0 },
    Feature { name: ELIGIBLE_LEADER_REPLICAS_VERSION, levels: 0..=1, initial: 1 },
    Feature { name: TRANSACTION_VERSION, levels: 0..=2, initial: 2 },
    Feature { name: GROUP_VERSION, levels: 0..=1, initial: 1 },
    Feature { name: SHARE_VERSION, levels: 0..=2, initial: 2 },
    Feature { name: STREAMS_VERSION, levels: 0..=1, initial: 1 },
];

/// All features of Kafka 4.4 with their highest levels. Features that are not implemented may be lowered to level 0.
pub const KNOWN: &[(&str, i16)] = &[
    (METADATA_VERSION, METADATA_VERSION_LEVEL),
    (KRAFT_VERSION, 1),
    (TRANSACTION_VERSION, 2),
    (GROUP_VERSION, 1),
    (ELIGIBLE_LEADER_REPLICAS_VERSION, 1),
    (SHARE_VERSION, 2),
    (STREAMS_VERSION, 1),
];

/// Returns true if this version implements the feature at `level`.
pub fn is_supported(name: &str, level: i16) -> bool {
    SUPPORTED.iter().any(|feature| feature.name == name && feature.levels.contains(&level))
}

/// Returns true if Milena can run a cluster with the feature at `level`. For most features, every level that Kafka 4.4 knows is
/// accepted, because it is safe to retain without an implementation. `metadata.version` must have a supported level. Always
/// returns false for `kraft.version`.
pub fn is_acceptable(name: &str, level: i16) -> bool {
    let is_retainable = |(known, max): &(&str, i16)| {
        *known == name && (0..=*max).contains(&level) && ![METADATA_VERSION, KRAFT_VERSION].contains(known)
    };
    is_supported(name, level) && name != KRAFT_VERSION || KNOWN.iter().any(is_retainable)
}

/// Returns the reason why the feature cannot have `level` in a cluster at `metadata_version`, if there is one.
pub fn missing_dependency(name: &str, level: i16, metadata_version: i16) -> Option<String> {
    (name == ELIGIBLE_LEADER_REPLICAS_VERSION && level > 0 && metadata_version < ELR_LEVEL).then(|| {
        format!(
            "{name} could not be set to {level} because it depends on {METADATA_VERSION} level {ELR_LEVEL}"
        )
    })
}
