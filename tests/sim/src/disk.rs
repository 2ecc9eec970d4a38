//! The in-memory disks of the nodes. They survive restarts, and the checks read them directly.

use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use milena_protocol::records::{RecordBatch, batches};
use milena_storage::{Disk, MemDisk};

mod damage;
mod faulty;
mod injector;

pub(crate) use damage::{damage_file, damage_in, damage_recent_file, damage_record};
pub(crate) use faulty::FaultyDisk;
pub(crate) use injector::{Blocked, Call, Full, Hang, Injector};

/// The log directory in which every node keeps its metadata log and partitions.
pub(crate) const DATA: &str = "/data";
/// The second log directory of some nodes. It is on a separate disk and holds only partitions.
pub(crate) const SECOND: &str = "/second";

/// The value of a record that the simulated clients write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Value {
    /// Identifies the writer.
    pub(crate) lane: u32,
    /// The sequence number within the lane, starting at 0.
    pub(crate) number: u32,
}

impl Value {
    pub(crate) fn to_bytes(self, padding: usize) -> Vec<u8> {
        let mut bytes = [self.lane.to_be_bytes(), self.number.to_be_bytes()].concat();
        bytes.resize(8 + padding, b'.');
        bytes
    }

    pub(crate) fn from_bytes(mut bytes: Bytes) -> Option<Self> {
        (bytes.len() >= 8).then(|| Self { lane: bytes.get_u32(), number: bytes.get_u32() })
    }
}

/// Returns the segment files of a log, in order.
fn segments_of(disk: &MemDisk, dir: &Path) -> Vec<PathBuf> {
    let names = disk.list(dir).unwrap_or_default().into_iter().map(|entry| entry.name);
    let mut paths: Vec<_> = names.filter(|name| name.ends_with(".log")).map(|name| dir.join(name)).collect();
    paths.sort();
    paths
}

/// Returns the batches of a log in order, skipping damaged data.
pub(crate) fn batches_of(disk: &MemDisk, dir: &Path) -> Vec<RecordBatch> {
    let contents = segments_of(disk, dir).into_iter().filter_map(|path| disk.read(&path).ok());
    contents.flat_map(|bytes| batches(Bytes::from(bytes)).map_while(Result::ok).collect::<Vec<_>>()).collect()
}

/// Returns the offsets and values of the records in `batches`.
pub(crate) fn values(batches: &[RecordBatch]) -> impl Iterator<Item = (i64, Value)> {
    let records = batches.iter().filter_map(|batch| batch.records().ok()).flatten().filter_map(Result::ok);
    records.filter_map(|record| Some((record.offset.0, Value::from_bytes(record.value?)?)))
}

/// Returns the directory of a partition.
pub(crate) fn partition_dir(disk: &MemDisk, topic: &str, index: i32) -> PathBuf {
    let dirs = [DATA, SECOND].map(|dir| Path::new(dir).join(format!("{topic}-{index}")));
    let found = dirs.iter().find(|dir| disk.list(dir).is_ok());
    found.unwrap_or(&dirs[0]).clone()
}

/// Removes the partition logs from a directory and keeps all other files.
pub(crate) fn remove_logs(disk: &MemDisk, dir: &str) {
    let entries = disk.list(Path::new(dir)).unwrap_or_default();
    for entry in entries.into_iter().filter(|entry| entry.is_dir && entry.name != "__cluster_metadata-0") {
        disk.remove_dir_all(&Path::new(dir).join(entry.name)).ok();
    }
}
