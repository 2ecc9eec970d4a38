//! Queues one job in each task interval for every replica that is tiered or backed up, or whose topic has chunks.
//!
//! A job with more work goes to the back of the queue, so that a backlog in one partition does not stop the others. The queue
//! holds each partition at most once. The journal can also request a job between two intervals.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use milena_core::fetcher::Key;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::Remote;
use super::catalogs::lock;
use super::tier::{Job, Outcome, Resources};
use crate::replica::partition::Partition;
use crate::replica::registry::Partitions;

/// Limit for concurrent jobs.
const JOBS_MAX: usize = 16;

/// The partitions whose jobs must not wait for the next interval. Holds each partition at most once.
#[derive(Default)]
pub(super) struct Requests {
    keys: Mutex<BTreeSet<Key>>,
    added: Notify,
}

impl Requests {
    pub(super) fn add(&self, key: Key) {
        lock(&self.keys).insert(key);
        self.added.notify_one();
    }
}

struct Schedule {
    remote: Arc<Remote>,
    partitions: Partitions,
    resources: Arc<Resources>,
    /// The jobs that have run before and are not running now.
    jobs: BTreeMap<Key, Job>,
    queue: VecDeque<Key>,
    /// The partitions that are queued or running.
    active: BTreeSet<Key>,
}

/// Runs jobs until the future is dropped.
pub(super) async fn run(remote: Arc<Remote>, partitions: Partitions) {
    let mut schedule = Schedule {
        resources: Resources::new(&remote),
        remote: remote.clone(),
        partitions,
        jobs: BTreeMap::new(),
        queue: VecDeque::new(),
        active: BTreeSet::new(),
    };
    let mut running = FuturesUnordered::new();
    let mut tick = pin!(sleep(Duration::ZERO));
    loop {
        while running.len() < JOBS_MAX
            && let Some((job, partition)) = schedule.take_next()
        {
            running.push(run_job(job, partition));
        }
        tokio::select! {
            biased;
            () = &mut tick => {
                schedule.queue_all();
                tick.set(sleep(schedule.remote.interval));
            }
            () = remote.requests.added.notified() => schedule.queue_requested(),
            Some((key, job, outcome)) = running.next() => schedule.finish(key, job, outcome),
        }
    }
}

async fn run_job(mut job: Job, partition: Arc<Partition>) -> (Key, Job, Outcome) {
    // The job of an idle replica never waits, and a broker can have 100,000 of them.
    tokio::task::yield_now().await;
    let outcome = job.run(&partition).await;
    (partition.remote_key(), job, outcome)
}

impl Schedule {
    /// Also drops the state of the partitions that no longer need a job.
    fn queue_all(&mut self) {
        let stored = self.remote.stored_topics.load();
        let mut needed = BTreeSet::new();
        for partition in self.partitions.all() {
            let state = partition.tier_state();
            if partition.is_backed_up()
                || state.is_tiered
                || !state.remote.is_empty()
                || stored.contains(&partition.topic_id)
            {
                needed.insert(partition.remote_key());
            }
        }
        self.jobs.retain(|key, _| needed.contains(key));
        self.remote.catalogs.retain(|key| needed.contains(key));
        self.queue.extend(needed.into_iter().filter(|key| self.active.insert(*key)));
    }

    fn queue_requested(&mut self) {
        let keys = std::mem::take(&mut *lock(&self.remote.requests.keys));
        self.queue.extend(keys.into_iter().filter(|key| self.active.insert(*key)));
    }

    fn take_next(&mut self) -> Option<(Job, Arc<Partition>)> {
        loop {
            let key = self.queue.pop_front()?;
            let previous = self.jobs.remove(&key);
            let Ok(partition) = self.partitions.by_id(key.topic_id, key.partition) else {
                self.active.remove(&key);
                continue;
            };
            let entry = self.remote.catalogs.entry(&partition);
            let job = match previous {
                Some(job) if job.uses(&entry) => job,
                _ => Job::new(self.remote.clone(), self.resources.clone(), entry),
            };
            return Some((job, partition));
        }
    }

    fn finish(&mut self, key: Key, job: Job, outcome: Outcome) {
        self.jobs.insert(key, job);
        if outcome == Outcome::More {
            self.queue.push_back(key);
        } else {
            self.active.remove(&key);
        }
    }
}
