//! The operator's Prometheus metrics, served at `/metrics`.

mod resources;

use std::sync::Arc;
use std::time::Duration;

use milena_sync::Mutex;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use crate::operator::Operator;

/// Returns a histogram with buckets from 1 ms to 16 s, in seconds.
fn duration_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.001, 4.0, 8))
}

type Labels = Vec<(&'static str, String)>;

#[derive(Clone)]
pub(crate) struct Metrics {
    registry: Arc<Mutex<Registry>>,
    reconciles: Family<Labels, Counter>,
    failures: Family<Labels, Counter>,
    seconds: Family<Labels, Histogram>,
    leader: Gauge,
}

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::with_prefix("milena_operator");
        let passes = Family::default();
        let failures = Family::default();
        let seconds = Family::new_with_constructor(duration_histogram as fn() -> Histogram);
        let leader = Gauge::default();
        registry.register("passes", "Reconciles of clusters and of their topics", passes.clone());
        registry.register("failures", "Failed reconciles, by reason", failures.clone());
        registry.register("pass_seconds", "Duration of reconciles", seconds.clone());
        registry.register("leader", "1 while this process holds the Lease", leader.clone());
        Self { registry: Arc::new(Mutex::new(registry)), reconciles: passes, failures, seconds, leader }
    }
}

impl Metrics {
    pub(crate) fn record_reconcile(&self, kind: &'static str, duration: Duration) {
        let labels = vec![("kind", kind.to_owned())];
        self.reconciles.get_or_create(&labels).inc();
        self.seconds.get_or_create(&labels).observe(duration.as_secs_f64());
    }

    /// Counts a failed reconcile. `reason` is the name of an error variant, so the number of series is bounded.
    pub(crate) fn record_failure(&self, kind: &'static str, reason: &str) {
        self.failures.get_or_create(&vec![("kind", kind.to_owned()), ("reason", reason.to_owned())]).inc();
    }

    /// Adds the gauges that describe the watched resources.
    pub(crate) fn export_resources(&self, operator: &Arc<Operator>) {
        let collector = Box::new(resources::ResourceCollector(Arc::downgrade(operator)));
        self.registry.lock().register_collector(collector);
    }

    pub(crate) fn set_leader(&self, leading: bool) {
        self.leader.set(i64::from(leading));
    }

    pub(crate) fn text(&self) -> Result<String, std::fmt::Error> {
        let mut text = String::new();
        encode(&mut text, &self.registry.lock())?;
        Ok(text)
    }
}
