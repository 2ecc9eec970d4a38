//! Object storage metrics. A node without a bucket describes the families, but has no series.

use std::sync::atomic::{AtomicU64, Ordering};
use std::{fmt, iter};

use prometheus_client::encoding::EncodeGaugeValue;
use prometheus_client::metrics::counter::Counter;

use super::Histogram;
use super::page::{Family, Page, family};

const PENDING: Family = family(
    "milena_object_storage_pending_bytes",
    "Bytes that the leaders on this broker have not uploaded yet",
);
const CACHE: Family =
    family("milena_object_storage_cache_bytes", "Bytes in the cache for reads from the bucket");
const TIME: Family = family("milena_object_storage_request_seconds", "Time of requests to the bucket");
const REQUESTS: Family =
    family("milena_object_storage_requests", "Requests to the bucket; all pages of a listing count as one");
const ERRORS: Family = family(
    "milena_object_storage_errors",
    "Failed requests to the bucket, and failed checks of its contents",
);
const BYTES: Family =
    family("milena_object_storage_bytes", "Bytes of objects that were uploaded or downloaded");
const LAG: Family = family("milena_backup_lag_seconds", "Time by which the backup is behind the cluster");

/// The values of the label `operation`, in the order of [`BucketOperation`].
const OPERATIONS: [&str; 5] = ["put", "get", "list", "copy", "delete"];

#[derive(Debug, Clone, Copy)]
pub(crate) enum BucketOperation {
    Put,
    Get,
    List,
    Copy,
    Delete,
}

#[derive(Debug, Default)]
pub(crate) struct ObjectStorageMetrics {
    pub(crate) pending_bytes: AtomicU64,
    pub(crate) cache_bytes: AtomicU64,
    pub(crate) uploading_bytes: super::Usage,
    calls: [Calls; OPERATIONS.len()],
    pub(crate) failed_checks: Counter,
}

/// The series of one operation.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    pub(crate) requests: Counter,
    pub(crate) errors: Counter,
    pub(crate) bytes: Counter,
    pub(crate) time: Histogram,
}

impl ObjectStorageMetrics {
    pub(crate) fn calls(&self, operation: BucketOperation) -> &Calls {
        &self.calls[operation as usize]
    }

    /// Records a fault other than a failed request: a damaged object, a gap, a wrong bucket or a blocked upload.
    pub(crate) fn check_failed(&self) {
        self.failed_checks.inc();
    }

    pub(crate) fn write(
        metrics: Option<&Self>,
        lag_seconds: Option<f64>,
        page: &mut Page<'_>,
    ) -> fmt::Result {
        let load = |value: &AtomicU64| i64::try_from(value.load(Ordering::Relaxed)).unwrap_or(i64::MAX);
        write_gauge(page, LAG, lag_seconds)?;
        write_gauge(page, PENDING, metrics.map(|it| load(&it.pending_bytes)))?;
        write_gauge(page, CACHE, metrics.map(|it| load(&it.cache_bytes)))?;
        let labels = OPERATIONS.map(|name| [("operation", name)]);
        let series = || labels.into_iter().zip(metrics.into_iter().flat_map(|it| &it.calls));
        let checks = metrics.map(|it| ([("operation", "check")], it.failed_checks.get()));
        page.histograms(TIME, series().map(|(labels, calls)| (labels, &calls.time)))?;
        page.counters(REQUESTS, series().map(|(labels, calls)| (labels, calls.requests.get())))?;
        page.counters(ERRORS, series().map(|(labels, calls)| (labels, calls.errors.get())).chain(checks))?;
        page.counters(BYTES, series().map(|(labels, calls)| (labels, calls.bytes.get())))
    }
}

fn write_gauge(page: &mut Page<'_>, family: Family, value: Option<impl EncodeGaugeValue>) -> fmt::Result {
    match value {
        Some(value) => page.gauge(family, value),
        None => page.gauges(family, iter::empty::<([(&str, &str); 0], i64)>()),
    }
}
