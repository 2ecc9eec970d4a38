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
        let frame =
            |index: usize| ProduceFrame::new(topic, index % self.partitions, self.partitions, &self.shape);
        let frames = (0..self.connections).map(|index| anyhow::Ok(vec![frame(index)?]));
        self.run_frames(targets, frames.collect::<anyhow::Result<_>>()?)
    }

    /// Like `run`, but connection `n` sends the frames of `frames[n]` in turn. All frames must have the same shape.
    pub(crate) fn run_frames<'a>(
        &self,
        targets: &[impl Into<Target<'a>> + Copy],
        frames: Vec<Vec<ProduceFrame>>,
    ) -> anyhow::Result<Totals> {
        let targets: Vec<Target<'_>> = targets.iter().map(|target| (*target).into()).collect();
        block_on(LocalSet::new().run_until(self.all(&targets, frames)))?
    }

    async fn all(&self, targets: &[Target<'_>], frames: Vec<Vec<ProduceFrame>>) -> anyhow::Result<Totals> {
        let left = Rc::new(Cell::new(self.requests));
        let mut connections = JoinSet::new();
        for (index, frames) in frames.into_iter().enumerate() {
            let partition = index % self.partitions;
            let (reader, writer) = targets[partition % targets.len()].connect().await?;
            connections.spawn_local(connection(*self, reader, writer, frames, left.clone()));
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
    mut frames: Vec<ProduceFrame>,
    left: Rc<Cell<u64>>,
) -> anyhow::Result<Totals> {
    let (mut reader, mut response) = (BufReader::new(reader), Vec::new());
    let (mut sent, mut received) = (0_u32, 0_u32);
    loop {
        while left.get() > 0 && (sent - received) < load.in_flight as u32 {
            left.set(left.get() - 1);
            let turn = sent as usize % frames.len();
            let frame = &mut frames[turn];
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
    let (requests, frame) = (u64::from(sent), &frames[0]);
    Ok(Totals { requests, records: requests * frame.records, bytes: requests * frame.payload_bytes })
}
