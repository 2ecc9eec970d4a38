//! Reads the evidence of all directories of a node, once and before any of their logs is opened.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::bail;
use milena_core::balance::PartitionId;
use milena_core::metadata::MetadataImage;
use milena_protocol::NodeId;
use milena_storage::{Disk, Evidence};

use super::format::{Directory, unless_offline};

/// The end of each message about a directory that has files of two times.
pub(super) const MIXED_COPY: &str = "if a copy was written over this directory, restore it into an empty directory instead; \
    otherwise see the choices of: milena recover";

/// The state of a node's directories at its start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Examined {
    /// Includes the directory of the metadata log, and each offline directory that could be read.
    pub(crate) evidence: BTreeMap<PathBuf, Evidence>,
    /// The partitions whose only in-sync replica was this node in its stored metadata, with their partition epochs.
    pub(crate) led_alone: BTreeMap<PartitionId, i32>,
}

impl Examined {
    /// Takes a log directory offline if it cannot be read.
    pub(crate) fn read(
        disk: &dyn Disk,
        metadata_dir: &Path,
        others: &mut [Directory],
    ) -> anyhow::Result<Self> {
        let mut evidence = BTreeMap::new();
        for Directory { path, id } in others.iter_mut().filter(|it| it.path != metadata_dir) {
            let read = Evidence::read(disk, path).map_err(Into::into);
            let read = if id.is_some() { unless_offline(path, read)? } else { read.ok() };
            *id = id.filter(|_| read.is_some());
            evidence.extend(read.map(|it| (path.clone(), it)));
        }
        let mut own = Evidence::read(disk, metadata_dir)?;
        // A start writes this marker first.
        let mut numbers = evidence.values().filter_map(|it| it.marker).map(|it| it.number);
        own.has_later_run = own.marker.is_some_and(|own| numbers.any(|other| other > own.number));
        evidence.values_mut().for_each(|it| it.is_from_milena = own.is_from_milena && own.marker.is_none());
        evidence.insert(metadata_dir.to_owned(), own);
        Ok(Self { evidence, ..Self::default() })
    }

    /// Fails if a copy has segments that are not its own.
    pub(super) fn check_leftovers(
        &self,
        disk: &dyn Disk,
        directories: &mut [Directory],
    ) -> anyhow::Result<()> {
        for (path, evidence) in &self.evidence {
            let found = evidence.leftovers(disk, path).map_err(anyhow::Error::from);
            let found = match directories.iter_mut().find(|it| it.path == *path) {
                Some(Directory { id: None, .. }) => continue,
                Some(Directory { id, .. }) => unless_offline(path, found)?.unwrap_or_else(|| {
                    *id = None;
                    Vec::new()
                }),
                None => found?,
            };
            if let Some(leftover) = found.first() {
                bail!("{leftover}; {MIXED_COPY}");
            }
        }
        Ok(())
    }

    pub(super) fn add_stored_image(&mut self, node: NodeId, image: &MetadataImage) {
        for topic in image.topics() {
            let alone = topic
                .partitions()
                .filter(|(_, it)| it.leader == node && it.isr == [node] && it.replicas.len() > 1);
            self.led_alone.extend(alone.map(|(index, it)| ((topic.id, index), it.partition_epoch)));
        }
    }

    /// Returns the highest number of a run.
    pub(crate) fn last_number(&self) -> u64 {
        self.evidence.values().filter_map(|it| it.marker).map(|it| it.number).max().unwrap_or(0)
    }
}
