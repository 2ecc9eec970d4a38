//! The balance of the cluster. Only the active controller has these series.

use std::fmt;

use milena_core::balance::State;
use strum::VariantArray as _;

use crate::broker::Broker;
use crate::metrics::{Family, Page, family};

const STATE: Family =
    family("milena_balance_state", "1 for the current state of the balance, and 0 for the others");
const MOVES: Family = family("milena_balance_moves", "Partitions whose move is running or planned");
const BYTES: Family = family("milena_balance_remaining_bytes", "Bytes that those moves have yet to copy");
const TIME: Family = family("milena_balance_remaining_seconds", "Estimated time of those copies");
const SKEW: Family = family("milena_balance_skew_percent", "Excess of the highest broker over the mean");

pub(super) fn write(broker: Option<&Broker>, page: &mut Page<'_>) -> fmt::Result {
    let Some(report) = broker.and_then(|broker| broker.balance.latest()) else { return Ok(()) };
    let state = |it: &State| ([("state", <&str>::from(it))], i64::from(report.known_state() == Some(*it)));
    page.gauges(STATE, State::VARIANTS.iter().map(state))?;
    page.gauge(MOVES, i64::from(report.moves_left))?;
    page.gauge(BYTES, report.bytes_left)?;
    page.gauge(TIME, report.seconds_left)?;
    page.gauges(SKEW, report.skew().into_iter().map(|(measure, percent)| ([("measure", measure)], percent)))
}
