//! Record pages. `search` selects records, `reader` reads a partition and `scan` fills a page. `list`, `one`, `export` and
//! `write` contain the request handlers.

use std::sync::Arc;
use std::time::Duration;

use milena_client::admin::{OffsetSpec, TopicPartition};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::failure::Failure;
use crate::fields::link;
use crate::user::ConsoleUser;

mod condition;
pub(crate) mod export;
mod lines;
pub(crate) mod list;
pub(crate) mod one;
mod reader;
mod scan;
mod search;
pub(crate) mod write;

/// Maximum number of concurrent requests of each kind (see `Permits`). These requests are limited because they hold record
/// batches or uploads in the broker's memory.
const PERMITS_MAX: usize = 2;
const PERMIT_TIMEOUT: Duration = Duration::from_secs(15);

/// Limits the console's memory use. Downloads and uploads can be slow, so they have separate permits and do not block pages.
#[derive(Debug)]
pub(crate) struct Permits {
    pages: Arc<Semaphore>,
    downloads: Arc<Semaphore>,
    changes: Arc<Semaphore>,
}

impl Default for Permits {
    fn default() -> Self {
        let [pages, downloads, changes] = [(); 3].map(|()| Arc::new(Semaphore::new(PERMITS_MAX)));
        Self { pages, downloads, changes }
    }
}

impl Permits {
    async fn page(&self) -> Result<OwnedSemaphorePermit, Failure> {
        acquire(&self.pages, "searches").await
    }

    async fn download(&self) -> Result<OwnedSemaphorePermit, Failure> {
        acquire(&self.downloads, "downloads").await
    }

    pub(crate) async fn change(&self) -> Result<OwnedSemaphorePermit, Failure> {
        acquire(&self.changes, "changes").await
    }
}

async fn acquire(permits: &Arc<Semaphore>, kind: &str) -> Result<OwnedSemaphorePermit, Failure> {
    let permit = timeout(PERMIT_TIMEOUT, permits.clone().acquire_owned()).await.ok().and_then(Result::ok);
    permit.ok_or_else(|| {
        Failure::unavailable(format!(
            "The console runs at most {PERMITS_MAX} {kind} at a time. Try again in a moment."
        ))
    })
}

/// Looks up an offset for each of `keys`, in order. Returns `i64::MAX` for a partition whose records are all older than the
/// requested time.
pub(crate) async fn offsets(
    user: &ConsoleUser,
    keys: &[TopicPartition],
    spec: OffsetSpec,
    read_committed: bool,
) -> Result<Vec<i64>, Failure> {
    let offset_specs = keys.iter().map(|key| (key.clone(), spec)).collect();
    let mut found = user.admin().list_offsets(&offset_specs, read_committed).await?;
    let offset = |key: &TopicPartition| {
        let found = found
            .remove(key)
            .ok_or_else(|| Failure::unavailable("A partition is missing from the leader's response."))?;
        let found = found.map_err(|rejection| {
            Failure::from(rejection).with_context(&format!("Partition {} of {}:", key.1, key.0))
        })?;
        Ok(if found.offset.0 < 0 { i64::MAX } else { found.offset.0 })
    };
    keys.iter().map(offset).collect()
}

/// Returns a link to the records of a partition, starting at `offset`.
pub(crate) fn from_offset(topic: &str, partition: i32, offset: i64) -> String {
    link("records", &[("topic", &topic), ("partition", &partition), ("from", &"offset"), ("start", &offset)])
}

/// Returns a link to `page` for one record.
fn record_link(page: &str, topic: &str, partition: i32, offset: i64) -> String {
    link(page, &[("topic", &topic), ("partition", &partition), ("offset", &offset)])
}
