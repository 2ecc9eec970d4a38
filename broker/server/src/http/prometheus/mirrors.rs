//! Mirror metrics. Each broker reports the partitions that it leads, and one broker also reports the sync of each mirror.
//!
//! At most [`PARTITIONS_MAX`] partitions have their own series. The series of a mirror cover all its partitions.

use std::collections::BTreeMap;
use std::fmt;

use bytestring::ByteString;
use milena_core::mirror::mirror_names;
use milena_core::mirror::sync::{SyncState, cluster_values};

use super::partitions::PARTITIONS_MAX;
use crate::broker::Broker;
use crate::metrics::{Family, Page, family};
use crate::mirror::PartitionStatus;

const LAG: Family = family(
    "milena_mirror_lag_records",
    "Last known high watermark of the source minus the high watermark of the copy",
);
const MAX_LAG: Family = family(
    "milena_mirror_max_lag_records",
    "Largest known lag of the mirrored partitions that this broker leads",
);
const FAILED: Family = family(
    "milena_mirror_failed_partitions",
    "Partitions led by this broker that have diverged from their source",
);
const RETRYING: Family = family(
    "milena_mirror_retrying_partitions",
    "Mirrored partitions led by this broker that are retrying after an error",
);
const MISSED: Family = family(
    "milena_mirror_missed_offsets",
    "Offsets that the source deleted before they were copied, since this broker leads their partitions",
);
const SYNC_FAILING: Family = family(
    "milena_mirror_sync_failing",
    "1 while topics, configurations, ACLs or group offsets cannot be copied, or a state cannot be stored",
);
const SYNC_WARNINGS: Family =
    family("milena_mirror_sync_warnings", "Warnings about items that the last sync skipped");
const SKIPPED: Family =
    family("milena_mirror_skipped_topics", "Source topics that match the pattern and have no copy");
const BEHIND: Family = family(
    "milena_mirror_promoted_topics_behind",
    "Promoted topics whose source has records after the copied ones",
);
const LAST_SYNC: Family = family(
    "milena_mirror_last_sync_timestamp_seconds",
    "Time of the last complete sync, in seconds since the Unix epoch",
);

/// The values of one mirror on this broker. A value of `None` has no series.
#[derive(Default)]
struct Summary {
    max_lag: Option<i64>,
    failed: i64,
    retrying: i64,
    missed: i64,
    sync_failing: Option<i64>,
    sync_warnings: Option<i64>,
    skipped: Option<i64>,
    behind: Option<i64>,
    last_sync_seconds: Option<i64>,
}

impl Summary {
    fn new(sync: Option<&SyncState>) -> Self {
        let Some(sync) = sync else { return Self::default() };
        Self {
            sync_failing: Some(i64::from(sync.error().is_some())),
            sync_warnings: i64::try_from(sync.findings.warnings.len()).ok(),
            skipped: i64::try_from(sync.skipped_topics.len()).ok(),
            behind: i64::try_from(sync.promotion.topics_behind()).ok(),
            last_sync_seconds: sync.last_sync.map(|at| at.0 / 1000),
            ..Self::default()
        }
    }

    fn add(&mut self, status: &PartitionStatus) {
        self.max_lag = self.max_lag.max(lag(status));
        self.missed = self.missed.saturating_add(status.missed_count);
        if status.failure.is_some() {
            self.failed += 1;
        } else if status.error.is_some() {
            self.retrying += 1;
        }
    }
}

pub(super) fn write(broker: Option<&Broker>, page: &mut Page<'_>) -> fmt::Result {
    let led = broker.map(|broker| broker.mirrors.partitions()).unwrap_or_default();
    let mirrors = broker.map(|broker| summarize(broker, &led)).unwrap_or_default();
    let series = |value: fn(&Summary) -> Option<i64>| {
        mirrors.iter().filter_map(move |(name, summary)| Some(([("mirror", &**name)], value(summary)?)))
    };
    write_lags(led, page)?;
    page.gauges(MAX_LAG, series(|it| it.max_lag))?;
    page.gauges(FAILED, series(|it| Some(it.failed)))?;
    page.gauges(RETRYING, series(|it| Some(it.retrying)))?;
    page.gauges(MISSED, series(|it| Some(it.missed)))?;
    page.gauges(SYNC_FAILING, series(|it| it.sync_failing))?;
    page.gauges(SYNC_WARNINGS, series(|it| it.sync_warnings))?;
    page.gauges(SKIPPED, series(|it| it.skipped))?;
    page.gauges(BEHIND, series(|it| it.behind))?;
    page.gauges(LAST_SYNC, series(|it| it.last_sync_seconds))
}

fn summarize(broker: &Broker, led: &[PartitionStatus]) -> BTreeMap<ByteString, Summary> {
    let values = cluster_values(&broker.image());
    let mut mirrors: BTreeMap<ByteString, Summary> = BTreeMap::new();
    for name in mirror_names(&values) {
        mirrors.insert(name.into(), broker.mirrors.sync.read(name, Summary::new));
    }
    for status in led {
        mirrors.entry(status.mirror.clone()).or_default().add(status);
    }
    mirrors
}

fn write_lags(mut led: Vec<PartitionStatus>, page: &mut Page<'_>) -> fmt::Result {
    // The sort is stable, so the partitions of a topic stay in index order.
    led.sort_by_key(|it| it.partition.topic().clone());
    let rows: Vec<_> =
        led.iter().take(PARTITIONS_MAX).map(|it| (it, it.partition.index().to_string())).collect();
    let series = rows.iter().filter_map(|(it, index)| {
        Some((
            [("mirror", &*it.mirror), ("topic", &**it.partition.topic()), ("partition", index.as_str())],
            lag(it)?,
        ))
    });
    page.gauges(LAG, series)
}

/// A failed partition has no lag, because its offsets cannot be compared with those of the source.
fn lag(status: &PartitionStatus) -> Option<i64> {
    let source_end = status.source_end.filter(|_| status.failure.is_none())?;
    Some(source_end.0.saturating_sub(status.partition.high_watermark().0).max(0))
}
