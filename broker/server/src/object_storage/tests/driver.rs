//! Runs the job of one replica step by step, for the model test.

use milena_core::remote::Point;
use tokio::time::Instant;

use super::*;
use crate::object_storage::deletion::Protected;

/// The state of one process.
pub(crate) struct JobDriver {
    pub(crate) remote: Arc<RemoteStorage>,
    job: Option<Job>,
}

impl JobDriver {
    pub(crate) async fn new(bucket: &MemoryBucket) -> Self {
        let remote = mk_remote(Arc::new(bucket.clone())).await;
        remote.protected.store(Arc::new(Protected::AllPoints));
        Self { remote, job: None }
    }

    pub(crate) fn set_horizon(&self, point: Point) {
        self.remote
            .topics_with_compacted_copies
            .store(Arc::new(point.partitions.keys().map(|key| key.topic_id).collect()));
        self.remote.protected.store(Arc::new(Protected::PointsFrom(Arc::new(point))));
    }

    /// Abandons an incomplete compacted copy, which releases the cleaner's lock.
    pub(crate) fn end_job(&mut self) {
        self.job = None;
    }

    /// Runs each step of a backup once. Returns true if work remains.
    pub(crate) async fn run(&mut self, partition: &Arc<Partition>, is_overdue: bool) -> anyhow::Result<bool> {
        let (remote, entry) = (&self.remote, self.remote.catalogs.entry(partition));
        self.job.take_if(|job| !job.uses(&entry));
        let job = self.job.get_or_insert_with(|| Job::new(remote.clone(), Resources::new(remote), entry));
        job.unchunked = is_overdue.then(|| (partition.log_end_offset(), Instant::now()));
        let mut has_more = false;
        for step in
            [Step::List, Step::Cover, Step::Collect, Step::Upload, Step::CopyCompacted, Step::RaiseLimit]
        {
            has_more |= job.run_step(step, partition).await? == Outcome::More;
        }
        Ok(has_more)
    }
}
