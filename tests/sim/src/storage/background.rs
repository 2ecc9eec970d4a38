//! Notifies clients when a broker's background work is suspended, so that their requests arrive in the middle of that work.

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicU32, Ordering};

use milena_protocol::NodeId;
use tokio::sync::Notify;

/// Signals for suspended background work. Clones share the state.
#[derive(Debug, Clone, Default)]
pub(crate) struct BackgroundWork(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    recoveries: AtomicU32,
    recovery_started: Notify,
    renaming_node: AtomicI32,
    renaming: Notify,
}

impl BackgroundWork {
    /// Counts a log recovery as running until `wait` returns.
    pub(crate) fn recovers(&self, wait: impl FnOnce()) {
        self.0.recoveries.fetch_add(1, Ordering::Relaxed);
        self.0.recovery_started.notify_waiters();
        wait();
        self.0.recoveries.fetch_sub(1, Ordering::Relaxed);
    }

    /// Reports that `node` is suspended before it renames or removes a file.
    pub(crate) fn renames(&self, node: NodeId) {
        self.0.renaming_node.store(node.0, Ordering::Relaxed);
        self.0.renaming.notify_waiters();
    }

    pub(super) fn is_recovering(&self) -> bool {
        self.0.recoveries.load(Ordering::Relaxed) > 0
    }

    pub(super) async fn next_recovery(&self) {
        self.0.recovery_started.notified().await;
    }

    pub(super) async fn next_rename(&self) -> NodeId {
        self.0.renaming.notified().await;
        NodeId(self.0.renaming_node.load(Ordering::Relaxed))
    }
}
