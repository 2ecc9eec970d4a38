//! Figures that only all brokers together have: sizes and rates of topics, the lag of groups, the room on disks.
//!
//! One task collects them once a minute, and sooner for a visitor if that is cheap. Pages sort and filter the latest survey in
//! memory, so their time depends neither on the number of visitors nor on the slowest broker. A survey has the rights of the node:
//! pages must filter it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use milena_client::Admin;
use milena_protocol::{ByteString, NodeId, TopicId};
use serde::Serialize;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::View;
use crate::chart::{Chart, Unit};
use crate::series::Series;

mod collect;

/// Time between two surveys while nobody looks.
const INTERVAL: Duration = Duration::from_secs(60);
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// After a survey the task rests this many times as long, up to [`INTERVAL`].
const REST_FACTOR: u32 = 100;
/// A page waits this long for a new survey, if the last one was as quick.
const WAIT_MAX: Duration = Duration::from_millis(30);

#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// When it began; absent before the first one.
    began: Option<Instant>,
    took: Duration,
    pub(crate) topics: std::collections::HashMap<TopicId, TopicFigures>,
    pub(crate) groups: BTreeMap<ByteString, GroupFigures>,
    /// The fullest disk of each broker.
    pub(crate) disks: BTreeMap<NodeId, Disk>,
    /// Brokers whose figures are missing, and why.
    pub(crate) failures: BTreeMap<NodeId, String>,
    /// A series for each of [`TOTALS`].
    totals: [Series; TOTALS.len()],
}

const TOTALS: [(&str, Unit); 4] = [
    ("Records a second", Unit::Number),
    ("Lag of all groups", Unit::Number),
    ("Size of all replicas", Unit::Bytes),
    ("Partitions that lack a replica", Unit::Number),
];

#[derive(Debug, Default)]
pub(crate) struct TopicFigures {
    /// By index.
    pub(crate) partitions: Box<[PartitionFigures]>,
    /// Offsets a second since the survey before.
    pub(crate) rate: Option<f64>,
    /// Empty while nothing is written.
    pub(crate) rates: Series,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct PartitionFigures {
    end: Option<i64>,
    /// Bytes of each replica.
    pub(crate) sizes: Vec<(NodeId, u64)>,
    /// The brokers whose replica is in a full log directory.
    pub(crate) on_full_disk: Vec<NodeId>,
    /// The leader, if it does not list the log. That is normal for a moment after a topic is created.
    unlisted_by: Option<NodeId>,
    /// The leader, if it has not listed the log in two surveys.
    pub(crate) leader_without_log: Option<NodeId>,
}

#[derive(Debug)]
pub(crate) struct GroupFigures {
    pub(crate) state: String,
    pub(crate) kind: String,
    /// By the name of the topic.
    pub(crate) lags: Vec<TopicLag>,
}

#[derive(Debug)]
pub(crate) struct TopicLag {
    pub(crate) topic: ByteString,
    /// Absent if the end of a partition is unknown.
    pub(crate) lag: Option<i64>,
    pub(crate) history: Series,
}

#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Disk {
    pub(crate) free_bytes: u64,
    pub(crate) total_bytes: u64,
}

impl Disk {
    pub(crate) fn free_percent(self) -> u64 {
        self.free_bytes.saturating_mul(100).checked_div(self.total_bytes).unwrap_or(100)
    }
}

impl Survey {
    pub(crate) fn charts(&self) -> Vec<Chart> {
        let chart = |(points, (title, unit)): (_, (&str, _))| Chart { title: title.to_owned(), unit, points };
        self.totals.clone().into_iter().zip(TOTALS).map(chart).collect()
    }

    pub(crate) fn partition(&self, topic: TopicId, index: i32) -> Option<&PartitionFigures> {
        self.topics.get(&topic)?.partitions.get(usize::try_from(index).ok()?)
    }

    /// Says how old the figures are.
    pub(crate) fn age(&self) -> String {
        let age = |began: Instant| format!("Figures are {} s old.", began.elapsed().as_secs());
        self.began.map_or_else(|| "The first figures are being collected.".to_owned(), age)
    }
}

impl TopicFigures {
    /// Bytes of one copy.
    pub(crate) fn size_bytes(&self) -> Option<u64> {
        self.partitions.iter().map(PartitionFigures::size_bytes).sum()
    }
}

impl PartitionFigures {
    /// Bytes of the largest replica.
    pub(crate) fn size_bytes(&self) -> Option<u64> {
        self.sizes.iter().map(|(_, size)| *size).max()
    }
}

impl GroupFigures {
    pub(crate) fn of_topic(&self, topic: &ByteString) -> Option<&TopicLag> {
        self.lags.binary_search_by(|lag| lag.topic.cmp(topic)).ok().map(|index| &self.lags[index])
    }
}

/// The latest survey, and the way to ask for the next.
#[derive(Debug, Default)]
pub(crate) struct Surveys {
    latest: watch::Sender<Arc<Survey>>,
    wanted: Notify,
    is_outdated: AtomicBool,
}

impl Surveys {
    pub(crate) async fn latest(&self) -> Arc<Survey> {
        let mut surveys = self.latest.subscribe();
        let survey = surveys.borrow().clone();
        let rest = (survey.took * REST_FACTOR).clamp(INTERVAL_MIN, INTERVAL);
        let is_due = survey.began.is_none_or(|began| began.elapsed() > survey.took + rest);
        if is_due || self.is_outdated.load(Ordering::Relaxed) {
            self.wanted.notify_waiters();
            if survey.took < WAIT_MAX {
                timeout(WAIT_MAX, surveys.changed()).await.ok();
            }
        }
        self.latest.borrow().clone()
    }

    /// A visitor has changed the cluster, and expects to see that.
    pub(crate) fn outdate(&self) {
        self.is_outdated.store(true, Ordering::Relaxed);
    }

    /// Surveys the cluster for ever.
    pub(crate) async fn repeat(&self, view: &dyn View, admin: &Admin) {
        loop {
            timeout(INTERVAL, self.wanted.notified()).await.ok();
            self.is_outdated.store(false, Ordering::Relaxed);
            let former = self.latest.borrow().clone();
            self.latest.send_replace(Arc::new(collect::survey(admin, &view.image(), &former).await));
        }
    }
}
