//! Log recovery at startup: opens all logs in parallel.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use milena_core::config::broker::log;
use milena_core::metadata::directory::{CLOSED, INCOMPLETE, is_reserved};
use milena_core::metadata::features::ELIGIBLE_LEADER_REPLICAS_VERSION;
use milena_core::metadata::{MetadataImage, PartitionImage};
use milena_protocol::Uuid;
use milena_storage::dir::{self, DELETED_SUFFIX};
use milena_storage::{PartitionKey, StorageError, Verdict, Wal};
use milena_sync::Mutex;
use rustix::io::Errno;

use super::hosting::{BEYOND_ANY_END, LogToOpen, Recovery};
use super::lost::{has_other_electable, is_electable};
use super::{HostedPartitions, Inner, LogDir, Partitions, key};
use crate::metrics::StorageMetrics;
use crate::replica::log_dir::{Checkpoints, File};
use crate::replica::partition::log_of_future;
use crate::runtime::task::{self, in_parallel};

/// The topic of the metadata log, which the quorum manages.
pub(super) const METADATA_TOPIC: &str = "__cluster_metadata";
/// Directory name suffix for a log that is not in the metadata.
const STRAY_SUFFIX: &str = "-stray";
/// Minimum interval between two progress log lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The directory in which a log was found at startup, and how to open the log.
type FoundLog = (Arc<LogDir>, Recovery);
/// The logs that the metadata does not assign to this broker, with their paths.
type UnknownLogs = Vec<(PartitionKey, PathBuf)>;

/// Tracks and logs the recovery progress.
struct Progress<'a> {
    metrics: &'a StorageMetrics,
    logs: usize,
    state: Mutex<State>,
}

struct State {
    opened: usize,
    scanned_bytes: u64,
    last_logged: Instant,
}

impl<'a> Progress<'a> {
    fn new(metrics: &'a StorageMetrics, logs: usize) -> Self {
        metrics.recovery_begins(logs);
        let state = Mutex::new(State { opened: 0, scanned_bytes: 0, last_logged: Instant::now() });
        Self { metrics, logs, state }
    }

    fn opened(&self, scanned_bytes: u64) {
        self.metrics.recovered(scanned_bytes);
        let mut state = self.state.lock();
        state.opened += 1;
        state.scanned_bytes += scanned_bytes;
        if state.last_logged.elapsed() >= PROGRESS_INTERVAL {
            state.last_logged = Instant::now();
            let (opened, logs, scanned_bytes) = (state.opened, self.logs, state.scanned_bytes);
            tracing::info!(opened, logs, scanned_bytes, "opening logs");
        }
    }

    fn ended(&self, started: Instant, clean: bool, unopened: usize) {
        let scanned_bytes = self.state.lock().scanned_bytes;
        let (logs, elapsed_ms) = (self.logs, started.elapsed().as_millis());
        tracing::info!(logs, clean, unopened, scanned_bytes, elapsed_ms, "logs opened");
    }
}

impl Partitions {
    /// Opens the logs of all partitions that `image` assigns to this broker, repairing them after a crash. Call it once, before
    /// the first `apply`.
    pub(crate) async fn recover(&self, image: &MetadataImage) -> anyhow::Result<()> {
        let (partitions, image) = (self.clone(), image.clone());
        task::spawn_blocking(move || partitions.0.recover(&image)).await.context("recover logs")?
    }
}

/// Returns true if the process ran out of file descriptors. Such an error must not mark a directory as failed, because the
/// directory would stay offline until the next restart.
pub(super) fn is_out_of_files(error: &anyhow::Error) -> bool {
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<std::io::Error>());
    causes.any(|cause| matches!(Errno::from_io_error(cause), Some(Errno::MFILE | Errno::NFILE)))
}

impl Inner {
    /// Returns the number of threads that open or close logs.
    pub(super) fn threads(&self) -> usize {
        let threads = self.live.current().int(&log::NUM_RECOVERY_THREADS_PER_DATA_DIR);
        usize::try_from(threads).unwrap_or(1).max(1)
    }

    pub(super) fn recover(&self, image: &MetadataImage) -> anyhow::Result<()> {
        debug_assert!(!self.is_recovered.load(Ordering::Acquire), "logs are recovered once");
        let started = Instant::now();
        let logs = self.logs_to_open(image)?;
        let progress = Progress::new(&self.metrics, logs.len());
        let opened = in_parallel(logs, self.threads(), |log| {
            let partition = self.serve_or_take_offline(&log, self.open_partition(&log));
            if let Some(partition) = &partition {
                // A follower needs this sync before it fetches, and a single replica before it serves its last records. Here the
                // syncs run in parallel. `follow` and `lead` retry a failed one.
                let assigned = image.partition(partition.topic(), partition.index());
                let is_single =
                    partition.config().syncs_single_replica && assigned.is_some_and(|it| it.isr.len() <= 1);
                let is_unsynced = partition.log().durable_end() < partition.log_end_offset();
                if is_single && is_unsynced { partition.flush() } else { partition.flush_if_due() }.ok();
            }
            progress.opened(partition.as_ref().map_or(0, |it| it.log().scanned_bytes()));
            partition
        });
        let mut hosted = HostedPartitions { image: image.clone(), ..HostedPartitions::default() };
        for partition in opened.into_iter().flatten() {
            if let Some(assigned) = image.partition(partition.topic(), partition.index()) {
                self.take_role(image, &partition, assigned);
            }
            hosted.insert_partition(partition);
        }
        self.resume_moves(&hosted);
        hosted.partitions().for_each(|partition| self.report_directory(image, partition));
        self.report_offline(image);
        for dir in self.dirs.online().filter(|dir| !dir.has_log_list()) {
            // The next startup needs these files to distinguish a lost log from a log that never existed. The periodic checkpoint
            // task retries a failed write.
            self.write_checkpoints_in(dir, &hosted, &[File::RecoveryPoints, File::HighWatermarks]).ok();
        }
        for dir in self.dirs.online().filter(|dir| dir.checkpoints().was_absent(File::CleanerOffsets)) {
            // `cp -a` of a copy without this file would leave a later one, which explains any gap. The next start retries a failure.
            self.write_checkpoints_in(dir, &hosted, &[File::CleanerOffsets]).ok();
        }
        self.hosted.store(Arc::new(hosted));
        self.hosted.load().partitions().for_each(|partition| partition.dir().activity.add(partition.id()));
        self.is_recovered.store(true, Ordering::Release);
        self.clear_power_losses();
        let clean = self.dirs.all().iter().all(|dir| dir.evidence.verdict().0 == Verdict::Clean);
        progress.ended(started, clean, self.offline.lock().len());
        Ok(())
    }

    /// Returns the existing and the new logs to open. Removes all checkpoint lines except those of existing and lost logs.
    fn logs_to_open<'a>(&self, image: &'a MetadataImage) -> anyhow::Result<Vec<LogToOpen<'a>>> {
        let found = self.known_logs(image)?;
        let mut logs = Vec::new();
        for topic in image.topics() {
            let config = self.topic_config(image, &topic.name);
            for (index, assigned) in topic.partitions().filter(|(_, it)| it.replicas.contains(&self.node_id))
            {
                let found =
                    found.get(&key(topic, index)).map(|(dir, recovery)| (dir.clone(), Some(*recovery)));
                if found.is_none() && !self.offline.lock().contains_key(&(topic.id, index)) {
                    self.handle_missing_log(topic.id, &topic.name, index, assigned);
                }
                let placed = found.or_else(|| Some((self.place(topic, index, assigned)?, None)));
                logs.extend(placed.map(|(dir, recovery)| LogToOpen {
                    topic,
                    index,
                    config: config.clone(),
                    trust: self.trust(image, &dir, &(topic.id, index)),
                    dir,
                    recovery,
                }));
            }
        }
        self.clear_lost_logs(image);
        let is_lost = |key: &PartitionKey| {
            image.topic(&key.topic).is_some_and(|topic| self.is_missing(&(topic.id, key.index)))
        };
        for dir in self.dirs.online() {
            let is_here =
                |key: &PartitionKey| found.get(key).is_some_and(|(log_dir, _)| Arc::ptr_eq(log_dir, dir));
            dir.checkpoints().retain(|key| is_here(key) || is_lost(key));
        }
        Ok(logs)
    }

    /// Searches the directories for the logs that `image` assigns to this broker, and returns them with their recovery settings.
    /// An unreadable directory goes offline; if it is the only directory, this function fails.
    fn known_logs(&self, image: &MetadataImage) -> anyhow::Result<HashMap<PartitionKey, FoundLog>> {
        let mut all = HashMap::new();
        for dir in self.dirs.online() {
            let known = match self.known_logs_in(dir, image) {
                Ok(known) => known,
                Err(error) if self.dirs.all().len() > 1 && !is_out_of_files(&error) => {
                    dir.health.fail(&format!("{error:#}"));
                    continue;
                }
                Err(error) => return Err(error),
            };
            for (key, known) in known {
                let found = (dir.clone(), known);
                let Some(other) = all.insert(key.clone(), found.clone()) else { continue };
                let chosen = self.choose(image, &key, [other, found])?;
                all.insert(key, chosen);
            }
        }
        for dir in self.dirs.online() {
            self.adopt_futures(image, dir, &mut all)?;
        }
        all.values().for_each(|(dir, _)| dir.increment_log_count());
        Ok(all)
    }

    /// Replaces a missing log with its copy from an unfinished move, if the metadata assigns the copy's directory. All
    /// directories must be online, because a failed directory may still hold the original log.
    fn adopt_futures(
        &self,
        image: &MetadataImage,
        dir: &Arc<LogDir>,
        all: &mut HashMap<PartitionKey, FoundLog>,
    ) -> anyhow::Result<()> {
        for (key, path) in dir.take_futures() {
            let partition = image.partition(&key.topic, key.index);
            let assigned = partition.and_then(|partition| partition.directory(self.node_id));
            // If the replica was reported as offline, the metadata has `CLOSED` or `INCOMPLETE` instead of the directory id.
            // Accept these values too, because they may have replaced the id of the copy's directory.
            let may_be_named = assigned.is_some_and(|it| [dir.id, CLOSED, INCOMPLETE].contains(&it));
            let topic_id = image.topic(&key.topic).map(|topic| topic.id);
            if all.contains_key(&key) || !may_be_named || dir::read_topic_id(&*self.disk, &path)? != topic_id
            {
                dir.found_future(key, path);
                continue;
            }
            if let (Some(topic_id), Some(failed)) =
                (topic_id, self.dirs.all().iter().find(|dir| !dir.is_online()))
            {
                // The failed directory may become available again with the original log, which may have more records than the
                // copy.
                dir.has_stale_copy.store(true, Ordering::Relaxed);
                self.await_directory(topic_id, key, failed);
                continue;
            }
            let target = dir.path.join(key.to_string());
            tracing::warn!(log = %key, path = %target.display(), "log is missing; replacing it with the copy from an unfinished move");
            // The original log may have had later records, so the copy counts as incomplete regardless of its end offset.
            dir.checkpoints().set(File::HighWatermarks, &key, BEYOND_ANY_END);
            dir.write_checkpoints(&*self.disk, &File::ALL)?;
            self.disk.rename(&path, &target).with_context(|| format!("rename {}", path.display()))?;
            let has_kept_writes =
                dir.has_kept_writes(self.was_recovered(image, image.partition(&key.topic, key.index)));
            all.insert(key, (dir.clone(), Recovery { has_kept_writes, ..Recovery::default() }));
        }
        Ok(())
    }

    /// Chooses between two logs of one partition. If only one log has the right topic id, chooses that log. Otherwise, chooses
    /// the log in the directory that the metadata assigns. The rejected log is renamed to a `-stray` directory.
    fn choose(
        &self,
        image: &MetadataImage,
        key: &PartitionKey,
        found: [FoundLog; 2],
    ) -> anyhow::Result<FoundLog> {
        let topic_id = image.topic(&key.topic).map(|topic| topic.id);
        let is_of_other_topic = |(dir, _): &FoundLog| {
            let stored = dir::read_topic_id(&*self.disk, &dir.path.join(key.to_string()));
            stored.map(|stored| stored.is_some() && stored != topic_id)
        };
        let partition = image.partition(&key.topic, key.index);
        let assigned = partition.and_then(|partition| partition.directory(self.node_id));
        let are_of_other_topics = [is_of_other_topic(&found[0])?, is_of_other_topic(&found[1])?];
        let position = match are_of_other_topics {
            [_, true] => Some(0),
            [true, false] => Some(1),
            [false, false]
                if assigned.is_some_and(is_reserved)
                    && partition.is_some_and(|it| has_other_electable(self.node_id, it)) =>
            {
                Some(self.choose_as_incomplete(key, &found)?)
            }
            [false, false] => found.iter().position(|(dir, _)| Some(dir.id) == assigned),
        };
        let dir_names = || found.each_ref().map(|(dir, _)| dir.path.display().to_string()).join(" and ");
        let position =
            position.with_context(|| format!("the log of {key} is in both {}; remove one", dir_names()))?;
        let other = &found[1 - position].0;
        let path = other.path.join(key.to_string());
        if are_of_other_topics[1 - position] {
            self.set_aside_unless_full(other, key, &path)?;
        } else {
            // Move the other log aside even on a full disk, because a later startup may be unable to distinguish the two logs.
            match self.set_aside(other, key, &path) {
                Err(error) if error.is_full() => {
                    dir::remove_derived_files(&*self.disk, &path)?;
                    self.set_aside(other, key, &path)?;
                }
                renamed => renamed?,
            }
        }
        Ok(found[position].clone())
    }

    /// Returns the position of the log to keep if the metadata names no directory, as after a stall at the end of a move. The
    /// other log may be newer, so the kept log is marked as incomplete. Another replica must have all committed records.
    fn choose_as_incomplete(&self, key: &PartitionKey, found: &[FoundLog; 2]) -> Result<usize, StorageError> {
        let [first, second] =
            found.each_ref().map(|(dir, _)| dir.checkpoints().offset(File::HighWatermarks, key));
        let position = usize::from(second > first);
        let dir = &found[position].0;
        dir.checkpoints().set(File::HighWatermarks, key, BEYOND_ANY_END);
        dir.write_checkpoints(&*self.disk, &[File::HighWatermarks])?;
        Ok(position)
    }

    fn known_logs_in(
        &self,
        dir: &Arc<LogDir>,
        image: &MetadataImage,
    ) -> anyhow::Result<Vec<(PartitionKey, Recovery)>> {
        let (disk, path) = (&*self.disk, &dir.path);
        Wal::replay(disk, path)?;
        let mut checkpoints = Checkpoints::read(disk, path)?;
        let sizes = dir::read_log_sizes(disk, path)?;
        let (found, unknown) = self.classify_subdirs(dir, image)?;
        let has_high_watermarks = !checkpoints.was_absent(File::HighWatermarks);
        dir.record_missing_logs(
            has_high_watermarks.then(|| checkpoints.offsets(File::HighWatermarks)).as_ref(),
            &found,
        );
        let recovery = |key: PartitionKey| {
            // If this read fails, opening the log repeats it and handles the error.
            let stored_id = dir::read_topic_id(disk, &path.join(key.to_string())).ok().flatten();
            let has_topic_id = stored_id == image.topic(&key.topic).map(|topic| topic.id);
            if stored_id.is_some() && !has_topic_id {
                checkpoints.remove(&key);
            }
            let recovery = Recovery {
                is_clean: dir.evidence.has_closed_all_logs(),
                size_bytes: sizes.get(&key).copied(),
                has_topic_id,
                checks_whole_log: false,
                rebuilds_aborted_index: self.rebuilds_aborted_indexes,
                has_kept_writes: dir
                    .has_kept_writes(self.was_recovered(image, image.partition(&key.topic, key.index))),
            };
            (key, recovery)
        };
        let found = found.into_iter().map(recovery).collect();
        unknown.iter().for_each(|(key, _)| checkpoints.remove(key));
        *dir.checkpoints() = checkpoints;
        let keeps_names = !unknown.is_empty() && !self.release_names(dir);
        for (key, path) in unknown {
            if keeps_names || !self.set_aside_unless_full(dir, &key, &path)? {
                // If the next log with this name were in another directory and got lost, a start would take this one for it.
                self.moves.prefer_dir(key, dir);
            }
        }
        Ok(found)
    }

    /// Classifies the subdirectories of a log directory. Returns the logs that `image` assigns to this broker, and the other
    /// logs. Schedules partly deleted logs for removal.
    fn classify_subdirs(
        &self,
        dir: &Arc<LogDir>,
        image: &MetadataImage,
    ) -> anyhow::Result<(Vec<PartitionKey>, UnknownLogs)> {
        let (mut known, mut unknown, mut deleted) = (Vec::new(), Vec::new(), Vec::new());
        let entries = self.disk.list(&dir.path).with_context(|| format!("list {}", dir.path.display()))?;
        for entry in entries {
            if !entry.is_dir {
                // This entry is a file, but it may have the name of a log's directory. Count that log as found: it cannot be
                // opened now, but its directory may be restored.
                let key = PartitionKey::from_dir_name(&entry.name);
                known.extend(key.filter(|key| self.is_replica(image, key)));
                continue;
            }
            let path = dir.path.join(&entry.name);
            if entry.name.ends_with(DELETED_SUFFIX) {
                deleted.push(path);
                continue;
            }
            if let Some(key) = log_of_future(&entry.name).and_then(PartitionKey::from_dir_name) {
                dir.found_future(key, path);
                continue;
            }
            match PartitionKey::from_dir_name(&entry.name) {
                Some(key) if key.topic == METADATA_TOPIC => {}
                Some(key) if self.is_replica(image, &key) => known.push(key),
                key => unknown.extend(key.zip(Some(path))),
            }
        }
        deleted.into_iter().for_each(|path| self.pending_deletes.add(path, self.delete_delay_ms()));
        Ok((known, unknown))
    }

    fn is_replica(&self, image: &MetadataImage, key: &PartitionKey) -> bool {
        let partition = image.partition(&key.topic, key.index);
        partition.is_some_and(|partition| partition.replicas.contains(&self.node_id))
    }

    /// Returns true if the log was recovered after the last power loss. With eligible leader replicas (ELR) enabled, a power loss
    /// removes a replica from the ELR and the ISR until it has recovered. A replica in either set has therefore recovered.
    pub(super) fn was_recovered(&self, image: &MetadataImage, assigned: Option<&PartitionImage>) -> bool {
        image.features().get(ELIGIBLE_LEADER_REPLICAS_VERSION).is_some_and(|level| *level > 0)
            && assigned.is_some_and(|it| is_electable(self.node_id, it))
    }

    /// Like `set_aside`, but returns false on a full disk, because a full directory must still open. The rename is retried at the next
    /// startup or when a log with this name is created.
    fn set_aside_unless_full(
        &self,
        dir: &LogDir,
        key: &PartitionKey,
        path: &Path,
    ) -> Result<bool, StorageError> {
        match self.set_aside(dir, key, path) {
            Err(error) if error.is_full() => Ok(false),
            renamed => renamed.map(|()| true),
        }
    }

    /// Renames an unknown log to a `-stray` directory, so that a wrongly mounted volume does not lose data.
    pub(super) fn set_aside(
        &self,
        dir: &LogDir,
        key: &PartitionKey,
        path: &Path,
    ) -> Result<(), StorageError> {
        let target = dir.path.join(key.unique_dir_name(Uuid::new_v4(), STRAY_SUFFIX));
        tracing::warn!(log = %key, path = %target.display(), "moving aside a log that is not in the metadata");
        let failed = |source| StorageError::Io { action: "rename", path: path.to_owned(), source };
        self.disk.rename(path, &target).map_err(failed)
    }
}
