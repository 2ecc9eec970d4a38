//! Open-loop produce load. Each request is sent at its scheduled time, even if earlier requests have no response yet. Latency is
//! measured from the scheduled time, so a server stall counts for every delayed request (no coordinated omission).
//!
//! Uses threads with blocking sockets: one sender, and one reader per connection. An event loop timer would be too coarse for
//! these latencies.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::num::NonZeroU64;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use hdrhistogram::Histogram;
use milena_tests::frame;

use crate::frames::{ProduceFrame, Shape};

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
}

impl OpenLoop {
    /// Sends all requests to `topic`. The leader of partition `n` must be `addresses[n % addresses.len()]`.
    pub(crate) fn run(&self, addresses: &[&str], topic: &str) -> anyhow::Result<Latency> {
        let total = self.requests_per_second * self.duration.as_secs();
        let mut streams = Vec::new();
        let mut frames = Vec::new();
        for index in 0..self.connections {
            let partition = index % self.partitions;
            streams.push(frame::connect(addresses[partition % addresses.len()])?);
            frames.push(ProduceFrame::new(topic, partition, self.partitions, &self.shape)?);
        }
        let schedule = Schedule { start: Instant::now() + Duration::from_millis(100), load: *self, total };
        let readers: Vec<_> = streams
            .iter()
            .enumerate()
            .map(|(index, stream)| {
                let stream = stream.try_clone()?;
                anyhow::Ok(thread::spawn(move || schedule.read(index as u64, stream)))
            })
            .collect::<anyhow::Result<_>>()?;
        schedule.send(&mut streams, &mut frames)?;
        let mut all = Histogram::<u64>::new(3)?;
        for reader in readers {
            all += reader.join().map_err(|_| anyhow!("a reader panicked"))??;
        }
        let milliseconds = |quantile| all.value_at_quantile(quantile) as f64 / 1000.0;
        Ok(Latency { p50: milliseconds(0.5), p99: milliseconds(0.99), p999: milliseconds(0.999) })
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

    fn send(&self, streams: &mut [TcpStream], frames: &mut [ProduceFrame]) -> anyhow::Result<()> {
        // The kernel's default timer slack of 50 us would be counted as server latency.
        rustix::thread::set_current_timer_slack(NonZeroU64::new(1))?;
        for request in 0..self.total {
            let index = (request % self.load.connections as u64) as usize;
            let wait = self.due(request).saturating_duration_since(Instant::now());
            if !wait.is_zero() {
                thread::sleep(wait);
            }
            frames[index].set_correlation_id(request as u32);
            streams[index].write_all(&frames[index].bytes)?;
        }
        Ok(())
    }

    /// Returns the latencies of one connection, in microseconds.
    fn read(&self, connection: u64, mut stream: TcpStream) -> anyhow::Result<Histogram<u64>> {
        let mut latencies = Histogram::new(3)?;
        let mut response = Vec::new();
        for request in (connection..self.total).step_by(self.load.connections) {
            let mut size = [0; 4];
            stream.read_exact(&mut size)?;
            response.resize(usize::try_from(i32::from_be_bytes(size))?, 0);
            stream.read_exact(&mut response)?;
            let latency = self.due(request).elapsed();
            if self.load.checked {
                ProduceFrame::check(&response)?;
            }
            if self.due(request) >= self.start + self.load.warm_up {
                latencies.record(latency.as_micros() as u64)?;
            }
        }
        Ok(latencies)
    }
}
