//! The broker's current properties: the static configuration, overridden by dynamic configs (KIP-226).
//!
//! [`LiveProperties::apply`] is called for each change in the metadata, before handlers see the image. The response to
//! IncrementalAlterConfigs is therefore sent after the change has taken effect. There are two ways to use a dynamic key:
//!
//! - Read it on each use: `broker.live.current().int(&server::MAX_CONNECTIONS)`. This suits occasional decisions, such as
//!   accepting a connection or starting an iteration of a background task.
//! - Subscribe to changes: `let mut changes = broker.live.subscribe();`, then `changes.changed().await` and
//!   `changes.borrow_and_update()`. This suits components that must be resized or woken.
//!
//! To read the value for one listener, use `current().int_of_listener("EXTERNAL", &server::MAX_CONNECTIONS)`. Broker keys that
//! are defaults for topic keys need no such handling, because partitions receive a complete new `TopicConfig`. No other code may
//! cache the value of a dynamic key.

use std::sync::Arc;

use milena_core::config::broker::log::MIN_INSYNC_REPLICAS;
use milena_core::config::{Properties, min_isr, unsupported};
use milena_core::metadata::{ConfigResource, MetadataImage, ResourceType};
use milena_protocol::NodeId;
use tokio::sync::watch;

use super::Config;

/// A handle to the effective properties. Clones share the same state.
#[derive(Debug, Clone)]
pub(crate) struct LiveProperties(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    node_id: NodeId,
    file: Properties,
    current: watch::Sender<Arc<Properties>>,
}

impl LiveProperties {
    /// Computes the effective properties from `config` and the dynamic configs in `image`.
    pub(crate) fn new(config: &Config, image: &MetadataImage) -> Self {
        let (node_id, file) = (config.node_id, config.properties.clone());
        let (current, _) = watch::channel(Arc::new(effective(&file, node_id, image)));
        Self(Arc::new(Inner { node_id, file, current }))
    }

    /// Returns the current properties. The call is cheap, but a value is parsed again each time it is read.
    pub(crate) fn current(&self) -> Arc<Properties> {
        self.0.current.borrow().clone()
    }

    /// Returns a receiver for the current properties and all later changes.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<Properties>> {
        self.0.current.subscribe()
    }

    /// An unsupported dynamic value does not stop the start, because only a running cluster can delete it.
    pub(crate) fn warn_of_unused_values(&self, image: &MetadataImage) {
        for error in unsupported::errors(&self.current()) {
            tracing::error!("a dynamic config has no effect (use kafka-configs to delete it): {error}");
        }
        let key = &MIN_INSYNC_REPLICAS;
        let (name, own, current) = (key.name, self.0.file.int(key), self.current().int(key));
        let stored =
            image.config(&ConfigResource::new(ResourceType::Broker, "")).and_then(|all| all.get(name));
        if self.0.file.explicit(key).is_some()
            && own != current
            && stored.is_some_and(|it| min_isr::is_by_user(it))
        {
            tracing::warn!(
                "{name}={own} has no effect, because a user has set {current} for all brokers; to change that, run \
                 kafka-configs --entity-type brokers --entity-default --alter --add-config {name}={own}"
            );
        }
    }

    /// Applies the dynamic configs that `image` sets for this broker or for all brokers.
    pub(crate) fn apply(&self, image: &MetadataImage) {
        self.apply_latest(|| image);
    }

    /// Like [`Self::apply`], but reads the image under the lock, so that it cannot undo a concurrent call with a newer one.
    pub(crate) fn apply_latest<I: std::ops::Deref<Target = MetadataImage>>(&self, image: impl FnOnce() -> I) {
        let differs = |current: &mut Arc<Properties>| {
            let next = effective(&self.0.file, self.0.node_id, &image());
            let differs = **current != next;
            *current = Arc::new(next);
            differs
        };
        if self.0.current.send_if_modified(differs) {
            tracing::info!("broker configuration changed");
        }
    }
}

fn effective(file: &Properties, node_id: NodeId, image: &MetadataImage) -> Properties {
    let broker_config = |name: String| image.config(&ConfigResource::new(ResourceType::Broker, name));
    let overlaid =
        file.with_dynamic_values(broker_config(String::new()), broker_config(node_id.0.to_string()));
    for ignored in overlaid.ignored {
        tracing::warn!(
            name = &*ignored.name,
            "ignoring a dynamic config (use kafka-configs.sh to delete it): {}",
            ignored.reason
        );
    }
    overlaid.properties
}
