//! Measures the rate and the lag of a copy by polling high watermarks. A consumer would take CPU time from the copy.

use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use milena_protocol::messages::ListOffsetsRequest;
use milena_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use milena_tests::frame;

use super::{PARTITIONS, TOPIC};
use crate::cluster::WAIT_TIMEOUT;
use crate::load::open_loop::OpenLoop;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long the copy is observed after the load. A lag above this value can be a lower bound.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a load on the source.
pub(super) struct Lag {
    pub(super) p99_ms: f64,
    /// The rate that the source accepted.
    pub(super) records_per_second: f64,
}

/// The high watermarks of all partitions at one time.
#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    ends: [u64; PARTITIONS],
}

impl Sample {
    fn take(stream: &mut TcpStream) -> anyhow::Result<Self> {
        let latest =
            |partition_index| ListOffsetsPartition { partition_index, timestamp: -1, ..Default::default() };
        let partitions = (0..PARTITIONS as i32).map(latest).collect();
        let topics = vec![ListOffsetsTopic { name: TOPIC.into(), partitions }];
        let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
        let response = frame::exchange(stream, 5, &request)?;
        let mut ends = [0; PARTITIONS];
        for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
            ensure!(partition.error_code == 0, "ListOffsets failed with error {}", partition.error_code);
            ends[partition.partition_index as usize] = u64::try_from(partition.offset)?;
        }
        Ok(Self { at: Instant::now(), ends })
    }

    fn records(&self) -> u64 {
        self.ends.iter().sum()
    }

    fn has_reached(&self, other: &Self) -> bool {
        self.ends.iter().zip(&other.ends).all(|(own, other)| own >= other)
    }
}

/// Waits until the target has `records`, and returns the records per second after the first third.
pub(super) fn copy_rate(target: &str, records: u64) -> anyhow::Result<f64> {
    let samples = sample_until(target, |sample| sample.records() >= records)?;
    ensure!(samples.iter().all(|sample| sample.records() <= records), "the copy has duplicates");
    rate(&samples[samples.partition_point(|sample| sample.records() < records / 3)..])
}

/// Runs `load` on the source. Each side has its own thread, so that a stalled target delays no sample of the source.
pub(super) fn lag(load: OpenLoop, source: &str, target: &str) -> anyhow::Result<Lag> {
    let warm_at = Instant::now() + load.warm_up;
    let (mut written, mut copied) = thread::scope(|scope| {
        let producer = scope.spawn(|| load.run(&[source], TOPIC));
        let observer = scope.spawn(move || {
            let written = sample_until(source, |_| producer.is_finished());
            producer.join().map_err(|_| anyhow!("the producer panicked"))??;
            written
        });
        let copied = sample_until(target, |_| observer.is_finished())?;
        let written = observer.join().map_err(|_| anyhow!("the observer panicked"))??;
        anyhow::Ok((written, copied))
    })?;
    written.retain(|sample| sample.at >= warm_at);
    let last = written.last().context("the load ended during its warm-up")?;
    copied.extend(sample_until(target, |sample| {
        sample.has_reached(last) || last.at.elapsed() >= DRAIN_TIMEOUT
    })?);
    let mut delays = delays(&written, &copied);
    delays.sort_unstable();
    let p99_ms = delays[delays.len() * 99 / 100].as_secs_f64() * 1000.0;
    Ok(Lag { p99_ms, records_per_second: rate(&written)? })
}

/// Returns at least one sample.
fn sample_until(address: &str, is_last: impl Fn(&Sample) -> bool) -> anyhow::Result<Vec<Sample>> {
    let (mut stream, mut samples, started) = (frame::connect(address)?, Vec::new(), Instant::now());
    loop {
        let sample = Sample::take(&mut stream)?;
        samples.push(sample);
        if is_last(&sample) {
            return Ok(samples);
        }
        ensure!(started.elapsed() < WAIT_TIMEOUT, "only {} records after {WAIT_TIMEOUT:?}", sample.records());
        thread::sleep(POLL_INTERVAL);
    }
}

fn rate(samples: &[Sample]) -> anyhow::Result<f64> {
    let [first, .., last] = samples else { anyhow::bail!("a rate needs two samples") };
    Ok((last.records() - first.records()) as f64 / (last.at - first.at).as_secs_f64())
}

/// Returns for each sample of the source the time until the copy had reached it, or until the copy's last sample.
fn delays(written: &[Sample], copied: &[Sample]) -> Vec<Duration> {
    let delay = |source: &Sample| {
        let index = copied.partition_point(|copy| !copy.has_reached(source));
        copied[index.min(copied.len() - 1)].at.saturating_duration_since(source.at)
    };
    written.iter().map(delay).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_lasts_until_the_slowest_partition_or_the_last_sample() {
        let start = Instant::now();
        let sample =
            |seconds, end| Sample { at: start + Duration::from_secs(seconds), ends: [end; PARTITIONS] };
        let written = [sample(1, 0), sample(2, 10), sample(3, 99)];
        let mut copied = [sample(0, 0), sample(3, 50), sample(5, 50), sample(9, 60)];
        copied[1].ends[4] = 9;
        assert_eq!(delays(&written, &copied), [0, 3, 6].map(Duration::from_secs));
    }
}
