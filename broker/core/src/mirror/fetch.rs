//! The fetcher of one mirror on one broker: it copies the partitions that this broker leads from all brokers of the source.
//!
//! The caller runs the [`Command`]s of [`MirrorFetcher::poll`] concurrently and passes each result to
//! [`MirrorFetcher::handle`]. It polls again after every other call, and at [`MirrorFetcher::next_deadline`]. Times come from a
//! monotonic clock that starts at zero.
//!
//! `routes` finds the source's leaders, `link` exchanges requests with one of them, `copy` is the state machine of one partition,
//! `batches` checks fetched bytes, `transactions` detects lost markers, `tombstones` limits the lag behind compaction,
//! `missed` handles offsets that the source has deleted, and `budget` limits the rate, the memory and the lag of followers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytestring::ByteString;
use milena_protocol::messages::fetch::{FetchRequest, FetchResponse};
use milena_protocol::messages::list_offsets::{ListOffsetsRequest, ListOffsetsResponse};
use milena_protocol::messages::metadata::{MetadataRequest, MetadataResponse};
use milena_protocol::records::{BatchHeader, RecordBatch};
use milena_protocol::{ErrorCode, NodeId, Offset, Timestamp, TopicId};

use super::IoError;
use super::divergence::Divergence;
use crate::fetcher::Key;

mod batches;
mod budget;
mod copy;
mod link;
mod missed;
mod routes;
mod tombstones;
mod transactions;

use budget::Budget;
use copy::{PartitionCopy, Stage};
use link::Link;
pub use missed::{abort_markers, is_local_marker};
use routes::Routes;
pub use transactions::OpenTransactions;

/// A wait for the source or for the local replicas is reported as an error after this time.
const SILENCE_MS_MAX: i64 = 4_000;

/// A partition to copy.
#[derive(Debug, Clone)]
pub struct Assignment {
    /// The local topic id and the partition index.
    pub key: Key,
    /// The name of the topic in both clusters.
    pub topic: ByteString,
    /// The topic's id in the source, if it is known.
    pub source_id: Option<TopicId>,
    /// Identifies the local log directory.
    pub dir: usize,
}

/// An operation for the caller to run.
#[derive(Debug)]
pub enum Command {
    /// Send this request to the source. Consecutive requests must go to different brokers where possible.
    Metadata(MetadataRequest),
    /// Send a request to this source broker. If its connection has closed, report [`Event::Disconnected`] instead.
    Send(NodeId, SourceRequest),
    /// Use the local replica. Appends must be queued in the order of their commands.
    Local(Ticket, Work),
}

/// A request to a leader in the source.
#[derive(Debug)]
pub enum SourceRequest {
    /// A fetch, and the highest version that it may use.
    Fetch(FetchRequest, i16),
    /// A request for log start offsets.
    ListOffsets(ListOffsetsRequest),
}

/// An operation on a local replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Work {
    /// Read the end of the log.
    ReadTail,
    /// Compare the records of the last local batch with this batch of the source.
    Compare(RecordBatch),
    /// Append batches, and advance the log start offset.
    Append {
        /// The expected log end offset.
        offset: Offset,
        /// Batches with correct CRCs and ascending offsets.
        batches: Vec<RecordBatch>,
        /// The new log end offset, if the source has deleted or compacted the records up to it.
        skip_to: Option<Offset>,
        /// The source's log start offset.
        source_start: Offset,
    },
    /// Wait until the high watermark reaches this offset, or the leadership ends.
    AwaitCommit(Offset),
}

/// Links a [`Work`] to its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    /// The partition.
    pub key: Key,
    /// [`Assignment::dir`].
    pub dir: usize,
    number: u64,
    response: ResponseBuffer,
}

/// The memory of a Fetch response. It is freed when the last of its batches is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
struct ResponseBuffer {
    number: u64,
    bytes: usize,
}

/// The end of a local log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tail {
    /// The log end offset.
    pub end: Offset,
    /// The last copied batch, unless it was deleted.
    pub last: Option<BatchHeader>,
    /// True if the log ends with padding, at an offset where a replica of the source had no records.
    pub is_padded: bool,
    /// How long the copy may have been behind when the log was read. `None` if the log has no batches.
    pub idle_ms: Option<i64>,
}

/// The result of a [`Command`].
#[derive(Debug)]
pub enum Event {
    /// The source's metadata, or why no broker returned it.
    Metadata(Result<MetadataResponse, IoError>),
    /// The response to [`SourceRequest::Fetch`].
    Fetched(NodeId, FetchResponse),
    /// The response to [`SourceRequest::ListOffsets`].
    Listed(NodeId, ListOffsetsResponse),
    /// A request failed with this error. Without an error, the connection had ended between two requests.
    Disconnected(NodeId, Option<IoError>),
    /// The result of [`Work::ReadTail`].
    Tail(Ticket, Result<(Tail, OpenTransactions), ErrorCode>),
    /// The result of [`Work::Compare`]: true if the records match.
    Compared(Ticket, Result<bool, IoError>),
    /// The result of [`Work::Append`]: the new log end offset.
    Appended(Ticket, Result<Offset, ErrorCode>),
    /// The end of [`Work::AwaitCommit`].
    Committed(Ticket),
}

/// The progress of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CopyStatus {
    /// The last known high watermark of the source.
    pub source_end: Option<Offset>,
    /// A problem after which the fetcher retries.
    pub error: Option<String>,
    /// Why the fetcher has stopped this partition.
    pub failure: Option<Divergence>,
}

/// The state of all copies and source brokers.
#[derive(Debug, Default)]
pub struct MirrorFetcher {
    copies: BTreeMap<Key, PartitionCopy>,
    links: BTreeMap<NodeId, Link>,
    routes: Routes,
    budget: Budget,
    /// The ends of the backoffs.
    delayed: BTreeSet<(Timestamp, Key)>,
    commands: Vec<Command>,
    has_own_retention: bool,
    missed: Vec<(Key, Range<Offset>)>,
    polled_at: Timestamp,
    last_ticket: u64,
    last_response: ResponseBuffer,
}

impl MirrorFetcher {
    /// Creates a fetcher that reads at most `rate_bytes` per second. With their own retention, the copies do not follow the
    /// source's log start.
    pub fn new(rate_bytes: Option<u64>, has_own_retention: bool) -> Self {
        Self { budget: Budget::new(rate_bytes), has_own_retention, ..Self::default() }
    }

    /// Starts to copy a partition. Any earlier state of the partition is discarded.
    pub fn add(&mut self, assignment: Assignment) {
        let key = assignment.key;
        self.remove(key);
        self.copies.insert(key, PartitionCopy::new(assignment.dir, self.last_ticket, self.has_own_retention));
        self.routes.add(assignment);
        self.delayed.insert((Timestamp(0), key));
    }

    /// Sets the source's `delete.retention.ms` for an added partition. `None` means that its topic is not compacted.
    pub fn set_delete_retention(&mut self, key: Key, retention_ms: Option<i64>) {
        if let Some(copy) = self.copies.get_mut(&key) {
            copy.tombstone_deadline.set_retention(retention_ms);
        }
    }

    /// Stops copying a partition. Responses that are in flight are ignored for it.
    pub fn remove(&mut self, key: Key) {
        let Some(copy) = self.copies.remove(&key) else { return };
        self.mark_changed(copy.leader(), key);
        self.routes.remove(key);
    }

    /// Returns the progress of a partition.
    pub fn status(&self, now: Timestamp, key: Key) -> CopyStatus {
        let Some(copy) = self.copies.get(&key) else { return CopyStatus::default() };
        let mut status = copy.status(now);
        if status.failure.is_none() {
            let of_source = match copy.leader() {
                Some(node) => self.links.get(&node).and_then(|link| link.error(now, node)),
                None => self.routes.error(now),
            };
            status.error = of_source.or(status.error);
        }
        status
    }

    /// Returns the number of offsets that the source has deleted before they were copied, since the partition was added.
    pub fn missed_count(&self, key: Key) -> i64 {
        self.copies.get(&key).map_or(0, |copy| copy.missed.count)
    }

    /// Returns the offsets that were missed since the last call.
    pub fn take_missed(&mut self) -> Vec<(Key, Range<Offset>)> {
        std::mem::take(&mut self.missed)
    }

    /// Returns true if the connection to this source broker is still needed.
    pub fn uses(&self, node: NodeId) -> bool {
        self.links.contains_key(&node)
    }

    /// Returns the commands that can start now.
    pub fn poll(&mut self, now: Timestamp) -> Vec<Command> {
        self.polled_at = now;
        if self.copies.is_empty() {
            self.links.retain(|_, link| link.is_in_flight);
        }
        while let Some((until, key)) = self.delayed.first().copied().filter(|(until, _)| *until <= now) {
            self.delayed.pop_first();
            self.update(now, key, |copy| copy.on_backoff_end(until));
        }
        self.commands.extend(self.routes.next_request(now).map(Command::Metadata));
        for dir in self.budget.advance(now) {
            let in_dir = self.copies.iter().filter(|(_, copy)| copy.dir == dir);
            for (leader, key) in Vec::from_iter(in_dir.map(|(key, copy)| (copy.leader(), *key))) {
                self.mark_changed(leader, key);
            }
        }
        if self.budget.exhausted_until(now).is_none() {
            self.send_requests(now);
        }
        std::mem::take(&mut self.commands)
    }

    /// Returns the time of the next poll if no event arrives.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        let now = self.polled_at;
        let links = self.links.values().map(|link| link.resume_at).filter(|at| *at > now);
        let backoff = self.delayed.first().map(|(until, _)| *until);
        links.chain(backoff).chain(self.routes.next_deadline()).chain(self.budget.exhausted_until(now)).min()
    }

    /// Applies the result of a command.
    pub fn handle(&mut self, now: Timestamp, event: Event) {
        match event {
            Event::Metadata(response) => self.on_metadata(now, response),
            Event::Fetched(node, response) => self.on_fetched(now, node, response),
            Event::Listed(node, response) => self.on_listed(now, node, &response),
            Event::Disconnected(node, error) => {
                self.on_disconnected(now, node, error.map(|it| it.to_string()))
            }
            Event::Tail(ticket, tail) => {
                self.finish(now, ticket, |copy| copy.on_tail(now, ticket.number, tail))
            }
            Event::Compared(ticket, result) => {
                self.budget.release_buffer(ticket);
                self.finish(now, ticket, |copy| copy.on_compared(now, ticket.number, result));
            }
            Event::Appended(ticket, result) => {
                self.budget.release_buffer(ticket);
                match result {
                    Ok(end) if self.is_current(ticket) => {
                        self.commands.push(Command::Local(ticket, Work::AwaitCommit(end)))
                    }
                    _ => self.budget.release_uncommitted(ticket.number),
                }
                self.finish(now, ticket, |copy| copy.on_appended(now, result.err()));
            }
            Event::Committed(ticket) => {
                self.budget.release_uncommitted(ticket.number);
                self.finish(now, ticket, |copy| copy.on_committed(now));
            }
        }
    }

    fn is_current(&self, ticket: Ticket) -> bool {
        self.copies.get(&ticket.key).is_some_and(|copy| ticket.number > copy.added_after)
    }

    fn finish(&mut self, now: Timestamp, ticket: Ticket, change: impl FnOnce(&mut PartitionCopy)) {
        if self.is_current(ticket) {
            self.update(now, ticket.key, change);
        }
    }

    /// Changes a copy, and schedules the requests, the backoff and the local work that follow from the change.
    fn update(&mut self, now: Timestamp, key: Key, change: impl FnOnce(&mut PartitionCopy)) {
        let Some(copy) = self.copies.get_mut(&key) else { return };
        let summary = |copy: &PartitionCopy| (copy.route, copy.stage, copy.fetch_offset(), copy.is_new);
        let (before, old_leader) = (summary(copy), copy.leader());
        change(copy);
        self.missed.extend(copy.missed.unreported.take().map(|offsets| (key, offsets)));
        if let Some(work) = copy.work.take() {
            self.last_ticket += 1;
            copy.last_ticket = self.last_ticket;
            let ticket =
                Ticket { key, dir: copy.dir, number: self.last_ticket, response: self.last_response };
            self.budget.charge(now, ticket, &work);
            self.commands.push(Command::Local(ticket, work));
        }
        if summary(copy) == before {
            return;
        }
        copy.is_requested = false;
        if let Stage::Waiting(until) = copy.stage {
            self.delayed.insert((until, key));
            self.routes.shorten_interval(until.ms_since(now));
        }
        let leader = copy.leader();
        self.mark_changed(old_leader, key);
        self.mark_changed(leader, key);
    }

    fn mark_changed(&mut self, leader: Option<NodeId>, key: Key) {
        if let Some(node) = leader {
            self.links.entry(node).or_default().changed.insert(key);
        }
    }
}

#[cfg(test)]
mod tests;
