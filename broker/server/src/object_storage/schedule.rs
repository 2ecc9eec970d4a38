//! Runs the jobs of replicas, once per task interval. A replica has a job if it is tiered or backed up, or its topic has chunks.
//!
//! A job with more work goes to the back of the queue, so that a backlog in one partition does not stop the others. Each
//! partition is queued at most once. The writer of journals can also request a job between two task intervals.
//!
//! A new leader's *search* for its baseline bypasses the queue, because the backup gets no new point until the search ends.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use milena_core::fetcher::Key;
use milena_sync::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::RemoteStorage;
use crate::object_storage::backup::coverage::is_backed_up;
use crate::object_storage::job::{Job, Outcome, Resources};
use crate::replica::partition::{Partition, TierState};
use crate::replica::registry::Partitions;

/// Limit for concurrent jobs.
const JOBS_MAX: usize = 16;
/// Limit for concurrent searches for a baseline. Each sends three requests in sequence.
const SEARCHES_MAX: usize = 64;

/// The partitions whose jobs should run now, without waiting for the next task interval.
#[derive(Default)]
pub(super) struct Requests {
    keys: Mutex<BTreeSet<Key>>,
    added: Notify,
}

impl Requests {
    pub(super) fn add(&self, key: Key) {
        self.keys.lock().insert(key);
        self.added.notify_one();
    }
}

struct Schedule {
    remote: Arc<RemoteStorage>,
    partitions: Partitions,
    resources: Arc<Resources>,
    /// The jobs that have run before and are not running now.
    jobs: BTreeMap<Key, Job>,
    queue: VecDeque<Key>,
    /// The partitions whose job is queued or running. A search for a baseline does not count.
    active: BTreeSet<Key>,
    /// The partitions whose job is running. A search for a baseline counts too.
    taken: BTreeSet<Key>,
}

/// Runs jobs until the future is dropped.
pub(super) async fn run(remote: Arc<RemoteStorage>, partitions: Partitions) {
    let mut schedule = Schedule::new(remote.clone(), partitions);
    let (mut running, mut searches) = (FuturesUnordered::new(), FuturesUnordered::new());
    let mut tick = pin!(sleep(remote.start_delay()));
    loop {
        while running.len() < JOBS_MAX
            && let Some((job, partition)) = schedule.take_next()
        {
            running.push(run_job(job, partition));
        }
        while searches.len() < SEARCHES_MAX
            && let Some((job, partition)) = schedule.take_search()
        {
            searches.push(run_search(job, partition));
        }
        tokio::select! {
            biased;
            () = &mut tick => {
                schedule.queue_all();
                tick.set(sleep(schedule.remote.interval));
            }
            () = remote.requests.added.notified() => schedule.queue_requested(),
            () = remote.baseline_requests.added.notified() => {}
            Some((key, job)) = searches.next() => schedule.finish_search(key, job),
            Some((key, job, outcome)) = running.next() => schedule.finish(key, job, outcome),
        }
    }
}

async fn run_job(mut job: Job, partition: Arc<Partition>) -> (Key, Job, Outcome) {
    // Yield, so that other tasks can run. The job of an idle replica never awaits anything, and a broker can have 100,000 jobs.
    tokio::task::yield_now().await;
    let outcome = job.run(&partition).await;
    (partition.key(), job, outcome)
}

async fn run_search(mut job: Job, partition: Arc<Partition>) -> (Key, Job) {
    tokio::task::yield_now().await;
    job.find_baseline(&partition).await;
    (partition.key(), job)
}

impl Schedule {
    fn new(remote: Arc<RemoteStorage>, partitions: Partitions) -> Self {
        Self {
            resources: Resources::new(&remote),
            remote,
            partitions,
            jobs: BTreeMap::new(),
            queue: VecDeque::new(),
            active: BTreeSet::new(),
            taken: BTreeSet::new(),
        }
    }

    /// Queues each partition that needs a job, and drops the jobs and cached chunks of the others.
    fn queue_all(&mut self) {
        let stored = self.remote.stored_topics.load();
        let mut needed = BTreeSet::new();
        for partition in self.partitions.all() {
            let state = TierState::of(&partition);
            if is_backed_up(&partition)
                || state.is_tiered
                || !state.remote.is_empty()
                || stored.contains(&partition.topic_id())
            {
                needed.insert(partition.key());
            }
        }
        self.jobs.retain(|key, _| needed.contains(key));
        self.remote.catalogs.retain(|key| needed.contains(key));
        self.queue.extend(needed.into_iter().filter(|key| self.active.insert(*key)));
    }

    fn queue_requested(&mut self) {
        let keys = std::mem::take(&mut *self.remote.requests.keys.lock());
        self.queue.extend(keys.into_iter().filter(|key| self.active.insert(*key)));
    }

    fn take_next(&mut self) -> Option<(Job, Arc<Partition>)> {
        loop {
            let key = self.queue.pop_front()?;
            if let Some(taken) = self.take(key) {
                return Some(taken);
            }
            self.active.remove(&key);
        }
    }

    /// Returns the next job that must find a baseline. Drops the requests for jobs that are already running. That is safe,
    /// because the writer of journals repeats a request at each tick.
    fn take_search(&mut self) -> Option<(Job, Arc<Partition>)> {
        loop {
            let key = self.remote.baseline_requests.keys.lock().pop_first()?;
            if let Some(taken) = self.take(key) {
                return Some(taken);
            }
        }
    }

    fn take(&mut self, key: Key) -> Option<(Job, Arc<Partition>)> {
        let previous = self.jobs.remove(&key);
        let partition = self.partitions.by_id(key.topic_id, key.partition).ok()?;
        if !self.taken.insert(key) {
            return None;
        }
        let entry = self.remote.catalogs.entry(&partition);
        let job = match previous {
            Some(job) if job.uses(&entry) => job,
            _ => Job::new(self.remote.clone(), self.resources.clone(), entry),
        };
        Some((job, partition))
    }

    /// Queues a job that has searched for its baseline, so that its other steps run.
    fn finish_search(&mut self, key: Key, job: Job) {
        self.taken.remove(&key);
        self.jobs.insert(key, job);
        if self.active.insert(key) {
            self.queue.push_back(key);
        }
    }

    fn finish(&mut self, key: Key, job: Job, outcome: Outcome) {
        self.taken.remove(&key);
        self.jobs.insert(key, job);
        if outcome == Outcome::More {
            self.queue.push_back(key);
        } else {
            self.active.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::PartitionIndex;
    use milena_storage::MemDisk;

    use super::*;
    use crate::object_storage::tests::{append_record, mk_remote};
    use crate::replica::registry::tests::{mk_image_of, open};
    use milena_bucket::MemoryBucket;

    #[tokio::test]
    async fn new_leader_is_covered_before_its_turn_in_the_queue() {
        let remote = mk_remote(Arc::new(MemoryBucket::new(1))).await;
        let partitions = open(&MemDisk::new(), &mk_image_of("orders", 1)).await;
        let partition = partitions.by_name("orders", PartitionIndex(0)).unwrap();
        partition.retention_limit().enable();
        append_record(&partition);
        let mut schedule = Schedule::new(remote.clone(), partitions);
        schedule.queue_all();
        assert_eq!(remote.coverage(&partition), None);
        let (job, _) = schedule.take_search().unwrap();
        assert!(schedule.take_next().is_none(), "a partition has one job");
        let (key, job) = run_search(job, partition.clone()).await;
        schedule.finish_search(key, job);
        assert!(remote.coverage(&partition).is_some() && schedule.take_next().is_some());
    }
}
