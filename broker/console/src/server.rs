//! The console's HTTP server. It limits the number and lifetime of connections, because they share file descriptors and memory
//! with the broker's clients.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// Maximum number of open connections. Further connections wait in the socket's backlog.
const CONNECTIONS_MAX: usize = 128;
/// Time allowed for receiving the complete headers of the next request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
const HEAD_BYTES_MAX: usize = 128 * 1024;
/// A connection accepts requests for this long, then has the same time again to finish its last response.
const LIFETIME: Duration = Duration::from_secs(1800);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections in an endless loop. The router is built on the first connection, so an unused console needs no memory for
/// it.
pub(crate) async fn accept(socket: TcpListener, routes: impl Fn() -> Router) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut router = None;
    while let Ok(permit) = permits.clone().acquire_owned().await {
        let Ok((stream, peer)) = socket.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let router = router.get_or_insert_with(&routes).clone();
        tokio::spawn(async move {
            serve_connection(stream, SocketAddr::new(peer.ip().to_canonical(), peer.port()), router).await;
            drop(permit);
        });
    }
}

/// Serves one HTTP/1 connection, with limits on its lifetime and on the size and arrival time of request headers.
/// Handlers find `peer` in the extensions of each request.
pub async fn serve_connection(stream: TcpStream, peer: SocketAddr, router: Router) {
    stream.set_nodelay(true).ok();
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request| {
        request.extensions_mut().insert(peer);
        router.call(request)
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
    let mut connection = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
    if timeout(LIFETIME, connection.as_mut()).await.is_err() {
        connection.as_mut().graceful_shutdown();
        timeout(LIFETIME, connection).await.ok();
    }
}
