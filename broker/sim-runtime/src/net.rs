//! Simulated TCP between hosts. The simulated kernel fills listen backlogs, completes handshakes and closes sockets. This work
//! continues while the host's tasks are stopped.
//!
//! | segment | on arrival |
//! |---|---|
//! | Syn | enters the listener's backlog and triggers a SynAck; triggers a Rst if there is no listener |
//! | SynAck | completes the connect |
//! | Data | is queued for the reader; triggers a Rst if the socket is closed |
//! | Fin | the reader gets EOF after the data that has already arrived |
//! | Rst | reading and writing fail |
//!
//! Segments in one direction arrive in order. A segment that is blocked by a network partition or a powered-off host waits until
//! the path is open, and so do the segments after it. This models a sender that retransmits for longer than any timeout in the
//! simulation.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::{HostId, State, World, with};

mod resolve;
mod stream;

pub use resolve::{Resolve, lookup_host};
pub use stream::{OwnedReadHalf, OwnedWriteHalf, TcpListener, TcpStream};

/// Bytes that one direction of a connection may hold before its writer waits.
const WINDOW_BYTES: usize = 256 * 1024;

#[derive(Debug)]
enum Segment {
    Syn,
    SynAck,
    Data(Bytes),
    Fin,
    Rst,
}

/// One end of a connection.
#[derive(Debug)]
struct Socket {
    host: HostId,
    address: SocketAddr,
    /// True while a stream, a backlog or a pending connect owns this socket.
    is_open: bool,
    /// Outgoing segments in flight, oldest first.
    sent: VecDeque<Segment>,
    /// The arrival time of the last outgoing segment, in milliseconds.
    last_at: u64,
    /// The number of segments in `sent` that are blocked by a network partition or a powered-off peer.
    stalled: usize,
    /// Bytes that were sent but that the peer has not read yet.
    unread_bytes: usize,
    has_sent_fin: bool,
    arrived: VecDeque<Bytes>,
    is_established: bool,
    has_received_fin: bool,
    is_reset: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Socket {
    fn new(host: HostId, address: SocketAddr) -> Self {
        Self {
            host,
            address,
            is_open: true,
            sent: VecDeque::new(),
            last_at: 0,
            stalled: 0,
            unread_bytes: 0,
            has_sent_fin: false,
            arrived: VecDeque::new(),
            is_established: false,
            has_received_fin: false,
            is_reset: false,
            reader: None,
            writer: None,
        }
    }

    fn wake(&mut self) {
        self.reader.take().into_iter().chain(self.writer.take()).for_each(Waker::wake);
    }
}

/// Identifies one end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SocketKey {
    /// The id of the connection.
    id: u64,
    /// 0 is the client, 1 is the server.
    side: usize,
}

#[derive(Debug, Default)]
struct ListenerState {
    backlog: VecDeque<u64>,
    waiting: Option<Waker>,
}

#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) latency_ms: (u64, u64),
    pub(crate) cuts: BTreeSet<(HostId, HostId)>,
    pub(crate) deliveries: u64,
    connections: BTreeMap<u64, [Socket; 2]>,
    listening: BTreeMap<(HostId, u16), ListenerState>,
    /// The arrival times of the segments in flight, earliest first.
    due: BinaryHeap<Reverse<(u64, u64, SocketKey)>>,
    /// A sequence number that keeps segments with the same arrival time in order.
    count: u64,
    next_port: u16,
    schedule_changed: Arc<Notify>,
}

impl Default for Network {
    fn default() -> Self {
        Self {
            latency_ms: (1, 3),
            cuts: BTreeSet::new(),
            deliveries: 0,
            connections: BTreeMap::new(),
            listening: BTreeMap::new(),
            due: BinaryHeap::new(),
            count: 0,
            next_port: 40_000,
            schedule_changed: Arc::default(),
        }
    }
}

impl Network {
    /// Drops the sockets, outgoing segments and listeners of a host that lost power.
    pub(crate) fn drop_host(&mut self, host: HostId) {
        for ends in self.connections.values_mut() {
            for end in ends.iter_mut().filter(|end| end.host == host) {
                (end.is_open, end.stalled) = (false, 0);
                end.sent.clear();
                end.arrived.clear();
            }
        }
        self.listening.retain(|(at, _), _| *at != host);
        self.connections
            .retain(|_, [a, b]| a.is_open || b.is_open || !a.sent.is_empty() || !b.sent.is_empty());
    }

    fn schedule(&mut self, at: u64, socket: SocketKey) {
        let is_next = self.due.peek().is_none_or(|Reverse((next, ..))| at < *next);
        self.count += 1;
        self.due.push(Reverse((at, self.count, socket)));
        if is_next {
            self.schedule_changed.notify_one();
        }
    }
}

impl World {
    fn send(&mut self, socket: SocketKey, segment: Segment) {
        let SocketKey { id, side } = socket;
        let (min, max) = self.network.latency_ms;
        let latency = self.random.between(min, max);
        let now = self.now_ms();
        let Some(ends) = self.network.connections.get_mut(&id) else { return };
        let is_local = ends[0].host == ends[1].host;
        let end = &mut ends[side];
        end.last_at = end.last_at.max(if is_local { now } else { now + latency });
        end.sent.push_back(segment);
        let at = end.last_at;
        self.network.schedule(at, socket);
    }

    fn is_reachable(&self, from: HostId, to: HostId) -> bool {
        !self.network.cuts.contains(&(from, to)) && self.hosts[to.0].state != State::Off
    }

    /// Reschedules the blocked segments whose path is open again.
    pub(crate) fn release(&mut self) {
        let (now, mut passing) = (self.now_ms(), Vec::new());
        for (id, ends) in &self.network.connections {
            let may = |from: usize, to: usize| {
                ends[from].stalled > 0 && self.is_reachable(ends[from].host, ends[to].host)
            };
            passing.extend([(0, 1), (1, 0)].into_iter().filter(|(f, t)| may(*f, *t)).map(|(f, _)| (*id, f)));
        }
        for (id, side) in passing {
            let latency = self.random.between(self.network.latency_ms.0, self.network.latency_ms.1);
            let Some(ends) = self.network.connections.get_mut(&id) else { continue };
            let end = &mut ends[side];
            end.last_at = end.last_at.max(now + latency);
            let (count, at) = (std::mem::take(&mut end.stalled), end.last_at);
            (0..count).for_each(|_| self.network.schedule(at, SocketKey { id, side }));
        }
    }

    pub(crate) fn reset(&mut self, a: HostId, b: HostId) -> usize {
        let mut broken = 0;
        for ends in self.network.connections.values_mut() {
            let hosts = (ends[0].host, ends[1].host);
            // Skip connections that are still in their handshake. The client would see the reset as "connection refused", and
            // that error must only happen if there is no listener.
            let is_established = ends[0].is_established;
            if is_established && (hosts == (a, b) || hosts == (b, a)) {
                broken += 1;
                for end in ends {
                    end.is_reset = true;
                    end.sent.clear();
                    end.stalled = 0;
                    end.arrived.clear();
                    end.wake();
                }
            }
        }
        broken
    }

    fn connect(&mut self, from: HostId, to: SocketAddr) -> io::Result<u64> {
        let to_host = self.hosts.iter().position(|host| IpAddr::V4(host.address) == to.ip()).map(HostId);
        let to_host = to_host.ok_or(io::ErrorKind::HostUnreachable)?;
        let network = &mut self.network;
        network.count += 1;
        network.next_port = network.next_port.checked_add(1).unwrap_or(40_000);
        let id = network.count;
        let own = SocketAddr::new(IpAddr::V4(self.hosts[from.0].address), network.next_port);
        let mut ends = [Socket::new(from, own), Socket::new(to_host, to)];
        ends[1].is_open = false;
        network.connections.insert(id, ends);
        self.send(SocketKey { id, side: 0 }, Segment::Syn);
        Ok(id)
    }

    /// Closes a socket after its last owner has dropped it.
    fn close(&mut self, socket: SocketKey) {
        let SocketKey { id, side } = socket;
        let Some(ends) = self.network.connections.get_mut(&id) else { return };
        let end = &mut ends[side];
        if !end.is_open {
            return;
        }
        end.is_open = false;
        let is_unread = !end.arrived.is_empty();
        end.arrived.clear();
        let (has_finished, is_reset) = (std::mem::replace(&mut end.has_sent_fin, true), end.is_reset);
        if is_unread {
            self.send(socket, Segment::Rst);
        } else if !has_finished && !is_reset {
            self.send(socket, Segment::Fin);
        }
        self.remove_if_closed(id);
    }

    fn remove_if_closed(&mut self, id: u64) {
        let is_over = |ends: &[Socket; 2]| ends.iter().all(|end| !end.is_open && end.sent.is_empty());
        if self.network.connections.get(&id).is_some_and(is_over) {
            self.network.connections.remove(&id);
        }
    }

    /// Delivers the oldest segment that `socket` has sent to its peer. If the path is blocked, counts the segment in `stalled`
    /// instead.
    fn arrive(&mut self, socket: SocketKey) {
        let SocketKey { id, side } = socket;
        let Some(ends) = self.network.connections.get(&id) else { return };
        let (from, to) = (ends[side].host, ends[1 - side].host);
        let reachable = self.is_reachable(from, to);
        let Some(ends) = self.network.connections.get_mut(&id) else { return };
        let end = &mut ends[side];
        if end.sent.is_empty() {
            return;
        }
        if !reachable || end.stalled > 0 {
            end.stalled += 1;
            return;
        }
        let Some(segment) = end.sent.pop_front() else { return };
        self.network.deliveries += 1;
        let length = if let Segment::Data(bytes) = &segment { bytes.len() as u64 } else { 0 };
        self.record_event(1000 + side as u64, (id << 20) | length);
        self.receive(SocketKey { id, side: 1 - side }, segment);
        self.remove_if_closed(id);
    }

    fn receive(&mut self, socket: SocketKey, segment: Segment) {
        let SocketKey { id, side } = socket;
        let Some(ends) = self.network.connections.get_mut(&id) else { return };
        let end = &mut ends[side];
        match segment {
            Segment::Syn => {
                let key = (end.host, end.address.port());
                match self.network.listening.get_mut(&key) {
                    Some(listening) => {
                        (end.is_open, end.is_established) = (true, true);
                        listening.backlog.push_back(id);
                        listening.waiting.take().into_iter().for_each(Waker::wake);
                        self.send(socket, Segment::SynAck);
                    }
                    None => self.send(socket, Segment::Rst),
                }
            }
            Segment::SynAck => {
                end.is_established = true;
                end.wake();
            }
            Segment::Data(_) if !end.is_open => self.send(socket, Segment::Rst),
            Segment::Data(bytes) => {
                end.arrived.push_back(bytes);
                end.wake();
            }
            Segment::Fin => {
                end.has_received_fin = true;
                end.wake();
            }
            Segment::Rst => {
                end.is_reset = true;
                end.arrived.clear();
                end.wake();
            }
        }
    }

    /// Delivers all segments that are due.
    fn arrive_due(&mut self) {
        let now = self.now_ms();
        while let Some(Reverse((at, _, socket))) = self.network.due.peek().copied() {
            if at > now {
                return;
            }
            self.network.due.pop();
            self.arrive(socket);
        }
    }
}

/// Delivers segments when they are due, until the simulation ends.
pub(crate) async fn deliver() {
    let (began, moved) = with(|world| (world.started_at, world.network.schedule_changed.clone()));
    let mut last_step_at = None;
    loop {
        let now = Some(Instant::now());
        if std::mem::replace(&mut last_step_at, now) != now {
            crate::step();
        }
        let next = with(|world| {
            world.arrive_due();
            world.network.due.peek().map(|Reverse((at, ..))| *at)
        });
        match next {
            Some(at) => {
                tokio::select! {
                    biased;
                    () = moved.notified() => {}
                    () = tokio::time::sleep_until(began + Duration::from_millis(at)) => {}
                }
            }
            None => moved.notified().await,
        }
    }
}
