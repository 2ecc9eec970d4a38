//! One watch: a kind of object in one namespace, or in all namespaces.
//!
//! A watch records its own problems. A forbidden namespace or an object that cannot be decoded therefore does not affect other
//! namespaces or objects.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{Stream, StreamExt};
use k8s_openapi::NamespaceResourceScope;
use kube::core::ObjectMeta;
use kube::core::error_boundary::InvalidObject;
use kube::runtime::reflector::ObjectRef;
use kube::runtime::reflector::store::Writer;
use kube::runtime::watcher::{self, Event};
use kube::{Resource, ResourceExt};
use milena_sync::Mutex;
use serde::de::DeserializeOwned;

use super::Queues;
use crate::names::ClusterKey;
use crate::report::{OperatorEvents, error_message};

/// A watch counts as failing for this long after an error. Its retries are less than a minute apart, and a retry that succeeds
/// may yield no event.
const FAILURE_LIFETIME: Duration = Duration::from_secs(90);
/// After this many forbidden attempts, the cached objects count as out of date. A starting API server can forbid a few.
const FORBIDDEN_MAX: u32 = 5;
const FORBIDDEN: u16 = 403;
/// How long a watch remembers a deletion, so that a reconcile can record it.
const DELETION_LIFETIME: Duration = Duration::from_secs(300);

/// A kind of object that can be cached.
pub(crate) trait Watched:
    Resource<DynamicType = (), Scope = NamespaceResourceScope>
    + Clone
    + Debug
    + DeserializeOwned
    + Send
    + Sync
    + 'static
{
}

impl<K> Watched for K where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + Debug
        + DeserializeOwned
        + Send
        + Sync
        + 'static
{
}

/// An object from a watch, or the reason why it cannot be decoded.
pub(super) type Decoded<K> = Result<K, Box<InvalidObject>>;

/// The progress and the problems of a watch.
#[derive(Debug)]
pub(crate) struct WatchStatus {
    pub(crate) kind: String,
    /// `None` means all namespaces.
    pub(crate) namespace: Option<String>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    is_listed: bool,
    failed_at: Option<Instant>,
    /// Number of consecutive attempts that the API server has forbidden.
    forbidden: u32,
    /// Decoding errors, by the namespace and name of the object.
    unreadable: BTreeMap<ClusterKey, String>,
    /// The UIDs of recently deleted objects, oldest first.
    deleted: VecDeque<(Instant, String)>,
}

impl State {
    fn expire_deletions(&mut self) {
        let expired = self.deleted.partition_point(|(at, _)| at.elapsed() > DELETION_LIFETIME);
        self.deleted.drain(..expired);
    }

    fn record_deletion(&mut self, metadata: &ObjectMeta) {
        self.expire_deletions();
        self.deleted.extend(metadata.uid.clone().map(|uid| (Instant::now(), uid)));
    }
}

impl WatchStatus {
    pub(super) fn new(kind: String, namespace: Option<String>) -> Self {
        Self { kind, namespace, state: Mutex::default() }
    }

    pub(super) fn covers(&self, namespace: &str) -> bool {
        self.namespace.as_ref().is_none_or(|watched| watched == namespace)
    }

    /// Returns true once the first list is complete. Until then, an object that the cache lacks may still exist.
    pub(super) fn is_listed(&self) -> bool {
        self.state.lock().is_listed
    }

    /// Returns true if the cache has the objects and still receives their changes.
    pub(super) fn is_current(&self) -> bool {
        self.is_listed() && !(self.is_failing() && self.state.lock().forbidden >= FORBIDDEN_MAX)
    }

    pub(crate) fn is_failing(&self) -> bool {
        self.state.lock().failed_at.is_some_and(|at| at.elapsed() < FAILURE_LIFETIME)
    }

    pub(super) fn decoding_error(&self, key: &ClusterKey) -> Option<String> {
        self.state.lock().unreadable.get(key).cloned()
    }

    pub(super) fn deleted_uids(&self) -> Vec<String> {
        let mut state = self.state.lock();
        state.expire_deletions();
        state.deleted.iter().map(|(_, uid)| uid.clone()).collect()
    }

    pub(crate) fn unreadable_count(&self) -> usize {
        self.state.lock().unreadable.len()
    }
}

/// Applies the events of a watch to its store and status.
pub(super) struct WatchTask<K: Watched, F> {
    pub(super) writer: Writer<K>,
    pub(super) status: Arc<WatchStatus>,
    pub(super) queues: Arc<Queues>,
    pub(super) events: OperatorEvents,
    pub(super) on_change: F,
}

impl<K: Watched, F: Fn(&K, &Queues)> WatchTask<K, F> {
    pub(super) async fn run<W>(
        mut self,
        events: impl Stream<Item = watcher::Result<Event<W>>>,
        decode: fn(W) -> Decoded<K>,
    ) {
        tokio::pin!(events);
        let mut unreadable = BTreeMap::new();
        while let Some(event) = events.next().await {
            match event {
                Ok(Event::Apply(object)) => self.update(decode(object)),
                Ok(Event::Delete(object)) => {
                    let object = decode(object);
                    let key = key_of(&object);
                    self.status.state.lock().record_deletion(metadata_of(&object));
                    self.status.state.lock().unreadable.remove(&key);
                    self.remove(&key);
                }
                Ok(Event::Init) => {
                    unreadable.clear();
                    self.writer.apply_watcher_event(&Event::Init);
                }
                Ok(Event::InitApply(object)) => {
                    let object = decode(object);
                    let key = key_of(&object);
                    match object {
                        Ok(object) => self.writer.apply_watcher_event(&Event::InitApply(object)),
                        Err(invalid) => drop(unreadable.insert(key, invalid.error)),
                    }
                }
                Ok(Event::InitDone) => self.finish_list(std::mem::take(&mut unreadable)),
                Err(error) => report_failure(&self.status, &self.events, error).await,
            }
        }
    }

    /// Stores a changed object. An existing object is always in the store or among the unreadable ones, and briefly in both.
    fn update(&mut self, object: Decoded<K>) {
        let key = key_of(&object);
        match object {
            Ok(object) => {
                self.writer.apply_watcher_event(&Event::Apply(object.clone()));
                self.status.state.lock().unreadable.remove(&key);
                (self.on_change)(&object, &self.queues);
            }
            Err(invalid) => {
                self.status.state.lock().unreadable.insert(key.clone(), invalid.error);
                self.remove(&key);
                self.queues.unreadable.push(key);
            }
        }
    }

    fn remove(&mut self, key: &ClusterKey) {
        if let Some(object) = self.writer.as_reader().get(&ObjectRef::new(&key.name).within(&key.namespace)) {
            self.writer.apply_watcher_event(&Event::Delete(K::clone(&object)));
            (self.on_change)(&object, &self.queues);
        }
    }

    fn finish_list(&mut self, unreadable: BTreeMap<ClusterKey, String>) {
        // The previous objects include those that were deleted while the watch was down.
        let before = self.writer.as_reader().state();
        let mut state = self.status.state.lock();
        self.writer.apply_watcher_event(&Event::InitDone);
        let deleted = std::mem::take(&mut state.deleted);
        *state = State { is_listed: true, unreadable, deleted, ..State::default() };
        for object in &before {
            let key = ClusterKey::new(object.namespace().unwrap_or_default(), object.name_any());
            let listed = self.writer.as_reader().get(&ObjectRef::new(&key.name).within(&key.namespace));
            if listed.is_none_or(|listed| listed.uid() != object.uid())
                && !state.unreadable.contains_key(&key)
            {
                state.record_deletion(object.meta());
            }
        }
        state.unreadable.keys().for_each(|key| self.queues.unreadable.push(key.clone()));
        drop(state);
        for object in before.into_iter().chain(self.writer.as_reader().state()) {
            (self.on_change)(&object, &self.queues);
        }
    }
}

async fn report_failure(status: &WatchStatus, events: &OperatorEvents, error: watcher::Error) {
    let (kind, namespace) = (&status.kind, status.namespace.as_deref().unwrap_or("all namespaces"));
    tracing::warn!(kind, namespace, %error, "watch failed; retrying");
    // The other errors end a running watch, which happens routinely.
    let (watcher::Error::InitialListFailed(error) | watcher::Error::WatchStartFailed(error)) = error else {
        return;
    };
    let is_new = !status.is_failing();
    {
        let mut state = status.state.lock();
        let is_forbidden = matches!(&error, kube::Error::Api(status) if status.code == FORBIDDEN);
        state.forbidden =
            if is_forbidden && !is_new { state.forbidden.saturating_add(1) } else { is_forbidden.into() };
        state.failed_at = Some(Instant::now());
    }
    // An Event can only be published if the API server responds.
    if is_new && matches!(error, kube::Error::Api(_)) {
        events
            .warn("WatchFailed", &format!("cannot watch {kind} in {namespace}: {}", error_message(&error)))
            .await;
    }
}

fn key_of<K: Resource>(object: &Decoded<K>) -> ClusterKey {
    let metadata = metadata_of(object);
    ClusterKey::new(metadata.namespace.clone().unwrap_or_default(), metadata.name.clone().unwrap_or_default())
}

fn metadata_of<K: Resource>(object: &Decoded<K>) -> &ObjectMeta {
    object.as_ref().map_or_else(|invalid| &invalid.metadata, K::meta)
}
