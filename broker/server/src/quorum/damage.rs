//! Damage to the files of the metadata log.
//!
//! | found | remedy |
//! |---|---|
//! | by a check, or by a read for a follower | a new snapshot of the image in memory replaces the older snapshots and segments |
//! | at startup | the directory is renamed, and the node copies the log as after the loss of its volume |
//! | in records that are not replayed yet | the process exits, and the next start finds it |

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures::future::join_all;
use milena_protocol::records::batches;
use milena_protocol::{Offset, Uuid};
use milena_storage::{Disk, Log, ReadLimits, StorageError};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::committed::CommittedFile;
use super::format::LogDir;
use super::history::LocalHistory;
use super::peers::Peers;
use super::{Command, QuorumHandle, snapshot, voters};
use crate::config::Config;
use crate::runtime::task;

/// A start waits this long for a controller that has the metadata, and asks at the interval.
const COPY_TIMEOUT: Duration = Duration::from_secs(10);
const COPY_INTERVAL: Duration = Duration::from_millis(250);

/// The files that a check reads, without the quorum's thread.
pub(super) struct Files {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) log: Arc<Log>,
    pub(super) snapshot: Option<PathBuf>,
}

impl QuorumHandle {
    /// Reads the log and its latest snapshot from the disk. If they are damaged, begins the repair and returns the reason.
    pub(crate) async fn check_log(&self) -> anyhow::Result<Option<String>> {
        let files = || async {
            self.call(|files| Command::Files { files }).await.context("the metadata log is not available")
        };
        let checked = files().await?;
        let snapshot = checked.snapshot.clone();
        let reason = self.0.dir.unless_stalled(task::spawn_blocking(move || checked.check())).await???;
        let is_damaged = reason.is_some();
        ensure!(
            !is_damaged || files().await?.snapshot == snapshot,
            "a new snapshot has interrupted the check"
        );
        self.call(|done| Command::Repair { is_damaged, done }).await.transpose()?;
        Ok(reason)
    }
}

impl Files {
    fn check(&self) -> anyhow::Result<Option<String>> {
        for segment in self.log.segments() {
            let mut inspection = self.log.inspect(segment.base_offset, true)?;
            while !inspection.step(&self.log)?.1 {}
        }
        // This log has no gaps, so a missing segment shows without a seal.
        let ends = self.log.segments().into_iter().map(|it| it.base_offset);
        let has_ends = ends
            .filter(|end| *end > self.log.start_offset())
            .try_for_each(|end| read_batches(&self.log, end + -1..end, 1).map(drop));
        match has_ends.and_then(|()| self.snapshot.iter().try_for_each(|it| snapshot::check(&*self.disk, it)))
        {
            Err(error) if is_damage(&error, self.log.dir()) => Ok(Some(error.to_string())),
            checked => checked.map(|()| self.log.damage().pop().map(|it| it.reason)),
        }
    }
}

/// Reads at least one batch, which has the first of `offsets`. A gap is damage.
pub(super) fn read_batches(log: &Log, offsets: Range<Offset>, bytes_max: usize) -> anyhow::Result<Bytes> {
    let limits = ReadLimits { end_offset: offsets.end, bytes_max, at_least_one: true };
    let bytes = log.read(offsets.start, limits)?.into_bytes().context("read the metadata log")?;
    let has_start =
        matches!(batches(bytes.clone()).next(), Some(Ok(it)) if it.header().base_offset <= offsets.start);
    ensure!(has_start, corrupt(log.dir(), 0, format!("no batch has offset {}", offsets.start)));
    Ok(bytes)
}

pub(super) fn corrupt(path: &Path, position: usize, reason: impl ToString) -> StorageError {
    StorageError::Corrupt { path: path.to_owned(), position: position as u64, reason: reason.to_string() }
}

pub(super) fn read_error(path: &Path, source: std::io::Error) -> StorageError {
    StorageError::Io { action: "read", path: path.to_owned(), source }
}

/// Returns true for damage to a file in `dir`. A record that this version cannot decode is not damage.
pub(super) fn is_damage(error: &anyhow::Error, dir: &Path) -> bool {
    use StorageError::{Corrupt, Damaged, Io};
    matches!(error.downcast_ref(), Some(it @ (Io { path, .. } | Corrupt { path, .. } | Damaged { path, .. }))
        if it.is_damage() && path.starts_with(dir))
}

/// Returns true once another controller has the metadata that this node has committed. A node that cannot open its log does not
/// respond, so the nodes never give up all their logs.
pub(super) async fn has_other_copy(config: &Config, disk: &dyn Disk, dir: &LogDir) -> anyhow::Result<bool> {
    let committed = CommittedFile::open(disk, &dir.metadata)?.1.unwrap_or_default();
    let (cluster_id, others) = (dir.meta.cluster_id.as_str().into(), voters::other_controllers(config));
    let peers = Peers::new(config, cluster_id, LocalHistory::empty(), watch::Sender::default());
    let peers = &peers;
    let has_copy = |to| async move {
        let Ok(Some(it)) = peers.describe_history(to).await else { return false };
        let end = if it.log_end().epoch == committed.epoch { it.log_end_offset } else { it.committed_end };
        it.history().last().is_some() && end >= committed.offset
    };
    let found = async {
        while !join_all(others.iter().map(has_copy)).await.contains(&true) {
            sleep(COPY_INTERVAL).await;
        }
    };
    Ok(!others.is_empty() && timeout(COPY_TIMEOUT, found).await.is_ok())
}

/// Renames the directory of the log. Neither Milena nor Apache Kafka reads or deletes it afterwards.
pub(super) fn set_aside(config: &Config, disk: &dyn Disk, dir: &LogDir, reason: &str) -> anyhow::Result<()> {
    let path = dir.metadata.with_added_extension(format!("{}-stray", Uuid::new_v4().simple()));
    tracing::warn!(reason, path = %path.display(), "moving aside the damaged metadata log; copying it from the quorum leader");
    let renamed = disk.rename(&dir.metadata, &path).and_then(|()| disk.create_dir_all(&dir.metadata));
    renamed
        .and_then(|()| disk.sync_dir(&config.metadata_dir))
        .with_context(|| format!("rename {}", dir.metadata.display()))
}
