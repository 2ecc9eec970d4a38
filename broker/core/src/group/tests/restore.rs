//! Tests of the records that a restore appends.

use super::*;

impl Fixture {
    /// Restores the log into a cluster whose partitions end at `end`. Returns the number of appended records.
    pub(super) fn restore(&mut self, end: i64) -> usize {
        self.fail_over();
        let records = self.coordinator.clone().into_restore_records(self.now, |_, _| Some(Offset(end)));
        self.log.extend(records.iter().map(GroupRecord::encode));
        self.fail_over();
        records.len()
    }

    /// Restores the log long after its last commit, and checks when that offset expires.
    pub(super) fn assert_retention_starts_at_restore(&mut self) {
        let retention_ms = self.coordinator.settings.offsets_retention_ms;
        self.now = self.now.plus_ms(2 * retention_ms);
        self.restore(i64::MAX);
        for is_kept in [true, false] {
            self.pass_ms(retention_ms - 1);
            let committed = self.coordinator.offsets.committed(GROUP, "truck_gps", PartitionIndex(0));
            assert_eq!(committed.is_some(), is_kept);
        }
    }
}

#[test]
fn restore_empties_a_classic_group_and_lowers_only_offsets_above_the_end() {
    let mut fixture = Fixture::new();
    let members = fixture.stable(&["a", "b"]);
    let generation = fixture.group().generation;
    fixture.call(commit(caller(&members[0], generation), 50));
    for (end, count, expected) in [(60, 1, (50, 4)), (50, 0, (50, 4)), (40, 1, (40, -1))] {
        assert_eq!(fixture.restore(end), count);
        assert_eq!((fixture.state(), fixture.group().generation), ("Empty", generation + 1));
        let committed = fixture.coordinator.offsets.committed(GROUP, "truck_gps", PartitionIndex(0)).unwrap();
        let value = committed.renewed(fixture.now);
        assert_eq!((value.offset, value.leader_epoch), expected);
    }
}

#[test]
fn only_the_first_join_after_a_restore_skips_the_initial_delay() {
    let mut fixture = Fixture::new();
    fixture.stable(&["a"]);
    fixture.restore(0);
    let (_, call_id) = fixture.join_new("a");
    fixture.pass_ms(10);
    assert_eq!(fixture.joined(call_id).members.len(), 1);

    // The member's session expires.
    fixture.pass_ms(100_000);
    assert_eq!(fixture.state(), "Empty");
    fixture.restore(0);
    let (_, call_id) = fixture.join_new("b");
    fixture.pass_ms(DELAY_MS - 1);
    assert_eq!(fixture.poll(call_id), None);
}

#[test]
fn offsets_of_a_classic_group_are_retained_from_the_restore_on() {
    let mut fixture = Fixture::new();
    let members = fixture.stable(&["a"]);
    fixture.call(commit(caller(&members[0], 1), 50));
    fixture.assert_retention_starts_at_restore();
}
