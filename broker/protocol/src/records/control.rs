//! Control records: the records of a batch with the control flag. The key identifies the type.
//!
//! | offset | size | field of the key |
//! |---|---|---|
//! | 0 | 2 | version, 0 |
//! | 2 | 2 | type |
//!
//! Source: KIP-98 (transaction markers), KIP-595 and KIP-630 (quorum), KIP-853 (voters).

use super::Record;

/// The type of a control record, which determines the layout of its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, strum::FromRepr)]
#[repr(i16)]
pub enum ControlRecordType {
    /// A transaction was aborted.
    Abort,
    /// A transaction was committed.
    Commit,
    /// A new leader of the quorum took over.
    LeaderChange,
    /// First record of a metadata snapshot.
    SnapshotHeader,
    /// Last record of a metadata snapshot.
    SnapshotFooter,
    /// The finalized `kraft.version`.
    KRaftVersion,
    /// The voters of the quorum.
    KRaftVoters,
}

impl ControlRecordType {
    /// The wire id.
    pub fn id(self) -> i16 {
        self as i16
    }

    /// The key of a control record of this type.
    pub fn key(self) -> [u8; 4] {
        let [high, low] = self.id().to_be_bytes();
        [0, 0, high, low]
    }
}

/// Returns the type of a control record, or `None` for an unknown type, which readers skip.
pub fn control_record_type(record: &Record) -> Option<ControlRecordType> {
    let key = record.key.as_ref()?.first_chunk::<4>()?;
    ControlRecordType::from_repr(i16::from_be_bytes([key[2], key[3]]))
}
