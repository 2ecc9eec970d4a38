//! Whether the Services of a cluster lead to its brokers: kube-proxy learns later than the operator that a pod is ready.

use std::io::ErrorKind;
use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::cluster::validate::ValidatedCluster;
use crate::conditions::Outlook;
use crate::names::Role;

/// Connections at a time.
const DIALS_AT_ONCE: usize = 16;
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason of a cluster that is ready but for its Services.
const REASON: &str = "ServicesStarting";

/// Takes a cluster for ready only when clients get in.
pub(crate) async fn confirm(outlook: Outlook, cluster: &ValidatedCluster) -> Outlook {
    if !outlook.is_ready() {
        return outlook;
    }
    match refusing(cluster).await {
        Some(address) => Outlook::progressing(REASON, format!("{address} refuses connections")),
        None => outlook,
    }
}

/// Whether nothing is missing but Services that lead to the brokers.
pub(crate) fn is_awaited(outlook: &Outlook) -> bool {
    matches!(outlook, Outlook::Progressing { reason: REASON, .. })
}

/// A Service that refuses clients. What cannot be dialled from here, or does not answer, says nothing.
async fn refusing(cluster: &ValidatedCluster) -> Option<String> {
    let brokers = cluster.ids(Role::Broker).map(|id| cluster.key.broker(id));
    let services = std::iter::once(cluster.key.bootstrap_service()).chain(brokers);
    let addresses = services.flat_map(|service| {
        let host = cluster.key.service_host(&service);
        cluster.listeners.iter().map(move |listener| format!("{host}:{}", listener.port))
    });
    let dials = addresses.map(|address| async move { is_refused(&address).await.then_some(address) });
    let dials: Vec<_> = dials.collect();
    let refused = stream::iter(dials).buffer_unordered(DIALS_AT_ONCE).filter_map(std::future::ready);
    std::pin::pin!(refused).next().await
}

async fn is_refused(address: &str) -> bool {
    let dialled = timeout(DIAL_TIMEOUT, TcpStream::connect(address)).await;
    matches!(dialled, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_a_refusal_counts() {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap().to_string();
        assert!(!is_refused(&address).await);
        drop(socket);
        assert!(is_refused(&address).await);
        assert!(!is_refused("no such name:1").await);
    }
}
