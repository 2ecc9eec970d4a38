//! The client side of a fetch session. Requests omit the partitions that have not changed (KIP-227).
//!
//! | state | response | next |
//! |---|---|---|
//! | none (epoch 0) | a session id | epoch 1 of that session |
//! | none | id 0: the leader's cache is full | none; every request lists all partitions |
//! | epoch n | the same id | epoch n + 1; wraps from `i32::MAX` to 1 |
//! | epoch n | id 0: the session became empty | none |
//! | any | FETCH_SESSION_ID_NOT_FOUND | none |
//! | any | another error, or no response | none; the next request closes the old session |
//!
//! The server side is [`crate::fetch_session`]. Source: `FetchSessionHandler` of Apache Kafka.

use std::collections::BTreeMap;

use bytestring::ByteString;
use milena_protocol::messages::fetch::{FetchPartition, FetchResponse, FetchTopic, ForgottenTopic};
use milena_protocol::{ErrorCode, TopicId};

use super::Key;

const EPOCH_INITIAL: i32 = 0;
const ID_NONE: i32 = 0;

/// The session id and epoch, and the last fetch parameters of each partition.
#[derive(Debug, Default)]
pub(crate) struct Session {
    id: i32,
    epoch: i32,
    requested: BTreeMap<Key, FetchPartition>,
}

/// The part of a request that concerns its session.
pub(crate) struct SessionFields {
    pub(crate) session_id: i32,
    pub(crate) epoch: i32,
    pub(crate) topics: Vec<FetchTopic>,
    pub(crate) forgotten: Vec<ForgottenTopic>,
}

impl Session {
    /// Returns true if the next request must list all partitions.
    pub(crate) fn is_full(&self) -> bool {
        self.epoch == EPOCH_INITIAL
    }

    /// Returns the partitions in the session, with their last fetch parameters.
    pub(crate) fn partitions(&self) -> &BTreeMap<Key, FetchPartition> {
        &self.requested
    }

    /// Adds or updates `partitions` and removes `gone`. Returns the session fields of the next request, or `None` if there is
    /// nothing to fetch or remove.
    pub(crate) fn next(
        &mut self,
        mut partitions: Vec<(Key, FetchPartition)>,
        mut gone: Vec<Key>,
    ) -> Option<SessionFields> {
        debug_assert!(self.is_full() || self.id != ID_NONE, "an incremental fetch has a session id");
        if self.is_full() {
            self.requested.clear();
        }
        partitions
            .retain(|(key, params)| self.requested.insert(*key, params.clone()).as_ref() != Some(params));
        gone.retain(|key| self.requested.remove(key).is_some());
        let topics = topics(partitions.iter());
        if self.requested.is_empty() && gone.is_empty() {
            return None;
        }
        let forgotten = forgotten(gone);
        Some(SessionFields { session_id: self.id, epoch: self.epoch, topics, forgotten })
    }

    /// Returns the last fetch parameters of a partition.
    pub(crate) fn requested(&self, key: Key) -> Option<&FetchPartition> {
        self.requested.get(&key)
    }

    /// Updates the session from a response.
    pub(crate) fn on_response(&mut self, response: &FetchResponse) -> Result<(), ErrorCode> {
        match ErrorCode::from(response.error_code) {
            ErrorCode::None => {}
            code => {
                self.renew();
                if code == ErrorCode::FetchSessionIdNotFound {
                    self.id = ID_NONE;
                }
                return Err(code);
            }
        }
        self.id = response.session_id;
        self.epoch = if self.id == ID_NONE { EPOCH_INITIAL } else { self.epoch.checked_add(1).unwrap_or(1) };
        Ok(())
    }

    /// Makes the next request close this session and start a new one.
    pub(crate) fn renew(&mut self) {
        self.epoch = EPOCH_INITIAL;
    }
}

/// Returns true for errors that affect only the session. The next request is then a full fetch.
pub(crate) fn is_session_error(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::FetchSessionIdNotFound | ErrorCode::InvalidFetchSessionEpoch)
}

/// Groups consecutive partitions of the same topic into one entry.
fn topics<'a>(partitions: impl Iterator<Item = &'a (Key, FetchPartition)>) -> Vec<FetchTopic> {
    let mut topics: Vec<FetchTopic> = Vec::new();
    for (Key { topic_id: TopicId(topic_id), .. }, requested) in partitions {
        match topics.last_mut() {
            Some(last) if last.topic_id == *topic_id => last.partitions.push(requested.clone()),
            _ => topics.push(FetchTopic {
                topic: ByteString::new(),
                topic_id: *topic_id,
                partitions: vec![requested.clone()],
            }),
        }
    }
    topics
}

fn forgotten(keys: Vec<Key>) -> Vec<ForgottenTopic> {
    let mut topics: Vec<ForgottenTopic> = Vec::new();
    for Key { topic_id: TopicId(topic_id), partition } in keys {
        match topics.last_mut() {
            Some(last) if last.topic_id == topic_id => last.partitions.push(partition.0),
            _ => topics.push(ForgottenTopic {
                topic: ByteString::new(),
                topic_id,
                partitions: vec![partition.0],
            }),
        }
    }
    topics
}
