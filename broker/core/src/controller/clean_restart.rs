//! Decides when a broker that restarts with all its data is removed from the ISR.
//!
//! The broker stays in the ISR until another in-sync replica is known to be alive. This is safe because the broker, as an ISR
//! member, has every committed record. With this rule, the ISR after a full cluster shutdown does not depend on the order in
//! which brokers restart.
//!
//! If another in-sync replica is alive while the broker is still fenced, the controller removes the broker from the ISR. The
//! broker must then catch up like any other follower.
//!
//! In Apache Kafka, a broker leaves the ISR whenever it registers. After a full cluster shutdown, only the broker that registers
//! last may then lead, regardless of the state of its disk.

use milena_protocol::NodeId;
use milena_protocol::messages::metadata_records::MetadataRecord;

use super::Controller;
use super::view::BrokerTransition;
use crate::metadata::PartitionImage;

impl Controller {
    /// Returns true if an ISR or ELR member other than `id` is known to be alive.
    pub(super) fn has_other_live_replica(&self, partition: &PartitionImage, id: NodeId) -> bool {
        let mut complete = partition.isr.iter().chain(&partition.eligible_leader_replicas);
        complete.any(|other| *other != id && self.sessions.is_known_alive(*other))
    }

    /// Removes restarted brokers from the ISR of each partition that has another live replica. Only brokers that are still fenced
    /// are removed. The check uses the state after `records` are applied. Call this on a broker's first heartbeat and whenever a
    /// broker is fenced or unfenced.
    pub(super) fn remove_restarted_from_isrs(&mut self, records: &mut Vec<MetadataRecord>) {
        for id in std::mem::take(&mut self.returning) {
            // A fenced broker cannot join an ISR, so `records` need not be replayed for this check.
            if !self.image.partition_counts().has_isr_member(id) {
                continue;
            }
            let image = self.image_after(records);
            let is_fenced = image.broker(id).is_some_and(|broker| broker.fenced);
            if is_fenced && image.partition_counts().has_isr_member(id) {
                let must_leave =
                    |p: &PartitionImage| p.isr.contains(&id) && self.has_other_live_replica(p, id);
                records.extend(
                    self.view_of(&image).transition_records(BrokerTransition::Leaves(id), must_leave),
                );
                self.returning.insert(id);
            }
        }
    }
}
