//! Seeding: a broker of a restored cluster creates the logs of its replicas, before recovery opens them.
//!
//! | The partition | Result |
//! |---|---|
//! | is compacted, internal or mirrored | A replica that may become the leader downloads the records. The others fetch them. |
//! | is not in the plan | No replica is seeded. Recovery creates empty logs at offset 0. |
//! | is any other | Each replica gets an empty log at the restored end. The restored records are its remote part. |
//!
//! A replica is not seeded if it already has a log, so a restart needs no bucket. Nor is it seeded if it has an assigned log
//! directory: its log was then lost, and old records from the backup must not replace it.
//!
//! If the bucket fails, a broker that may have to lead stays fenced and retries. If a disk write fails, the broker stops.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use coordinators::CoordinatorCut;
use futures::StreamExt as _;
use futures::future::join;
use futures::stream::BoxStream;
use milena_backup::BackupError;
use milena_backup::source::bucket_error;
use milena_bucket::BucketError;
use milena_core::config::broker::tier::RESTORE_PARTIAL;
use milena_core::fetcher::Key;
use milena_core::metadata::MetadataImage;
use milena_core::metadata::topic_name::TRANSACTION_STATE;
use milena_core::remote::{Plan, Timeline, awaits_first_leader, is_importing};
use milena_protocol::Timestamp;
use milena_protocol::records::RecordBatch;

use crate::object_storage::RemoteStorage;
use crate::quorum::QuorumHandle;
use crate::replica::partition::StagedLog;
use crate::replica::registry::{Partitions, Seed, SeededLog};
use crate::runtime::backoff::Backoff;
use crate::runtime::task;

mod coordinators;

/// The delay before the second attempt. It doubles up to the maximum.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(200);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

type Batches = BoxStream<'static, Result<(Key, Vec<RecordBatch>), BackupError>>;

/// Seeds this broker's replicas if the cluster was restored. Returns the metadata image that log recovery must use.
pub(crate) async fn seed(
    partitions: &Partitions,
    remote: Option<&RemoteStorage>,
    quorum: &QuorumHandle,
    mut image: Arc<MetadataImage>,
) -> anyhow::Result<Arc<MetadataImage>> {
    let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
    loop {
        let seeds = find_seeds(partitions, &image).await?;
        if seeds.is_empty() {
            return Ok(image);
        }
        let remote = remote
            .context("the cluster is being restored from a backup, but object.storage.url is not set")?;
        let is_required = seeds.iter().any(|seed| seed.may_lead);
        tracing::info!(replicas = seeds.len(), "restoring logs from the backup");
        let Err(error) = attempt(partitions, remote, &image, seeds).await else {
            remote.report_journal(Ok(None));
            return Ok(image);
        };
        let error = bucket_error(error.downcast::<BackupError>().context("restore logs from the backup")?);
        if !is_required {
            tracing::warn!(%error, "cannot read the backup; the restored replicas start as new followers");
            return Ok(image);
        }
        tracing::warn!(%error, "cannot restore logs from the backup; retrying (restore.partial=true on this broker skips damage)");
        remote.report_journal(Err(&error));
        tokio::time::sleep(backoff.advance()).await;
        // Retry with the current metadata, because an administrator may have deleted the topic whose backup is damaged.
        image = quorum.committed();
    }
}

async fn find_seeds(partitions: &Partitions, image: &Arc<MetadataImage>) -> anyhow::Result<Vec<Seed>> {
    if !is_importing(image) {
        return Ok(Vec::new());
    }
    let (partitions, image) = (partitions.clone(), image.clone());
    task::spawn_blocking(move || partitions.prepare_seeds(&image)).await?
}

async fn attempt(
    partitions: &Partitions,
    remote: &RemoteStorage,
    image: &Arc<MetadataImage>,
    seeds: Vec<Seed>,
) -> anyhow::Result<()> {
    let source = remote.source().await?;
    let seeding =
        Seeding { partitions: partitions.clone(), image: image.clone(), plan: source.plan().clone() };
    let is_partial = remote.live.current().boolean(&RESTORE_PARTIAL);
    let read =
        move |keys| if is_partial { source.read_skipping(keys, report_skipped) } else { source.read(keys) };
    Arc::new(seeding).run(seeds, read).await
}

fn report_skipped(Key { topic_id, partition }: Key, error: &BucketError) -> bool {
    tracing::error!(%topic_id, %partition, %error, "the partial restore skips damaged records");
    true
}

/// One attempt to seed this broker's logs. They stay in a staging directory until all of them are complete.
struct Seeding {
    partitions: Partitions,
    image: Arc<MetadataImage>,
    plan: Plan,
}

/// A log that is being written.
struct Writer {
    seed: Seed,
    log: StagedLog,
    coordinator: Option<CoordinatorCut>,
}

impl Seeding {
    async fn run(
        self: Arc<Self>,
        seeds: Vec<Seed>,
        read: impl FnOnce(Vec<Key>) -> Batches,
    ) -> anyhow::Result<()> {
        let (mut empty, mut downloaded) = (Vec::new(), Vec::new());
        for seed in seeds {
            match self.plan.point.partitions.get(&seed.key) {
                Some(cut) if !cut.is_downloaded => empty.push(seed),
                Some(_) if seed.may_lead => downloaded.push(seed),
                None if self.is_omitted(&seed) => {
                    tracing::warn!(partition = %seed.name, "the partial restore found no backup; the log starts at offset 0");
                }
                _ => {}
            }
        }
        let batches = read(downloaded.iter().map(|seed| seed.key).collect());
        let empty = self.for_each(empty, |seeding, seed| seeding.finish(seeding.begin(seed)?));
        // Wait for both, so that no write of a failed attempt overlaps the next attempt.
        let (empty, downloaded) = join(empty, self.download(downloaded, batches)).await;
        let mut logs = empty?;
        logs.extend(downloaded?);
        task::spawn_blocking(move || self.partitions.install_seeded(&self.image, &logs)).await?
    }

    /// Returns true if the plan lacks this partition because `restore.partial` found no backup of it. Returns false for a partition
    /// created after the restore, for `__transaction_state`, and for a replica that may not lead.
    fn is_omitted(&self, seed: &Seed) -> bool {
        let partition = self.image.partition(&seed.name.topic, seed.key.partition);
        seed.may_lead
            && seed.name.topic != TRANSACTION_STATE
            && partition.is_some_and(|it| awaits_first_leader(&self.image, it))
    }

    async fn download(
        self: &Arc<Self>,
        seeds: Vec<Seed>,
        mut batches: Batches,
    ) -> anyhow::Result<Vec<SeededLog>> {
        let (writers, mut next) = join(self.for_each(seeds, Self::begin), batches.next()).await;
        let mut writers: BTreeMap<Key, Writer> = writers?.into_iter().map(|it| (it.seed.key, it)).collect();
        while let Some(item) = next {
            let (key, part) = item?;
            let writer =
                writers.remove(&key).context("the backup returned a partition that was not requested")?;
            let (writer, following) =
                join(task::spawn_blocking(move || writer.append(part)), batches.next()).await;
            writers.insert(key, writer??);
            next = following;
        }
        let writers: Vec<Writer> = writers.into_values().collect();
        self.for_each(writers, Self::finish).await
    }

    /// Runs blocking work in parallel. The results are unordered.
    async fn for_each<T: Send + 'static, R: Send + 'static>(
        self: &Arc<Self>,
        items: Vec<T>,
        work: fn(&Self, T) -> anyhow::Result<R>,
    ) -> anyhow::Result<Vec<R>> {
        let (seeding, threads) = (self.clone(), self.partitions.seed_threads());
        let results =
            task::spawn_blocking(move || task::in_parallel(items, threads, |item| work(&seeding, item)));
        results.await?.into_iter().collect()
    }

    fn begin(&self, seed: Seed) -> anyhow::Result<Writer> {
        let cut = self.plan.point.partitions.get(&seed.key).context("the partition is not in the plan")?;
        let log = self.partitions.stage(&seed, cut, self.plan.epoch)?;
        Ok(Writer { coordinator: CoordinatorCut::new(&seed.name.topic, &self.plan, cut), seed, log })
    }

    fn finish(&self, writer: Writer) -> anyhow::Result<SeededLog> {
        let Writer { seed, mut log, coordinator } = writer;
        let mut added = Vec::new();
        if let Some(mut coordinator) = coordinator {
            let context = || format!("read {}", seed.name);
            log.append(coordinator.release_markers().with_context(context)?)?;
            added =
                coordinator.into_added(&self.plan.point, &self.image, self.time()).with_context(context)?;
        }
        Ok(SeededLog { seed, offsets: log.finish(&added, self.plan.point.time)? })
    }

    /// Returns the time of the restore, which is the start of the new timeline. It does not change when seeding is retried.
    fn time(&self) -> Timestamp {
        Timeline::of(&self.image).map_or(self.plan.point.time, |timeline| timeline.started())
    }
}

impl Writer {
    fn append(mut self, mut batches: Vec<RecordBatch>) -> anyhow::Result<Self> {
        if let Some(coordinator) = &mut self.coordinator {
            batches = coordinator.filter(batches).with_context(|| format!("read {}", self.seed.name))?;
        }
        self.log.append(batches)?;
        Ok(self)
    }
}

#[cfg(test)]
mod tests;
