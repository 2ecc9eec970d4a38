//! Record pages. `search` selects records, `reader` reads a partition and `scan` fills a page. `list`, `one`, `export` and
//! `write` contain the request handlers.

use std::sync::Arc;
use std::time::Duration;

use milena_client::admin::{OffsetSpec, TopicPartition};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::failure::Failure;
use crate::page::link;
use crate::user::Visitor;

pub(crate) mod export;
mod lines;
pub(crate) mod list;
pub(crate) mod one;
mod reader;
mod scan;
mod search;
pub(crate) mod write;

/// Maximum number of concurrent requests of each kind that hold record batches or uploads in the broker's memory.
const TURNS_MAX: usize = 2;
const TURN_TIMEOUT: Duration = Duration::from_secs(15);

/// Limits the console's memory use. Downloads and uploads can be slow, so they have separate permits and do not block pages.
#[derive(Debug)]
pub(crate) struct Turns {
    pages: Arc<Semaphore>,
    downloads: Arc<Semaphore>,
    changes: Arc<Semaphore>,
}

impl Default for Turns {
    fn default() -> Self {
        let [pages, downloads, changes] = [(); 3].map(|()| Arc::new(Semaphore::new(TURNS_MAX)));
        Self { pages, downloads, changes }
    }
}

impl Turns {
    async fn page(&self) -> Result<OwnedSemaphorePermit, Failure> {
        take(&self.pages, "searches").await
    }

    async fn download(&self) -> Result<OwnedSemaphorePermit, Failure> {
        take(&self.downloads, "downloads").await
    }

    pub(crate) async fn change(&self) -> Result<OwnedSemaphorePermit, Failure> {
        take(&self.changes, "changes").await
    }
}

async fn take(permits: &Arc<Semaphore>, kind: &str) -> Result<OwnedSemaphorePermit, Failure> {
    let permit = timeout(TURN_TIMEOUT, permits.clone().acquire_owned()).await.ok().and_then(Result::ok);
    permit.ok_or_else(|| {
        Failure::unavailable(format!("The console runs {TURNS_MAX} {kind} at a time. Try again in a moment."))
    })
}

/// Looks up an offset for each of `keys`, in order. Returns `i64::MAX` for a partition whose records are all older than the
/// requested time.
pub(crate) async fn offsets(
    user: &Visitor,
    keys: &[TopicPartition],
    spec: OffsetSpec,
    read_committed: bool,
) -> Result<Vec<i64>, Failure> {
    let offset_specs = keys.iter().map(|key| (key.clone(), spec)).collect();
    let mut found = user.admin().list_offsets(&offset_specs, read_committed).await?;
    let offset = |key: &TopicPartition| {
        let found =
            found.remove(key).ok_or_else(|| Failure::unavailable("A partition is missing from the leader's response."))?;
        let found = found
            .map_err(|rejection| Failure::from(rejection).after(&format!("Partition {} of {}:", key.1, key.0)))?;
        Ok(if found.offset.0 < 0 { i64::MAX } else { found.offset.0 })
    };
    keys.iter().map(offset).collect()
}

/// Returns a link to the records of a partition, starting at `offset`.
pub(crate) fn from_offset(topic: &str, partition: i32, offset: i64) -> String {
    link("records", &[("topic", &topic), ("partition", &partition), ("from", &"offset"), ("start", &offset)])
}

/// Returns a link to `page` for one record.
fn about(page: &str, topic: &str, partition: i32, offset: i64) -> String {
    link(page, &[("topic", &topic), ("partition", &partition), ("offset", &offset)])
}
