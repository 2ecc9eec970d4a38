//! Runs one task per mirror while this broker is the sync broker. `milena_core::mirror::{sync, promotion}` make the decisions.
//!
//! A task has two independent loops. [`rounds`] reads the source, copies topics, ACLs and group offsets, and stops promoting
//! topics. [`transitions`] never waits for the source: it handles timeouts, stores divergences and promotes stopped topics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use milena_core::config::ConfigError;
use milena_core::config::effective::Values;
use milena_core::mirror::sync::{self, Copies, SyncState};
use milena_core::mirror::{MIRRORS_MAX, MirrorSettings, mirrors};
use milena_protocol::Timestamp;
use milena_sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Mirrors;
use crate::config::Config;
use crate::quorum::QuorumHandle;
use crate::request::LocalChannel;
use crate::rpc::broker_channel::BrokerChannel;
use crate::rpc::controller_channel::ControllerChannel;
use crate::runtime::task;

mod changes;
mod commits;
pub(crate) mod reports;
mod rounds;
mod side;
mod source;
mod source_groups;
mod transitions;
pub(crate) mod verify;

/// The minimum time between two searches for changed topic states.
const SEARCH_PAUSE: Duration = Duration::from_millis(50);

type Settings = Result<MirrorSettings, ConfigError>;

/// The parts of the broker that the sync uses.
pub(crate) struct SyncContext {
    pub(crate) config: Arc<Config>,
    pub(crate) quorum: QuorumHandle,
    pub(crate) mirrors: Arc<Mirrors>,
    pub(crate) controller: ControllerChannel,
    pub(crate) channel: Arc<BrokerChannel>,
    pub(crate) local: LocalChannel,
}

/// Starts and stops the tasks of mirrors as the metadata changes, until `stop` is cancelled.
pub(crate) fn start(context: SyncContext, stop: &CancellationToken) {
    if context.config.roles.is_broker {
        let (context, stop) = (Arc::new(context), stop.clone());
        task::spawn_essential("mirror sync", async move {
            stop.run_until_cancelled(supervise(context)).await;
        });
    }
}

async fn supervise(context: Arc<SyncContext>) {
    let (mut applied, mut known) = (context.quorum.applied_ends(), Values::new());
    let mut tasks: BTreeMap<ByteString, (Settings, DropGuard)> = BTreeMap::new();
    applied.mark_changed();
    while applied.changed().await.is_ok() {
        let image = context.quorum.image();
        let is_chosen = sync::sync_broker(&image) == Some(context.config.node_id);
        let values = if is_chosen { sync::cluster_values(&image) } else { Values::new() };
        if values == known {
            continue;
        }
        let wanted = mirrors(&values);
        tasks.retain(|name, (settings, _)| wanted.get(name) == Some(&*settings));
        for (name, settings) in wanted.into_iter().take(MIRRORS_MAX) {
            tasks.entry(name.clone()).or_insert_with(|| (settings.clone(), spawn(&context, name, settings)));
        }
        known = values;
    }
}

/// Starts the task of one mirror. A failover works even with invalid settings.
fn spawn(context: &Arc<SyncContext>, name: ByteString, settings: Settings) -> DropGuard {
    let state = context.mirrors.sync.register(name.clone());
    let mirror = Mirror { context: context.clone(), name, state, started_at: Instant::now() };
    let stop = CancellationToken::new();
    let guard = stop.clone().drop_guard();
    task::spawn_essential("mirror sync", async move {
        let rounds = async {
            match &settings {
                Ok(settings) => rounds::run(&mirror, settings).await,
                Err(error) => mirror.fail(&error.0),
            }
        };
        stop.run_until_cancelled(futures::future::join(transitions::run(&mirror), rounds)).await;
    });
    guard
}

/// The data that both loops of a mirror share.
struct Mirror {
    context: Arc<SyncContext>,
    name: ByteString,
    state: Arc<Mutex<SyncState>>,
    started_at: Instant,
}

impl Mirror {
    fn fail(&self, error: &str) {
        self.state.lock().findings.fail(error);
    }

    /// Returns the monotonic time since the start of the task.
    fn now(&self) -> Timestamp {
        Timestamp(i64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(i64::MAX))
    }

    /// Returns the current topics, and records the time of each change of state.
    fn copies(&self) -> Copies {
        let copies = sync::copies(&self.context.quorum.image(), &self.name);
        self.state.lock().promotion.track(self.now(), &copies);
        copies
    }

    /// Waits for at most `limit` until the topics or their states differ from `known`.
    async fn pause(&self, limit: Duration, known: &Copies) {
        let mut applied = self.context.quorum.applied_ends();
        let changed = async {
            while !sync::states_differ(&self.context.quorum.image(), &self.name, known) {
                sleep(SEARCH_PAUSE).await;
                // The wait cannot fail, because the broker keeps the sender.
                applied.changed().await.ok();
            }
        };
        timeout(limit, changed).await.ok();
    }
}
