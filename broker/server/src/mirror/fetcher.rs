//! The task of one mirror. It runs all commands of its [`MirrorFetcher`] concurrently, so a source broker or a log directory that
//! does not respond delays only its own commands.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use milena_core::clamp;
use milena_core::fetcher::Key;
use milena_core::mirror::MirrorSettings;
use milena_core::mirror::fetch::{Assignment, Command, CopyStatus, Event, MirrorFetcher};
use milena_protocol::Timestamp;
use milena_sync::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::Instrument as _;

use super::links::Links;
use super::local::{Leader, LocalWork};
use crate::runtime::task;
use crate::runtime::turn::Turn;

/// The maximum number of events between two polls.
const EVENTS_MAX: usize = 256;

/// A handle on the task. Dropping it ends the task and closes its connections.
pub(super) struct FetcherTask {
    shared: Arc<Shared>,
    _stop: DropGuard,
}

struct Shared {
    settings: MirrorSettings,
    started_at: Instant,
    state: Mutex<State>,
    assigned: Notify,
}

struct State {
    fetcher: MirrorFetcher,
    leaders: BTreeMap<Key, Leader>,
}

impl FetcherTask {
    pub(super) fn start(settings: MirrorSettings, config_dir: PathBuf, stop: &CancellationToken) -> Self {
        let span = tracing::info_span!(parent: None, "mirror", name = %settings.name);
        let fetcher = MirrorFetcher::new(settings.rate_bytes, settings.has_own_retention);
        let state = Mutex::new(State { fetcher, leaders: BTreeMap::new() });
        let shared =
            Arc::new(Shared { settings, started_at: Instant::now(), state, assigned: Notify::new() });
        let stop = stop.child_token();
        let handle = Self { shared: shared.clone(), _stop: stop.clone().drop_guard() };
        task::spawn_essential("mirror fetcher", async move {
            stop.run_until_cancelled(shared.run(config_dir).instrument(span)).await;
        });
        handle
    }

    /// Returns true if `settings` would not change how the task fetches.
    pub(super) fn runs_with(&self, settings: &MirrorSettings) -> bool {
        let own = &self.shared.settings;
        own.bootstrap_servers == settings.bootstrap_servers
            && own.source_config == settings.source_config
            && own.client == settings.client
            && own.rate_bytes == settings.rate_bytes
            && own.has_own_retention == settings.has_own_retention
    }

    /// Starts to copy a partition, unless it is already copied to the same replica in the same epoch. Applies its topic keys.
    pub(super) fn add(&self, assignment: Assignment, leader: &Leader) {
        let (mut state, key) = (self.shared.state.lock(), assignment.key);
        if state.leaders.insert(key, leader.clone()).as_ref() != Some(leader) {
            state.fetcher.add(assignment);
            self.shared.assigned.notify_one();
        }
        let config = leader.partition.config();
        let stored = config.mirror.as_ref().and_then(|it| it.shortest_retention_ms);
        let current = config.cleanup_compact.then_some(config.delete_retention_ms);
        state.fetcher.set_delete_retention(key, current.into_iter().chain(stored).min());
    }

    pub(super) fn remove(&self, key: Key) {
        let mut state = self.shared.state.lock();
        if state.leaders.remove(&key).is_some() {
            state.fetcher.remove(key);
            self.shared.assigned.notify_one();
        }
    }

    pub(super) fn missed_count(&self, key: Key) -> i64 {
        self.shared.state.lock().fetcher.missed_count(key)
    }

    pub(super) fn status(&self, key: Key) -> CopyStatus {
        self.shared.state.lock().fetcher.status(self.shared.now(), key)
    }
}

impl Shared {
    async fn run(&self, config_dir: PathBuf) {
        let links = Links::new(self.settings.clone(), config_dir);
        let mut running: FuturesUnordered<BoxFuture<'static, Event>> = FuturesUnordered::new();
        let (mut local, mut turn, mut events) = (LocalWork::default(), Turn::default(), Vec::new());
        loop {
            for (command, leader) in self.step(std::mem::take(&mut events), &links) {
                turn.step().await;
                running.push(match (command, leader) {
                    (Command::Metadata(request), _) => links.clone().metadata(request).boxed(),
                    (Command::Send(node, request), _) => links.clone().send(node, request).boxed(),
                    (Command::Local(ticket, work), Some(leader)) => local.start(leader, ticket, work),
                    (Command::Local(..), None) => continue,
                });
            }
            let deadline = self.state.lock().fetcher.next_deadline();
            let deadline = deadline.map(|at| self.started_at + clamp::millis(at.0));
            tokio::select! {
                biased;
                Some(event) = running.next() => events.push(event),
                () = self.assigned.notified() => {}
                () = sleep_until(deadline.unwrap_or(self.started_at)), if deadline.is_some() => {}
            }
            while events.len() < EVENTS_MAX
                && let Some(Some(event)) = running.next().now_or_never()
            {
                events.push(event);
            }
        }
    }

    /// Applies the events and returns the next commands. It finds their replicas under the same lock, because a command is not
    /// valid for a later assignment of its partition.
    fn step(&self, events: Vec<Event>, links: &Links) -> Vec<(Command, Option<Leader>)> {
        let (mut state, now) = (self.state.lock(), self.now());
        for event in events {
            state.fetcher.handle(now, event);
        }
        for (key, offsets) in state.fetcher.take_missed() {
            let topic = state.leaders.get(&key).map(|leader| &**leader.partition.topic());
            let (partition, from, to) = (key.partition.0, offsets.start.0, offsets.end.0);
            tracing::warn!(topic, partition, from, to, "the source deleted offsets before they were copied");
        }
        let commands = state.fetcher.poll(now);
        links.retain(|node| state.fetcher.uses(node));
        let with_leader = |command: Command| {
            let leader = match &command {
                Command::Local(ticket, _) => state.leaders.get(&ticket.key).cloned(),
                Command::Metadata(_) | Command::Send(..) => None,
            };
            (command, leader)
        };
        commands.into_iter().map(with_leader).collect()
    }

    fn now(&self) -> Timestamp {
        Timestamp(i64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(i64::MAX))
    }
}
