//! Adapts the groups of a backup to the restored cluster.

use milena_protocol::{Offset, PartitionIndex, Timestamp};

use super::{Coordinator, GroupRecord, removal};

impl Coordinator {
    /// Returns the records that remove all members, so that no group waits for their sessions to expire, and that lower each
    /// offset to the end of its partition. `end_of` returns `None` for an unknown partition.
    pub fn into_restore_records(
        mut self,
        now: Timestamp,
        end_of: impl Fn(&str, PartitionIndex) -> Option<Offset>,
    ) -> Vec<GroupRecord> {
        let outcome = self.run_step(now, |groups, offsets, context| {
            for group in groups.classics().filter(|group| !group.members.is_empty()) {
                let mut record = group.empty_record(group.generation.saturating_add(1), now);
                if let GroupRecord::Group { value: Some(value), .. } = &mut record {
                    // The protocol marks the group for `ClassicGroup::initial_delay_ms`.
                    value.protocol.clone_from(&group.protocol);
                }
                context.out.records.push(record);
            }
            removal::remove_all(groups, context);
            context.out.records.extend(offsets.capped(end_of));
        });
        outcome.records
    }
}
