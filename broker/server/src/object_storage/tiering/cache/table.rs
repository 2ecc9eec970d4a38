//! The entries of the read cache, and the rules for admission and eviction.
//!
//! The least recently used entry is evicted first. A new entry is protected until its first use, for at most [`PIN_TIME`].
//! Without that, competing readers could evict each other's entries before reading them.
//!
//! If a reader waits for a GET, the GET may start as long as the cache is not completely full. If it had to fit, small GETs could
//! keep taking the free space, and a large one would wait forever. The cache can therefore exceed its capacity by one GET.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use milena_bucket::BucketError;
use milena_client::backoff_delay;
use milena_core::fetcher::Key;
use milena_core::remote::Chunk;
use milena_storage::pack::ChunkFooter;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Maximum number of GETs in flight. Read-ahead stops at half of it.
const GETS_MAX: usize = 64;
/// A loaded entry that has not been read yet is protected from eviction for this long.
pub(super) const PIN_TIME: Duration = Duration::from_secs(5);
/// Each entry counts as this many bytes plus its content. This overhead also limits the number of entries.
const ENTRY_BYTES: usize = 512;
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(8);

/// Identifies the footer or one block of a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Id {
    pub(super) key: Key,
    pub(super) chunk: Chunk,
    /// `None` for the footer.
    pub(super) block: Option<usize>,
}

#[derive(Clone)]
pub(super) enum Content {
    Loading {
        bytes: usize,
        done: CancellationToken,
    },
    /// The size of a footer that did not fit into the first GET.
    FooterSize(usize),
    Footer(Arc<ChunkFooter>),
    Block(Bytes),
    Failed {
        error: BucketError,
        retry_at: Instant,
    },
}

/// A planned GET.
pub(super) struct Load {
    /// Adjacent parts of an object, with their sizes.
    pub(super) parts: Vec<(Id, usize)>,
    /// The chunk's footer. It is cached together with the first block, because a reader cannot use a block without it.
    pub(super) footer: Option<Arc<ChunkFooter>>,
    /// For a reader's GET, the bytes that the reader wants. For a read-ahead, how far ahead of the reader it may load.
    pub(super) window_bytes: usize,
    pub(super) is_ahead: bool,
}

struct Entry {
    content: Content,
    footer: Option<Arc<ChunkFooter>>,
    /// The time from which the entry may be evicted. `None` while its GET is running.
    evictable_at: Option<Instant>,
    failures: u32,
    /// [`Load::window_bytes`] until the entry is first read, and then 0.
    window_bytes: usize,
    /// True if read-ahead has loaded the entry, and it has not been read yet.
    is_ahead: bool,
}

impl Entry {
    fn bytes(&self) -> usize {
        let content = match &self.content {
            Content::Loading { bytes, .. } => *bytes,
            Content::Footer(footer) => memory_bytes(footer),
            Content::Block(bytes) => bytes.len(),
            Content::FooterSize(_) | Content::Failed { .. } => 0,
        };
        ENTRY_BYTES + content + self.footer.as_deref().map_or(0, memory_bytes)
    }
}

#[derive(Default)]
pub(super) struct Table {
    capacity_bytes: usize,
    entries: BTreeMap<Id, Entry>,
    eviction_order: BTreeSet<(Instant, Id)>,
    bytes: usize,
    ahead_bytes: usize,
    gets: usize,
}

impl Table {
    pub(super) fn new(capacity_bytes: usize) -> Self {
        Self { capacity_bytes: capacity_bytes.max(1), ..Self::default() }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns an entry's content without marking it as used. Returns `None` if a GET is necessary.
    pub(super) fn peek(&self, id: Id, now: Instant) -> Option<Content> {
        match self.entries.get(&id).map(|entry| &entry.content) {
            Some(Content::Failed { retry_at, .. }) if *retry_at <= now => None,
            None if id.block.is_none() => {
                let mut blocks = self.entries.range(id..=Id { block: Some(usize::MAX), ..id });
                blocks.find_map(|(_, entry)| entry.footer.clone()).map(Content::Footer)
            }
            content => content.cloned(),
        }
    }

    /// Marks a loaded entry as used. Returns its [`Load::window_bytes`] at the first use, and 0 afterwards.
    pub(super) fn touch(&mut self, id: Id, now: Instant) -> usize {
        let Some(entry) = self.remove(id) else { return 0 };
        let window_bytes = entry.window_bytes;
        self.insert(id, Entry { evictable_at: Some(now), window_bytes: 0, is_ahead: false, ..entry });
        window_bytes
    }

    /// Reserves space for a GET, and returns the token on which readers wait for it. Returns `None` if a limit prevents the GET.
    /// When the GET has ended, the caller must call [`Self::finish`] and cancel the token.
    pub(super) fn admit(&mut self, load: &Load, now: Instant) -> Option<CancellationToken> {
        let mut footer = load.footer.clone();
        let needed = load.parts.iter().map(|(_, bytes)| ENTRY_BYTES + bytes).sum::<usize>()
            + footer.as_deref().map_or(0, memory_bytes);
        let may_read_ahead = self.gets < GETS_MAX / 2 && self.ahead_bytes + needed <= self.capacity_bytes / 2;
        if self.gets >= GETS_MAX || load.is_ahead && !may_read_ahead {
            return None;
        }
        let failures = self.entries.get(&load.parts.first()?.0).map_or(0, |entry| entry.failures);
        while self.bytes + needed > self.capacity_bytes {
            match self.eviction_order.first().copied() {
                Some((at, id)) if at <= now => drop(self.remove(id)),
                _ if load.is_ahead || self.bytes >= self.capacity_bytes => return None,
                _ => break,
            }
        }
        let done = CancellationToken::new();
        for &(id, bytes) in &load.parts {
            let entry = Entry {
                content: Content::Loading { bytes, done: done.clone() },
                footer: footer.take(),
                evictable_at: None,
                failures,
                window_bytes: load.window_bytes,
                is_ahead: load.is_ahead,
            };
            self.remove(id);
            self.insert(id, entry);
        }
        self.gets += 1;
        Some(done)
    }

    /// Stores the results of a GET. Returns an error for the caller to log, but only at the first failure of a block or footer.
    pub(super) fn finish(
        &mut self,
        results: Vec<(Id, Result<Content, BucketError>)>,
        now: Instant,
    ) -> Option<BucketError> {
        self.gets -= 1;
        let mut new_error = None;
        for (id, result) in results {
            let Some(entry) = self.remove(id) else { continue };
            let entry = match result {
                Ok(content) => Entry { content, evictable_at: Some(now + PIN_TIME), ..entry },
                Err(error) => {
                    if entry.failures == 0 {
                        new_error = Some(error.clone());
                    }
                    let retry_at = now + backoff_delay(BACKOFF_MIN, BACKOFF_MAX, entry.failures);
                    let (content, failures) =
                        (Content::Failed { error, retry_at }, entry.failures.saturating_add(1));
                    Entry { content, failures, evictable_at: Some(retry_at), ..entry }
                }
            };
            self.insert(id, entry);
        }
        new_error
    }

    fn insert(&mut self, id: Id, entry: Entry) {
        self.bytes += entry.bytes();
        if entry.is_ahead {
            self.ahead_bytes += entry.bytes();
        }
        self.eviction_order.extend(entry.evictable_at.map(|at| (at, id)));
        self.entries.insert(id, entry);
    }

    fn remove(&mut self, id: Id) -> Option<Entry> {
        let entry = self.entries.remove(&id)?;
        self.bytes -= entry.bytes();
        if entry.is_ahead {
            self.ahead_bytes -= entry.bytes();
        }
        if let Some(at) = entry.evictable_at {
            self.eviction_order.remove(&(at, id));
        }
        Some(entry)
    }
}

fn memory_bytes(footer: &ChunkFooter) -> usize {
    size_of_val(footer.blocks.as_slice())
        + size_of_val(footer.info.epochs.as_slice())
        + size_of_val(footer.info.producers.as_slice())
        + size_of_val(footer.info.aborted.as_slice())
}
