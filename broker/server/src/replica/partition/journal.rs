//! The partition's side of the backup's journals: reports changes, and copies committed batches. Called by `journal`.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use milena_core::fetcher::Key;
use milena_core::remote::OpenTransaction;
use milena_protocol::{ErrorCode, LeaderEpoch, Offset};
use milena_storage::{ReadLimits, StorageError};
use milena_sync::Mutex;

use super::chunk::ChunkKind;
use super::{Partition, Progress};

/// The partitions that have changed since their last [`Partition::watch_for_journal`].
#[derive(Default)]
pub(crate) struct ChangedPartitions(Mutex<BTreeSet<Key>>);

impl ChangedPartitions {
    pub(crate) fn take(&self) -> BTreeSet<Key> {
        std::mem::take(&mut *self.0.lock())
    }
}

impl Partition {
    /// Returns the published state. The next change adds this partition to `changed`, before any client can see that change.
    pub(crate) fn watch_for_journal(&self, changed: &Arc<ChangedPartitions>) -> Progress {
        let _state = self.lock();
        *self.journal.lock() = Some(changed.clone());
        self.progress()
    }

    pub(super) fn report_to_journal(&self) {
        if let Some(changed) = self.journal.lock().take() {
            changed.0.lock().insert(self.key());
        }
    }

    /// Returns true if the topic's policy lets the cleaner remove records.
    pub(crate) fn may_be_cleaned(&self) -> bool {
        self.config.load().cleanup_compact
    }

    /// Returns the offset that chunks can reach now.
    pub(crate) fn chunkable_end(&self) -> Option<Offset> {
        self.upload_limit(&self.log(), ChunkKind::Full)
    }

    /// Returns false if no producer that has not expired has used a transaction.
    pub(crate) fn may_have_transactions(&self) -> bool {
        let state = self.lock();
        state.may_have_markers() || state.producers().first_unstable_offset().is_some()
    }

    /// Reads the batch headers from the last producer snapshot to `offset`. Blocks.
    pub(crate) fn open_transactions_at(&self, offset: Offset) -> Result<Vec<OpenTransaction>, ErrorCode> {
        let producers = self.read_log(|log| self.producers_at(log, offset, None))?;
        let open = producers.entries.iter().filter(|it| it.transaction_start >= Offset::ZERO);
        let open = open.map(|it| OpenTransaction {
            producer: it.producer_id,
            epoch: it.epoch,
            first: it.transaction_start,
        });
        Ok(open.collect())
    }

    /// Copies the first batches of `offsets`, at least one if there is any. Fails unless this replica leads in `epoch`. Blocks.
    pub(crate) fn copy_for_journal(
        &self,
        offsets: Range<Offset>,
        epoch: LeaderEpoch,
        bytes_max: usize,
    ) -> Result<Bytes, ErrorCode> {
        self.check_upload(epoch)?;
        let limits = ReadLimits { end_offset: offsets.end, bytes_max, at_least_one: true };
        let bytes = self.read_log(|log| {
            let records = log.read(offsets.start, limits)?;
            let failed = |source| StorageError::Io { action: "read", path: log.dir().into(), source };
            self.dir().io.track(|| records.into_bytes()).map_err(failed)
        })?;
        // A leader does not truncate, so the log did not change during the read.
        self.check_upload(epoch)?;
        Ok(bytes)
    }
}
