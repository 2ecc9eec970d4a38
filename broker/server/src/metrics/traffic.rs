//! What goes in and out of each topic.
//!
//! The partitions of a topic count together, and what they counted stays when one of them leaves this broker.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use milena_protocol::TopicId;

/// What the partitions of one topic were asked. Relaxed additions by whoever asks.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) received_bytes: AtomicU64,
    pub(crate) received_records: AtomicU64,
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) produces: AtomicU64,
    pub(crate) failed_produces: AtomicU64,
    pub(crate) fetches: AtomicU64,
    pub(crate) failed_fetches: AtomicU64,
}

impl Traffic {
    /// A batch was appended.
    pub(crate) fn appended(&self, bytes: usize, records: i32) {
        add(&self.received_bytes, bytes as u64);
        add(&self.received_records, u64::try_from(records).unwrap_or(0));
    }

    /// A producer wrote, or was refused.
    pub(crate) fn produced(&self, is_done: bool) {
        add(&self.produces, 1);
        if !is_done {
            add(&self.failed_produces, 1);
        }
    }

    /// A reader was answered with `bytes` of records, or with an error.
    pub(crate) fn fetched(&self, bytes: Option<usize>) {
        add(&self.fetches, 1);
        match bytes {
            Some(bytes) => add(&self.sent_bytes, bytes as u64),
            None => add(&self.failed_fetches, 1),
        }
    }
}

/// The traffic of each topic that was here since the start, for as long as there is the topic.
#[derive(Debug, Default)]
pub(crate) struct TrafficByTopic(Mutex<HashMap<TopicId, Arc<Traffic>>>);

impl TrafficByTopic {
    /// Where the partitions of a topic count.
    pub(crate) fn of(&self, topic: TopicId) -> Arc<Traffic> {
        self.lock().entry(topic).or_default().clone()
    }

    /// The topic was deleted.
    pub(crate) fn forget(&self, topic: TopicId) {
        self.lock().remove(&topic);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<TopicId, Arc<Traffic>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn add(number: &AtomicU64, more: u64) {
    number.fetch_add(more, Ordering::Relaxed);
}
