//! The state of the mirrors that this broker syncs, for DescribeMirrors and metrics. It is empty on all other brokers.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytestring::ByteString;
use milena_core::mirror::sync::SyncState;
use milena_sync::Mutex;

/// The state of each mirror's sync task. An entry is valid while its task runs.
#[derive(Default)]
pub(crate) struct SyncStatus(Mutex<BTreeMap<ByteString, Weak<Mutex<SyncState>>>>);

impl SyncStatus {
    /// Creates the state for a new sync task of `mirror`.
    pub(crate) fn register(&self, mirror: ByteString) -> Arc<Mutex<SyncState>> {
        let state = Arc::default();
        let mut all = self.0.lock();
        all.retain(|_, state| state.strong_count() > 0);
        all.insert(mirror, Arc::downgrade(&state));
        state
    }

    /// Calls `read` with the state of `mirror`, or with `None` if this broker does not sync it.
    pub(crate) fn read<T>(&self, mirror: &str, read: impl FnOnce(Option<&SyncState>) -> T) -> T {
        let state = self.0.lock().get(mirror).and_then(Weak::upgrade);
        let guard = state.as_ref().map(|state| state.lock());
        read(guard.as_deref())
    }
}
