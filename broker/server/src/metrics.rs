//! What the broker counts, in Prometheus form; docs/metrics.md lists every metric and a test holds it against the page.
//!
//! Names are stable: `milena_` + noun + unit. What happens on the way of a request costs relaxed additions to atomics
//! that were made before ([`Requests`], [`Traffic`] of each topic); everything that already is a number somewhere
//! (offsets, sizes, groups) is read when the page is asked for ([`crate::http::prometheus`]).

use std::sync::Arc;

use milena_storage::Disk;

mod changes;
mod cleaner;
mod connections;
mod disk;
mod histogram;
mod page;
pub(crate) mod process;
mod requests;
mod storage;
mod traffic;

use changes::Changes;
use connections::Connections;
pub(crate) use histogram::Histogram;
pub(crate) use requests::{Requests, Timing};
pub(crate) use storage::StorageMetrics;
pub(crate) use traffic::{Traffic, TrafficByTopic};

pub(crate) use page::{Family, Page, family};

/// Handles to every series; clones share them.
#[derive(Clone)]
pub(crate) struct Metrics(Arc<Series>);

/// The series by noun.
pub(crate) struct Series {
    pub(crate) requests: Requests,
    pub(crate) connections: Connections,
    pub(crate) storage: StorageMetrics,
    pub(crate) changes: Changes,
    pub(crate) sync_time: Arc<Histogram>,
    pub(crate) process: process::Process,
}

impl std::ops::Deref for Metrics {
    type Target = Series;

    fn deref(&self) -> &Series {
        &self.0
    }
}

impl Metrics {
    /// With a series for each API, by its key and name.
    pub(crate) fn new(apis: impl Iterator<Item = (i16, &'static str)>) -> Self {
        Self(Arc::new(Series {
            requests: Requests::new(apis),
            connections: Connections::default(),
            storage: StorageMetrics::default(),
            changes: Changes::default(),
            sync_time: Arc::new(Histogram::of_times()),
            process: process::Process::started_now(),
        }))
    }

    /// `disk`, with the time measured that it takes to make something durable.
    pub(crate) fn measure(&self, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        Arc::new(disk::MeasuredDisk::new(disk, self.sync_time.clone()))
    }
}
