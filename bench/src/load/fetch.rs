//! Fetch: each connection reads its partition from the start to the end, one request at a time.

use tokio::io::{AsyncWriteExt, BufReader};
use tokio::task::JoinSet;

use super::target::{Reader, Writer};
use super::{Target, Totals, block_on, read_frame};
use crate::frames::FetchFrame;

/// The consumers' default of `max.partition.fetch.bytes`.
const PARTITION_BYTES_MAX: i32 = 1 << 20;

/// Readers of a topic.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fetch {
    pub(crate) partitions: usize,
    /// Minimum number of bytes to read from each partition.
    pub(crate) partition_bytes: u64,
    /// True if the server is a broker, so the next offset can be read from each response.
    pub(crate) checked: bool,
}

impl Fetch {
    /// Reads `topic` at `target`.
    pub(crate) fn run<'a>(&self, target: impl Into<Target<'a>>, topic: &str) -> anyhow::Result<Totals> {
        block_on(self.all(target.into(), topic))?
    }

    async fn all(&self, target: Target<'_>, topic: &str) -> anyhow::Result<Totals> {
        let mut connections = JoinSet::new();
        for partition in 0..self.partitions {
            let frame = FetchFrame::new(topic, partition, PARTITION_BYTES_MAX)?;
            let (reader, writer) = target.connect().await?;
            connections.spawn(connection(*self, reader, writer, frame));
        }
        let mut totals = Totals::default();
        while let Some(ended) = connections.join_next().await {
            totals += ended??;
        }
        Ok(totals)
    }
}

async fn connection(
    load: Fetch,
    reader: Reader,
    mut writer: Writer,
    mut frame: FetchFrame,
) -> anyhow::Result<Totals> {
    let (mut reader, mut response) = (BufReader::with_capacity(16, reader), Vec::new());
    let (mut totals, mut offset) = (Totals::default(), 0);
    while totals.bytes < load.partition_bytes {
        frame.set_offset(offset);
        writer.write_all(&frame.bytes).await?;
        writer.flush().await?;
        read_frame(&mut reader, &mut response).await?;
        let mut bytes = response.len();
        if load.checked {
            let fetched = frame.read(&response)?;
            bytes = fetched.bytes;
            // Restart from offset 0 at the end of the data, because a fetch there would wait for records.
            offset = fetched.next.filter(|next| *next < fetched.high_watermark).unwrap_or(0);
        }
        totals += Totals { requests: 1, records: 0, bytes: bytes as u64 };
    }
    Ok(totals)
}
