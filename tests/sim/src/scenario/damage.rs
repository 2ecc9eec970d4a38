//! Damage needs a healthy cluster, which is rare between the other faults. Each run with that feature therefore ends with some.

use std::path::Path;

use milena_bucket::Bucket as _;
use milena_sim_runtime::Random;
use milena_storage::disk::FileDamage;
use milena_storage::{Disk as _, MemDisk};

use super::{Nodes, RECOVERY_TIMEOUT, TOPIC, eventually};
use crate::faults::Faults;
use crate::features::{Feature, occur};
use crate::node::{LogDamage, Node};
use crate::storage::Workload;

/// Salt for the random stream.
const DAMAGES: u64 = 0xda3a_0000_0000;

pub(super) async fn after_faults(nodes: &Nodes, workload: &Workload, seed: u64, faults: &mut Faults) {
    if !workload.features.has(Feature::Damage)
        || !eventually(RECOVERY_TIMEOUT, faults, || Faults::tolerates_data_loss(&nodes.borrow())).await
    {
        return;
    }
    let mut random = Random::new(seed ^ DAMAGES);
    match random.below(6) {
        0 => faults.damage_metadata().await,
        1 | 2 if damage_chunk(nodes, &mut random).await.is_some() => {}
        _ if workload.features.has(Feature::SyncedWrites) => faults.damage(0).await,
        _ => faults.damage_replicas(),
    }
    faults.heal().await;
}

/// Damages a chunk whose records stay on the disks. The restore at the end of the run needs its replacement.
async fn damage_chunk(nodes: &Nodes, random: &mut Random) -> Option<()> {
    let tier = nodes.borrow()[0].shape.tier.clone()?;
    let topic_id = nodes.borrow().iter().find_map(Node::probe)?.image().topic(TOPIC)?.id;
    let first = tier.find_chunk(|it| it.topic_id == topic_id)?;
    // A check reads only the longest of the chunks with one base offset.
    let (dir, name) = first.rsplit_once('/')?;
    let prefix = format!("{dir}/{}", name.split('-').next()?);
    let key = tier.bucket.keys().into_iter().rfind(|it| it.starts_with(&prefix))?;
    let (disk, path, kind) = (MemDisk::new(), Path::new("/bucket/object"), *random.pick(&FileDamage::ALL)?);
    disk.create_dir_all(path.parent()?).ok()?;
    disk.replace(path, &tier.bucket.get(&key, None).await.ok()?, false).ok()?;
    disk.damage(path, kind, random.below(1 << 20) as usize);
    match disk.read(path) {
        Ok(bytes) => tier.bucket.put(&key, vec![bytes.into()]).await.ok()?,
        Err(_) => tier.bucket.delete(&key).await.ok()?,
    }
    tracing::info!(key, ?kind, "simulation: chunk damaged");
    occur(Feature::Damage, "chunks damaged");
    nodes.borrow().iter().for_each(|node| _ = node.damage.replace(LogDamage::inflicted(TOPIC)));
    Some(())
}
