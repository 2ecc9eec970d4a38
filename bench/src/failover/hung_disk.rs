//! Freezes the only disk of one of three brokers, with its metadata log, while the producers of the failover benchmark write.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use milena_tests::within;

use super::clients::{Client, PARTITIONS};
use super::{REST, now_us, readback};
use crate::cluster::{Cluster, NODES, Setup};
use crate::load::client::FAMILIES;
use crate::report::{ABSENT, Goal, Measure};
use crate::server::Peer;
use crate::volume::Volume;

const FROZEN: Duration = Duration::from_secs(40);

/// The values that [`measure`] returns.
pub(crate) const MEASURES: [Measure; 7] = [
    ("longest wait of a producer before the fault, s", Goal::None),
    ("longest wait of the Java producer, s", Goal::AtMost(8.0)),
    ("longest wait of the librdkafka producer, s", Goal::AtMost(8.0)),
    ("lost records", Goal::AtMost(0.0)),
    ("records that failed", Goal::AtMost(0.0)),
    ("s until other brokers lead (empty: never)", Goal::None),
    ("s from the thaw until all replicas are in the ISR", Goal::None),
];

/// Runs the case on a new cluster. The broker leads a third of the partitions.
pub(crate) fn measure(peer: Peer, data: &Path, is_controller: bool) -> anyhow::Result<[f64; 7]> {
    let volumes = (0..NODES).map(|_| Volume::mount(data)).collect::<anyhow::Result<Vec<_>>>()?;
    let volume = |id: i32| &volumes[(id - 1) as usize];
    let cluster = Cluster::start_with(peer, data, Setup::default(), |node| {
        format!("log.dirs={}", volume(node.id()).path.display())
    })?;
    for family in FAMILIES {
        cluster.create_topic(family, PARTITIONS)?;
        cluster.lead(family, |partition| partition % NODES + 1)?;
    }
    let mut clients = [Client::start(FAMILIES[0], &cluster)?, Client::start(FAMILIES[1], &cluster)?];
    clients.iter_mut().try_for_each(|client| client.await_acks(0))?;
    let healthy_us = now_us();
    thread::sleep(REST);
    let healthy = healthy_us..now_us();
    // This ends the last gap of the healthy period before the fault can extend it.
    clients.iter_mut().try_for_each(|client| client.await_acks(healthy.end))?;

    let controller = cluster.active_controller()?;
    let victim = if is_controller { controller } else { cluster.other(controller).id() };
    let frozen = volume(victim).disk.freeze();
    let started = Instant::now();
    let is_replaced = |family: &str| cluster.has_replaced(family, victim);
    let moved_s =
        within(FROZEN, || FAMILIES.into_iter().all(is_replaced).then(|| started.elapsed().as_secs_f64()));
    thread::sleep(FROZEN.saturating_sub(started.elapsed()));
    drop(frozen);

    let (thawed_us, thawed) = (now_us(), Instant::now());
    clients.iter_mut().try_for_each(|client| client.await_acks(thawed_us))?;
    FAMILIES.iter().try_for_each(|family| cluster.await_in_sync(family))?;
    let in_sync_s = thawed.elapsed().as_secs_f64();
    thread::sleep(REST);
    clients.iter_mut().try_for_each(Client::finish)?;

    let (mut before_s, mut waits_s, mut lost, mut errors) = (0.0_f64, Vec::new(), 0_usize, 0_usize);
    for client in &clients {
        let copies = readback::copies(&cluster, client.family)?;
        let history = client.history();
        before_s = before_s.max(history.impact(&healthy, &copies).gap_ms / 1000.0);
        waits_s.push(history.impact(&(healthy.end..i64::MAX), &copies).gap_ms / 1000.0);
        let total = history.impact(&(0..i64::MAX), &copies);
        lost += total.lost;
        errors += total.errors;
        history.reasons().iter().for_each(|reason| eprintln!("{}, {}: {reason}", peer.name(), client.family));
    }
    Ok([before_s, waits_s[0], waits_s[1], lost as f64, errors as f64, moved_s.unwrap_or(ABSENT), in_sync_s])
}
