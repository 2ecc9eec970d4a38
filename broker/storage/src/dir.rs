//! The files in a log directory, other than the logs themselves. Kafka's files use Kafka's formats.
//!
//! | file | contents |
//! |---|---|
//! | `.lock` | locked while a broker runs |
//! | `meta.properties` | cluster id, node id, directory id |
//! | `recovery-point-offset-checkpoint` | per partition, the offset at which recovery after a crash starts |
//! | `replication-offset-checkpoint` | per partition, the high watermark |
//! | `cleaner-offset-checkpoint` | per compacted partition, the offset up to which it has been compacted |
//! | `log-start-offset-checkpoint` | per partition, the log start offset, if it is inside a segment |
//! | `.kafka_cleanshutdown` | exists after a clean shutdown, with the broker's epoch (KIP-966) |
//! | `.milena_log_sizes` | per partition, the size of the log at the last clean shutdown |
//! | `.milena_run` | the last run: see [`RunMarker`](crate::RunMarker) |
//! | `<topic>-<partition>/` | a log, with `partition.metadata`: the topic's id |
//! | `<topic>-<partition>.<32 hex digits>-delete/` | a log that is being deleted |

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

use milena_protocol::ids::{base64, from_base64};
use milena_protocol::{NodeId, Offset, PartitionIndex, TopicId, Uuid};
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use crate::checkpoint;
use crate::disk::{Disk, Open, remove_if_exists};
use crate::error::{Context, StorageError};

/// The leader epochs, in the directory of a log.
pub(crate) const EPOCHS_FILE: &str = "leader-epoch-checkpoint";
/// Name of the file of [`LogDirLock`].
pub const LOCK: &str = ".lock";
pub(crate) const META_PROPERTIES: &str = "meta.properties";
pub(crate) const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";
const PARTITION_METADATA: &str = "partition.metadata";
/// Name of the checkpoint file of the recovery points.
pub const RECOVERY_POINTS: &str = "recovery-point-offset-checkpoint";
/// Name of the checkpoint file of the log start offsets.
pub const START_OFFSETS: &str = "log-start-offset-checkpoint";
/// Name of the checkpoint file of the high watermarks.
pub const HIGH_WATERMARKS: &str = "replication-offset-checkpoint";
/// Name of the checkpoint file of the cleaner offsets.
pub const CLEANER_OFFSETS: &str = "cleaner-offset-checkpoint";
const LOG_SIZES: &str = ".milena_log_sizes";
/// Suffix of the directory of a log that is being deleted.
pub const DELETED_SUFFIX: &str = "-delete";
/// Maximum length of a directory name, in bytes.
pub(crate) const DIR_NAME_BYTES_MAX: usize = 255;

/// A topic name and partition index, as used in directory names and checkpoint files.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, derive_more::Display)]
#[display("{topic}-{index}")]
pub struct PartitionKey {
    /// Name of the topic.
    pub topic: String,
    /// Number of the partition.
    pub index: PartitionIndex,
}

impl PartitionKey {
    /// Parses the name of a partition's directory. Returns `None` for any other name.
    pub fn from_dir_name(name: &str) -> Option<Self> {
        let (topic, index) = name.rsplit_once('-')?;
        let is_number = !index.is_empty() && index.bytes().all(|byte| byte.is_ascii_digit());
        let index = PartitionIndex(index.parse().ok().filter(|_| is_number && !topic.is_empty())?);
        Some(Self { topic: topic.to_owned(), index })
    }

    /// Returns the directory name to use while the log is being deleted. `unique` prevents name collisions.
    pub fn deleted_dir_name(&self, unique: Uuid) -> String {
        self.unique_dir_name(unique, DELETED_SUFFIX)
    }

    /// Returns `<topic>-<index>.<unique><suffix>`. Shortens only the topic, because Apache Kafka parses the index.
    pub fn unique_dir_name(&self, unique: Uuid, suffix: &str) -> String {
        let suffix = format!("-{}.{}{suffix}", self.index, unique.simple());
        let mut name = self.topic.clone();
        name.truncate(name.floor_char_boundary(DIR_NAME_BYTES_MAX - suffix.len()));
        name + &suffix
    }
}

/// An exclusive lock on a log directory, which keeps other brokers out. It is released on drop.
///
/// Apache Kafka takes a POSIX record lock, and earlier versions of Milena use `flock`. On a local Linux file system the two kinds
/// do not conflict, so this type holds both. A process loses its record lock when it closes any descriptor of the file.
#[derive(Debug)]
pub struct LogDirLock(#[expect(dead_code, reason = "the lock lives as long as the open file")] File);

impl LogDirLock {
    /// Locks the directory. Returns `None` if another process holds the lock.
    pub fn acquire(dir: &Path) -> Result<Option<Self>, StorageError> {
        let path = dir.join(LOCK);
        let file =
            OpenOptions::new().create(true).truncate(false).write(true).open(&path).context("open", &path)?;
        match file.try_lock() {
            Ok(()) => Ok(add_record_lock(&file).context("lock", &path)?.then_some(Self(file))),
            Err(std::fs::TryLockError::WouldBlock) => Ok(None),
            Err(std::fs::TryLockError::Error(error)) => Err(error).context("lock", &path),
        }
    }
}

/// Takes the record lock of a file that is locked with `flock`. Returns false if another process holds it.
fn add_record_lock(file: &File) -> io::Result<bool> {
    let try_lock = || match fcntl_lock(file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(true),
        Err(Errno::AGAIN | Errno::ACCESS) => Ok(false),
        Err(errno) => Err(io::Error::from(errno)),
    };
    if try_lock()? {
        return Ok(true);
    }
    // On NFS and macOS the two kinds conflict even within one process. The record lock alone is enough there.
    file.unlock()?;
    try_lock()
}

/// The contents of `meta.properties`, which identifies the owner of a log directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetaProperties {
    /// The cluster id.
    pub cluster_id: String,
    /// The node id.
    pub node_id: NodeId,
    /// The directory id (KIP-858).
    pub directory_id: Uuid,
}

impl MetaProperties {
    /// Reads `meta.properties`. Returns `None` if the directory is not formatted.
    ///
    /// # Errors
    /// `Corrupt` if a key is missing or the version is unknown. Also disk errors.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, StorageError> {
        let path = dir.join(META_PROPERTIES);
        let Some(contents) = read_optional(disk, &path)? else { return Ok(None) };
        let text = String::from_utf8_lossy(&contents);
        let value = |key: &str| {
            let lines = text.lines().filter(|line| !line.starts_with('#'));
            lines.filter_map(|line| line.split_once('=')).find(|(name, _)| name.trim() == key)
        };
        let value = |key: &str| value(key).map(|(_, value)| value.trim().replace("\\=", "="));
        let parse = || {
            let node_id = NodeId(value("node.id")?.parse().ok()?);
            let directory_id = value("directory.id").map_or(Some(Uuid::nil()), |id| from_base64(&id))?;
            (value("version")? == "1").then_some(())?;
            Some(Self { cluster_id: value("cluster.id")?, node_id, directory_id })
        };
        parse()
            .map(Some)
            .ok_or_else(|| StorageError::corrupt(&path, 0, "not a valid version 1 meta.properties file"))
    }

    /// Writes `meta.properties` durably.
    pub fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        let path = dir.join(META_PROPERTIES);
        let (cluster, directory) = (&self.cluster_id, base64(self.directory_id));
        let text = format!(
            "#\ncluster.id={cluster}\ndirectory.id={directory}\nnode.id={}\nversion=1\n",
            self.node_id
        );
        disk.replace(&path, text.as_bytes(), true)
    }
}

/// The clean shutdown marker file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CleanShutdown {
    /// The epoch under which the broker was registered.
    pub broker_epoch: i64,
}

impl CleanShutdown {
    /// Reads the marker file.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, StorageError> {
        let Some(contents) = read_optional(disk, &dir.join(CLEAN_SHUTDOWN))? else { return Ok(None) };
        let text = String::from_utf8_lossy(&contents);
        let digits = text.split_once("\"brokerEpoch\"").map(|(_, rest)| rest.trim_start_matches([':', ' ']));
        let digits = digits.map(|rest| rest.trim_end_matches(|c: char| !c.is_ascii_digit()));
        Ok(Some(Self { broker_epoch: digits.and_then(|digits| digits.parse().ok()).unwrap_or(-1) }))
    }

    /// Removes the marker file durably, so that a later crash is detected as an unclean shutdown.
    pub fn remove(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        remove_if_exists(disk, &dir.join(CLEAN_SHUTDOWN))?;
        disk.sync_dir(dir).context("sync directory", dir)
    }

    /// Writes the marker file durably. All other data must already be durable.
    pub fn write(self, disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        let text = format!("{{\"version\":0,\"brokerEpoch\":{}}}", self.broker_epoch);
        disk.replace(&dir.join(CLEAN_SHUTDOWN), text.as_bytes(), true)
    }
}

/// An offset per partition.
pub type Offsets = BTreeMap<PartitionKey, Offset>;

/// Reads `.milena_log_sizes`. A missing or damaged file gives an empty map.
pub fn read_log_sizes(disk: &dyn Disk, dir: &Path) -> Result<BTreeMap<PartitionKey, u64>, StorageError> {
    let lines = read_offsets(disk, dir, LOG_SIZES)?.unwrap_or_default();
    Ok(lines.into_iter().map(|(key, bytes)| (key, bytes.0.cast_unsigned())).collect())
}

/// Writes `.milena_log_sizes` durably.
pub fn write_log_sizes(
    disk: &dyn Disk,
    dir: &Path,
    sizes: impl Iterator<Item = (PartitionKey, u64)>,
) -> Result<(), StorageError> {
    let lines = sizes.map(|(key, bytes)| (key, Offset(bytes.cast_signed()))).collect();
    write_offsets(disk, dir, LOG_SIZES, &lines)
}

/// Reads `partition.metadata` in a log's directory. Returns `None` if it is missing or damaged.
pub fn read_topic_id(disk: &dyn Disk, partition_dir: &Path) -> Result<Option<TopicId>, StorageError> {
    let Some(contents) = read_optional(disk, &partition_dir.join(PARTITION_METADATA))? else {
        return Ok(None);
    };
    let text = String::from_utf8_lossy(&contents);
    let mut ids = text.lines().filter_map(|line| line.strip_prefix("topic_id:"));
    Ok(ids.next().and_then(|id| from_base64(id.trim())).map(TopicId))
}

/// Writes `partition.metadata`. Use this if the file is missing or damaged. The file is not synced here: [`sync_topic_id`] does
/// that before the log's first record. A file that a crash left half written counts as missing.
pub fn write_topic_id(disk: &dyn Disk, partition_dir: &Path, topic_id: TopicId) -> Result<(), StorageError> {
    let text = format!("version: 0\ntopic_id: {topic_id}\n");
    let path = partition_dir.join(PARTITION_METADATA);
    let write = || {
        let file = disk.open(&path, Open::Create)?;
        file.set_len(0)?;
        file.write_all_at(&[text.as_bytes()], 0)
    };
    write().context("write", &path)
}

/// Syncs `partition.metadata`, if it exists. It must be durable before any record of the log. Otherwise, after a machine crash,
/// the records of a deleted topic could be assigned to a new topic with the same name.
pub fn sync_topic_id(disk: &dyn Disk, partition_dir: &Path) -> Result<(), StorageError> {
    let path = partition_dir.join(PARTITION_METADATA);
    match disk.open(&path, Open::Existing).and_then(|file| file.sync()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        synced => synced.context("sync", &path),
    }
}

/// Reads a whole file. Returns `None` if it does not exist.
pub fn read_optional(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>, StorageError> {
    match disk.read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        contents => contents.map(Some).context("read", path),
    }
}

/// Frees space in a log that is not open: removes the offset indexes, time indexes and leader epochs, which recovery rebuilds.
pub fn remove_derived_files(disk: &dyn Disk, log_dir: &Path) -> Result<(), StorageError> {
    remove_files(disk, log_dir, |name| {
        [".index", ".timeindex", EPOCHS_FILE].iter().any(|end| name.ends_with(end))
    })
}

/// Frees the space of a deleted log, but keeps `partition.metadata`.
pub fn remove_all_but_topic_id(disk: &dyn Disk, log_dir: &Path) -> Result<(), StorageError> {
    remove_files(disk, log_dir, |name| name != PARTITION_METADATA)
}

fn remove_files(disk: &dyn Disk, dir: &Path, matches: impl Fn(&str) -> bool) -> Result<(), StorageError> {
    let entries = disk.list(dir).context("list", dir)?;
    let mut files = entries.iter().filter(|entry| !entry.is_dir && matches(&entry.name));
    files.try_for_each(|entry| remove_if_exists(disk, &dir.join(&entry.name)))
}

/// Returns true if a checkpoint file exists, but counts as missing.
pub fn is_damaged_checkpoint(disk: &dyn Disk, path: &Path) -> bool {
    disk.check_exists(path).is_ok() && matches!(checkpoint::read(disk, path), Ok(None))
}

/// Reads the checkpoint file `name`. Returns `None` if it is missing or damaged.
pub fn read_offsets(disk: &dyn Disk, dir: &Path, name: &str) -> Result<Option<Offsets>, StorageError> {
    let Some(lines) = checkpoint::read(disk, &dir.join(name))? else { return Ok(None) };
    let parse = |line: String| {
        let mut words = line.split(' ');
        let (topic, index, offset) = (words.next()?, words.next()?, words.next()?);
        let key = PartitionKey { topic: topic.to_owned(), index: PartitionIndex(index.parse().ok()?) };
        Some((key, Offset(offset.parse().ok().filter(|offset| *offset >= 0)?)))
    };
    Ok(Some(lines.into_iter().filter_map(parse).collect()))
}

/// Writes the checkpoint file `name` durably.
pub fn write_offsets(disk: &dyn Disk, dir: &Path, name: &str, offsets: &Offsets) -> Result<(), StorageError> {
    let text = format_offsets(offsets.iter().map(|(key, offset)| (key, *offset)));
    disk.replace(&dir.join(name), text.as_bytes(), true)
}

/// Returns the contents of a checkpoint file with these offsets.
pub fn format_offsets<'a>(offsets: impl Iterator<Item = (&'a PartitionKey, Offset)>) -> String {
    let (mut text, mut count) = (String::new(), 0);
    for (key, offset) in offsets {
        text.push_str(&key.topic);
        writeln!(text, " {} {}", key.index.0, offset.0).expect("writing to a string cannot fail");
        count += 1;
    }
    text.insert_str(0, &format!("0\n{count}\n"));
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::MemDisk;

    fn mk_disk() -> (MemDisk, &'static Path) {
        let disk = MemDisk::new();
        disk.create_dir_all(Path::new("/data")).unwrap();
        (disk, Path::new("/data"))
    }

    #[test]
    fn meta_properties_survive_a_round_trip() {
        let (disk, dir) = mk_disk();
        assert_eq!(MetaProperties::read(&disk, dir).unwrap(), None);
        let properties = MetaProperties {
            cluster_id: "4L6g3nShT-eMCtK--X86sw".into(),
            node_id: NodeId(3),
            directory_id: Uuid::max(),
        };
        properties.write(&disk, dir).unwrap();
        assert_eq!(MetaProperties::read(&disk, dir).unwrap(), Some(properties));
    }

    #[test]
    fn clean_shutdown_counts_once() {
        let (disk, dir) = mk_disk();
        CleanShutdown { broker_epoch: 42 }.write(&disk, dir).unwrap();
        assert_eq!(CleanShutdown::read(&disk, dir).unwrap(), Some(CleanShutdown { broker_epoch: 42 }));
        CleanShutdown::remove(&disk, dir).unwrap();
        assert_eq!(CleanShutdown::read(&disk, dir).unwrap(), None);
    }

    #[test]
    fn offsets_round_trip_and_a_damaged_file_reads_as_none() {
        let (disk, dir) = mk_disk();
        let key = PartitionKey::from_dir_name("truck-gps.v1-12").unwrap();
        assert_eq!((key.topic.as_str(), key.index.0), ("truck-gps.v1", 12));
        let offsets = Offsets::from([(key, Offset(7))]);
        write_offsets(&disk, dir, RECOVERY_POINTS, &offsets).unwrap();
        assert_eq!(read_offsets(&disk, dir, RECOVERY_POINTS).unwrap(), Some(offsets));
        let file = disk.open(&dir.join(RECOVERY_POINTS), Open::Existing).unwrap();
        file.set_len(5).unwrap();
        assert_eq!(read_offsets(&disk, dir, RECOVERY_POINTS).unwrap(), None);
    }

    #[test]
    fn only_partition_directories_have_a_key() {
        for name in ["a", "a-", "-1", "a-b", "a-1.0123-delete", "a-+1"] {
            assert_eq!(PartitionKey::from_dir_name(name), None, "{name}");
        }
        let long = PartitionKey { topic: "t".repeat(249), index: PartitionIndex(1_000) };
        assert_eq!(long.deleted_dir_name(Uuid::nil()).len(), DIR_NAME_BYTES_MAX);
    }

    #[test]
    fn topic_id_survives_a_round_trip() {
        let (disk, dir) = mk_disk();
        assert_eq!(read_topic_id(&disk, dir).unwrap(), None);
        write_topic_id(&disk, dir, TopicId(Uuid::max())).unwrap();
        assert_eq!(read_topic_id(&disk, dir).unwrap(), Some(TopicId(Uuid::max())));
    }
}
