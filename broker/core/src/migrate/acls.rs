//! The rule for ACLs with a CIDR range. Kafka 4.3 and older store a range, but match no client with it.

use super::{Code, KafkaRelease, Levels, Report, Target};
use crate::acl::{AclText, Subnet};
use crate::metadata::features::{CIDR_ACL_LEVEL, METADATA_VERSION};

impl Report {
    /// Checks that the move does not change which clients `acl` matches.
    pub fn check_acl(&mut self, acl: AclText<'_>, levels: &Levels) {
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
