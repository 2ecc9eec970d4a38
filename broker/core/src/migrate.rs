//! The rules of `milena migrate check` and `milena migrate wait`, for a move between Apache Kafka and Milena node by node.
//!
//! The caller passes each observation to a [`Report`], which keeps only the findings. A finding never contains the value of a
//! password or of an unknown key.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

mod acls;
mod compare;
mod defaults;
mod groups;
mod keys;
mod levels;
mod replicas;

pub use compare::NextStart;
pub use keys::Setting;
pub use levels::{KafkaRelease, Levels, UnknownRelease};
pub use replicas::{QuorumProgress, broker_delay};

/// The client software name for which Milena's ApiVersions response also has the finalized levels that it does not implement.
pub const CHECK_SOFTWARE_NAME: &str = "milena-migrate";

/// The implementation that a node runs or will run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// Milena.
    Milena,
    /// Apache Kafka.
    Kafka,
}

/// The kind of a finding. Blockers sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Code {
    /// The cluster has not completed its migration to KRaft.
    #[strum(serialize = "zookeeper")]
    ZooKeeper,
    /// The target does not support the `metadata.version`.
    MetadataVersion,
    /// The target does not support the level of another feature.
    Feature,
    /// Milena rejects a setting, or would work incorrectly without it.
    ConfigKey,
    /// The node would start with another value than it runs with.
    ConfigDifference,
    /// The running node does not report its configuration.
    NotCompared,
    /// The Kafka release does not know the operation of an ACL.
    AclOperation,
    /// An ACL with a CIDR range may start or stop matching clients.
    AclRange,
    /// A group exceeds a limit that Apache Kafka does not have.
    GroupLimit,
    /// A log has records in format v0 or v1.
    OldRecordFormat,
    /// A partition has no leader, or a replica outside the ISR.
    UnderReplicated,
    /// A node does not keep up with the metadata log.
    QuorumLag,
    /// Apache Kafka lacks a feature that is in use.
    MilenaOnly,
    /// A setting will have no effect.
    IgnoredKey,
    /// A value differs, but that changes neither retention, durability, access nor addresses.
    MinorDifference,
    /// The two implementations have different defaults, and the cluster relies on the default.
    ChangedDefault,
    /// A partition or the quorum is unavailable while one node restarts.
    NoSpareReplica,
    /// A part of the check did not run.
    NotChecked,
    /// Both sides set keys whose values cannot be compared.
    HiddenValue,
    /// The feature levels that must stay for a return to Apache Kafka.
    PointOfNoReturn,
}

impl Code {
    /// Returns the name in the tool's output.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Returns true if no node should be replaced while the finding exists.
    pub fn is_blocker(self) -> bool {
        self < Self::IgnoredKey
    }

    /// Returns `blocker`, `warning` or `info`.
    pub fn severity(self) -> &'static str {
        match self {
            Self::HiddenValue | Self::PointOfNoReturn => "info",
            _ if self.is_blocker() => "blocker",
            _ => "warning",
        }
    }
}

/// One result of the check.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// The kind, which also defines the severity.
    pub code: Code,
    /// The affected node, topic, group or key.
    pub subject: String,
    /// The problem and its solution.
    pub remedy: String,
}

/// The findings of one check.
#[derive(Debug)]
pub struct Report {
    target: Target,
    release: Option<KafkaRelease>,
    /// Each finding with its partition indexes, if its subject is a topic.
    findings: BTreeMap<Finding, BTreeSet<i32>>,
}

impl Report {
    /// Creates an empty report.
    pub fn new(target: Target) -> Self {
        Self::for_release(target, None)
    }

    /// Creates an empty report. `release` is the release to which the cluster returns, if the user has named it.
    pub fn for_release(target: Target, release: Option<KafkaRelease>) -> Self {
        Self { target, release, findings: BTreeMap::new() }
    }

    /// Returns the direction of the move.
    pub fn target(&self) -> Target {
        self.target
    }

    /// Adds a finding, unless the report already has it.
    pub fn add(&mut self, code: Code, subject: impl Into<String>, remedy: impl Into<String>) {
        self.findings.entry(Finding { code, subject: subject.into(), remedy: remedy.into() }).or_default();
    }

    /// Adds a finding for one partition. Equal findings of a topic are combined.
    pub fn add_partition(&mut self, code: Code, topic: &str, index: i32, remedy: &str) {
        let finding = Finding { code, subject: format!("topic {topic}"), remedy: remedy.to_owned() };
        self.findings.entry(finding).or_default().insert(index);
    }

    /// Returns the value of `result`, or reports that `subject` was not checked.
    pub fn observed<T>(&mut self, subject: impl Display, result: Result<T, impl Display>) -> Option<T> {
        if let Err(error) = &result {
            self.add(
                Code::NotChecked,
                subject.to_string(),
                format!("Resolve this error and check again: {error}"),
            );
        }
        result.ok()
    }

    /// Adds all findings of `other`.
    pub fn merge(&mut self, other: Self) {
        for (finding, indexes) in other.findings {
            self.findings.entry(finding).or_default().extend(indexes);
        }
    }

    /// Returns the findings, sorted by code and subject.
    pub fn into_findings(self) -> Vec<Finding> {
        let complete = |(finding, indexes): (Finding, BTreeSet<i32>)| {
            let noun = match indexes.len() {
                0 => return finding,
                1 => "partition",
                _ => "partitions",
            };
            Finding { subject: format!("{}, {noun} {}", finding.subject, ranges(indexes)), ..finding }
        };
        self.findings.into_iter().map(complete).collect()
    }
}

/// Formats indexes as `0-3,7`.
fn ranges(indexes: BTreeSet<i32>) -> String {
    let format = |run: &[i32]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    Vec::from_iter(indexes).chunk_by(|one, next| *one + 1 == *next).map(format).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests;
