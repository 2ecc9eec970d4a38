//! Checks that the Services of a cluster route to its brokers. A ready pod may not be reachable yet, because kube-proxy notices
//! that the pod is ready later than the operator does.

use std::io::ErrorKind;
use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::cluster::validate::ValidatedCluster;
use crate::conditions::Health;
use crate::names::Role;

/// Maximum number of concurrent connection attempts.
const CONCURRENT_CONNECTS_MAX: usize = 16;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The condition reason for a cluster that is ready except for its Services.
const REASON: &str = "ServicesStarting";

/// Changes a ready state to progressing if a Service still refuses connections.
pub(crate) async fn confirm(health: Health, cluster: &ValidatedCluster) -> Health {
    if !health.is_ready() {
        return health;
    }
    match find_unready_service(cluster).await {
        Some(address) => Health::progressing(REASON, format!("{address} refuses connections")),
        None => health,
    }
}

/// Returns true if the cluster is waiting only for its Services to route to the brokers.
pub(crate) fn is_waiting_for_services(health: &Health) -> bool {
    matches!(health, Health::Progressing { reason: REASON, .. })
}

/// Returns the address of a Service that refuses connections. Timeouts and other connection errors are inconclusive and are
/// ignored.
async fn find_unready_service(cluster: &ValidatedCluster) -> Option<String> {
    let brokers = cluster.ids(Role::Broker).map(|id| cluster.key.broker(id));
    let services = std::iter::once(cluster.key.bootstrap_service()).chain(brokers);
    let addresses = services.flat_map(|service| {
        let host = cluster.key.service_host(&service);
        cluster.listeners.iter().map(move |listener| format!("{host}:{}", listener.port))
    });
    let probes =
        addresses.map(|address| async move { is_connection_refused(&address).await.then_some(address) });
    let probes: Vec<_> = probes.collect();
    let refused =
        stream::iter(probes).buffer_unordered(CONCURRENT_CONNECTS_MAX).filter_map(std::future::ready);
    std::pin::pin!(refused).next().await
}

async fn is_connection_refused(address: &str) -> bool {
    let result = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    matches!(result, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_connection_refused_counts() {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap().to_string();
        assert!(!is_connection_refused(&address).await);
        drop(socket);
        assert!(is_connection_refused(&address).await);
        assert!(!is_connection_refused("no such name:1").await);
    }
}
