//! Damages the files of a log. Nothing undoes that but the broker.

use std::path::Path;

use milena_protocol::records::{BATCH_HEADER_BYTES, batches};
use milena_sim_runtime::Random;
use milena_storage::disk::FileDamage;
use milena_storage::{Disk, MemDisk, Open};

use super::{partition_dir, segments_of};
use crate::features::{Feature, occur};

/// Changes a byte of a committed record in partition 0 of `topic`. Later segments are preferred, as recovery reads those.
pub(crate) fn damage_record(disk: &MemDisk, topic: &str, random: &mut Random) -> Option<()> {
    let dir = partition_dir(disk, topic, 0);
    let high_watermark = stored_offset(disk, &dir.with_file_name("replication-offset-checkpoint"), topic)?;
    let mut candidates = Vec::new();
    for segment in segments_of(disk, &dir).into_iter().rev() {
        let mut position = 0;
        for batch in batches(disk.read(&segment).ok()?.into()).map_while(Result::ok) {
            let size = batch.size_bytes();
            if batch.header().next_offset().0 <= high_watermark && size > BATCH_HEADER_BYTES {
                candidates.push((segment.clone(), position + BATCH_HEADER_BYTES, position + size - 1));
            }
            position += size;
        }
        if !candidates.is_empty() && !random.one_in(4) {
            break;
        }
    }
    let (segment, first, last) = random.pick(&candidates)?;
    damage(disk, segment, FileDamage::Flipped, random.between(*first as u64, *last as u64))
}

/// Damages any file of a sealed segment in partition 0 of `topic`. With `avoids_recovery`, the segment is one that the next
/// recovery does not read, because recovery truncates the later records too.
pub(crate) fn damage_file(
    disk: &MemDisk,
    topic: &str,
    avoids_recovery: bool,
    random: &mut Random,
) -> Option<()> {
    let dir = partition_dir(disk, topic, 0);
    let recovery_point =
        stored_offset(disk, &dir.with_file_name("recovery-point-offset-checkpoint"), topic).unwrap_or(0);
    let is_sealed = |path: &Path| {
        disk.open(path, Open::Existing).and_then(|it| it.attribute()).is_ok_and(|it| it.first() == Some(&0))
    };
    let (segments, limit) = (segments_of(disk, &dir), dir.join(format!("{recovery_point:020}.log")));
    let candidates: Vec<_> = segments
        .windows(2)
        .take_while(|it| is_sealed(&it[0]) && (!avoids_recovery || it[1] <= limit))
        .collect();
    let extension =
        random.pick(&["log", "log", "log", "log", "index", "timeindex", "txnindex", "snapshot"])?;
    let path = random.pick(&candidates)?[0].with_extension(extension);
    damage(disk, &path, *random.pick(&FileDamage::ALL)?, random.below(1 << 20))
}

/// Damages a file of partition 0 of `topic` that is not part of a sealed segment.
pub(crate) fn damage_recent_file(disk: &MemDisk, topic: &str, random: &mut Random) -> Option<()> {
    let dir = partition_dir(disk, topic, 0);
    let active = segments_of(disk, &dir).pop()?;
    let paths = ["log", "index", "timeindex", "snapshot"].map(|it| active.with_extension(it));
    let paths = [&paths[..], &[dir.join("leader-epoch-checkpoint")]].concat();
    let (path, kind) = (random.pick(&paths)?, *random.pick(&FileDamage::ALL)?);
    // After a kill, nothing on the disk shows that the newest records ever existed.
    let removes_end = *path == active && matches!(kind, FileDamage::Cut | FileDamage::Deleted);
    damage(disk, path, if removes_end { FileDamage::Flipped } else { kind }, random.below(1 << 20))
}

/// Damages a file in `dir` whose name `is_selected`.
pub(crate) fn damage_in(
    disk: &MemDisk,
    dir: &Path,
    is_selected: impl Fn(&str) -> bool,
    random: &mut Random,
) -> Option<()> {
    let mut files = disk.list(dir).ok()?;
    files.retain(|it| it.size_bytes > 0 && is_selected(&it.name));
    damage(
        disk,
        &dir.join(&random.pick(&files)?.name),
        *random.pick(&FileDamage::ALL)?,
        random.below(1 << 20),
    )
}

fn damage(disk: &MemDisk, path: &Path, kind: FileDamage, position: u64) -> Option<()> {
    disk.damage(path, kind, position as usize).then(|| {
        tracing::info!(path = %path.display(), ?kind, position, "simulation: file damaged");
        occur(Feature::Damage, "files damaged");
    })
}

/// Reads the line `<topic> 0 <offset>` of one of Kafka's checkpoint files.
fn stored_offset(disk: &MemDisk, file: &Path, topic: &str) -> Option<i64> {
    let text = String::from_utf8(disk.read(file).ok()?).ok()?;
    text.lines().find_map(|line| line.strip_prefix(topic)?.strip_prefix(" 0 ")?.parse().ok())
}
