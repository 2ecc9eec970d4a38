//! Checks that the Services of a cluster route to its brokers. A ready pod may not be reachable yet, because kube-proxy notices
//! that the pod is ready later than the operator does.

use std::io::ErrorKind;
use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::cluster::validate::Spec;
use crate::conditions::Health;
use crate::names::Role;

/// Maximum number of concurrent connection attempts.
const CONCURRENT_CONNECTS_MAX: usize = 16;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// The attempts for one address take about a second, which is the interval of kube-proxy's updates.
const ATTEMPTS_MAX: usize = 24;
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(50);

/// The condition reason for a cluster that is ready except for its Services.
const REASON: &str = "ServicesStarting";

/// Changes a ready state to progressing if a Service still refuses connections.
pub(crate) async fn confirm(health: Health, cluster: &Spec) -> Health {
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
async fn find_unready_service(cluster: &Spec) -> Option<String> {
    let brokers = cluster.ids(Role::Broker).map(|id| cluster.key.broker(id));
    let services = cluster.bootstrap_services().chain(brokers);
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

/// Returns true if an attempt is refused and no later one succeeds. Linux limits the rate of its ICMP errors, so most attempts
/// on a Service without endpoints get no response.
async fn is_connection_refused(address: &str) -> bool {
    let Ok(Ok(addresses)) = timeout(LOOKUP_TIMEOUT, lookup_host(address)).await else { return false };
    let addresses = Vec::from_iter(addresses);
    let mut is_refused = false;
    for _ in 0..ATTEMPTS_MAX {
        let deadline = Instant::now() + ATTEMPT_INTERVAL;
        match timeout_at(deadline, TcpStream::connect(&*addresses)).await {
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => is_refused = true,
            Ok(_) => return false,
            Err(_) => {}
        }
        sleep_until(deadline).await;
    }
    is_refused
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
