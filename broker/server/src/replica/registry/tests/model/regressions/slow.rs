//! The regression cases that only `make ci-full` and `make model` run.

use super::*;

#[test]
fn wal_records_survive_a_power_loss_at_every_call_of_other_operations() {
    let topic = Topic { segment_bytes: 700, commits_appends: true, ..COMPACTED };
    let (appends, stop) = (|count| produce(&vec![Kind::Plain; count]), Stop::PowerLoss(0));
    let others =
        [Truncate(2), Compact, Move, Operation::Recreate, DeleteRecords(1), KILL, restart(Stop::Clean)];
    for other in others {
        // The first count ends inside a segment in the WAL, and the second one just after it.
        for count in [7, 10] {
            let case = case(topic, [appends(count), other.clone(), appends(5), restart(stop)]);
            for index in 1..4 {
                at_every_call(&case, index, |call| Disturbance::Crash { call, stop });
            }
        }
    }
}
