//! Brokers that begin again with everything they had, while no other in-sync replica is known to live.
//!
//! Such a broker stays in sync: nothing was committed without it. So it does not depend on the order in which brokers come
//! back, after the end of all of them, which replicas count. Once another in-sync replica lives, a leader may go on without
//! the broker, and it has to catch up like any other that was away.
//!
//! Apache Kafka's brokers leave the ISR whenever they register. The last one to do so is then the only one that may lead,
//! whatever became of its disk.

use milena_protocol::NodeId;
use milena_protocol::messages::metadata_records::MetadataRecord;

use super::Controller;
use super::view::Turnover;
use crate::metadata::PartitionImage;

impl Controller {
    /// Whether a replica with everything, other than that of `id`, is known to live.
    pub(super) fn is_kept_alive(&self, partition: &PartitionImage, id: NodeId) -> bool {
        let mut whole = partition.isr.iter().chain(&partition.eligible_leader_replicas);
        whole.any(|other| *other != id && self.sessions.has_spoken(*other))
    }

    /// Takes brokers that are still fenced out of the ISRs in which others live now, after `records`. To be called when a
    /// broker is first heard of, and when one is fenced or unfenced.
    pub(super) fn dismiss_returning(&mut self, records: &mut Vec<MetadataRecord>) {
        for id in std::mem::take(&mut self.returning) {
            let image = self.image_after(records);
            let is_fenced = image.broker(id).is_some_and(|broker| broker.fenced);
            let mut partitions = image.topics().flat_map(|topic| topic.partitions());
            if is_fenced && partitions.any(|(_, partition)| partition.isr.contains(&id)) {
                let is_over = |p: &PartitionImage| p.isr.contains(&id) && self.is_kept_alive(p, id);
                records.extend(self.view_of(&image).turn_over(Turnover::Leaves(id), is_over));
                self.returning.insert(id);
            }
        }
    }
}
