//! Decides which connections are told that a leader is silent. The server's module `silence` explains the steps.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use milena_protocol::{PartitionIndex, TopicId};
use milena_sync::Mutex;
use tokio::time::Instant;

use super::{Software, State, TopicChange, bits};
use crate::request::RequestContext;

/// The recent loss of silent leaders.
#[derive(Debug)]
pub(crate) struct Silence {
    /// The topics in which they led partitions.
    pub(crate) topics: HashSet<TopicId>,
    topic_bits: u64,
    change: Arc<TopicChange>,
    /// The listeners on which the address of the last one refuses connections.
    refused: Mutex<HashSet<String>>,
}

impl Silence {
    pub(crate) fn new(topics: HashSet<TopicId>) -> Self {
        let change = Arc::new(TopicChange::new(Instant::now(), PartitionIndex(i32::MAX)));
        Self { topic_bits: bits(topics.iter().copied()), topics, change, refused: Mutex::default() }
    }

    pub(crate) fn age(&self) -> Duration {
        self.change.at.elapsed()
    }

    pub(crate) fn set_refused(&self, listener: &str) {
        self.refused.lock().insert(listener.to_owned());
    }

    /// Returns the change for [`super::Refreshes::rejects`], if the connection's producer must refresh now.
    pub(crate) fn change_for(&self, context: &RequestContext) -> Option<Arc<TopicChange>> {
        let state = context.refreshes.0.lock();
        let is_librdkafka = state.software == Some(Software::Librdkafka) && state.knows(self.topic_bits);
        (is_librdkafka || self.may_rebootstrap(&state, context)).then(|| self.change.clone())
    }

    /// Returns true once if the connection's Metadata response must have REBOOTSTRAP_REQUIRED.
    pub(crate) fn takes_rebootstrap(&self, context: &RequestContext) -> bool {
        let mut state = context.refreshes.0.lock();
        self.may_rebootstrap(&state, context) && self.tell(&mut state)
    }

    /// Returns true once if the connection's Fetch must get an error. librdkafka has no fetch session that could get it.
    pub(crate) fn takes_fetch_error(&self, context: &RequestContext) -> bool {
        let mut state = context.refreshes.0.lock();
        state.software == Some(Software::Librdkafka) && self.tell(&mut state)
    }

    /// Without idempotence, the batches on the producer's other connections could be written twice.
    fn may_rebootstrap(&self, state: &State, context: &RequestContext) -> bool {
        state.software == Some(Software::Java)
            && state.is_idempotent
            && state.knows(self.topic_bits)
            && self.refused.lock().contains(context.listener.name.as_str())
    }

    fn tell(&self, state: &mut State) -> bool {
        state.opened < self.change.at && state.told.replace(self.change.at) != Some(self.change.at)
    }
}
