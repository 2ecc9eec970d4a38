//! Regression cases of the model test. Each case reproduces one bug.

use milena_storage::disk::FileDamage;
use rustix::io::Errno;

use super::at_every_call;
use super::run::Run;
use super::steps::Operation::{
    Compact, DeleteRecords, Fetch, Flush, Maintain, Move, Produce, Read, Retention, Retry, Truncate,
};
use super::steps::{Case, Damage, Disturbance, Kind, NewBatch, Operation, Recreate, Step, Stop, Topic};

mod reads;
mod slow;
mod trim;

/// A topic with one batch in each segment.
const DELETED: Topic = Topic {
    compact: false,
    delete: true,
    segment_bytes: 130,
    retention_bytes: None,
    has_retention_ms: true,
    drops_tombstones: false,
    removes_files_at_once: true,
    commits_appends: false,
    mirror_gap: None,
    local_retention_bytes: None,
    is_backed_up: false,
};
const ONE_SEGMENT: Topic = Topic { segment_bytes: 10_000, ..DELETED };
/// A compacted topic whose segment size lets the cleaner merge the small segments that it produces.
const COMPACTED: Topic = Topic { compact: true, segment_bytes: 250, ..DELETED };

const ABORT: Kind = Kind::Marker { producer: 0, commits: false };
const COMMIT: Kind = Kind::Marker { producer: 0, commits: true };
const IN_TRANSACTION: Kind = Kind::Transactional(0);
const KILL: Operation = restart(Stop::Kill);

const fn restart(stop: Stop) -> Operation {
    Operation::Restart { stop, recreate: None }
}

fn batches(kinds: &[Kind], is_old: bool) -> Vec<NewBatch> {
    kinds.iter().map(|kind| NewBatch { kind: *kind, records: vec![(0, false)], is_old }).collect()
}

fn produce(kinds: &[Kind]) -> Operation {
    Produce(batches(kinds, false))
}

fn produce_old(count: usize) -> Operation {
    Produce(batches(&vec![Kind::Plain; count], true))
}

fn fetch(kinds: &[Kind], lag: usize) -> Operation {
    Fetch { batches: batches(kinds, false), lag, gap: 0 }
}

fn case<const N: usize>(topic: Topic, operations: [Operation; N]) -> Case {
    Case { topic, steps: operations.map(|operation| Step { operation, disturbance: None }).to_vec() }
}

fn run(case: &Case) {
    Run::new(case.topic).all(&case.steps);
}

fn fail_every_call(case: &Case, index: usize) {
    for errno in [Errno::NOSPC, Errno::MFILE, Errno::IO] {
        at_every_call(case, index, |call| Disturbance::Fail { call, errno });
        at_every_call(case, index, |call| Disturbance::FailFrom { call, errno });
    }
}

fn run_beside_every_call(case: &Case, index: usize, operation: &Operation) {
    at_every_call(case, index, |call| Disturbance::Concurrent {
        call,
        operation: Box::new(operation.clone()),
    });
}

#[test]
fn log_opens_after_its_only_transaction_was_deleted() {
    run(&case(ONE_SEGMENT, [produce(&[IN_TRANSACTION, COMMIT, Kind::Plain]), DeleteRecords(1), KILL]));
}

#[test]
fn aborted_records_stay_hidden_from_a_reader_beside_the_cleaner_and_retention() {
    let aborts = [IN_TRANSACTION, ABORT, IN_TRANSACTION, ABORT, Kind::Plain, Kind::Plain, Kind::Plain];
    run_beside_every_call(&case(COMPACTED, [produce(&aborts), Compact]), 1, &Read);
    run_beside_every_call(&case(COMPACTED, [produce(&aborts), Read]), 1, &Compact);
    run_beside_every_call(&case(DELETED, [produce(&aborts), Read]), 1, &DeleteRecords(0));
}

#[test]
fn cleaner_keeps_the_aborts_of_each_group_of_segments() {
    let mut kinds = vec![IN_TRANSACTION, ABORT];
    kinds.extend([Kind::Plain; 10]);
    run(&case(COMPACTED, [produce(&kinds), Compact]));
}

#[test]
fn move_keeps_every_abort() {
    let case = case(ONE_SEGMENT, [produce(&[IN_TRANSACTION, ABORT, IN_TRANSACTION]), Move, Move, Move]);
    fail_every_call(&case, 1);
    fail_every_call(&case, 2);
    run_beside_every_call(&case, 1, &produce(&[ABORT]));
}

#[test]
fn abort_is_never_appended_without_its_index_entry() {
    for append in [produce(&[ABORT]), fetch(&[ABORT], 0)] {
        let later = produce(&[Kind::Idempotent(0); 4]);
        fail_every_call(
            &case(
                ONE_SEGMENT,
                [produce(&[Kind::Plain, IN_TRANSACTION]), append, later, restart(Stop::Clean)],
            ),
            1,
        );
    }
}

#[test]
fn abort_of_a_transaction_from_before_a_power_loss_is_indexed() {
    for seed in 0..40 {
        let (begin, later) =
            (produce(&[Kind::Transactional(1); 12]), produce(&[IN_TRANSACTION, ABORT, Kind::Plain]));
        let end = produce(&[Kind::Marker { producer: 1, commits: false }]);
        let topic = Topic { segment_bytes: 700, ..DELETED };
        run(&case(topic, [begin, restart(Stop::Clean), later, KILL, restart(Stop::PowerLoss(seed)), end]));
    }
}

#[test]
fn swap_that_fails_loses_nothing_to_later_retention() {
    let young = |key| NewBatch { kind: Kind::Plain, records: vec![(key, false)], is_old: false };
    let old =
        Produce(vec![
            NewBatch { records: vec![(0, false); 2], ..batches(&[Kind::Plain], true).remove(0) };
            3
        ]);
    let later = Produce(vec![young(1), young(1), young(1), young(2), young(2), young(2), young(2)]);
    let topic = Topic { segment_bytes: 280, ..COMPACTED };
    let case = case(topic, [old, later, Compact, produce(&[Kind::Plain; 3]), Compact, Retention, KILL]);
    fail_every_call(&case, 4);
}

#[test]
fn topic_that_is_created_again_on_a_failing_disk_has_its_own_start_offset() {
    let later = produce(&[Kind::Plain; 4]);
    fail_every_call(
        &case(ONE_SEGMENT, [produce_old(3), DeleteRecords(0), Operation::Recreate, later, KILL]),
        2,
    );
}

#[test]
fn truncation_that_fails_leaves_the_old_log_or_the_new_one() {
    let first = fetch(&[Kind::Idempotent(0), IN_TRANSACTION, Kind::Idempotent(0), ABORT, Kind::Plain], 4);
    let later = fetch(&[COMMIT, Kind::Plain, Kind::Plain], 0);
    for stop in [Stop::Kill, Stop::PowerLoss(0)] {
        let steps = [first.clone(), Maintain, Truncate(3), Retry(0), later.clone(), restart(stop)];
        fail_every_call(&case(DELETED, steps), 2);
    }
}

#[test]
fn producer_state_survives_retention_and_a_power_loss() {
    let first = Produce(batches(&[Kind::Idempotent(0), Kind::Plain], true));
    run(&case(DELETED, [first, Retention, Flush, restart(Stop::PowerLoss(0)), Retry(0)]));
}

#[test]
fn retention_by_size_does_not_count_the_segments_that_expired() {
    let topic = Topic { retention_bytes: Some(400), ..DELETED };
    run(&case(topic, [produce_old(4), produce(&[Kind::Plain; 5]), Retention]));
}

#[test]
fn topic_that_is_created_again_during_recovery_replaces_the_old_one() {
    let recreate = Operation::Restart { stop: Stop::Kill, recreate: Some(Recreate::DuringRecovery) };
    run(&case(DELETED, [produce_old(3), recreate, produce(&[Kind::Plain]), Retention, KILL]));
}

#[test]
fn loss_of_committed_records_is_reported() {
    run(&case(ONE_SEGMENT, [produce(&[Kind::Plain; 3]), Maintain, restart(Stop::Damage(2))]));
}

#[test]
fn power_loss_leaves_no_hole_in_a_compacted_log() {
    let keys = (0..9).map(|key| NewBatch { kind: Kind::Plain, records: vec![(key, false)], is_old: false });
    for seed in 0..20 {
        run(&case(COMPACTED, [Maintain, Produce(keys.clone().collect()), restart(Stop::PowerLoss(seed))]));
    }
}

#[test]
fn last_stable_offset_is_not_below_the_log_start() {
    run(&case(ONE_SEGMENT, [produce(&[IN_TRANSACTION, Kind::Plain]), DeleteRecords(0)]));
}

#[test]
fn log_survives_a_move_whose_copy_is_lost_while_its_directory_fails() {
    const POWER_LOSS: Operation = restart(Stop::PowerLoss(0));
    let case = case(DELETED, [produce(&[Kind::Plain]), Move, Move, Move, Flush, POWER_LOSS, POWER_LOSS]);
    at_every_call(&case, 6, |call| Disturbance::Fail { call, errno: Errno::IO });
}

#[test]
fn start_without_descriptors_does_not_forget_a_power_loss() {
    let keys = (0..6).map(|key| NewBatch { kind: Kind::Plain, records: vec![(key, false)], is_old: false });
    for seed in 1..4 {
        let case = case(COMPACTED, [Produce(keys.clone().collect()), restart(Stop::PowerLoss(seed))]);
        at_every_call(&case, 1, |call| Disturbance::FailFrom { call, errno: Errno::MFILE });
    }
}

#[test]
fn interrupted_truncation_to_the_log_start_keeps_the_log_end() {
    let topic = Topic { segment_bytes: 250, retention_bytes: Some(1), ..DELETED };
    let case = case(topic, [produce(&[Kind::Plain; 4]), Retention, Truncate(1)]);
    at_every_call(&case, 2, |call| Disturbance::Crash { call, stop: Stop::Kill });
}

#[test]
fn power_loss_leaves_no_hole_after_the_cleaned_part_of_a_log() {
    let keys = (0..12).map(|key| NewBatch { kind: Kind::Plain, records: vec![(key, false)], is_old: false });
    for seed in 0..20 {
        let (first, later) = (produce(&[Kind::Plain; 4]), Produce(keys.clone().collect()));
        run(&case(COMPACTED, [first, Compact, Move, Move, Move, later, restart(Stop::PowerLoss(seed))]));
    }
}

#[test]
fn new_topic_does_not_inherit_the_start_of_an_empty_log_that_was_moved() {
    let recreate = Operation::Restart { stop: Stop::PowerLoss(0), recreate: Some(Recreate::WhileDown) };
    run(&case(DELETED, [produce(&[Kind::Plain]), DeleteRecords(0), Move, Move, recreate]));
}

#[test]
fn power_loss_does_not_bring_back_the_epoch_of_a_rejected_append() {
    let rejected = Fetch { batches: batches(&[Kind::Plain], false), lag: 0, gap: 1 };
    for seed in 0..64 {
        let (first, later) = (produce(&[Kind::Plain]), produce(&[Kind::Plain; 2]));
        let case = case(COMPACTED, [first, rejected.clone(), later, Flush, restart(Stop::PowerLoss(seed))]);
        at_every_call(&case, 1, |call| Disturbance::Fail { call, errno: Errno::NOSPC });
    }
}

#[test]
fn power_loss_during_a_shutdown_keeps_the_producers_of_deleted_batches() {
    let topic = Topic { retention_bytes: Some(0), ..DELETED };
    let (first, abort) = (produce(&[IN_TRANSACTION]), produce(&[ABORT]));
    let case = case(topic, [first.clone(), Retention, restart(Stop::Clean), abort, first]);
    for seed in 0..16 {
        at_every_call(&case, 2, |call| Disturbance::Crash { call, stop: Stop::PowerLoss(seed) });
    }
}

fn roll_during(deletion: &Operation) {
    let topic = Topic { retention_bytes: Some(0), ..DELETED };
    let first = produce(&[Kind::Idempotent(0), Kind::Plain]);
    for seed in 0..16 {
        let case = case(topic, [first.clone(), deletion.clone(), restart(Stop::PowerLoss(seed)), Retry(0)]);
        run_beside_every_call(&case, 1, &produce(&[Kind::Plain; 2]));
    }
}

#[test]
fn roll_during_delete_records_keeps_the_producers_of_deleted_batches() {
    roll_during(&DeleteRecords(0));
}

#[test]
fn roll_during_retention_keeps_the_producers_of_deleted_batches() {
    roll_during(&Retention);
}

#[test]
fn deletion_after_a_power_loss_keeps_the_producers_of_deleted_batches() {
    for seed in 0..64 {
        let (first, roll) = (produce(&[Kind::Idempotent(0)]), produce(&[Kind::Plain]));
        let power_loss = restart(Stop::PowerLoss(seed));
        run(&case(DELETED, [first, Flush, roll, power_loss, DeleteRecords(0), KILL, Retry(0)]));
    }
}

#[test]
fn roll_after_a_move_keeps_the_producers_of_deleted_batches() {
    let topic = Topic { segment_bytes: 250, ..DELETED };
    for seed in 0..16 {
        let (first, later) = (produce(&[Kind::Idempotent(0), Kind::Plain]), produce(&[Kind::Plain; 4]));
        let run = Run::new(topic);
        run.all(
            &case(topic, [first, DeleteRecords(1), Move, Move, later, restart(Stop::PowerLoss(seed))]).steps,
        );
        run.assert_knows_producer(0);
    }
}

#[test]
fn retention_on_a_full_disk_keeps_the_producers_of_deleted_batches() {
    let topic = Topic { retention_bytes: Some(0), ..DELETED };
    let (first, power_loss) = (produce(&[Kind::Idempotent(0)]), restart(Stop::PowerLoss(0)));
    let mut case = case(topic, [first, Retention, Maintain, Maintain, power_loss]);
    case.steps[1].disturbance = Some(Disturbance::Fail { call: 0, errno: Errno::NOSPC });
    for errno in [Errno::NOSPC, Errno::MFILE] {
        for call in 0.. {
            case.steps[2].disturbance = Some(Disturbance::FailFrom { call, errno });
            let run = Run::new(topic);
            let disturbances = run.all(&case.steps);
            run.assert_knows_producer(0);
            if disturbances == 1 {
                break;
            }
        }
    }
}

#[test]
fn deletion_without_file_descriptors_keeps_the_producers_of_deleted_batches() {
    let topic = Topic { retention_bytes: Some(0), ..DELETED };
    for deletion in [DeleteRecords(0), Retention] {
        let first = produce(&[Kind::Idempotent(0), Kind::Plain]);
        let case = case(topic, [first, deletion, restart(Stop::PowerLoss(0)), Retry(0)]);
        at_every_call(&case, 1, |call| Disturbance::Fail { call, errno: Errno::MFILE });
    }
}

#[test]
fn committed_records_survive_a_power_loss_whichever_call_of_the_wal_fails() {
    let topic = Topic { commits_appends: true, ..ONE_SEGMENT };
    let case = case(topic, [produce(&[Kind::Plain; 16]), restart(Stop::PowerLoss(0))]);
    (0..2).for_each(|index| fail_every_call(&case, index));
}

#[test]
fn full_disk_at_any_call_keeps_the_remote_part() {
    let produce = Produce(batches(&[IN_TRANSACTION, Kind::Idempotent(0), ABORT, Kind::Plain], false));
    let operations = [
        produce,
        Operation::Upload,
        Operation::Offload,
        DeleteRecords(3),
        Move,
        Move,
        KILL,
        Operation::Collect,
    ];
    let steps = operations.map(|operation| Step { operation, disturbance: None }).to_vec();
    let case = Case { topic: Topic { local_retention_bytes: Some(0), ..DELETED }, steps };
    for index in 2..6 {
        at_every_call(&case, index, |call| Disturbance::Fail { call, errno: Errno::NOSPC });
    }
}

#[test]
fn points_before_and_after_a_compacted_copy_survive_any_failed_read() {
    let job = || Operation::BackUp { rounds: 100, is_overdue: true };
    let operations = [
        produce(&[Kind::Plain, IN_TRANSACTION, ABORT, IN_TRANSACTION, COMMIT, Kind::Plain]),
        Compact,
        job(),
        Operation::Journal(2),
        Compact,
        job(),
        produce(&[IN_TRANSACTION]),
        Operation::Journal(2),
    ];
    let case = case(Topic { compact: true, is_backed_up: true, ..DELETED }, operations);
    for index in [5, 7] {
        at_every_call(&case, index, |call| Disturbance::Fail { call, errno: Errno::IO });
    }
}

#[test]
fn leader_epochs_survive_compaction_below_a_log_start_that_a_restart_lowers() {
    let operations = [
        produce(&[Kind::Plain]),
        Operation::Promote { is_delayed: false },
        fetch(&[IN_TRANSACTION, ABORT], 0),
        DeleteRecords(0),
        produce(&[ABORT, IN_TRANSACTION]),
        Compact,
    ];
    let case = case(Topic { mirror_gap: Some(1), ..COMPACTED }, operations);
    at_every_call(&case, 3, |call| Disturbance::FailFrom { call, errno: Errno::MFILE });
}

#[test]
fn uncommitted_marker_of_a_mirror_that_was_promoted_empty_survives_a_restart() {
    let operations = [
        Operation::Promote { is_delayed: true },
        fetch(&[IN_TRANSACTION, ABORT], 1),
        restart(Stop::Clean),
        DeleteRecords(0),
    ];
    let mut case = case(Topic { mirror_gap: Some(0), ..ONE_SEGMENT }, operations);
    case.steps[3].disturbance = Some(Disturbance::Crash { call: 0, stop: Stop::PowerLoss(0) });
    run(&case);
}

#[test]
fn move_that_cannot_create_its_copy_allows_a_clean_shutdown() {
    let disturbance = Some(Disturbance::Fail { call: 0, errno: Errno::NOSPC });
    Run::new(ONE_SEGMENT).assert_leaves_no_stale_copy(&Step { operation: Move, disturbance });
}

#[test]
fn log_restarts_in_the_target_directory_of_a_failed_move() {
    let operations = [Move, produce(&[Kind::Plain]), Maintain, Move, Move, restart(Stop::Clean)];
    fail_every_call(&case(ONE_SEGMENT, operations), 0);
}

#[test]
fn moved_log_that_starts_after_a_gap_is_truncated_to_its_start() {
    let damage =
        Damage { file: 60, kind: FileDamage::Flipped, position: 0, stop: None, has_all_records: false };
    let operations = [
        produce(&[Kind::Plain]),
        Operation::Promote { is_delayed: false },
        DeleteRecords(1),
        Move,
        Move,
        Operation::Damage(damage),
        Read,
        fetch(&[Kind::Plain], 0),
    ];
    let topic = Topic { segment_bytes: 700, commits_appends: true, mirror_gap: Some(2), ..DELETED };
    run(&case(Topic { has_retention_ms: false, removes_files_at_once: false, ..topic }, operations));
}

#[test]
fn damage_truncates_the_record_that_replaced_a_compacted_one() {
    let damage = |file, kind, position, stop| {
        Operation::Damage(Damage { file, kind, position, stop, has_all_records: false })
    };
    let operations = [
        produce(&[Kind::Plain]),
        fetch(&[Kind::Plain; 2], 0),
        damage(7, FileDamage::Deleted, 0, None),
        KILL,
        Read,
        damage(5, FileDamage::Flipped, 803, Some(Stop::Clean)),
    ];
    let topic = Topic { compact: true, delete: false, has_retention_ms: false, ..DELETED };
    let case = case(Topic { removes_files_at_once: false, ..topic }, operations);
    let run = Run::new(case.topic);
    run.all(&case.steps);
    assert!(run.has_lost_replacement(), "the damage no longer hits the intended files");
}

#[test]
fn padding_of_the_active_index_is_repaired_after_a_truncation() {
    let damage = |file, kind| {
        Operation::Damage(Damage { file, kind, position: 0, stop: None, has_all_records: false })
    };
    let topic = Topic { segment_bytes: 700, has_retention_ms: false, mirror_gap: Some(0), ..DELETED };
    let topic = Topic { removes_files_at_once: false, ..topic };
    let (promote, stop) = (Operation::Promote { is_delayed: false }, restart(Stop::Clean));
    let (padded, flipped) = (damage(42, FileDamage::Padded), damage(0, FileDamage::Flipped));
    let mut first = case(topic, [produce(&[Kind::Plain; 3]), fetch(&[Kind::Plain], 0), DeleteRecords(0)]);
    first.steps.extend(case(topic, [Read, Retry(0), stop, Retry(0), produce(&[IN_TRANSACTION])]).steps);
    first.steps.extend(case(topic, [promote, padded, Read, Truncate(1), flipped]).steps);
    first.steps[8].disturbance = Some(Disturbance::FailFrom { call: 0, errno: Errno::IO });
    run(&first);
}

/// A failed sync of the whole file system leaves the replica online, but the next start must recover it.
#[test]
fn shutdown_follows_a_failed_sync_of_the_topic_ids() {
    let case = case(ONE_SEGMENT, [Maintain, produce(&[Kind::Plain]), restart(Stop::Clean)]);
    at_every_call(&case, 0, |call| Disturbance::Fail { call, errno: Errno::IO });
}

#[test]
fn epochs_below_a_lost_log_start_survive_one_failed_read() {
    let topic = Topic { segment_bytes: 700, has_retention_ms: false, mirror_gap: Some(0), ..DELETED };
    let miss = Operation::Miss { count: 1, has_own_retention: false };
    let promote = Operation::Promote { is_delayed: false };
    let operations = [fetch(&[Kind::Plain], 0), miss, promote, produce(&[Kind::Plain]), KILL];
    let case = case(Topic { removes_files_at_once: false, ..topic }, operations);
    at_every_call(&case, 4, |call| Disturbance::Fail { call, errno: Errno::IO });
}
