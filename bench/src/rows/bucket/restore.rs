//! The loss of all disks: the records that it can cost, and the time until a new cluster serves clients.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};

use super::requests::{LATEST, backup_status, join, lag_seconds, offsets, read, write_to_all};
use super::{
    Bucket, CLOSED_LOOP, OPEN_LOOP, PARTITIONS, PEAK_MEMORY, POLL_PAUSE, REPLICATED, await_backup,
    create_small_topic, frames, kill, main_topic, peak_mib, poll, record, record_requests,
};
use crate::cluster::{Cluster, NODES};
use crate::frames::Shape;
use crate::load::open_loop::OpenLoop;
use crate::load::produce::Produce;
use crate::report::{ABSENT, Goal, Measure};
use crate::rows::Bench;
use crate::rows::cluster::idle_percent;

const IDLE: Duration = Duration::from_secs(5);
const RISK_LOAD: OpenLoop = OpenLoop { duration: Duration::from_secs(20), ..OPEN_LOOP };
const RISK: [Measure; 3] =
    [("p50 s", Goal::None), ("p99 s", Goal::AtMost(1.0)), ("s lost in one restore", Goal::AtMost(1.0))];
/// 100 MB. It stays in the active segments, so the cleaner does not shrink it.
const COMPACTED_LOAD: Produce = Produce {
    shape: Shape { keyed: true, ..CLOSED_LOOP.shape },
    requests: CLOSED_LOOP.requests / 10,
    ..CLOSED_LOOP
};
/// 15 MB.
const OTHER_LOAD: Produce =
    Produce { shape: Shape { batch_records: 15, ..REPLICATED }, requests: PARTITIONS as u64, ..CLOSED_LOOP };
const STEPS: [Measure; 4] = [
    ("s until all brokers are in Metadata", Goal::None),
    ("s until produce", Goal::None),
    ("s until produce and group join", Goal::None),
    ("s until produce, group join and fetch", Goal::AtMost(5.0)),
];
const IMPORT: [Measure; 2] = [("s from the start", Goal::None), PEAK_MEMORY];

pub(in crate::rows) fn records_at_risk(bench: &mut Bench) -> anyhow::Result<()> {
    let bucket = Bucket::seaweed()?;
    let cluster = bucket.start_cluster(&bench.data, "")?;
    let (label, idle) = (format!("backup, idle for {} s", IDLE.as_secs()), idle_percent(&cluster, IDLE)?);
    record(bench, &label, &[("CPU of each, %", Goal::None)], [idle], [ABSENT]);
    record_requests(bench, &label, &bucket.proxy.take_requests());

    rustix::fs::sync();
    // The active controller repeats the result of its last search, which can be from the creation of the topic.
    poll("the lag of an idle cluster", || lag_seconds(&cluster).ok().filter(|lag| *lag < 1.0))?;
    let before = count_records(&cluster)?;
    let (responses, lags) = sample_lag(&cluster)?;
    kill(bench, cluster)?;
    let cluster = bucket.start_nodes(&bench.data, "")?;
    let restored = (count_records(&cluster)? - before) as f64 / RISK_LOAD.shape.batch_records as f64;
    let lost_s = (responses as f64 - restored) / RISK_LOAD.requests_per_second as f64;
    let percentile =
        |percent: usize| lags.get(lags.len() * percent / 100).copied().context("no lag was read");
    record(
        bench,
        "records at risk at 10 MB/s",
        &RISK,
        [percentile(50)?, percentile(99)?, lost_s],
        [ABSENT; 3],
    );
    kill(bench, cluster)
}

fn count_records(cluster: &Cluster) -> anyhow::Result<i64> {
    Ok(offsets(cluster, &main_topic(), LATEST)?.iter().sum())
}

/// Runs the load. Returns the number of acknowledged requests and the sorted readings of the lag.
fn sample_lag(cluster: &Cluster) -> anyhow::Result<(u64, Vec<f64>)> {
    let (addresses, frames) = (cluster.addresses(), frames(&main_topic(), &RISK_LOAD.shape)?);
    thread::scope(|scope| {
        let load = scope.spawn(move || RISK_LOAD.run_frames(&addresses, frames));
        let mut lags = Vec::new();
        while !load.is_finished() {
            lags.push(lag_seconds(cluster)?);
            thread::sleep(POLL_PAUSE);
        }
        lags.sort_by(f64::total_cmp);
        Ok((load.join().map_err(|_| anyhow!("the load panicked"))??.responses, lags))
    })
}

pub(in crate::rows) fn restore(bench: &mut Bench) -> anyhow::Result<()> {
    let (small, large) = if bench.is_reversed {
        let large = restore_once(bench, 100)?;
        (restore_once(bench, 1)?, large)
    } else {
        (restore_once(bench, 1)?, restore_once(bench, 100)?)
    };
    record(bench, "restore, 100x data (floor: 1x)", &[("s", Goal::AtMostTimesFloor(1.2))], [large], [small]);
    Ok(())
}

/// Reports a restore with `factor` times [`OTHER_LOAD`]. Returns the seconds until its last step.
fn restore_once(bench: &mut Bench, factor: u64) -> anyhow::Result<f64> {
    let bucket = Bucket::seaweed()?;
    let cluster = bucket.start_cluster(&bench.data, "")?;
    let (other, compacted) =
        (main_topic(), create_small_topic(&cluster, "table", &[("cleanup.policy", "compact")])?);
    COMPACTED_LOAD.run(&cluster.addresses(), &compacted.name)?;
    let load = Produce { requests: OTHER_LOAD.requests * factor, ..OTHER_LOAD };
    load.run_frames(&cluster.addresses(), frames(&other, &load.shape)?)?;
    join(&cluster, &compacted, "before")?;
    let topics =
        [(&other, offsets(&cluster, &other, LATEST)?), (&compacted, offsets(&cluster, &compacted, LATEST)?)];
    await_backup(&cluster)?;
    bucket.await_idle()?;
    kill(bench, cluster)?;
    rustix::fs::sync();
    bucket.proxy.take_requests();

    let started = Instant::now();
    let seconds = || started.elapsed().as_secs_f64();
    let cluster = bucket.start_nodes(&bench.data, "")?;
    let listed = seconds();
    for (topic, ends) in &topics {
        ensure!(
            offsets(&cluster, topic, LATEST)? == *ends,
            "the restore changed the end offsets of {}",
            topic.name
        );
        write_to_all(&cluster, topic)?;
    }
    let produced = seconds();
    join(&cluster, &compacted, "after")?;
    let joined = seconds();
    topics.iter().try_for_each(|(topic, _)| read(&cluster, topic, &[1; NODES as usize]))?;
    let (fetched, label) = (seconds(), format!("restore, {factor}x data"));
    record(bench, &label, &STEPS, [listed, produced, joined, fetched], [ABSENT; 4]);
    record_requests(bench, &label, &bucket.proxy.take_requests());

    poll("the end of the import", || {
        backup_status(cluster.node(1)).ok().filter(|it| it["restore"]["state"] == "Done")
    })?;
    let label = format!("{label}, rest of the import");
    record(bench, &label, &IMPORT, [seconds(), peak_mib(&cluster)?], [ABSENT; 2]);
    record_requests(bench, &label, &bucket.proxy.take_requests());
    kill(bench, cluster)?;
    Ok(fetched)
}
