//! Open-loop produce load. Each request is sent at its scheduled time, even if earlier requests have no response yet. Latency is
//! measured from the scheduled time, so a server stall counts for every delayed request (no coordinated omission).
//!
//! Uses threads with blocking sockets: one sender, and one reader per connection. An event loop timer would be too coarse for
//! these latencies.

use std::num::NonZeroU64;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use hdrhistogram::Histogram;

use super::Target;
use super::duplex::Duplex;
use crate::frames::{ProduceFrame, Shape};

/// How long a run waits for responses after its last request was due. A request without a response counts with the time that
/// it has waited until then, so a latency above this value can be a lower bound.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// An open loop of Produce requests at a fixed rate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenLoop {
    pub(crate) shape: Shape,
    pub(crate) partitions: usize,
    pub(crate) connections: usize,
    pub(crate) requests_per_second: u64,
    pub(crate) duration: Duration,
    /// Requests scheduled during this initial period are not counted.
    pub(crate) warm_up: Duration,
    /// True if the server is a broker, so its responses can be checked for errors.
    pub(crate) checked: bool,
}

/// Latency in milliseconds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Latency {
    pub(crate) p50: f64,
    pub(crate) p99: f64,
    pub(crate) p999: f64,
    /// Number of requests that got a response, including the warm-up.
    pub(crate) responses: u64,
}

impl OpenLoop {
    /// Sends all requests to `topic`. The leader of partition `n` must be `targets[n % targets.len()]`.
    pub(crate) fn run<'a>(
        &self,
        targets: &[impl Into<Target<'a>> + Copy],
        topic: &str,
    ) -> anyhow::Result<Latency> {
        let mut frames = Vec::new();
        for index in 0..self.connections {
            frames.push(vec![ProduceFrame::new(
                topic,
                index % self.partitions,
                self.partitions,
                &self.shape,
            )?]);
        }
        self.run_frames(targets, frames)
    }

    /// Like `run`, but connection `n` sends the frames of `frames[n]` in turn.
    pub(crate) fn run_frames<'a>(
        &self,
        targets: &[impl Into<Target<'a>> + Copy],
        mut frames: Vec<Vec<ProduceFrame>>,
    ) -> anyhow::Result<Latency> {
        let total = self.requests_per_second * self.duration.as_secs();
        let connect = |index: usize| Duplex::connect(targets[index % self.partitions % targets.len()].into());
        let streams = (0..self.connections).map(connect).collect::<anyhow::Result<Vec<_>>>()?;
        let streams = streams.as_slice();
        let schedule = Schedule { start: Instant::now() + Duration::from_millis(100), load: *self, total };
        let (mut all, mut responses) = (Histogram::<u64>::new(3)?, 0_u64);
        thread::scope(|scope| {
            // The connections close at the deadline, or when this closure returns.
            let (_running, ended) = mpsc::sync_channel::<()>(0);
            scope.spawn(move || {
                ended.recv_timeout(schedule.deadline().saturating_duration_since(Instant::now())).ok();
                streams.iter().for_each(Duplex::close);
            });
            let readers: Vec<_> = (0_u64..)
                .zip(streams)
                .map(|(index, stream)| scope.spawn(move || schedule.read(index, stream)))
                .collect();
            schedule.send(streams, &mut frames)?;
            for reader in readers {
                let (latencies, count) = reader.join().map_err(|_| anyhow!("a reader panicked"))??;
                all += latencies;
                responses += count;
            }
            anyhow::Ok(())
        })?;
        if responses < total {
            eprintln!("  the server fell behind: it answered {responses} of {total} requests");
        }
        let milliseconds = |quantile| all.value_at_quantile(quantile) as f64 / 1000.0;
        Ok(Latency { p50: milliseconds(0.5), p99: milliseconds(0.99), p999: milliseconds(0.999), responses })
    }
}

/// The send time of each request. Request `n` uses connection `n % connections`.
#[derive(Debug, Clone, Copy)]
struct Schedule {
    start: Instant,
    load: OpenLoop,
    total: u64,
}

impl Schedule {
    fn due(&self, request: u64) -> Instant {
        self.start + Duration::from_nanos(request * 1_000_000_000 / self.load.requests_per_second)
    }

    fn deadline(&self) -> Instant {
        self.due(self.total) + DRAIN_TIMEOUT
    }

    /// Returns true if a socket call succeeded, and false if the deadline ended it.
    fn has_completed(&self, result: std::io::Result<()>) -> std::io::Result<bool> {
        match result {
            Err(_) if Instant::now() >= self.deadline() => Ok(false),
            other => other.map(|()| true),
        }
    }

    fn send(&self, streams: &[Duplex], frames: &mut [Vec<ProduceFrame>]) -> anyhow::Result<()> {
        // The kernel's default timer slack of 50 us would be counted as server latency.
        rustix::thread::set_current_timer_slack(NonZeroU64::new(1))?;
        for request in 0..self.total {
            let index = (request % self.load.connections as u64) as usize;
            let wait = self.due(request).saturating_duration_since(Instant::now());
            if !wait.is_zero() {
                thread::sleep(wait);
            }
            let turn = request as usize / self.load.connections % frames[index].len();
            let frame = &mut frames[index][turn];
            frame.set_correlation_id(request as u32);
            if !self.has_completed(streams[index].send(&frame.bytes))? {
                break;
            }
        }
        Ok(())
    }

    /// Returns the latencies of one connection, in microseconds, and the number of its responses.
    fn read(&self, connection: u64, stream: &Duplex) -> anyhow::Result<(Histogram<u64>, u64)> {
        let mut latencies = Histogram::new(3)?;
        let (mut response, mut responses, mut is_open) = (Vec::new(), 0, true);
        for request in (connection..self.total).step_by(self.load.connections) {
            is_open = is_open && self.has_completed(stream.receive(&mut response))?;
            let latency = self.due(request).elapsed();
            responses += u64::from(is_open);
            if is_open && self.load.checked {
                ProduceFrame::check(&response)?;
            }
            if self.due(request) >= self.start + self.load.warm_up {
                latencies.record(latency.as_micros() as u64)?;
            }
        }
        Ok((latencies, responses))
    }
}
