//! The records of the share partitions that this broker leads.

use std::fmt;

use milena_core::share::Tally;

use crate::broker::Broker;
use crate::metrics::{Family, Page, family};

const HELD: Family = family("milena_share_held_records", "Records that members of a share group hold");
const RELEASED: Family = family("milena_share_released_records", "Records that wait for another delivery");
const GIVEN_UP: Family =
    family("milena_share_given_up_records", "Records that were rejected or used up their deliveries");

pub(super) fn write(broker: Option<&Broker>, page: &mut Page<'_>) -> fmt::Result {
    let tallies = broker.map(|broker| broker.shares.tallies()).unwrap_or_default();
    let rows = tallies.into_iter().filter_map(|(key, tally)| {
        let topic = broker?.image().topic_by_id(key.partition.0)?.name.clone();
        Some((key.group, topic, key.partition.1.to_string(), tally))
    });
    let rows: Vec<_> = rows.collect();
    let series = |value: fn(&Tally) -> i64| {
        rows.iter().map(move |(group, topic, partition, tally)| {
            ([("group", &**group), ("topic", &**topic), ("partition", &**partition)], value(tally))
        })
    };
    page.gauges(HELD, series(|tally| tally.held))?;
    page.gauges(RELEASED, series(|tally| tally.released))?;
    page.counters(
        GIVEN_UP,
        series(|tally| tally.given_up).map(|(labels, count)| (labels, count.unsigned_abs())),
    )
}
