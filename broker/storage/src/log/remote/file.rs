//! Reads and writes `.milena_remote`, and chooses the log start offset and the leader epochs with which a log opens.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 2 | version, 1 |
//! | 2 | 4 | CRC-32C of everything after it |
//! | 6 | 8 | log start offset |
//! | 14 | 12 each | leader epoch 4, its start offset 8 |

use std::path::Path;

use milena_protocol::{LeaderEpoch, Offset};

use super::REMOTE_FILE;
use crate::disk::Disk;
use crate::error::{Context as _, StorageError};
use crate::log::append::OFFSET_MAX;
use crate::log::listing::Listing;
use crate::log::{EpochStart, epochs};
use crate::producers::crc_of;

const VERSION: u16 = 1;

/// The state of `.milena_remote` when a log opens. It decides where the log start offset comes from.
#[derive(Debug)]
pub(in crate::log) enum StoredStart {
    /// The log has no remote part.
    Local,
    /// The contents of a valid file.
    File { start: Offset, epochs: Vec<EpochStart> },
    /// The file is damaged or missing, and the log may have a remote part.
    Unknown,
}

impl StoredStart {
    /// Reads the file if the directory listing has it. Fails if the file has an unknown version.
    pub(in crate::log) fn read(
        disk: &dyn Disk,
        dir: &Path,
        listing: &Listing,
        is_tiered: bool,
    ) -> Result<Self, StorageError> {
        if !listing.has_remote_file {
            return Ok(if is_tiered { Self::Unknown } else { Self::Local });
        }
        let path = dir.join(REMOTE_FILE);
        let contents = disk.read(&path).context("read", &path)?;
        match contents.split_first_chunk().map(|(version, rest)| (u16::from_be_bytes(*version), rest)) {
            Some((VERSION, rest)) => Ok(decode(rest).unwrap_or(Self::Unknown)),
            None | Some((0, _)) => Ok(Self::Unknown),
            Some((version, _)) => Err(StorageError::corrupt(&path, 0, format!("unknown version {version}"))),
        }
    }

    /// Returns the log start offset, which recovery limits to the log end. `checkpoint` and `epochs` are from checkpoint files.
    pub(in crate::log) fn offset(
        &self,
        checkpoint: Option<Offset>,
        epochs: &[EpochStart],
        listing: &Listing,
    ) -> Option<Offset> {
        match self {
            Self::Local => checkpoint,
            Self::File { start, .. } => Some(*start),
            Self::Unknown => {
                // The start of the first epoch is an earlier log start offset, unless a recovery took it from the first segment.
                let first_base = listing.segments.first().map(|first| first.base_offset);
                let former =
                    epochs.first().map(|first| first.start_offset).filter(|at| Some(*at) < first_base);
                checkpoint.max(former).max(Some(Offset::ZERO))
            }
        }
    }

    /// Returns the file's epochs below `local_start`, followed by the `recovered` epochs. Ignores the file's other epochs,
    /// because the log may have been truncated since the file was written.
    pub(in crate::log) fn complete_epochs(
        &self,
        recovered: Vec<EpochStart>,
        local_start: Offset,
    ) -> Vec<EpochStart> {
        let Self::File { start, epochs: stored } = self else { return recovered };
        let mut all: Vec<_> = stored.iter().filter(|it| it.start_offset < local_start).copied().collect();
        for later in &recovered {
            epochs::add(&mut all, later.epoch, later.start_offset.max(local_start));
        }
        // Ignore differences below the log start, because rewriting the epoch checkpoint on a full disk would remove it.
        if *start >= local_start || epochs::trimmed(&recovered, *start) == all { recovered } else { all }
    }
}

pub(super) fn encode(start: Offset, epochs: &[EpochStart]) -> Vec<u8> {
    let mut body = start.0.to_be_bytes().to_vec();
    for entry in epochs {
        body.extend_from_slice(&entry.epoch.0.to_be_bytes());
        body.extend_from_slice(&entry.start_offset.0.to_be_bytes());
    }
    [&VERSION.to_be_bytes()[..], &crc_of(&body).to_be_bytes(), &body].concat()
}

/// Decodes the bytes after the version.
fn decode(bytes: &[u8]) -> Option<StoredStart> {
    let (crc, body) = bytes.split_first_chunk()?;
    let (start, mut entries) = body.split_first_chunk()?;
    let (start, mut epochs) = (Offset(i64::from_be_bytes(*start)), Vec::new());
    while !entries.is_empty() {
        let (epoch, rest) = entries.split_first_chunk()?;
        let (offset, rest) = rest.split_first_chunk()?;
        epochs.push(EpochStart {
            epoch: LeaderEpoch(i32::from_be_bytes(*epoch)),
            start_offset: Offset(i64::from_be_bytes(*offset)),
        });
        entries = rest;
    }
    let is_valid = u32::from_be_bytes(*crc) == crc_of(body)
        && (Offset::ZERO..OFFSET_MAX).contains(&start)
        && epochs::ascend(&epochs);
    is_valid.then_some(StoredStart::File { start, epochs })
}
