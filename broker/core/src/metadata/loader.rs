//! Replays the metadata log and publishes only the changes that are not part of an open metadata transaction (KIP-868).
//!
//! | record | outside a transaction | inside a transaction |
//! |---|---|---|
//! | BeginTransactionRecord | saves the image | error |
//! | EndTransactionRecord | error | publishes all changes of the transaction |
//! | AbortTransactionRecord | error | restores the saved image |
//! | others | published immediately | hidden until the transaction ends |

use milena_protocol::Offset;
use milena_protocol::messages::metadata_records::MetadataRecord;

use super::{Inconsistency, MetadataImage, ReplayError};

/// Replays records in the order of the log.
#[derive(Debug, Clone, Default)]
pub struct MetadataLoader {
    current: MetadataImage,
    /// The image from before the open transaction.
    before: Option<MetadataImage>,
}

impl MetadataLoader {
    /// Continues from an image.
    pub fn new(image: MetadataImage) -> Self {
        Self { current: image, before: None }
    }

    /// Replays the record at `offset`.
    pub fn replay(&mut self, offset: Offset, record: &MetadataRecord) -> Result<(), ReplayError> {
        let misplaced = |reason| ReplayError { record: record.name(), offset, reason };
        match (record, self.before.take()) {
            (MetadataRecord::BeginTransactionRecord(_), None) => self.before = Some(self.current.clone()),
            (MetadataRecord::BeginTransactionRecord(_), Some(_)) => {
                return Err(misplaced(Inconsistency::TransactionOpen));
            }
            (MetadataRecord::EndTransactionRecord(_), Some(_)) => {}
            (MetadataRecord::AbortTransactionRecord(_), Some(before)) => self.current = before,
            (MetadataRecord::EndTransactionRecord(_) | MetadataRecord::AbortTransactionRecord(_), None) => {
                return Err(misplaced(Inconsistency::NoTransaction));
            }
            (_, before) => self.before = before,
        }
        self.current.replay(offset, record)
    }

    /// Skips a batch that contains no metadata records, such as a control batch.
    pub fn skip_to(&mut self, next_offset: Offset) {
        self.current.skip_to(next_offset);
    }

    /// Ends the replay of a snapshot, whose records have no offsets of their own.
    pub fn end_snapshot(&mut self, next_offset: Offset) {
        self.current.records_end.0 = None;
        self.skip_to(next_offset);
    }

    /// Returns the image with all replayed records, including those of an open transaction.
    pub fn current(&self) -> &MetadataImage {
        &self.current
    }

    /// Returns the image that brokers may use, which excludes an open transaction.
    pub fn published(&self) -> &MetadataImage {
        self.before.as_ref().unwrap_or(&self.current)
    }

    /// Returns true if a transaction is open, for example because a previous controller did not finish it.
    pub fn is_in_transaction(&self) -> bool {
        self.before.is_some()
    }
}
