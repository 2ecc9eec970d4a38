//! Decides how far the brokers' volumes grow by themselves. This module does no I/O.
//!
//! All of them get the same size, which replaces `storage.size`, so new and replaced volumes get it too. Each disk needs room for the
//! largest of these amounts, and the size rises when a quarter of that room is used:
//!
//! - a share of its data,
//! - its recent growth, for the time that an expansion takes,
//! - its growth in the last hour, for the provider's pause and for the time that its last request has been waiting.

use k8s_openapi::jiff::Timestamp;
use milena_core::quantity::bytes;

use super::pvc::{Pvc, capacity, in_use, requested_size};
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::objects::Node;
use crate::cluster::observe::ObservedCluster;
use crate::cluster::observe::nodes::DiskUsage;
use crate::names::Role;

/// The annotation with the grown size.
pub(crate) const GROWN_ANNOTATION: &str = "kafka.milena.dev/grown-size";
const ROOM_PER_USED_BYTE: f64 = 0.25;
/// Enough for the provider, the kubelet's next sync of the pod, and a restart for an offline expansion.
const EXPANSION_SECONDS: f64 = 300.0;
const ROOM_SHARE_MIN: f64 = 0.75;
/// A file system offers at least this share of its volume.
const USABLE_SHARE: f64 = 0.92;
/// A file system that exceeds its volume by this factor is shared, as with a directory on the node.
const SHARED_FACTOR: f64 = 1.2;
const QUIET_SHARE_MAX: f64 = 0.85;
const MEBIBYTE: f64 = 1_048_576.0;

/// Returns the size of the brokers' volumes if it is above the spec's.
pub(crate) fn size(cluster: &ApprovedSpec, observed: &ObservedCluster, now: Timestamp) -> Option<String> {
    let (storage, recorded) = (&cluster.storage, observed.record::<String>(&cluster.key, GROWN_ANNOTATION));
    let least = bytes(&storage.size)?;
    let mut size = recorded.as_deref().and_then(bytes).unwrap_or(least).max(least);
    if let Some(limit) = storage.max_size.as_deref().and_then(bytes) {
        let requests = in_use(cluster, observed).filter(|((role, _), _)| *role == Role::Broker);
        // A request that was never met may be a mistake, and a capacity may be that of a larger volume than requested.
        let reached = |pvc: &Pvc| Some(bytes(requested_size(pvc)?)?.min(bytes(capacity(pvc)?)?));
        let current = requests.filter_map(|(_, pvc)| reached(pvc)).fold(size, f64::max);
        let pause = f64::from(storage.expansion_pause_seconds.unwrap_or(0));
        let needs = observed.pvcs.iter().filter_map(|((node, volume), pvc)| {
            let disk = observed
                .reports
                .get(node)
                .filter(|_| node.0 == Role::Broker)?
                .disks
                .get(usize::try_from(*volume).ok()?)?;
            // A provider can round a request up.
            needed(*disk, current.max(bytes(capacity(pvc)?)?), pause + waiting_seconds(pvc, now))
        });
        size = needs.fold(current, f64::max).min(limit);
    }
    let text =
        if size % MEBIBYTE == 0.0 { format!("{}Mi", size / MEBIBYTE) } else { size.ceil().to_string() };
    (size > least).then_some(text)
}

/// Returns the size that a volume of `current` bytes must grow to, if any.
fn needed(disk: DiskUsage, current: f64, pause_seconds: f64) -> Option<f64> {
    let room = (disk.lasting_bytes * ROOM_PER_USED_BYTE)
        .max(disk.recent_rate * EXPANSION_SECONDS)
        .max(disk.hourly_rate * (pause_seconds + EXPANSION_SECONDS) / ROOM_SHARE_MIN);
    let is_short = disk.lasting_bytes + room * ROOM_SHARE_MIN > current * USABLE_SHARE;
    (is_short && disk.total_bytes <= current * SHARED_FACTOR)
        .then(|| ((disk.lasting_bytes + room) / USABLE_SHARE / MEBIBYTE).ceil() * MEBIBYTE)
}

/// Returns true if a node's disk can wait for its expansion without a warning.
pub(super) fn has_room(observed: &ObservedCluster, node: Node) -> bool {
    let mut disks = observed.reports.get(&node).into_iter().flat_map(|it| &it.disks);
    disks.all(|it| it.lasting_bytes <= it.total_bytes * QUIET_SHARE_MAX)
}

fn waiting_seconds(pvc: &Pvc, now: Timestamp) -> f64 {
    let conditions = pvc.status.iter().flat_map(|it| it.conditions.iter().flatten());
    let since =
        conditions.filter(|it| it.type_ == "Resizing").filter_map(|it| it.last_transition_time.as_ref());
    since.map(|at| (now.as_second() - at.0.as_second()) as f64).fold(0.0, f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_follows_the_data_the_rate_and_the_pause() {
        // Sizes are in MiB, and the volume has 1,000.
        for (total, used, recent, hourly, pause, expected) in [
            (970.0, 700.0, 0.0, 0.0, 0.0, None),
            (970.0, 780.0, 0.0, 0.0, 0.0, Some(1_060.0)),
            (970.0, 100.0, 3.0, 0.0, 0.0, None),
            (970.0, 100.0, 4.0, 0.0, 0.0, Some(1_414.0)),
            (970.0, 100.0, -50.0, 0.1, 0.0, None),
            (970.0, 100.0, 0.1, 0.1, 21_600.0, Some(3_283.0)),
            (50_000.0, 40_000.0, 0.0, 0.0, 0.0, None),
        ] {
            let [total_bytes, lasting_bytes, recent_rate, hourly_rate] =
                [total, used, recent, hourly].map(|it| it * MEBIBYTE);
            let disk = DiskUsage { total_bytes, lasting_bytes, recent_rate, hourly_rate };
            assert_eq!(needed(disk, 1_000.0 * MEBIBYTE, pause).map(|it| it / MEBIBYTE), expected, "{disk:?}");
        }
    }
}
