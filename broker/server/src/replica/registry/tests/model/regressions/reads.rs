//! The regression cases of failed reads and padded files.

use super::*;

const SMALL: Topic =
    Topic { segment_bytes: 250, has_retention_ms: false, removes_files_at_once: false, ..DELETED };

#[test]
fn one_failed_read_at_a_start_does_not_end_a_transaction_whose_marker_is_not_committed() {
    let operations = [
        produce(&[IN_TRANSACTION]),
        Maintain,
        produce(&[ABORT]),
        produce(&[Kind::Plain; 3]),
        restart(Stop::Damage(0)),
    ];
    at_every_call(&case(SMALL, operations), 4, |call| Disturbance::Fail { call, errno: Errno::IO });
}

#[test]
fn one_failed_read_does_not_let_retention_delete_records_that_the_backup_lacks() {
    let topic = Topic {
        compact: true,
        retention_bytes: Some(1),
        is_backed_up: true,
        removes_files_at_once: false,
        ..DELETED
    };
    let markers = Produce([batches(&[ABORT], false), batches(&[ABORT], true)].concat());
    let back_up = |is_overdue| Operation::BackUp { rounds: 1, is_overdue };
    let case = case(topic, [Read, markers, back_up(false), back_up(true), Retention, Read]);
    at_every_call(&case, 3, |call| Disturbance::Fail { call, errno: Errno::IO });
}

#[test]
fn padding_that_looks_like_a_header_adds_no_epoch() {
    let keyed = NewBatch { kind: IN_TRANSACTION, records: vec![(2, false)], is_old: false };
    let damage = Damage {
        file: 31,
        kind: FileDamage::Padded,
        position: 576,
        stop: Some(Stop::Clean),
        has_all_records: false,
    };
    let operations = [
        Produce([batches(&[ABORT], false), vec![keyed]].concat()),
        produce(&[Kind::Plain; 3]),
        Retry(0),
        restart(Stop::Damage(1)),
        Operation::Damage(damage),
        Read,
        Read,
        Read,
        Read,
    ];
    run(&case(SMALL, operations));
}
