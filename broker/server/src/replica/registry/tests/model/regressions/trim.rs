//! The regression cases of a trim.

use super::Operation::Trim;
use super::*;

/// Keeps two batches of one record.
const TRIMMED: Topic = Topic { retention_bytes: Some(94), has_retention_ms: false, ..ONE_SEGMENT };

#[test]
fn truncation_after_a_trim_keeps_the_producers_of_the_removed_batches() {
    let three = NewBatch { kind: Kind::Plain, records: vec![(0, false); 3], is_old: false };
    // The log starts at the cut of the trim, at a later batch, or inside a batch.
    for retained in [99, 4, 3] {
        let first = produce(&[Kind::Idempotent(0), Kind::Plain, Kind::Plain]);
        let operations = [
            first,
            Produce(vec![three.clone()]),
            produce(&[Kind::Plain]),
            DeleteRecords(retained),
            Trim,
            Truncate(1),
            produce(&[Kind::Plain]),
            restart(Stop::Clean),
            Truncate(1),
        ];
        let topic = Topic { retention_bytes: Some(180), ..TRIMMED };
        let run = Run::new(topic);
        run.all(&case(topic, operations).steps);
        run.assert_knows_producer(0);
    }
}

#[test]
fn clean_start_reads_no_batch_of_a_trimmed_log_that_has_lost_all_records() {
    run(&case(TRIMMED, [produce(&[Kind::Plain; 3]), Trim, restart(Stop::Damage(1)), restart(Stop::Clean)]));
}

#[test]
fn repair_that_leaves_out_deleted_batches_keeps_their_producers() {
    let topic = Topic { segment_bytes: 350, has_retention_ms: false, ..DELETED };
    // The positions are in a deleted batch and in a remaining one.
    for (file, position) in (0..12).flat_map(|file| [(file, 135), (file, 270)]) {
        let damage = Damage { file, kind: FileDamage::Flipped, position, stop: None, has_all_records: false };
        let first = produce(&[Kind::Idempotent(0), Kind::Plain, Kind::Plain, Kind::Plain]);
        let operations =
            [first, produce(&[Kind::Plain; 2]), DeleteRecords(4), Operation::Damage(damage), Truncate(3)];
        let run = Run::new(topic);
        run.all(&case(topic, operations).steps);
        run.assert_knows_producer(0);
    }
}
