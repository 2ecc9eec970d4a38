//! The broker's Prometheus metrics. docs/reference/metrics.md lists them, and a test compares that list with the metrics page.
//!
//! Names are stable: `milena_` + noun + unit. On the request path, recording costs only additions to preallocated atomics with
//! `Ordering::Relaxed` ([`Requests`], and [`Traffic`] for each topic). Values that already exist elsewhere (offsets, sizes,
//! groups) are read at scrape time ([`crate::http::prometheus`]).

use std::sync::Arc;

pub(crate) mod bucket;
mod changes;
mod cleaner;
mod connections;
mod histogram;
mod object_storage;
mod page;
pub(crate) mod process;
mod requests;
mod storage;
mod traffic;
mod usage;

use changes::Changes;
use connections::Connections;
pub(crate) use histogram::Histogram;
pub(crate) use object_storage::{BucketOperation, ObjectStorageMetrics};
pub(crate) use requests::{Requests, Timing};
pub(crate) use storage::StorageMetrics;
pub(crate) use traffic::{Traffic, TrafficByTopic, UnreportedBytes};
pub(crate) use usage::{Usage, UsageGuard};

pub(crate) use page::{Family, Page, family};

/// Handles to every series; clones share them.
#[derive(Clone, derive_more::Deref)]
#[deref(forward)]
pub(crate) struct Metrics(Arc<Series>);

/// All recorded series, grouped by subject.
pub(crate) struct Series {
    pub(crate) requests: Requests,
    pub(crate) connections: Connections,
    pub(crate) storage: StorageMetrics,
    pub(crate) changes: Changes,
    pub(crate) sync_time: Arc<Histogram>,
    pub(crate) process: process::Process,
}

impl Metrics {
    /// Creates the metrics with a series for each API. `apis` yields the API keys and names.
    pub(crate) fn new(apis: impl Iterator<Item = (i16, &'static str)>) -> Self {
        Self(Arc::new(Series {
            requests: Requests::new(apis),
            connections: Connections::default(),
            storage: StorageMetrics::default(),
            changes: Changes::default(),
            sync_time: Arc::default(),
            process: process::Process::started_now(),
        }))
    }
}
