//! The load generator: pre-encoded requests over many connections, closed loop for rates, open loop for latency.

pub(crate) mod client;
mod duplex;
pub(crate) mod fetch;
pub(crate) mod open_loop;
pub(crate) mod produce;
mod target;

use target::Reader;
pub(crate) use target::Target;
use tokio::io::{AsyncReadExt, BufReader};

/// The totals of a load run.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Totals {
    pub(crate) requests: u64,
    pub(crate) records: u64,
    /// Bytes of values for producing, of batches for consuming.
    pub(crate) bytes: u64,
}

impl std::ops::AddAssign for Totals {
    fn add_assign(&mut self, other: Self) {
        self.requests += other.requests;
        self.records += other.records;
        self.bytes += other.bytes;
    }
}

/// Runs `load` on one thread, which leaves the rest of the machine to the server.
pub(crate) fn block_on<F: Future>(load: F) -> anyhow::Result<F::Output> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(load))
}

/// Reads one frame into `buffer`, without its size prefix.
async fn read_frame(reader: &mut BufReader<Reader>, buffer: &mut Vec<u8>) -> anyhow::Result<()> {
    let size = usize::try_from(reader.read_i32().await?)?;
    buffer.resize(size, 0);
    reader.read_exact(buffer).await?;
    Ok(())
}
