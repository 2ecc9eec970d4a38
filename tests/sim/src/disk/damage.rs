//! Changes one byte of a record in the log of a broker that is not running.
//!
//! The byte is covered by the batch's checksum and is below the stored high watermark, so the broker can detect that it has lost
//! committed records. As in Apache Kafka, recovery does not read flushed segments. Damage that recovery leaves in place is
//! therefore undone before the broker serves.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use milena_protocol::records::{BATCH_HEADER_BYTES, batches};
use milena_sim_runtime::Random;
use milena_storage::{Disk, MemDisk, Open};

use super::{partition_dir, segments_of};
use crate::counters::count;
use crate::features::{Feature, occur};

/// A damaged batch.
#[derive(Debug)]
pub(crate) struct Damage {
    segment: PathBuf,
    position: usize,
    original: Bytes,
    damaged: Vec<u8>,
}

impl Damage {
    /// Damages a batch of partition 0 of `topic`, if the disk has one. Later segments are preferred, as recovery reads those.
    pub(crate) fn inflict(disk: &MemDisk, topic: &str, random: &mut Random) -> Option<Self> {
        let dir = partition_dir(disk, topic, 0);
        let high_watermark = stored_high_watermark(disk, dir.parent()?, topic)?;
        let mut candidates = Vec::new();
        for segment in segments_of(disk, &dir).into_iter().rev() {
            let mut position = 0;
            for batch in batches(disk.read(&segment).ok()?.into()).map_while(Result::ok) {
                let size = batch.size_bytes();
                if batch.header().next_offset().0 <= high_watermark && size > BATCH_HEADER_BYTES {
                    candidates.push((segment.clone(), position, batch.into_bytes()));
                }
                position += size;
            }
            if !candidates.is_empty() && !random.one_in(4) {
                break;
            }
        }
        let (segment, position, original) = random.pick(&candidates)?.clone();
        let mut damaged = original.to_vec();
        let index = random.between(BATCH_HEADER_BYTES as u64, damaged.len() as u64 - 1);
        damaged[index as usize] ^= 1 << random.below(8);
        overwrite(disk, &segment, position, &damaged)?;
        tracing::info!(segment = %segment.display(), position, "simulation: batch damaged");
        occur(Feature::Damage, "batches damaged");
        Some(Self { segment, position, original, damaged })
    }

    /// Restores the batch if recovery has left it in the log.
    pub(crate) fn undo(&self, disk: &MemDisk) {
        let contents = disk.read(&self.segment).unwrap_or_default();
        if contents.get(self.position..).is_some_and(|rest| rest.starts_with(&self.damaged)) {
            overwrite(disk, &self.segment, self.position, &self.original);
        } else if contents.get(self.position..).is_some_and(|rest| rest.starts_with(&self.original)) {
            count("damaged batches restored from the WAL", 1);
        } else {
            count("damaged batches removed by recovery", 1);
        }
    }
}

fn overwrite(disk: &MemDisk, path: &Path, position: usize, bytes: &[u8]) -> Option<()> {
    let file = disk.open(path, Open::Existing).ok()?;
    file.write_all_at(&[bytes], position as u64).ok()?;
    file.sync().ok()
}

/// Reads the line `<topic> 0 <offset>` of Kafka's checkpoint file.
fn stored_high_watermark(disk: &MemDisk, log_dir: &Path, topic: &str) -> Option<i64> {
    let text = String::from_utf8(disk.read(&log_dir.join("replication-offset-checkpoint")).ok()?).ok()?;
    text.lines().find_map(|line| line.strip_prefix(topic)?.strip_prefix(" 0 ")?.parse().ok())
}
