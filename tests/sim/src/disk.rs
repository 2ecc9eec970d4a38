//! The disks of the nodes: in memory, kept over a restart, and read from the side by the checks.

use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use milena_protocol::records::{RecordBatch, batches};
use milena_storage::{Disk, MemDisk};

mod damage;
mod faulty;
mod injector;

pub(crate) use damage::Damage;
pub(crate) use faulty::FaultyDisk;
pub(crate) use injector::{Call, Full, Injector};

/// Where every node keeps its metadata log, and partitions.
pub(crate) const DATA: &str = "/data";
/// Where some keep partitions alone, on a disk of its own.
pub(crate) const SECOND: &str = "/second";

/// A record of a partition, as the clients of the simulation write them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Value {
    /// Who wrote it.
    pub(crate) lane: u32,
    /// The how manieth it is of its writer, from 0.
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

/// The segment files of a log, in order.
fn segments_of(disk: &MemDisk, folder: &Path) -> Vec<PathBuf> {
    let names = disk.list(folder).unwrap_or_default().into_iter().map(|entry| entry.name);
    let mut paths: Vec<_> =
        names.filter(|name| name.ends_with(".log")).map(|name| folder.join(name)).collect();
    paths.sort();
    paths
}

/// The batches of a log, in order, whatever is damaged left out.
pub(crate) fn batches_of(disk: &MemDisk, folder: &Path) -> Vec<RecordBatch> {
    let contents = segments_of(disk, folder).into_iter().filter_map(|path| disk.read(&path).ok());
    contents.flat_map(|bytes| batches(Bytes::from(bytes)).map_while(Result::ok).collect::<Vec<_>>()).collect()
}

/// Offsets and values of the records in batches.
pub(crate) fn values(batches: &[RecordBatch]) -> impl Iterator<Item = (i64, Value)> {
    let records = batches.iter().filter_map(|batch| batch.records().ok()).flatten().filter_map(Result::ok);
    records.filter_map(|record| Some((record.offset.0, Value::from_bytes(record.value?)?)))
}

/// The folder of a partition.
pub(crate) fn folder(disk: &MemDisk, topic: &str, index: i32) -> PathBuf {
    let folders = [DATA, SECOND].map(|dir| Path::new(dir).join(format!("{topic}-{index}")));
    let found = folders.iter().find(|folder| disk.list(folder).is_ok());
    found.unwrap_or(&folders[0]).clone()
}

/// Removes the logs of partitions from a directory, and leaves all else.
pub(crate) fn remove_logs(disk: &MemDisk, dir: &str) {
    let entries = disk.list(Path::new(dir)).unwrap_or_default();
    for entry in entries.into_iter().filter(|entry| entry.is_dir && entry.name != "__cluster_metadata-0") {
        disk.remove_dir_all(&Path::new(dir).join(entry.name)).ok();
    }
}
