//! The keys of an identity provider: read at the start, again at intervals, and when a token is signed by an unknown one.
//!
//! No connection reads them. A login whose key is unknown waits for a read that is under way, or that its token begins; tokens may
//! begin one a minute. While there is no answer, the former keys stay.
//!
//! Source: `RefreshingHttpsJwks` of Apache Kafka, which refuses the first token of each new key.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use arc_swap::ArcSwap;
use milena_client::security::http::{self, Place};
use milena_client::security::jaas::Module;
use milena_client::security::jwt::KeySet;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::LOOK_INTERVAL;
use crate::runtime::task;

/// Time between two reads that unknown keys ask for.
const ASK_INTERVAL: Duration = Duration::from_secs(60);
/// How long a login waits for a read.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Where the keys are, and when they are read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) url: String,
    /// Its options have the `ssl.*` keys, for https.
    pub(super) module: Option<Module>,
    pub(super) refresh: Duration,
    /// The pause after a failure; it doubles with each one in a row.
    pub(super) backoff: Duration,
    pub(super) backoff_max: Duration,
}

#[derive(Debug)]
pub(super) struct ProviderKeys {
    source: Source,
    place: Place,
    keys: ArcSwap<KeySet>,
    /// Counts the reads that have ended.
    reads: watch::Sender<u64>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    is_reading: bool,
    next_at: Instant,
    asked_at: Option<Instant>,
    failures: u32,
    /// The last failure, which is logged once.
    failure: Option<String>,
}

impl ProviderKeys {
    /// A file must be in order; a server may answer later.
    pub(super) fn load(source: Source) -> anyhow::Result<Self> {
        let name = "sasl.oauthbearer.jwks.endpoint.url";
        let option = |key: &str| source.module.as_ref()?.options.get(key).cloned();
        let place = Place::new(&source.url, &option).context(name)?;
        let keys = match &place {
            Place::File(path) => {
                KeySet::parse(&http::read_file(path)?).map_err(anyhow::Error::msg).context(path.clone())
            }
            Place::Server(_) => Ok(KeySet::default()),
        };
        let state =
            State { is_reading: false, next_at: Instant::now(), asked_at: None, failures: 0, failure: None };
        Ok(Self {
            keys: ArcSwap::from_pointee(keys.context(name)?),
            source,
            place,
            reads: watch::Sender::default(),
            state: Mutex::new(state),
        })
    }

    pub(super) fn source(&self) -> &Source {
        &self.source
    }

    pub(super) fn current(&self) -> Arc<KeySet> {
        self.keys.load_full()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a read if it is time for one.
    pub(super) fn tend(self: &Arc<Self>) {
        let is_due = self.state().next_at <= Instant::now();
        if is_due {
            self.begin();
        }
    }

    /// Resolves once the key of `token` is there, or nobody looks for it any more. Whether any key has been read.
    pub(super) async fn await_key_of(self: &Arc<Self>, token: &str) -> bool {
        let found = async {
            let mut reads = self.reads.subscribe();
            while !self.current().has_key_of(token) && (self.current().is_empty() || self.ask()) {
                reads.changed().await.ok();
            }
        };
        timeout(WAIT_MAX, found).await.ok();
        !self.current().is_empty()
    }

    /// Begins a read for an unknown key. Whether one is under way.
    fn ask(self: &Arc<Self>) -> bool {
        let mut state = self.state();
        if state.is_reading {
            return true;
        }
        let now = Instant::now();
        if state.asked_at.is_some_and(|last| now.duration_since(last) < ASK_INTERVAL) {
            return false;
        }
        state.asked_at = Some(now);
        drop(state);
        self.begin();
        true
    }

    fn begin(self: &Arc<Self>) {
        if !std::mem::replace(&mut self.state().is_reading, true) {
            let keys = self.clone();
            task::spawn(async move { keys.read().await });
        }
    }

    async fn read(&self) {
        let document = self.place.read().await.map_err(|error| error.reason);
        let keys = document.and_then(|document| KeySet::parse(&document));
        let mut state = self.state();
        state.is_reading = false;
        let pause = match keys {
            Ok(keys) => {
                self.keys.store(Arc::new(keys));
                (state.failures, state.failure) = (0, None);
                // A file is looked at as often as those of TLS.
                if matches!(self.place, Place::File(_)) { LOOK_INTERVAL } else { self.source.refresh }
            }
            Err(error) => {
                let pause = self.source.backoff.saturating_mul(1 << state.failures.min(16));
                state.failures += 1;
                if state.failure.as_ref() != Some(&error) {
                    let url = &self.source.url;
                    tracing::error!(url, error, "cannot read the keys that sign access tokens");
                    state.failure = Some(error);
                }
                pause.min(self.source.backoff_max)
            }
        };
        state.next_at = Instant::now() + pause;
        drop(state);
        self.reads.send_modify(|reads| *reads += 1);
    }
}
