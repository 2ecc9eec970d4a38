//! Rules for the ACLs that older releases of Kafka read differently. Kafka 4.3 and older match no client with a CIDR range.

use super::{Code, KafkaRelease, Levels, Report, Target};
use crate::acl::{AclText, Subnet};
use crate::metadata::features::{CIDR_ACL_LEVEL, METADATA_VERSION};

/// The code of the operation `TwoPhaseCommit`.
const TWO_PHASE_COMMIT: i8 = 15;

impl Report {
    /// Checks that the move does not change which clients `acl` matches.
    pub fn check_acl(&mut self, acl: AclText<'_>, levels: &Levels) {
        let oldest = || KafkaRelease::oldest_with(METADATA_VERSION, *levels.get(METADATA_VERSION)?);
        if (self.target, acl.operation) == (Target::Kafka, TWO_PHASE_COMMIT)
            && self.release.or_else(oldest).is_some_and(|release| release < KafkaRelease::V4_1)
        {
            let remedy = "Kafka 3.9 and 4.0 cannot list ACLs while this one exists. Delete it, or name a later --kafka-version.";
            self.add(Code::AclOperation, format!("ACL {acl}"), remedy);
        }
        let kafka_matches_ranges = self.release.is_some_and(|release| release >= KafkaRelease::V4_4)
            || levels.get(METADATA_VERSION).is_some_and(|level| *level >= CIDR_ACL_LEVEL);
        if kafka_matches_ranges || Subnet::parse(acl.host).is_err() {
            return;
        }
        let remedy = match self.target {
            Target::Milena => {
                "Kafka 4.3 and older ignore this CIDR range, but Milena applies it. Delete the ACL, or raise \
                 metadata.version to 4.4-IV1 with Kafka 4.4 first."
            }
            Target::Kafka => {
                "Kafka 4.3 and older ignore this CIDR range. Replace it with addresses, or use --kafka-version 4.4."
            }
        };
        self.add(Code::AclRange, format!("ACL {acl}"), remedy);
    }
}
