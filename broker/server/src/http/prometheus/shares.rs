//! Record counts and dead letters of the share partitions that this broker leads.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use milena_core::share::RecordCounts;

use crate::broker::Broker;
use crate::metrics::{Family, Page, family};
use crate::share::DeadLetters;

const ACQUIRED: Family =
    family("milena_share_held_records", "Records currently acquired by members of a share group");
const RELEASED: Family = family("milena_share_released_records", "Records that are waiting for redelivery");
const GIVEN_UP: Family =
    family("milena_share_given_up_records", "Records that were rejected or reached the delivery limit");
const ARCHIVING: Family =
    family("milena_share_archiving_records", "Records whose dead letters are not written yet");
const DEAD_LETTERS: Family = family("milena_share_dead_letters", "Dead letters that were written or dropped");
const RETRIES: Family = family("milena_share_dead_letter_retries", "Failed attempts to write dead letters");

pub(super) fn write(broker: Option<&Broker>, page: &mut Page<'_>) -> fmt::Result {
    let record_counts = broker.map(|broker| broker.shares.record_counts()).unwrap_or_default();
    let rows = record_counts.into_iter().filter_map(|(key, counts)| {
        let topic = broker?.image().topic_by_id(key.partition.0)?.name.clone();
        Some((key.group, topic, key.partition.1.to_string(), counts))
    });
    let rows: Vec<_> = rows.collect();
    let series = |value: fn(&RecordCounts) -> i64| {
        rows.iter().map(move |(group, topic, partition, counts)| {
            ([("group", &**group), ("topic", &**topic), ("partition", &**partition)], value(counts))
        })
    };
    page.gauges(ACQUIRED, series(|counts| counts.held))?;
    page.gauges(RELEASED, series(|counts| counts.released))?;
    page.counters(
        GIVEN_UP,
        series(|counts| counts.given_up).map(|(labels, count)| (labels, count.unsigned_abs())),
    )?;
    page.gauges(ARCHIVING, series(|counts| counts.archiving))?;
    let total = |counter: fn(&DeadLetters) -> &AtomicU64| {
        broker.map_or(0, |broker| counter(&broker.shares.dead_letters).load(Ordering::Relaxed))
    };
    let results = [("written", total(|it| &it.written)), ("dropped", total(|it| &it.dropped))];
    page.counters(DEAD_LETTERS, results.into_iter().map(|(result, count)| ([("result", result)], count)))?;
    page.counter(RETRIES, total(|it| &it.retries))
}
