//! Records: `search` says which, `reader` reads a partition, `scan` fills a page; `list`, `one`, `export` and `write` answer.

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

/// Requests of each kind that hold record batches or uploads in the broker's memory at a time.
const TURNS_MAX: usize = 2;
const TURN_TIMEOUT: Duration = Duration::from_secs(15);

/// Limits the memory of the console. Slow downloads and uploads have turns of their own, so that pages go on.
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

async fn take(turns: &Arc<Semaphore>, kind: &str) -> Result<OwnedSemaphorePermit, Failure> {
    let turn = timeout(TURN_TIMEOUT, turns.clone().acquire_owned()).await.ok().and_then(Result::ok);
    turn.ok_or_else(|| {
        Failure::unavailable(format!("The console runs {TURNS_MAX} {kind} at a time. Try again in a moment."))
    })
}

/// An offset for each of `keys`, in their order; `i64::MAX` where every record is older than the wanted time.
pub(crate) async fn offsets(
    visitor: &Visitor,
    keys: &[TopicPartition],
    spec: OffsetSpec,
    read_committed: bool,
) -> Result<Vec<i64>, Failure> {
    let wanted = keys.iter().map(|key| (key.clone(), spec)).collect();
    let mut found = visitor.admin().list_offsets(&wanted, read_committed).await?;
    let offset = |key: &TopicPartition| {
        let found =
            found.remove(key).ok_or_else(|| Failure::unavailable("A leader left a partition out."))?;
        let found = found
            .map_err(|refused| Failure::from(refused).after(&format!("Partition {} of {}:", key.1, key.0)))?;
        Ok(if found.offset.0 < 0 { i64::MAX } else { found.offset.0 })
    };
    keys.iter().map(offset).collect()
}

/// A link to the records of a partition from an offset on.
pub(crate) fn from_offset(topic: &str, partition: i32, offset: i64) -> String {
    link("records", &[("topic", &topic), ("partition", &partition), ("from", &"offset"), ("start", &offset)])
}

/// A link to `page` about one record.
fn about(page: &str, topic: &str, partition: i32, offset: i64) -> String {
    link(page, &[("topic", &topic), ("partition", &partition), ("offset", &offset)])
}
