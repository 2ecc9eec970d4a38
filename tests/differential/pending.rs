//! Requests that may wait for other clients. Each uses its client's own connection and is compared once both brokers have
//! responded. If only one broker responds, the other has [`RESPONSE_TIMEOUT`] to follow.

use std::io;
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use milena_tests::{Random, frame};

use crate::differences::Exchange;
use crate::groups;
use crate::lockstep::{DebugRequest, Lockstep, normalized_text, short_name};
use crate::side::{Reply, Side, decode};

/// How long to wait for a response after the other broker has responded.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// If neither broker responds within this time and both report the same group states, the request is waiting for another client.
const WAITS_AFTER: Duration = Duration::from_millis(60);

/// The frame that arrived on a client's connection, or `None` if the connection was closed.
type Arrived = Option<Bytes>;

/// Compares the responses that have arrived from Apache Kafka and from Milena.
type Comparison = Box<dyn FnOnce(&mut Lockstep, [Option<Arrived>; 2])>;

/// A request to which at most one broker has responded.
pub(crate) struct PendingRequest {
    /// Apache Kafka's response, then Milena's.
    arrived: [Option<Arrived>; 2],
    judge: Comparison,
}

impl Lockstep {
    /// Sends a request on the connection of the client in `slot`, unless that client already has a pending request.
    pub(crate) fn send_as_client<R: DebugRequest>(
        &mut self,
        slot: usize,
        random: &mut Random,
        make: impl Fn(&mut Random, &Side) -> R,
        learn: impl Fn(&mut Side, &mut R::Response) + 'static,
    ) {
        self.compare_arrived();
        if self.pending.contains_key(&slot) {
            return;
        }
        *self.sent.entry(short_name::<R>()).or_default() += 1;
        let version = self.version::<R>(random);
        let mut text = String::new();
        for side in [&mut self.theirs, &mut self.ours] {
            let request = make(&mut random.clone(), side);
            text = side.common_text(&format!("{request:?}"));
            side.send_as(slot, &frame::request_bytes(7, version, &request));
        }
        let judge = move |lockstep: &mut Lockstep, arrived: [Option<Arrived>; 2]| {
            let [theirs, ours] = arrived;
            let theirs = settled::<R>(&mut lockstep.theirs, version, theirs, &learn);
            let ours = settled::<R>(&mut lockstep.ours, version, ours, &learn);
            let responses = (theirs, ours);
            lockstep.record_difference(&Exchange {
                api: short_name::<R>(),
                version,
                request: text,
                responses,
            });
        };
        self.pending.insert(slot, PendingRequest { arrived: [None, None], judge: Box::new(judge) });
        self.compare_arrived();
    }

    /// Compares the responses that have arrived so far.
    pub(crate) fn compare_arrived(&mut self) {
        let started = Instant::now();
        loop {
            let is_uneven = self.compare_pairs();
            let waits = started.elapsed() >= WAITS_AFTER && !is_uneven && self.shows_same_groups();
            if self.pending.is_empty() || waits || started.elapsed() >= RESPONSE_TIMEOUT {
                return self.compare_uneven();
            }
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// Returns true if both brokers report the same group states. The DescribeGroups request is queued behind each group's other
    /// requests.
    fn shows_same_groups(&mut self) -> bool {
        groups::states(&mut self.theirs) == groups::states(&mut self.ours)
    }

    /// Compares the requests to which both brokers have responded. Returns true if some request has only one response.
    fn compare_pairs(&mut self) -> bool {
        let mut is_uneven = false;
        let slots: Vec<usize> = self.pending.keys().copied().collect();
        for slot in slots {
            let Some(mut pending) = self.pending.remove(&slot) else { continue };
            for (side, arrived) in [&mut self.theirs, &mut self.ours].into_iter().zip(&mut pending.arrived) {
                if arrived.is_none() {
                    *arrived = side.arrived(slot);
                }
            }
            if pending.arrived.iter().all(Option::is_some) {
                (pending.judge)(self, pending.arrived);
            } else {
                is_uneven |= pending.arrived.iter().any(Option::is_some);
                self.pending.insert(slot, pending);
            }
        }
        is_uneven
    }

    /// Compares the requests to which only one broker has responded, and closes their connections to both brokers.
    fn compare_uneven(&mut self) {
        let is_uneven = |pending: &PendingRequest| pending.arrived.iter().any(Option::is_some);
        let slots: Vec<usize> =
            self.pending.iter().filter(|(_, pending)| is_uneven(pending)).map(|(slot, _)| *slot).collect();
        for slot in slots {
            if let Some(pending) = self.pending.remove(&slot) {
                self.theirs.disconnect(slot);
                self.ours.disconnect(slot);
                (pending.judge)(self, pending.arrived);
            }
        }
    }
}

fn settled<R: DebugRequest>(
    side: &mut Side,
    version: i16,
    arrived: Option<Arrived>,
    learn: &impl Fn(&mut Side, &mut R::Response),
) -> String {
    let reply = match arrived {
        None => return "waits".to_owned(),
        Some(None) => Reply::Closed,
        Some(Some(bytes)) => {
            let mut response = decode::<R>(bytes, version, side.flavor());
            learn(side, &mut response);
            Reply::Response(response)
        }
    };
    normalized_text::<R>(side, &reply, &|_, _| {})
}

/// Reads a frame from `stream` if one has arrived, without waiting.
pub(crate) fn poll(stream: &mut TcpStream) -> io::Result<Option<Bytes>> {
    stream.set_nonblocking(true)?;
    let peeked = stream.peek(&mut [0; 4]);
    stream.set_nonblocking(false)?;
    match peeked {
        Ok(4..) => frame::read_frame(stream).map(Some),
        Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
        Ok(_) => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        Err(error) => Err(error),
    }
}
