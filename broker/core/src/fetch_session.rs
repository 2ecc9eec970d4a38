//! Incremental fetch sessions (KIP-227). A client lists its partitions once. After that, requests and responses contain only what
//! has changed.
//!
//! A Fetch handler calls [`Sessions::begin`], reads the partitions of the [`SessionFetch`] in order, optionally waits, and calls
//! [`Sessions::finish`] to decide which partitions the response includes. Epochs and transitions:
//!
//! | request | session | outcome |
//! |---|---|---|
//! | epoch -1 | closed, if the request names one | full response, without a session |
//! | epoch 0 | closed, if the request names one | full response; a new session if there is room, else id 0 |
//! | other epoch | unknown | FETCH_SESSION_ID_NOT_FOUND |
//! | other epoch | expects a different epoch | INVALID_FETCH_SESSION_EPOCH; the session is unchanged |
//! | expected epoch, but switches between topic names and ids | kept | FETCH_SESSION_TOPIC_ID_ERROR |
//! | expected epoch, after [`Sessions::refresh_metadata`] | kept | FETCH_SESSION_TOPIC_ID_ERROR |
//! | expected epoch, no partitions remain | closed | the partitions in the request, without a session |
//! | expected epoch | advances to the next epoch | only the partitions that changed |
//!
//! The session epoch advances when a request begins. A duplicate or pipelined request may advance the epoch again before the
//! first request finishes. The first request then gets INVALID_FETCH_SESSION_EPOCH and changes nothing. The epoch wraps from
//! `i32::MAX` to 1.
//!
//! An incremental fetch reads only the *active* partitions. A partition becomes idle through [`Outcome::is_idle`]. It becomes
//! active again when a request lists it, or when the handler reports a change with [`Sessions::activate`].
//!
//! The cache is full if it has no free slot or holds its maximum of partitions. It then evicts, in this order:
//!
//! 1. A session that was unused for [`EVICTION_MS`].
//! 2. For a new follower session: the smallest consumer session. If there is none, the smallest old follower session, which must
//!    be smaller than the new session.
//! 3. For a new consumer session: the smallest old consumer session, which must be smaller than the new session.
//!
//! The size of a session is its number of partitions. A session is old if more than [`EVICTION_MS`] passed between its creation
//! and its last use. A session that is unused for ten minutes always expires.
//!
//! Differences from Kafka's `FetchSessionCache`:
//!
//! - There is one cache instead of eight shards, so that even a small number of slots can be fully used.
//! - [`PARTITIONS_MAX`] bounds the memory use. Kafka has no such limit.
//! - The high watermark is sent again if the client ignored it in the previous response. This happens when that response had a
//!   diverging epoch or a preferred read replica, or when the client's leader epoch has changed.

use std::collections::HashMap;

use bytestring::ByteString;
use milena_protocol::messages::fetch::FetchPartition;
use milena_protocol::{ErrorCode, Offset, PartitionIndex, Timestamp, TopicId};

mod cache;
mod partitions;
#[cfg(test)]
mod tests;

use cache::Cache;
pub use cache::EVICTION_MS;
use partitions::CachedPartitions;

/// The maximum total number of partitions in all sessions. To make room for a new session, the cache evicts other sessions. If an
/// existing session grows and pushes the total above the limit, that session is closed.
pub const PARTITIONS_MAX: usize = 1_000_000;
/// The maximum length of a topic name. Longer names are invalid and are not cached.
const TOPIC_NAME_BYTES_MAX: usize = 249;
/// The session id that means no session.
const SESSION_NONE: i32 = 0;
const EPOCH_INITIAL: i32 = 0;
const EPOCH_FINAL: i32 = -1;

/// Identifies a partition in a request: by topic name (with a nil id) up to version 12, by topic id (with an empty name) from
/// version 13.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct PartitionKey {
    /// The topic's name, or empty.
    pub topic: ByteString,
    /// The topic's id, or nil.
    pub topic_id: TopicId,
    /// The partition index.
    pub partition: PartitionIndex,
}

/// A partition to read, with its fetch parameters.
#[derive(Debug, Clone, PartialEq)]
pub struct FetchTarget {
    /// The partition.
    pub key: PartitionKey,
    /// The topic name, resolved once and then cached. `None` while the topic id is unknown.
    pub name: Option<ByteString>,
    /// The fetch offset and size limit.
    pub params: FetchPartition,
    /// The place in the read order. It does not change while the partition is idle, and no other partition reuses it.
    pub position: u64,
}

/// The part of a Fetch request that concerns its session.
#[derive(Debug, Clone, PartialEq)]
pub struct SessionRequest {
    /// The session id, or 0.
    pub session_id: i32,
    /// The session epoch that the client sent.
    pub epoch: i32,
    /// Whether topics are named by id.
    pub uses_topic_ids: bool,
    /// Whether the request comes from a follower.
    pub is_follower: bool,
    /// The partitions to add or update. If a partition appears more than once, the last entry is used.
    pub partitions: Vec<(PartitionKey, FetchPartition)>,
    /// The partitions to remove from the session.
    pub forgotten: Vec<PartitionKey>,
}

/// A fetch request in progress.
#[derive(Debug, Clone, PartialEq)]
pub struct SessionFetch {
    /// The partitions to read, in order. Partitions that returned records most recently are last.
    pub partitions: Vec<FetchTarget>,
    kind: Kind,
}

impl SessionFetch {
    /// Returns true if the fetch neither continues a session nor asks for one.
    pub fn is_sessionless(&self) -> bool {
        self.kind == Kind::Sessionless
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Sessionless,
    Full { uses_topic_ids: bool, is_follower: bool },
    Incremental { session_id: i32, epoch_next: i32 },
}

/// The parts of a partition's read result that decide whether the response includes the partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outcome {
    /// Size of the records.
    pub records_bytes: usize,
    /// The high watermark, or -1 if the read failed.
    pub high_watermark: Offset,
    /// The log start offset, or -1 if the read failed.
    pub log_start_offset: Offset,
    /// The partition's error.
    pub error: ErrorCode,
    /// True if the result has a diverging epoch or a preferred read replica.
    pub is_redirected: bool,
    /// True if there is nothing to read, and the caller will pass the partition to [`Sessions::activate`] when that changes.
    pub is_idle: bool,
}

/// The session fields of a fetch response, and the partitions to include.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionResponse {
    /// An error for the whole session. If set, the response includes no partitions.
    pub error: ErrorCode,
    /// The session id for the client's next request, or 0.
    pub session_id: i32,
    /// For each partition of the fetch, whether the response includes it.
    pub is_included: Vec<bool>,
}

/// All fetch sessions of a broker. Between two requests, a session stores a `W`, with which the caller watches the idle
/// partitions.
#[derive(Debug)]
pub struct Sessions<W = ()> {
    cache: Cache<W>,
}

impl<W> Sessions<W> {
    /// Creates a cache for `slots` sessions (`max.incremental.fetch.session.cache.slots`).
    pub fn new(slots: usize, partitions_max: usize) -> Self {
        Self { cache: Cache::new(slots, partitions_max) }
    }

    /// Returns the number of sessions.
    pub fn len(&self) -> usize {
        self.cache.len()
    }

    /// Whether there is no session.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the total number of partitions in all sessions.
    pub fn partitions(&self) -> usize {
        self.cache.partitions()
    }

    /// Removes the least recently used session if it has expired. Returns true if a session was removed.
    pub fn expire_one(&mut self, now: Timestamp) -> bool {
        self.cache.expire_one(now)
    }

    /// Makes the consumers of changed topics refresh their metadata. The Java client and franz-go do so after the error that their
    /// next request gets, and then start a new session.
    pub fn refresh_metadata(&mut self, is_changed: impl Fn(TopicId) -> bool) {
        for session in self.cache.sessions_mut().filter(|session| !session.is_follower) {
            session.has_old_metadata |= session.partitions.keys().any(|key| is_changed(key.topic_id));
        }
    }

    /// Starts a request. Returns the partitions to read, or a session error to respond with immediately. `name_of` resolves topic
    /// ids in the current metadata.
    pub fn begin(
        &mut self,
        now: Timestamp,
        request: SessionRequest,
        name_of: impl Fn(TopicId) -> Option<ByteString>,
    ) -> Result<SessionFetch, ErrorCode> {
        let SessionRequest { session_id, epoch, uses_topic_ids, is_follower, .. } = request;
        if matches!(epoch, EPOCH_INITIAL | EPOCH_FINAL) {
            self.cache.remove(session_id);
            let kind = match epoch {
                EPOCH_FINAL => Kind::Sessionless,
                _ => Kind::Full { uses_topic_ids, is_follower },
            };
            return Ok(SessionFetch { partitions: targets_from_request(request.partitions, name_of), kind });
        }
        let session = self.cache.session_mut(session_id).ok_or(ErrorCode::FetchSessionIdNotFound)?;
        if session.epoch != epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if session.uses_topic_ids != uses_topic_ids || session.has_old_metadata {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }
        self.begin_incremental(now, request, name_of)
    }

    /// Starts an incremental fetch. The caller has checked the epoch and the use of topic ids.
    fn begin_incremental(
        &mut self,
        now: Timestamp,
        request: SessionRequest,
        name_of: impl Fn(TopicId) -> Option<ByteString>,
    ) -> Result<SessionFetch, ErrorCode> {
        let session_id = request.session_id;
        let is_bounded = request.partitions.iter().all(|(key, _)| is_bounded(key));
        let session = self.cache.session_mut(session_id).ok_or(ErrorCode::FetchSessionIdNotFound)?;
        for (key, params) in &request.partitions {
            session.partitions.upsert(key, params);
        }
        for key in &request.forgotten {
            session.partitions.remove(key);
        }
        if session.partitions.is_empty() {
            self.cache.remove(session_id);
            return Ok(SessionFetch {
                partitions: targets_from_request(request.partitions, name_of),
                kind: Kind::Sessionless,
            });
        }
        session.epoch = epoch_after(session.epoch);
        let (epoch_next, partitions) = (session.epoch, session.partitions.targets(name_of));
        self.cache.touch(session_id, now);
        if !is_bounded || self.cache.partitions() > self.cache.partitions_max {
            self.cache.remove(session_id);
            return Err(ErrorCode::FetchSessionIdNotFound);
        }
        Ok(SessionFetch { partitions, kind: Kind::Incremental { session_id, epoch_next } })
    }

    /// Takes the watcher that the previous request stored. There is none if that request has not finished.
    pub fn take_watcher(&mut self, fetch: &SessionFetch) -> Option<W> {
        self.session_of(fetch)?.watcher.take()
    }

    /// Stores the watcher for the request that follows `response`.
    pub fn store_watcher(&mut self, response: &SessionResponse, watcher: W) {
        if response.error == ErrorCode::None
            && let Some(session) = self.cache.session_mut(response.session_id)
        {
            session.watcher = Some(watcher);
        }
    }

    /// Activates the idle partitions at `positions` and returns them. The caller must add them to `fetch.partitions` before it
    /// calls [`Sessions::finish`]. Returns `None` unless `fetch` is the latest request of an open session.
    pub fn activate(&mut self, fetch: &SessionFetch, positions: &[u64]) -> Option<Vec<FetchTarget>> {
        Some(self.session_of(fetch)?.partitions.activate(positions))
    }

    /// Like [`Sessions::activate`], for all idle partitions.
    pub fn activate_all(&mut self, fetch: &SessionFetch) -> Option<Vec<FetchTarget>> {
        Some(self.session_of(fetch)?.partitions.activate_all())
    }

    /// Returns true if the session of `fetch` has idle partitions.
    pub fn has_idle(&mut self, fetch: &SessionFetch) -> bool {
        self.session_of(fetch).is_some_and(|session| session.partitions.has_idle())
    }

    fn session_of(&mut self, fetch: &SessionFetch) -> Option<&mut Session<W>> {
        let Kind::Incremental { session_id, epoch_next } = fetch.kind else { return None };
        self.cache.session_mut(session_id).filter(|session| session.epoch == epoch_next)
    }

    /// Ends a request with an empty response because the client exceeded its quota. The results are sent by a later fetch. An
    /// existing session continues, but no new session is created.
    pub fn postpone(&mut self, fetch: &SessionFetch) -> SessionResponse {
        let is_included = vec![false; fetch.partitions.len()];
        let Kind::Incremental { session_id, epoch_next } = fetch.kind else {
            return SessionResponse { error: ErrorCode::None, session_id: SESSION_NONE, is_included };
        };
        let has_moved = self.cache.session_mut(session_id).is_some_and(|session| session.epoch != epoch_next);
        let error = if has_moved { ErrorCode::InvalidFetchSessionEpoch } else { ErrorCode::None };
        SessionResponse { error, session_id, is_included }
    }

    /// Ends a request. `outcomes` has the read result of each partition of the fetch, in the same order. `random` is used for the
    /// id of a new session.
    ///
    /// # Panics
    /// If `outcomes` and `fetch.partitions` have different lengths.
    pub fn finish(
        &mut self,
        now: Timestamp,
        random: u32,
        fetch: &SessionFetch,
        outcomes: &[Outcome],
    ) -> SessionResponse {
        assert_eq!(fetch.partitions.len(), outcomes.len(), "one outcome for each partition");
        let everything = |session_id| SessionResponse {
            error: ErrorCode::None,
            session_id,
            is_included: vec![true; outcomes.len()],
        };
        match fetch.kind {
            Kind::Sessionless => everything(SESSION_NONE),
            Kind::Full { uses_topic_ids, is_follower } => {
                let size = fetch.partitions.len();
                let is_bounded = fetch.partitions.iter().all(|target| is_bounded(&target.key));
                if !is_bounded || !self.cache.make_room(now, is_follower, size) {
                    return everything(SESSION_NONE);
                }
                let session = Session {
                    partitions: CachedPartitions::new(&fetch.partitions, outcomes),
                    uses_topic_ids,
                    is_follower,
                    epoch: epoch_after(EPOCH_INITIAL),
                    watcher: None,
                    has_old_metadata: false,
                };
                everything(self.cache.insert(now, random, session))
            }
            Kind::Incremental { session_id, epoch_next } => match self.cache.session_mut(session_id) {
                // The session was evicted in the meantime. The response is still correct, and the next request gets
                // FETCH_SESSION_ID_NOT_FOUND.
                None => everything(session_id),
                Some(session) if session.epoch != epoch_next => {
                    let (error, is_included) =
                        (ErrorCode::InvalidFetchSessionEpoch, vec![false; outcomes.len()]);
                    SessionResponse { error, session_id, is_included }
                }
                Some(session) => {
                    let is_included = session.partitions.record_results(&fetch.partitions, outcomes);
                    SessionResponse { error: ErrorCode::None, session_id, is_included }
                }
            },
        }
    }
}

/// One session.
#[derive(Debug)]
struct Session<W> {
    watcher: Option<W>,
    partitions: CachedPartitions,
    uses_topic_ids: bool,
    is_follower: bool,
    has_old_metadata: bool,
    /// The epoch that the next request must have.
    epoch: i32,
}

fn epoch_after(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

fn is_bounded(key: &PartitionKey) -> bool {
    key.topic.len() <= TOPIC_NAME_BYTES_MAX
}

/// Converts the partitions of a request to fetch targets and removes duplicates.
fn targets_from_request(
    partitions: Vec<(PartitionKey, FetchPartition)>,
    name_of: impl Fn(TopicId) -> Option<ByteString>,
) -> Vec<FetchTarget> {
    let mut targets: Vec<FetchTarget> = Vec::with_capacity(partitions.len());
    let mut positions = HashMap::with_capacity(partitions.len());
    for (key, params) in partitions {
        if let Some(place) = positions.get(&key) {
            let twice: &mut FetchTarget = &mut targets[*place];
            twice.params = params;
            continue;
        }
        positions.insert(key.clone(), targets.len());
        let name = name(&key, &name_of);
        targets.push(FetchTarget { key, name, params, position: targets.len() as u64 });
    }
    targets
}

fn name(key: &PartitionKey, name_of: impl Fn(TopicId) -> Option<ByteString>) -> Option<ByteString> {
    if key.topic.is_empty() { name_of(key.topic_id) } else { Some(key.topic.clone()) }
}
