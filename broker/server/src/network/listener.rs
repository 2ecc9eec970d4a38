//! The listeners. They bind first, accept connections once the broker is ready, and stop on request.
//!
//! Binding happens before recovery, so that the broker knows its ports when it registers. This matters for port 0, where the
//! operating system chooses the port. Early clients also wait in the backlog instead of getting "connection refused".

use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use anyhow::Context as _;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument as _;

use crate::broker::Broker;
use crate::config::{Config, Listener};
use crate::logging::LineLimit;
use crate::network::connection;
use crate::request::Origin;
use crate::request::connection_limits::{ConnectionRejection, Slot};
use crate::runtime::net::{SocketOptions, TcpListener, TcpStream, listen, prepare};
use crate::runtime::task;

/// Delay after an accept that failed because of a lack of file descriptors or memory.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A throttled connection is closed after a delay. At most this many connections wait for that delay; further throttled
/// connections are closed immediately.
const HELD_MAX: usize = 1_000;

/// A listener with its socket.
pub(crate) struct BoundListener {
    listener: Arc<Listener>,
    socket: TcpListener,
    options: SocketOptions,
}

impl BoundListener {
    /// Returns true if this is a controller listener.
    pub(crate) fn is_controller(&self) -> bool {
        self.listener.is_controller
    }
}

/// Binds every listener, and updates `config` with the ports that the operating system assigned.
pub(crate) async fn bind(config: &mut Config) -> anyhow::Result<Vec<BoundListener>> {
    let options = SocketOptions::new(&config.properties);
    let mut bound = Vec::with_capacity(config.listeners.len());
    for listener in &mut config.listeners {
        let name = listener.name.clone();
        let socket = bind_one(listener, &options)
            .await
            .with_context(|| format!("bind listener {name} to {}:{}", listener.bind_host, listener.port))?;
        let address = socket.local_addr()?;
        listener.bound_to(address.port());
        tracing::info!(listener = %name, %address, "listening");
        bound.push(BoundListener { listener: Arc::new(listener.clone()), socket, options });
    }
    Ok(bound)
}

async fn bind_one(listener: &Listener, options: &SocketOptions) -> io::Result<TcpListener> {
    let host = if listener.bind_host.is_empty() { "::" } else { listener.bind_host.as_str() };
    match listen(host, listener.port, options).await {
        // On a machine without IPv6, listen on all IPv4 addresses.
        Err(_) if host == "::" => listen("0.0.0.0", listener.port, options).await,
        result => result,
    }
}

/// Accepts connections on every bound listener until `stop` is cancelled. `tasks` tracks the connections.
pub(crate) fn accept(
    broker: &Arc<Broker>,
    bound: Vec<BoundListener>,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) {
    for bound in bound {
        let (broker, connections, stop) = (broker.clone(), tasks.clone(), stop.clone());
        let accepted = async move {
            loop {
                tokio::select! {
                    () = stop.cancelled() => return,
                    (slot, origin, stream) = next(&broker, &bound) => {
                        let (broker, stop) = (broker.clone(), stop.clone());
                        let open = broker.metrics.connections.accepted(&bound.listener.name);
                        let span = tracing::info_span!("connection", listener = %bound.listener.name, peer = %origin.peer);
                        task::spawn(connections.track_future(async move {
                            connection::serve(broker, origin, stream, &slot, stop).instrument(span).await;
                            drop(open);
                        }));
                    }
                }
            }
        };
        task::spawn_essential("listener", tasks.track_future(accepted));
    }
}

/// Returns the next admitted connection. While it waits for a free slot, this listener accepts no other connection.
async fn next(broker: &Arc<Broker>, bound: &BoundListener) -> (Slot, Origin, TcpStream) {
    let BoundListener { listener, socket, options } = bound;
    let warnings = LineLimit::default();
    loop {
        let (stream, peer) = match socket.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                if warnings.allows() {
                    tracing::warn!(%error, listener = %listener.name, "accept failed");
                }
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let admit = broker.connections_for(listener).admit(listener, peer.ip());
        match delayed(admit, || broker.metrics.connections.for_listener(&listener.name).delayed()).await {
            Ok(slot) => match prepare(&stream, options) {
                Ok(()) => {
                    return (slot, Origin::new(peer, listener.clone()), stream);
                }
                Err(error) => tracing::debug!(%error, %peer, "peer disconnected before it was served"),
            },
            Err(ConnectionRejection::TooFast(pause)) => {
                broker.metrics.connections.for_listener(&listener.name).throttled();
                close_after(stream, pause);
            }
            Err(ConnectionRejection::TooMany(max)) => {
                broker.metrics.connections.for_listener(&listener.name).rejected();
                tracing::info!(%peer, max, "rejected a connection: the address has reached its connection limit");
            }
        }
    }
}

/// Closes a connection after a delay, so that the client does not reconnect immediately.
fn close_after(stream: TcpStream, pause: Duration) {
    static HELD: Semaphore = Semaphore::const_new(HELD_MAX);
    if let Ok(permit) = HELD.try_acquire() {
        task::spawn(async move {
            tokio::time::sleep(pause).await;
            drop((stream, permit));
        });
    }
}

/// Awaits `future`, and calls `on_delay` if it is not ready immediately.
async fn delayed<F: Future>(future: F, on_delay: impl FnOnce()) -> F::Output {
    let mut future = std::pin::pin!(future);
    if let Poll::Ready(output) = futures::poll!(&mut future) {
        return output;
    }
    on_delay();
    future.await
}
