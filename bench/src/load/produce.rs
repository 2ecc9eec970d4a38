//! Produce in a closed loop: each connection keeps a number of requests in flight until the work is done.

use std::cell::Cell;
use std::rc::Rc;

use tokio::io::{AsyncWriteExt, BufReader};
use tokio::task::{JoinSet, LocalSet};

use super::target::{Reader, Writer};
use super::{Target, Totals, block_on, read_frame};
use crate::frames::{ProduceFrame, Shape};

/// A closed loop of Produce requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Produce {
    pub(crate) shape: Shape,
    pub(crate) partitions: usize,
    pub(crate) connections: usize,
    pub(crate) in_flight: usize,
    /// Total number of requests across all connections.
    pub(crate) requests: u64,
    /// True if the server is a broker, so its responses can be checked for errors.
    pub(crate) checked: bool,
}

impl Produce {
    /// Returns the total size of the record values in one request.
    pub(crate) fn frame_bytes(&self) -> u64 {
        (self.shape.record_bytes * self.shape.batches) as u64 * self.shape.batch_records
    }

    /// Sends all requests to `topic`. The leader of partition `n` must be `targets[n % targets.len()]`.
    pub(crate) fn run<'a>(
        &self,
        targets: &[impl Into<Target<'a>> + Copy],
        topic: &str,
    ) -> anyhow::Result<Totals> {
        let targets: Vec<Target<'_>> = targets.iter().map(|target| (*target).into()).collect();
        block_on(LocalSet::new().run_until(self.all(&targets, topic)))?
    }

    async fn all(&self, targets: &[Target<'_>], topic: &str) -> anyhow::Result<Totals> {
        let left = Rc::new(Cell::new(self.requests));
        let mut connections = JoinSet::new();
        for index in 0..self.connections {
            let partition = index % self.partitions;
            let frame = ProduceFrame::new(topic, partition, self.partitions, &self.shape)?;
            let (reader, writer) = targets[partition % targets.len()].connect().await?;
            connections.spawn_local(connection(*self, reader, writer, frame, left.clone()));
        }
        let mut totals = Totals::default();
        while let Some(ended) = connections.join_next().await {
            totals += ended??;
        }
        Ok(totals)
    }
}

async fn connection(
    load: Produce,
    reader: Reader,
    mut writer: Writer,
    mut frame: ProduceFrame,
    left: Rc<Cell<u64>>,
) -> anyhow::Result<Totals> {
    let (mut reader, mut response) = (BufReader::new(reader), Vec::new());
    let (mut sent, mut received) = (0_u32, 0_u32);
    loop {
        while left.get() > 0 && (sent - received) < load.in_flight as u32 {
            left.set(left.get() - 1);
            frame.set_correlation_id(sent);
            writer.write_all(&frame.bytes).await?;
            writer.flush().await?;
            sent += 1;
        }
        if received == sent {
            break;
        }
        read_frame(&mut reader, &mut response).await?;
        anyhow::ensure!(response.starts_with(&received.to_be_bytes()), "responses are out of order");
        if load.checked {
            ProduceFrame::check(&response)?;
        }
        received += 1;
    }
    let requests = u64::from(sent);
    Ok(Totals { requests, records: requests * frame.records, bytes: requests * frame.payload_bytes })
}
