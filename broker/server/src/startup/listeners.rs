//! Applies the dynamic configs of listeners. Those of a controller accept connections before it has the current metadata.

use std::sync::Arc;

use milena_core::metadata::{ConfigResource, MetadataImage, ResourceType};
use tokio_util::sync::CancellationToken;

use crate::broker::Broker;
use crate::runtime::task;

impl Broker {
    /// Fails if a required listener cannot load its dynamic configs. Call this before clients can connect.
    pub(super) async fn secure_listeners(&self, is_required: impl Fn(&str) -> bool) -> anyhow::Result<()> {
        let mut stale = self.config.security.apply(self.live.subscribe()).await?;
        stale.retain(|name| is_required(name));
        if self.config.ignores_invalid_listener_configs {
            tracing::warn!(
                affected_listeners = ?stale,
                "with --ignore-invalid-listener-configs, a listener can lose its dynamic passwords, stores and ssl.client.auth; \
                 correct its configs, and restart without this option"
            );
            return Ok(());
        }
        anyhow::ensure!(
            stale.is_empty(),
            "cannot apply the TLS or SASL settings of listener {}: correct the cause in the log above, such as a missing \
             file. To change the dynamic config, start once with --ignore-invalid-listener-configs, which uses the \
             passwords, stores and ssl.client.auth of the properties file",
            stale.join(", ")
        );
        Ok(())
    }

    /// Applies the dynamic configs on this node's disk. If the quorum has newer credentials, clients must authenticate again.
    pub(super) async fn secure_controller_listeners(
        self: &Arc<Self>,
        stop: &CancellationToken,
    ) -> anyhow::Result<()> {
        if !self.config.roles.is_controller {
            return Ok(());
        }
        let stored = self.quorum.stored();
        self.live.apply(&stored);
        let is_controller =
            |name: &str| self.config.listeners.iter().any(|it| it.is_controller && it.name == name);
        self.secure_listeners(is_controller).await?;
        *self.early_connections.lock() = Some(CancellationToken::new());
        let checked = stop.clone().run_until_cancelled_owned(self.clone().check_early_connections(stored));
        task::spawn(async { _ = checked.await });
        Ok(())
    }

    async fn check_early_connections(self: Arc<Self>, stored: Arc<MetadataImage>) {
        self.quorum.loaded().await;
        let resource = ConfigResource::new(ResourceType::Broker, self.node_id.0.to_string());
        let settings = |image: &MetadataImage| {
            let all = image.config(&resource).into_iter().flat_map(|values| values.iter());
            let of_listeners = all.filter(|(name, _)| name.contains("ssl.") || name.contains("sasl."));
            of_listeners.map(|(name, value)| (name.clone(), value.clone())).collect::<Vec<_>>()
        };
        let current = self.quorum.committed();
        let has_other_settings = settings(&stored) != settings(&current);
        if has_other_settings {
            self.live.apply_latest(|| self.quorum.committed());
            // As after any later change, a listener that cannot load its settings logs that and retries.
            self.secure_listeners(|_| false).await.ok();
        }
        let early = self.early_connections.lock().take();
        early
            .filter(|_| has_other_settings || stored.credentials().ne(current.credentials()))
            .inspect(|it| it.cancel());
    }
}
