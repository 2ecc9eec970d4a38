//! Puts copies back that are older than `delete.retention.ms`, while at least one node keeps its data. Nothing may be lost, and the
//! administrator takes no step except those that a refused start names.

use std::path::Path;
use std::rc::Rc;

use milena_sim_runtime::Random;
use milena_storage::disk::Volume;

use super::cluster::Cluster;
use super::keys::Keys;
use super::remedies::Remedy;
use super::volumes::{Method, incomplete};
use crate::counters::count;

const ROUNDS_MAX: u64 = 2;

pub(super) async fn run(cluster: &mut Cluster, mut random: Random) -> Result<(), String> {
    let keys = Rc::new(Keys::default());
    cluster.start(&cluster.ids());
    cluster.start_producers(0);
    cluster.await_writes().await?;
    cluster.start_writer(keys.clone());
    cluster.await_working().await?;
    for _ in 0..random.between(1, ROUNDS_MAX) {
        cluster.wait(random.between(1_000, 3_000)).await;
        round(cluster, &keys, &mut random).await?;
        count("old copies survived", 1);
    }
    Ok(())
}

async fn round(cluster: &mut Cluster, keys: &Keys, random: &mut Random) -> Result<(), String> {
    // The only voter needs the metadata log of a broker.
    let mut restored = cluster.ids().split_off(usize::from(cluster.shape().controllers == 1));
    restored.sort_by_cached_key(|_| random.draw());
    restored.truncate(if random.one_in(3) { 2 } else { 1 });
    let is_cold = random.one_in(2);
    cluster.record_step(&format!("| {} copy of {restored:?}", if is_cold { "cold" } else { "hot" }));
    cluster.stop(if is_cold { &restored } else { &[] }, true).await;
    let dirs = restored.iter().flat_map(|id| cluster.dirs().iter().map(|dir| (*id, *dir)));
    let copies: Vec<_> =
        dirs.map(|(id, dir)| (id, dir, cluster.node(id).disk.volume(Path::new(dir)))).collect();
    cluster.start(&restored);
    cluster.await_writes().await?;
    if random.one_in(3) {
        cluster.disturb(random.below(3_000)).await;
    }
    cluster.wait(random.between(2_000, 5_000)).await;
    let stops_all = stop(cluster, keys, &restored, random).await?;
    cluster.restored.clear();
    for (id, dir, volume) in copies {
        put_back(cluster, id, dir, volume, stops_all || restored.len() > 1, random);
    }
    let (mut ids, delay_ms_max) = (cluster.ids(), [1, 1_000, 8_000][random.below(3) as usize]);
    ids.sort_by_cached_key(|id| (!restored.contains(id) && random.one_in(2), random.draw()));
    for id in ids {
        cluster.start(&[id]);
        cluster.wait(random.below(delay_ms_max)).await;
    }
    keys.is_paused.set(false);
    cluster.wait(500).await;
    for id in restored {
        if cluster.messages(id).any(|it| it.contains("restore it into an empty directory")) {
            cluster
                .apply(if random.one_in(2) { Remedy::RestoreAgain(id) } else { Remedy::DeclareRestored(id) })
                .await;
        }
    }
    cluster.await_working().await?;
    cluster.audit_keys(keys).await?;
    cluster.audit_replicas(false).await
}

/// Stops the nodes in `restored`, and returns true if the others were stopped first.
async fn stop(
    cluster: &mut Cluster,
    keys: &Keys,
    restored: &[usize],
    random: &mut Random,
) -> Result<bool, String> {
    // A record that only the restored nodes acknowledge is on no intact replica.
    cluster.pause_keys(keys).await?;
    cluster.await_writes().await?;
    let (required, stops_all) = (cluster.required(), !random.one_in(3));
    let others = cluster.ids().into_iter().filter(|id| stops_all && !restored.contains(id));
    // The quorum would fence no broker without its only voter.
    for id in others.rev().chain(restored.iter().copied()) {
        let is_clean = !random.one_in(3);
        cluster.record_step(&format!("{} {id}", if is_clean { "stop" } else { "kill" }));
        cluster.stop(&[id], is_clean).await;
        cluster.wait(random.between(200, 1_500)).await;
    }
    if restored.len() > 1 {
        cluster.records.borrow_mut().permit_loss_except(&required);
    }
    Ok(stops_all)
}

/// `has_no_quorum` is true if a restored voter can take part in the next election.
fn put_back(
    cluster: &mut Cluster,
    id: usize,
    dir: &'static str,
    volume: Volume,
    has_no_quorum: bool,
    random: &mut Random,
) {
    let (method, has_attributes) = (Method::ALL[random.below(4) as usize], random.one_in(2));
    let is_incomplete = method != Method::Mount && random.one_in(3);
    let volume = if is_incomplete { incomplete(&volume, Path::new(dir), random) } else { volume };
    cluster.record_step(&format!(
        "{method:?} of {dir} on {id}, attributes {has_attributes}, incomplete {is_incomplete}"
    ));
    method.restore(&cluster.node(id).disk, Path::new(dir), &volume, has_attributes);
    cluster.restored.insert((id, dir), volume);
    if method == Method::Mount && has_no_quorum {
        cluster.declare_snapshot(id, dir);
    }
}
