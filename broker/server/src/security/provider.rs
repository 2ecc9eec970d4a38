//! The signing keys (JWKS) of an identity provider. They are fetched at startup, periodically, and when a token is signed with an
//! unknown key.
//!
//! A background task fetches the keys. An authentication with an unknown key waits for the running fetch, or triggers a new one.
//! Tokens can trigger at most one fetch per minute. If a fetch fails, the previous keys stay in use.
//!
//! Source: `RefreshingHttpsJwks` of Apache Kafka. Unlike Milena, Kafka rejects the first token that uses a new key.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use arc_swap::ArcSwap;
use milena_client::backoff_delay;
use milena_client::security::http::{self, Place};
use milena_client::security::jaas::Module;
use milena_client::security::jwt::KeySet;
use milena_sync::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::CHECK_INTERVAL;
use crate::runtime::task;

/// Tokens with an unknown key trigger at most one fetch in this interval.
const ON_DEMAND_INTERVAL_MIN: Duration = Duration::from_secs(60);
/// Maximum time that an authentication waits for a fetch.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The location of the keys and their refresh intervals.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) url: String,
    /// The JAAS module, whose options contain the `ssl.*` keys for HTTPS.
    pub(super) module: Option<Module>,
    pub(super) refresh: Duration,
    /// The delay after a failure. It doubles with each consecutive failure.
    pub(super) backoff: Duration,
    pub(super) backoff_max: Duration,
}

#[derive(Debug)]
pub(super) struct ProviderKeys {
    source: Source,
    location: Place,
    keys: ArcSwap<KeySet>,
    /// The number of completed fetches.
    reads: watch::Sender<u64>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    is_reading: bool,
    next_at: Instant,
    last_on_demand_at: Option<Instant>,
    failures: u32,
    /// The last error, so that a repeated error is logged only once.
    failure: Option<String>,
}

impl ProviderKeys {
    /// Creates the key set. A file is read immediately and must be valid. Keys from a server are fetched later.
    pub(super) fn load(source: Source) -> anyhow::Result<Self> {
        let name = "sasl.oauthbearer.jwks.endpoint.url";
        let option = |key: &str| source.module.as_ref()?.options.get(key).cloned();
        let location = Place::new(&source.url, &option).context(name)?;
        let keys = match &location {
            Place::File(path) => KeySet::parse(&http::read_file(path)?).context(path.clone()),
            Place::Server(_) => Ok(KeySet::default()),
        };
        let state = State {
            is_reading: false,
            next_at: Instant::now(),
            last_on_demand_at: None,
            failures: 0,
            failure: None,
        };
        Ok(Self {
            keys: ArcSwap::from_pointee(keys.context(name)?),
            source,
            location,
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

    /// Starts a fetch if one is due.
    pub(super) fn refresh_if_due(self: &Arc<Self>) {
        let is_due = self.state.lock().next_at <= Instant::now();
        if is_due {
            self.start_refresh();
        }
    }

    /// Waits until the key of `token` is available or no further fetch is allowed. The wait lasts at most `WAIT_MAX`. Returns
    /// true if any key is loaded, even if the key of `token` is not.
    pub(super) async fn await_key_of(self: &Arc<Self>, token: &str) -> bool {
        let found = async {
            let mut reads = self.reads.subscribe();
            while !self.current().has_key_of(token) && (self.current().is_empty() || self.refresh_on_demand())
            {
                reads.changed().await.ok();
            }
        };
        timeout(WAIT_MAX, found).await.ok();
        !self.current().is_empty()
    }

    /// Starts a fetch for an unknown key, unless the rate limit prevents it. Returns true if a fetch is running.
    fn refresh_on_demand(self: &Arc<Self>) -> bool {
        let mut state = self.state.lock();
        if state.is_reading {
            return true;
        }
        let now = Instant::now();
        if state.last_on_demand_at.is_some_and(|last| now.duration_since(last) < ON_DEMAND_INTERVAL_MIN) {
            return false;
        }
        state.last_on_demand_at = Some(now);
        drop(state);
        self.start_refresh();
        true
    }

    fn start_refresh(self: &Arc<Self>) {
        if !std::mem::replace(&mut self.state.lock().is_reading, true) {
            let keys = self.clone();
            task::spawn(async move { keys.read().await });
        }
    }

    async fn read(&self) {
        let document = self.location.read().await.map_err(|error| error.reason);
        let keys = document.and_then(|document| KeySet::parse(&document).map_err(|error| error.to_string()));
        let mut state = self.state.lock();
        state.is_reading = false;
        let pause = match keys {
            Ok(keys) => {
                self.keys.store(Arc::new(keys));
                (state.failures, state.failure) = (0, None);
                // A file is checked at the same interval as the TLS files.
                if matches!(self.location, Place::File(_)) { CHECK_INTERVAL } else { self.source.refresh }
            }
            Err(error) => {
                let pause = backoff_delay(self.source.backoff, self.source.backoff_max, state.failures);
                state.failures += 1;
                if state.failure.as_ref() != Some(&error) {
                    let url = &self.source.url;
                    tracing::error!(url, error, "cannot read the keys that sign access tokens");
                    state.failure = Some(error);
                }
                pause
            }
        };
        state.next_at = Instant::now() + pause;
        drop(state);
        self.reads.send_modify(|reads| *reads += 1);
    }
}
