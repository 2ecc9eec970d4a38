//! The cost of a backup for producers, compared with a cluster without a bucket.

use std::path::Path;
use std::time::Instant;

use anyhow::Context;
use milena_tests::object_storage::{Fault, S3Request};

use super::{
    Bucket, CLOSED_LOOP, MB, OPEN_LOOP, PEAK_MEMORY, await_backup, create_main_topic, create_small_topic,
    frames, kill, main_topic, peak_mib, record, record_requests,
};
use crate::cluster::{Cluster, NODES, SpreadTopic};
use crate::report::{ABSENT, Goal, Measure};
use crate::rows::cluster::cpu_seconds;
use crate::rows::{Bench, GIB, show};
use crate::server::{Peer, touch_memory};

const CPU: Measure = ("CPU s of the brokers per GiB", Goal::AtMostTimesFloor(1.15));
const LATENCY: [Measure; 3] = [("p50 ms", Goal::None), ("p99 ms", Goal::AtMostTimesFloor(1.5)), CPU];
const THROUGHPUT: [Measure; 5] = [
    ("MB/s", Goal::AtLeastTimesFloor(0.9)),
    ("MB/s until backed up", Goal::None),
    CPU,
    ("bytes uploaded per byte produced", Goal::None),
    PEAK_MEMORY,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Variant {
    NoBucket,
    Sink,
    Down,
    Seaweed,
}

impl Variant {
    fn name(self) -> &'static str {
        match self {
            Self::NoBucket => "no bucket",
            Self::Sink => "S3 sink",
            Self::Down => "bucket down",
            Self::Seaweed => "SeaweedFS",
        }
    }
}

struct Setup {
    variant: Variant,
    cluster: Cluster,
    bucket: Option<Bucket>,
}

/// The result of one load.
struct Sample<const N: usize> {
    load: String,
    values: [f64; N],
    requests: Vec<S3Request>,
}

pub(in crate::rows) fn latency(bench: &mut Bench) -> anyhow::Result<()> {
    compare(bench, &LATENCY, |setup, data| Ok(vec![setup.open_loop(data)?]))
}

pub(in crate::rows) fn throughput(bench: &mut Bench) -> anyhow::Result<()> {
    compare(bench, &THROUGHPUT, |setup, data| {
        let busy = create_small_topic(&setup.cluster, "busy", &[])?;
        Ok(vec![setup.closed_loop(&main_topic(), data)?, setup.closed_loop(&busy, data)?])
    })
}

/// Runs `work` on a new cluster of each variant.
fn compare<const N: usize>(
    bench: &mut Bench,
    measures: &[Measure; N],
    work: impl Fn(&Setup, &Path) -> anyhow::Result<Vec<Sample<N>>>,
) -> anyhow::Result<()> {
    let mut variants = [Variant::NoBucket, Variant::Sink, Variant::Down, Variant::Seaweed];
    if bench.is_reversed {
        variants.reverse();
    }
    let mut results = Vec::new();
    for variant in variants {
        let setup = Setup::start(variant, &bench.data).context(variant.name())?;
        let samples = work(&setup, &bench.data).context(variant.name())?;
        samples.iter().for_each(|sample| show(variant.name(), measures, sample.values));
        results.push((variant, samples));
        kill(bench, setup.cluster)?;
    }
    results.sort_by_key(|(variant, _)| *variant);
    let (_, floors) = results.remove(0);
    for (variant, samples) in results {
        for (sample, floor) in samples.iter().zip(&floors) {
            let label = format!("{}, {}", sample.load, variant.name());
            record(bench, &format!("{label} (floor: no bucket)"), measures, sample.values, floor.values);
            record_requests(bench, &label, &sample.requests);
        }
    }
    Ok(())
}

impl Setup {
    fn start(variant: Variant, data: &Path) -> anyhow::Result<Self> {
        let bucket = match variant {
            Variant::NoBucket => {
                let cluster = Cluster::start(Peer::Milena, data)?;
                create_main_topic(&cluster)?;
                return Ok(Self { variant, cluster, bucket: None });
            }
            Variant::Sink | Variant::Down => Bucket::sink()?,
            Variant::Seaweed => Bucket::seaweed()?,
        };
        Ok(Self { variant, cluster: bucket.start_cluster(data, "")?, bucket: Some(bucket) })
    }

    fn open_loop(&self, data: &Path) -> anyhow::Result<Sample<3>> {
        let frames = frames(&main_topic(), &OPEN_LOOP.shape)?;
        let bytes = frames[0][0].payload_bytes * OPEN_LOOP.requests_per_second * OPEN_LOOP.duration.as_secs();
        self.prepare(data, bytes)?;
        let cpu = cpu_seconds(&self.cluster)?;
        let latency = OPEN_LOOP.run_frames(&self.cluster.addresses(), frames)?;
        let cpu = cpu_seconds(&self.cluster)? - cpu;
        Ok(Sample {
            load: format!("produce 10 MB/s for {} s", OPEN_LOOP.duration.as_secs()),
            values: [latency.p50, latency.p99, cpu / (bytes as f64 / GIB)],
            requests: self.take_requests(),
        })
    }

    fn closed_loop(&self, topic: &SpreadTopic, data: &Path) -> anyhow::Result<Sample<5>> {
        let frames = frames(topic, &CLOSED_LOOP.shape)?;
        self.prepare(data, CLOSED_LOOP.requests * CLOSED_LOOP.frame_bytes())?;
        let (cpu, started) = (cpu_seconds(&self.cluster)?, Instant::now());
        let bytes = CLOSED_LOOP.run_frames(&self.cluster.addresses(), frames)?.bytes as f64;
        let rate = || bytes / MB / started.elapsed().as_secs_f64();
        let (produced, mut backed_up, mut uploaded) = (rate(), ABSENT, ABSENT);
        let mut requests = self.take_requests();
        if let Some(bucket) = self.bucket.as_ref().filter(|_| self.variant != Variant::Down) {
            await_backup(&self.cluster)?;
            backed_up = rate();
            requests.extend(bucket.await_idle()?);
            uploaded = requests.iter().map(|request| request.body_bytes as f64).sum::<f64>();
        }
        let cpu = cpu_seconds(&self.cluster)? - cpu;
        Ok(Sample {
            load: format!("produce 1 GB to {} partitions", topic.numbers.len()),
            values: [produced, backed_up, cpu / (bytes / GIB), uploaded / bytes, peak_mib(&self.cluster)?],
            requests,
        })
    }

    /// Prepares the machine and the bucket for a load of `bytes`.
    fn prepare(&self, data: &Path, bytes: u64) -> anyhow::Result<()> {
        rustix::fs::sync();
        // The bucket has one more copy.
        touch_memory(data, bytes * (NODES as u64 + 1))?;
        if let Some(bucket) = &self.bucket {
            bucket.proxy.set_fault((self.variant == Variant::Down).then_some(Fault::Down));
            bucket.proxy.take_requests();
        }
        Ok(())
    }

    fn take_requests(&self) -> Vec<S3Request> {
        self.bucket.as_ref().map(|bucket| bucket.proxy.take_requests()).unwrap_or_default()
    }
}
