//! Rules for feature levels, and for the groups and record formats that depend on a Kafka version.

use std::collections::BTreeMap;
use std::str::FromStr;

use super::{Code, Report, Target};
use crate::metadata::features::{
    self, ELIGIBLE_LEADER_REPLICAS_VERSION, GROUP_VERSION, KRAFT_VERSION, METADATA_VERSION,
    METADATA_VERSION_LEVEL, METADATA_VERSION_LEVEL_MIN, SHARE_VERSION, STREAMS_VERSION, TRANSACTION_VERSION,
};
use crate::metadata::releases;

/// The finalized features with a level above 0, by name.
pub type Levels = BTreeMap<String, i16>;

/// The position of the format version in a log entry of any format.
const MAGIC_AT: usize = 16;

/// Each Kafka release with the highest levels that it adds (`LATEST_PRODUCTION` in Kafka's source). A release can support a level
/// that its new clusters do not enable, so this differs from [`releases::FEATURES`].
const RELEASES: [(&str, &[(&str, i16)]); 6] = [
    ("3.9", &[(METADATA_VERSION, 21), (KRAFT_VERSION, 1)]),
    (
        "4.0",
        &[
            (METADATA_VERSION, 25),
            (TRANSACTION_VERSION, 2),
            (GROUP_VERSION, 1),
            (ELIGIBLE_LEADER_REPLICAS_VERSION, 1),
        ],
    ),
    ("4.1", &[(METADATA_VERSION, 27), (SHARE_VERSION, 1)]),
    ("4.2", &[(METADATA_VERSION, 29), (STREAMS_VERSION, 1)]),
    ("4.3", &[(METADATA_VERSION, 30)]),
    ("4.4", &[(METADATA_VERSION, 33), (SHARE_VERSION, 2)]),
];

/// A release of Apache Kafka to which a cluster can return. Parsed from `4.1` or `4.1.2`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KafkaRelease(usize);

impl KafkaRelease {
    pub(super) const V4_1: Self = Self(2);
    pub(super) const V4_4: Self = Self(5);

    fn name(self) -> &'static str {
        RELEASES[self.0].0
    }

    pub(super) fn oldest_with(feature: &str, level: i16) -> Option<Self> {
        RELEASES
            .iter()
            .position(|(_, added)| added.iter().any(|(name, max)| *name == feature && level <= *max))
            .map(Self)
    }
}

/// The text names no [`KafkaRelease`].
#[derive(Debug, thiserror::Error)]
#[error("the known releases are {}", RELEASES.map(|(name, _)| name).join(", "))]
pub struct UnknownRelease;

impl FromStr for KafkaRelease {
    type Err = UnknownRelease;

    fn from_str(text: &str) -> Result<Self, UnknownRelease> {
        let without_patch =
            text.rsplit_once('.').filter(|(_, patch)| patch.parse::<u16>().is_ok()).map(|(name, _)| name);
        let position = RELEASES.iter().position(|(name, _)| *name == text || Some(*name) == without_patch);
        position.map(Self).ok_or(UnknownRelease)
    }
}

impl Report {
    /// Checks that `release` supports all levels. Without a release, the finding names the oldest one that does.
    pub fn check_release(&mut self, levels: &Levels, release: Option<KafkaRelease>) {
        let mut oldest = KafkaRelease(0);
        for (name, &level) in levels {
            let Some(needed) = KafkaRelease::oldest_with(name, level) else {
                self.add(
                    Code::NotChecked,
                    describe(name, level),
                    "Confirm that your Kafka release supports this level.",
                );
                continue;
            };
            oldest = oldest.max(needed);
            if release.is_some_and(|release| release < needed) {
                let code = if name == METADATA_VERSION { Code::MetadataVersion } else { Code::Feature };
                let remedy = format!(
                    "Use Kafka {} or later, or lower the level if kafka-features allows that.",
                    needed.name()
                );
                self.add(code, describe(name, level), remedy);
            }
        }
        if release.is_none() {
            let remedy = format!(
                "The feature levels need Kafka {} or later. Name your release with --kafka-version.",
                oldest.name()
            );
            self.add(Code::NotChecked, "Kafka release", remedy);
        }
    }

    /// Checks the ApiVersions response of a broker. `has_quorum` is true if it lists DescribeQuorum.
    pub fn check_levels(&mut self, levels: &Levels, has_quorum: bool) {
        let upgrade =
            "Upgrade all nodes to Kafka 3.9 or later, then run kafka-features upgrade --metadata 3.9.";
        let too_new = "Milena does not support this level. Lower it if Kafka allows that, or use a mirror.";
        match levels.get(METADATA_VERSION).copied() {
            None if !has_quorum => self.add(
                Code::ZooKeeper,
                "cluster",
                "A broker does not run in KRaft mode. Migrate to KRaft with Kafka 3.9, or use a mirror.",
            ),
            _ if self.target == Target::Kafka => return,
            None => self.add(Code::MetadataVersion, METADATA_VERSION, upgrade),
            Some(METADATA_VERSION_LEVEL_MIN) => self.add(
                Code::NotChecked,
                "client versions",
                "Upgrade any client that is older than Kafka 2.1. Like Kafka 4, Milena does not serve such clients.",
            ),
            Some(level) if features::is_supported(METADATA_VERSION, level) => {}
            Some(level) => {
                let remedy = if level > METADATA_VERSION_LEVEL { too_new } else { upgrade };
                self.add(Code::MetadataVersion, describe(METADATA_VERSION, level), remedy);
            }
        }
        for (name, &level) in levels {
            if name != METADATA_VERSION
                && !features::is_supported(name, level)
                && !features::is_acceptable(name, level)
            {
                self.add(Code::Feature, describe(name, level), too_new);
            }
        }
    }

    /// Adds the finding that every report has.
    pub fn add_point_of_no_return(&mut self, levels: &Levels) {
        let described: Vec<_> = levels.iter().map(|(name, level)| describe(name, *level)).collect();
        self.add(
            Code::PointOfNoReturn,
            if described.is_empty() { "feature levels".to_owned() } else { described.join(", ") },
            "Every node can return to a Kafka release that supports these levels, also after the last node has moved. \
             Raising a level can end that. Milena raises none by itself.",
        );
    }

    /// Checks a group with the type that ListGroups reports.
    pub fn check_group(&mut self, id: &str, group_type: &str, levels: &Levels) {
        let feature = match group_type.to_ascii_lowercase().as_str() {
            "consumer" => GROUP_VERSION,
            "share" => SHARE_VERSION,
            "streams" => STREAMS_VERSION,
            _ => return,
        };
        if !levels.contains_key(feature) {
            let remedy = format!(
                "Milena needs {feature}=1 for this type of group. Enable it, or use a classic group."
            );
            self.add(Code::Feature, format!("group {id}"), remedy);
        }
    }

    /// Checks the format of the log entry at the start of `entry`. Returns true if Milena supports it.
    pub fn check_format(&mut self, topic: &str, index: i32, entry: &[u8]) -> bool {
        let is_old = matches!(entry.get(MAGIC_AT), Some(0 | 1));
        if is_old {
            let remedy = "Milena cannot replicate or compact records in format v0 or v1. Wait until they expire, remove them \
                          with kafka-delete-records, or let Kafka 4 compact them.";
            self.add_partition(Code::OldRecordFormat, topic, index, remedy);
        }
        !is_old
    }
}

fn describe(name: &str, level: i16) -> String {
    match releases::name(level).filter(|_| name == METADATA_VERSION) {
        Some(release) => format!("{name}={level} ({release})"),
        None => format!("{name}={level}"),
    }
}
