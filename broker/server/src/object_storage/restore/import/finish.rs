//! The active controller's part of an import. Every step can be repeated, also by another controller.
//!
//! 1. Store all restored records in the new timeline. Repeat until a listing shows them all, and renew the pins meanwhile.
//! 2. Wait until each partition has had a leader, and the new timeline has a point. Until then, the source is needed.
//! 3. Write the `imported` object, remove the pins, and commit `FinishImport` to the metadata log.
//!
//! Normally, the import also copies records that were deleted after the restore, because the new timeline's earlier points
//! contain them. It skips deleted records only if the source is damaged. So if damage blocks an import, the administrator can
//! delete the affected records or topics to let it finish.

use std::time::Duration;

use bytes::Bytes;
use milena_backup::source::is_damage;
use milena_backup::{Backup, BackupError};
use milena_core::controller::FinishImport;
use milena_core::fetcher::Key;
use milena_core::metadata::MetadataImage;
use milena_core::remote::{Point, awaits_first_leader};
use milena_protocol::Offset;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{Import, ImportTask, Importer};
use crate::quorum::QuorumLeader;
use crate::runtime::clock::now;

const PIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(3_600);
/// After this many failed attempts to remove the pins, the import ends anyway, and the pins stay until they expire.
const UNPIN_ATTEMPTS_MAX: usize = 8;

impl ImportTask<'_> {
    /// Returns when this node has finished the import, or the quorum has stopped.
    pub(super) async fn import_while_active(&self) {
        sleep(self.remote.start_delay()).await;
        run_while_active(self.import.quorum.leader(), || self.import_with_retries()).await;
    }

    async fn import_with_retries(&self) {
        let mut backoff = self.remote.retry_backoff();
        while let Err(error) = self.finish_import().await {
            tracing::warn!(%error, "cannot finish the import of the restored records; retrying");
            sleep(backoff.advance()).await;
        }
        tracing::info!("imported all restored records");
    }

    async fn finish_import(&self) -> Result<(), BackupError> {
        let own = Backup { bucket: self.remote.bucket.clone(), timeline: self.remote.timeline()? };
        if !own.is_imported().await? {
            let importer = self.import.importer().await?;
            tokio::select! {
                biased;
                () = self.renew_pins(&importer) => {}
                () = self.store_with_retries(&importer) => {}
            }
            self.remote.verify_start(&own.timeline).await?;
            own.bucket.put(&own.timeline.imported_key(), vec![Bytes::new()]).await?;
        }
        let mut backoff = self.remote.retry_backoff();
        for _ in 0..UNPIN_ATTEMPTS_MAX {
            let Err(error) = self.import.unpin().await else { break };
            tracing::warn!(%error, "cannot remove the pin of the restore's source; it expires after a week");
            sleep(backoff.advance()).await;
        }
        let finished = self.import.quorum.submit(FinishImport).await;
        finished.map_err(|rejection| BackupError::Rejected(rejection.code.to_string()))
    }

    /// Renews the pins in the source and its ancestors until the future is dropped.
    async fn renew_pins(&self, importer: &Importer) {
        let mut backoff = self.remote.retry_backoff();
        loop {
            let mut delay = PIN_RENEWAL_INTERVAL;
            for backup in importer.source.backups() {
                if let Err(error) = backup.pin(&importer.own.timeline, now()).await {
                    tracing::warn!(%error, timeline = %backup.timeline, "cannot renew the source's pin; retrying");
                    delay = backoff.advance();
                }
            }
            sleep(delay).await;
        }
    }

    async fn store_with_retries(&self, importer: &Importer) {
        let mut backoff = self.remote.retry_backoff();
        loop {
            match self.store_records(importer).await {
                Ok(true) => break,
                Ok(false) => {}
                Err(error) => tracing::warn!(%error, "cannot import the restored records; retrying"),
            }
            sleep(backoff.advance()).await;
        }
        // Wait until each partition has had a leader, because brokers can seed their logs only while the import runs.
        self.import.quorum.committed_where(is_seeded).await;
        if !self.import.backs_up {
            return;
        }
        backoff.reset(Duration::ZERO);
        loop {
            match importer.own.last_point(None).await {
                Ok(Some(_)) => return,
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot read the backup of the restored cluster; retrying")
                }
            }
            sleep(backoff.advance()).await;
        }
    }

    /// Imports the missing records. Returns true if the new timeline already had all records that it needs.
    async fn store_records(&self, importer: &Importer) -> Result<bool, BackupError> {
        let damage = match importer.store_missing(importer.all_starts()).await {
            Err(error) if is_damage(&error) => error,
            result => return Ok(result?),
        };
        self.remote.metrics.check_failed();
        let own = &importer.own;
        let point =
            if self.import.backs_up { Some(own.last_point(None).await?.ok_or(damage)?) } else { None };
        let starts = importer.retained_starts(&self.import.quorum.committed(), point.as_ref());
        let is_complete = importer.store_missing(starts).await?;
        if let Some(point) = point.filter(|_| is_complete) {
            own.bucket.put(&own.timeline.horizon_key(point.time), vec![Bytes::new()]).await?;
        }
        Ok(is_complete)
    }
}

/// Starts `work` each time this node becomes the active controller, and drops it when the node resigns. Returns when the work is
/// complete or the quorum has stopped.
async fn run_while_active<F: Future<Output = ()>>(
    mut leader: watch::Receiver<QuorumLeader>,
    work: impl Fn() -> F,
) {
    while leader.wait_for(|leader| leader.is_local).await.is_ok() {
        tokio::select! {
            biased;
            has_stopped = async { leader.wait_for(|leader| !leader.is_local).await.is_err() } => {
                // Leave the loop, because a stopped quorum still reports its last leader, so the loop would spin.
                if has_stopped {
                    break;
                }
            }
            () = work() => break,
        }
    }
}

fn is_seeded(image: &MetadataImage) -> bool {
    !image.topics().any(|topic| topic.partitions().any(|(_, it)| awaits_first_leader(image, it)))
}

impl Import {
    async fn unpin(&self) -> Result<(), BackupError> {
        let importer = self.importer().await?;
        for backup in importer.source.backups() {
            backup.unpin(&importer.own.timeline).await?;
        }
        Ok(())
    }
}

impl Importer {
    pub(super) fn all_starts(&self) -> Vec<(Key, Offset)> {
        self.source.plan().point.partitions.iter().map(|(key, cut)| (*key, cut.log_start)).collect()
    }

    /// Like [`Self::all_starts`], but skips deleted records. `point` is the newest point of the new timeline.
    ///
    /// A partition starts at its floor in `point`. If `point` has no floor for it, it starts at its restored log start. A topic
    /// counts as deleted, and is omitted, if both `image` and `point` lack it.
    fn retained_starts(&self, image: &MetadataImage, point: Option<&Point>) -> Vec<(Key, Offset)> {
        let retained = self.all_starts().into_iter().filter_map(|(key, start)| {
            match point.and_then(|point| point.partitions.get(&key)) {
                Some(cut) => Some((key, cut.floor.unwrap_or(start).min(cut.log_start))),
                None => image.topic_by_id(key.topic_id).map(|_| (key, start)),
            }
        });
        retained.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::pending;
    use std::pin::pin;
    use std::sync::Arc;

    use futures::FutureExt as _;
    use milena_backup::source::fixture::{KEYS, journal_name, mk_backup};
    use milena_bucket::{Bucket, BucketError, MemoryBucket};
    use milena_core::remote::{Claim, Entry, Journal, JournalName, encode_metadata};
    use milena_protocol::messages::metadata_records::{PartitionRecord, TopicRecord};
    use milena_protocol::{LeaderEpoch, Timestamp};
    use milena_storage::MemDisk;
    use milena_storage::pack::{self, Kind};

    use super::super::tests::mk_importer;
    use super::*;
    use crate::config::Config;
    use crate::disk_io::DirIo;
    use crate::object_storage::tests::mk_remote;

    /// Builds an image with the topic of [`KEYS`], which has only its first partition.
    fn mk_image() -> MetadataImage {
        let (mut image, topic_id) = (MetadataImage::default(), KEYS[0].topic_id.0);
        let partition =
            PartitionRecord { topic_id, replicas: vec![1], isr: vec![1], leader: 1, ..Default::default() };
        image.replay(Offset(0), &TopicRecord { name: "orders".into(), topic_id }.into()).unwrap();
        image.replay(Offset(1), &PartitionRecord { partition_id: 0, ..partition }.into()).unwrap();
        image
    }

    /// Stores a point whose only partition has this floor. A point with a higher floor is newer.
    async fn put_point(Backup { bucket, timeline }: &Backup, floor: i64) {
        let (time, metadata) = (Timestamp(10_000 * floor), Timestamp(10_000 * floor - 1));
        let name = JournalName { time, run: floor as u64, ..journal_name(0) };
        let image = pack::wrap(Kind::Metadata, &encode_metadata(&mk_image())).unwrap();
        bucket.put(&timeline.metadata_key(name.node, metadata), vec![image]).await.unwrap();
        let entry = Entry {
            key: KEYS[0],
            epoch: LeaderEpoch(1001),
            claim: Claim::Covered,
            log_start: Offset(5),
            floor: Some(Offset(floor)),
            compacted_copy: None,
            chunked: Offset(9),
            journaled_from: Timestamp::NONE,
            since: Timestamp(0),
            epochs: vec![(LeaderEpoch(1), Offset(5)), (LeaderEpoch(1000), Offset(7))],
            base: Offset(9),
            end: Offset(9),
            position: 0,
            size_bytes: 0,
            crc: 0,
            open: Vec::new(),
            ended: Vec::new(),
            is_compacted: false,
        };
        for sequence in 0..3 {
            let name = JournalName { time: name.time.plus_ms(1_000 * sequence as i64), sequence, ..name };
            let journal = Journal {
                name,
                taken: name.time,
                is_full: true,
                is_partial: false,
                stored_below: sequence,
                metadata,
                metadata_offset: Offset(1),
                next_producer_id: 0,
                brokers: vec![name.node],
                clock: None,
                commits: Vec::new(),
                entries: vec![entry.clone()],
            };
            let object = pack::wrap(Kind::Journal, &journal.encode()).unwrap();
            bucket.put(&timeline.journal_key(name), vec![object]).await.unwrap();
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn horizon_moves_to_the_newest_point_only_if_that_point_needs_no_damaged_records() {
        let memory = MemoryBucket::new(0);
        let bucket: Arc<dyn Bucket> = Arc::new(memory.clone());
        let (remote, plan) = (mk_remote(bucket.clone()).await, mk_backup(&bucket).await);
        let key = plan.source.journal_key(journal_name(0));
        let mut object = bucket.get(&key, None).await.unwrap().to_vec();
        object[15] ^= 2;
        bucket.put(&key, vec![object.into()]).await.unwrap();
        let importer = mk_importer(&bucket, &bucket, &plan).await;
        let mut config = Config::load(None, &[], std::iter::empty()).unwrap();
        (config.log_dirs, config.metadata_dir) = (vec!["/memory/data".into()], "/memory/data".into());
        let (dir, config) = (DirIo::new(&config.metadata_dir), Arc::new(config));
        let quorum = crate::quorum::start(config.clone(), Arc::new(MemDisk::new()), dir).await.unwrap();
        let import = Import {
            bucket,
            opener: config.opener(),
            quorum,
            backs_up: true,
            importer: Default::default(),
            opening: tokio::sync::Semaphore::new(1),
            demands: Default::default(),
        };
        let task = ImportTask { remote: &remote, import: &import };
        assert!(task.store_records(&importer).await.is_err(), "the new timeline has no point");
        let has_horizon = || memory.keys().iter().any(|key| key.contains("horizon"));
        assert!(!has_horizon());

        put_point(&importer.own, 4).await;
        let error = task.store_records(&importer).await.unwrap_err();
        assert!(
            matches!(error, BackupError::Bucket(BucketError::Damaged(_))),
            "offset 4 is damaged: {error}"
        );
        assert!(!has_horizon());

        put_point(&importer.own, 5).await;
        assert!(!task.store_records(&importer).await.unwrap(), "no listing has shown the point's records");
        assert!(!has_horizon());

        let point = importer.own.last_point(None).await.unwrap().unwrap();
        let mut expected = memory.keys();
        expected.push(importer.own.timeline.horizon_key(point.time));
        expected.sort();
        assert!(task.store_records(&importer).await.unwrap());
        assert_eq!(memory.keys(), expected);
    }

    #[tokio::test]
    async fn import_skips_only_the_records_below_the_floor_and_those_of_deleted_topics() {
        let bucket: Arc<dyn Bucket> = Arc::new(MemoryBucket::new(0));
        let importer = mk_importer(&bucket, &bucket, &mk_backup(&bucket).await).await;
        let (mut point, image) = (importer.source.plan().point.clone(), MetadataImage::default());
        point.partitions.values_mut().for_each(|cut| cut.log_start = Offset(6));
        point.partitions.get_mut(&KEYS[0]).unwrap().floor = Some(Offset(5));
        assert_eq!(
            importer.retained_starts(&image, Some(&point)),
            [(KEYS[0], Offset(5)), (KEYS[1], Offset(0))]
        );
        point.partitions.get_mut(&KEYS[0]).unwrap().floor = Some(Offset(7));
        assert_eq!(importer.retained_starts(&image, Some(&point))[0], (KEYS[0], Offset(6)));
        assert_eq!(importer.retained_starts(&image, None), []);
        assert_eq!(importer.retained_starts(&mk_image(), None), KEYS.map(|key| (key, Offset(0))));
    }

    #[tokio::test]
    async fn work_restarts_in_each_term_and_ends_when_the_quorum_stops_on_its_leader() {
        let (quorum, leader) = watch::channel(QuorumLeader::default());
        let starts = Cell::new(0);
        let mut running = pin!(run_while_active(leader, || {
            starts.set(starts.get() + 1);
            pending::<()>()
        }));
        for (is_local, expected) in [(false, 0), (true, 1), (false, 1), (true, 2)] {
            quorum.send_modify(|leader| leader.is_local = is_local);
            assert!(running.as_mut().now_or_never().is_none());
            assert_eq!(starts.get(), expected);
        }
        drop(quorum);
        assert!(running.now_or_never().is_some());
        assert_eq!(starts.get(), 2);
    }
}
