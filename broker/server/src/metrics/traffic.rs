//! Inbound and outbound traffic per topic.
//!
//! All partitions of a topic share the counters. The counts are kept when a partition leaves this broker.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use milena_core::clamp;
use milena_protocol::TopicId;
use milena_sync::Mutex;

/// The traffic counters of one topic, updated with relaxed atomic additions.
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
    /// Records an appended batch.
    pub(crate) fn appended(&self, bytes: usize, records: i32) {
        add(&self.received_bytes, bytes as u64);
        add(&self.received_records, clamp::count(records) as u64);
    }

    /// Records a produce attempt and whether it succeeded.
    pub(crate) fn produced(&self, succeeded: bool) {
        add(&self.produces, 1);
        if !succeeded {
            add(&self.failed_produces, 1);
        }
    }

    /// Records a fetch that returned `bytes` of records, or failed if `bytes` is `None`.
    pub(crate) fn fetched(&self, bytes: Option<usize>) {
        add(&self.fetches, 1);
        match bytes {
            Some(bytes) => add(&self.sent_bytes, bytes as u64),
            None => add(&self.failed_fetches, 1),
        }
    }
}

/// The bytes that clients have written to and read from one replica since the last load report.
#[derive(Debug, Default)]
pub(crate) struct UnreportedBytes([AtomicU64; 2]);

impl UnreportedBytes {
    pub(crate) fn produced(&self, bytes: usize) {
        add(&self.0[0], bytes as u64);
    }

    pub(crate) fn consumed(&self, bytes: usize) {
        add(&self.0[1], bytes as u64);
    }

    /// Returns the produced and the consumed bytes, and resets them.
    pub(crate) fn take(&self) -> [u64; 2] {
        self.0.each_ref().map(|bytes| bytes.swap(0, Ordering::Relaxed))
    }
}

/// The counters of each topic that this broker has hosted since startup. They are kept until the topic is deleted.
#[derive(Debug, Default)]
pub(crate) struct TrafficByTopic(Mutex<HashMap<TopicId, Arc<Traffic>>>);

impl TrafficByTopic {
    /// Returns the counters of a topic.
    pub(crate) fn for_topic(&self, topic: TopicId) -> Arc<Traffic> {
        self.0.lock().entry(topic).or_default().clone()
    }

    /// Removes the counters of a deleted topic.
    pub(crate) fn remove(&self, topic: TopicId) {
        self.0.lock().remove(&topic);
    }
}

fn add(number: &AtomicU64, more: u64) {
    number.fetch_add(more, Ordering::Relaxed);
}
