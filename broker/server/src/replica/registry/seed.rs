//! Prepares the log directories of a restored cluster, and installs the seeded logs before recovery. All calls block.
//!
//! | step | after a crash |
//! |---|---|
//! | write the logs in a staging directory, and sync the disk | that directory is removed, and the logs are written again |
//! | store their offsets in the checkpoint files | the same; these replicas have no assigned directory, so no loss is reported |
//! | move the logs out of the staging directory | each log is complete, or is written again |

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use milena_core::config::effective::TopicConfig;
use milena_core::fetcher::Key;
use milena_core::metadata::MetadataImage;
use milena_core::metadata::directory::UNASSIGNED;
use milena_core::remote::{PartitionCut, awaits_first_leader};
use milena_protocol::{LeaderEpoch, Offset};
use milena_storage::{PartitionKey, StorageError};

use super::lost::{HAD_RECORDS, has_other_electable, is_electable};
use super::recover::{METADATA_TOPIC, is_out_of_files};
use super::{Inner, LogDir, Partitions, key};
use crate::replica::log_dir::{Checkpoints, File};
use crate::replica::partition::StagedLog;

/// The staging directory is named like a deleted log, so that recovery removes it.
const STAGING_DIR: &str = "restore-0.00000000000000000000000000000000-delete";

/// A restored replica of this broker that has never had a log.
#[derive(Debug, Clone)]
pub(crate) struct Seed {
    pub(crate) key: Key,
    pub(crate) name: PartitionKey,
    /// False if the replica can become the leader only after it has caught up with another replica.
    pub(crate) may_lead: bool,
    config: Arc<TopicConfig>,
    dir: Arc<LogDir>,
}

/// A complete log in the staging directory.
pub(crate) struct SeededLog {
    pub(crate) seed: Seed,
    pub(crate) offsets: Range<Offset>,
}

impl Seed {
    fn staging_path(&self) -> PathBuf {
        self.dir.path.join(STAGING_DIR).join(self.name.to_string())
    }
}

impl Partitions {
    /// Prepares the log directories, and returns the replicas to seed.
    pub(crate) fn prepare_seeds(&self, image: &MetadataImage) -> anyhow::Result<Vec<Seed>> {
        let (inner, mut found) = (&self.0, BTreeSet::new());
        for dir in inner.dirs.online() {
            let logs = inner.remove_staging(&dir.path).and_then(|()| inner.logs_in(dir));
            found.extend(inner.or_fail(dir, logs)?.into_iter().flatten());
        }
        inner.seeds(image, &found)
    }

    /// Returns the number of threads that may create logs.
    pub(crate) fn seed_threads(&self) -> usize {
        self.0.threads()
    }

    /// Creates the log of `seed` in the staging directory.
    pub(crate) fn stage(
        &self,
        seed: &Seed,
        cut: &PartitionCut,
        epoch: LeaderEpoch,
    ) -> Result<StagedLog, StorageError> {
        StagedLog::create(self.0.disk.clone(), &seed.staging_path(), seed.key, &seed.config, cut, epoch)
    }

    /// Syncs the logs, and moves them out of the staging directory. Recovery then treats all their records as committed.
    pub(crate) fn install_seeded(&self, image: &MetadataImage, logs: &[SeededLog]) -> anyhow::Result<()> {
        debug_assert!(self.all().is_empty(), "seeded logs are installed before recovery");
        let disk = &*self.0.disk;
        for dir in self.dirs() {
            let logs: Vec<_> = logs.iter().filter(|log| Arc::ptr_eq(&log.seed.dir, dir)).collect();
            if logs.is_empty() {
                continue;
            }
            disk.sync_all(&dir.path).with_context(|| format!("sync {}", dir.path.display()))?;
            // The segments have the times of the backup, so they must be older than the run marker.
            dir.renew_marker(disk);
            self.0.checkpoint_seeded(image, dir, &logs)?;
            for SeededLog { seed, .. } in logs {
                let (from, to) = (seed.staging_path(), dir.path.join(seed.name.to_string()));
                disk.rename(&from, &to).with_context(|| format!("rename {}", from.display()))?;
            }
            self.0.remove_staging(&dir.path)?;
        }
        Ok(())
    }
}

impl Inner {
    /// Handles an error as recovery does: takes the log directory offline if there are several, and otherwise fails the startup.
    pub(super) fn or_fail<T>(&self, dir: &LogDir, result: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
        match result {
            Err(error) if self.dirs.all().len() > 1 && !is_out_of_files(&error) => {
                dir.health.fail(&format!("{error:#}"));
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    pub(super) fn logs_in(&self, dir: &LogDir) -> anyhow::Result<BTreeSet<PartitionKey>> {
        let entries = self.disk.list(&dir.path).with_context(|| format!("list {}", dir.path.display()))?;
        let logs =
            entries.iter().filter(|it| it.is_dir).filter_map(|it| PartitionKey::from_dir_name(&it.name));
        Ok(logs.filter(|log| log.topic != METADATA_TOPIC).collect())
    }

    /// Removes the staging directory. First syncs the moves out of it, including those of an earlier process that was killed.
    fn remove_staging(&self, dir: &Path) -> anyhow::Result<()> {
        self.disk.sync_dir(dir).with_context(|| format!("sync {}", dir.display()))?;
        let path = dir.join(STAGING_DIR);
        match self.disk.remove_dir_all(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.with_context(|| format!("remove {}", path.display())),
        }
    }

    fn seeds(&self, image: &MetadataImage, found: &BTreeSet<PartitionKey>) -> anyhow::Result<Vec<Seed>> {
        let (node, mut seeds) = (self.node_id, Vec::new());
        for topic in image.topics() {
            let config = self.topic_config(image, &topic.name);
            for (partition, assigned) in
                topic.partitions().filter(|(_, it)| it.directory(node) == Some(UNASSIGNED))
            {
                let name = key(topic, partition);
                let is_restored = config.restored_at.is_some() || awaits_first_leader(image, assigned);
                if is_restored && !found.contains(&name) {
                    seeds.push(Seed {
                        key: Key { topic_id: topic.id, partition },
                        name,
                        may_lead: is_electable(node, assigned) || !has_other_electable(node, assigned),
                        config: config.clone(),
                        dir: self
                            .dirs
                            .place(UNASSIGNED)
                            .context("none of the log directories can be used")?,
                    });
                }
            }
        }
        // Undo the counting that `place` did, because recovery counts these logs again.
        seeds.iter().for_each(|seed| seed.dir.decrement_log_count());
        Ok(seeds)
    }

    fn checkpoint_seeded(
        &self,
        image: &MetadataImage,
        dir: &LogDir,
        logs: &[&SeededLog],
    ) -> anyhow::Result<()> {
        let mut checkpoints = Checkpoints::read(&*self.disk, &dir.path)?;
        if checkpoints.was_absent(File::HighWatermarks) {
            // The missing file shows that the directory was emptied. A new file hides that, so it must list the lost logs.
            let found = self.logs_in(dir)?;
            for topic in image.topics() {
                let assigned =
                    topic.partitions().filter(|(_, it)| it.directory(self.node_id) == Some(dir.id));
                for lost in assigned.map(|(index, _)| key(topic, index)).filter(|it| !found.contains(it)) {
                    checkpoints.set(File::HighWatermarks, &lost, HAD_RECORDS);
                }
            }
        }
        for SeededLog { seed, offsets } in logs {
            checkpoints.remove(&seed.name);
            checkpoints.set(File::StartOffsets, &seed.name, offsets.start);
            checkpoints.set(File::RecoveryPoints, &seed.name, offsets.end);
            checkpoints.set(File::HighWatermarks, &seed.name, offsets.end);
        }
        *dir.checkpoints() = checkpoints;
        Ok(dir.write_checkpoints(&*self.disk, &File::ALL)?)
    }
}
