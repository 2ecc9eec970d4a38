//! Renders the Prometheus metrics page: the recorded metrics ([`crate::metrics`]) and the broker's current state.
//!
//! The page size is bounded. An API appears only after its first request, and at most [`partitions::PARTITIONS_MAX`] partitions
//! are listed.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, text};
use prometheus_client::registry::Registry;
use tokio::sync::Semaphore;

use crate::broker::Broker;
use crate::metrics::{Family, Metrics, ObjectStorageMetrics, Page, family};
use crate::runtime::task;

mod balance;
mod certificates;
mod directories;
mod disk_call;
mod end_offsets;
mod exporter;
mod groups;
mod memory;
mod mirrors;
mod partitions;
mod quotas;
mod shares;
mod state;

pub(crate) use end_offsets::EndOffsetCache;
use groups::Groups;

/// Maximum number of concurrent scrapes; further scrapes wait. A running scrape occupies a blocking thread until it finishes,
/// even if its client has disconnected.
const SCRAPES_MAX: usize = 4;

const SYNC_TIME: Family = family(
    "milena_fsync_time_seconds",
    "Time to fsync files and directories: logs, the metadata log, checkpoints and snapshots",
);

/// Renders all series of `dialect` in the text format. `broker` is `None` until recovery is complete. May wait for a partition's
/// lock.
pub(crate) async fn render(
    metrics: Metrics,
    ends: &EndOffsetCache,
    broker: Option<Arc<Broker>>,
    dialect: Dialect,
) -> anyhow::Result<String> {
    static SCRAPES: Semaphore = Semaphore::const_new(SCRAPES_MAX);
    let permit = SCRAPES.acquire().await?;
    let groups = match &broker {
        Some(broker) if dialect != Dialect::Certificates => Groups::collect(broker, ends).await,
        _ => Groups::default(),
    };
    let scrape = Scrape { metrics, broker, groups, dialect };
    task::spawn_blocking(move || {
        let _permit = permit;
        let mut registry = Registry::default();
        registry.register_collector(Box::new(scrape));
        let mut text = String::new();
        text::encode(&mut text, &registry)?;
        Ok(text)
    })
    .await?
}

/// The set of metrics that a page contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// All Milena metrics.
    Milena,
    /// Metrics with the names that kafka_exporter uses.
    KafkaExporter,
    /// Only Milena's certificate metrics.
    Certificates,
}

/// The data of one scrape.
#[derive(derive_more::Debug)]
#[debug("Scrape")]
struct Scrape {
    metrics: Metrics,
    broker: Option<Arc<Broker>>,
    groups: Groups,
    dialect: Dialect,
}

impl Collector for Scrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut page = Page::new(encoder);
        match self.dialect {
            Dialect::Milena => {}
            Dialect::KafkaExporter => {
                return exporter::write(self.broker.as_deref(), &self.groups, &mut page);
            }
            Dialect::Certificates => return certificates::write(self.broker.as_deref(), &mut page),
        }
        self.metrics.requests.write(&mut page)?;
        self.metrics.connections.write(&mut page)?;
        quotas::write(self.broker.as_deref(), &mut page)?;
        certificates::write(self.broker.as_deref(), &mut page)?;
        partitions::write(self.broker.as_deref(), &mut page)?;
        self.metrics.changes.write(&mut page)?;
        self.metrics.storage.write(&mut page)?;
        directories::write(self.broker.as_deref(), &mut page)?;
        page.histogram(SYNC_TIME, &self.metrics.sync_time)?;
        self.groups.write(&mut page)?;
        shares::write(self.broker.as_deref(), &mut page)?;
        mirrors::write(self.broker.as_deref(), &mut page)?;
        balance::write(self.broker.as_deref(), &mut page)?;
        let remote = self.broker.as_deref().and_then(|broker| broker.remote.as_deref());
        let is_broker = self.broker.as_deref().is_some_and(|broker| broker.config.roles.is_broker);
        let lag_seconds = remote.and_then(|remote| remote.backup_lag_seconds(is_broker));
        ObjectStorageMetrics::write(remote.map(|remote| &*remote.metrics), lag_seconds, &mut page)?;
        memory::write(self.broker.as_deref(), &mut page)?;
        state::write(self.broker.as_deref(), &mut page)?;
        self.metrics.process.write(&mut page)
    }
}
