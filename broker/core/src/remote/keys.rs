//! The keys of objects, relative to `object.storage.url`. They are a stored format.
//!
//! ```text
//! <timeline>/start
//! <timeline>/chunks/<topic id>/<partition>/<base>-<end>-<epoch>-<max timestamp>-<written>
//! ```

use std::fmt;

use milena_protocol::{LeaderEpoch, Offset, Timestamp, TopicId};

use crate::fetcher::Key;
use crate::metadata::{ConfigResource, MetadataImage, ResourceType};

/// The cluster-wide configuration key that stores the timeline. Only the controller writes it.
pub const TIMELINE_KEY: &str = "object.storage.timeline";
/// Stands for the timestamp -1, whose sign would be read as a separator.
const NO_TIMESTAMP: &str = "none";

/// The first path segment of all objects of one cluster. Every prefix that it returns ends in `/`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timeline(String);

impl Timeline {
    /// Creates a timeline. The names of timelines sort by creation time.
    pub fn new(now: Timestamp, random: u64) -> Self {
        Self(format!("{:013}-{random:016x}", now.0.max(0)))
    }

    /// Returns the timeline of the cluster, if it has one.
    pub fn of(image: &MetadataImage) -> Option<Self> {
        let stored = image.config(&ConfigResource::new(ResourceType::Broker, ""))?.get(TIMELINE_KEY)?;
        // Apache Kafka stores any value for an unknown key, so a migrated cluster can have one that is not a path segment.
        let is_segment = !stored.is_empty() && stored.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        is_segment.then(|| Self(stored.to_string()))
    }

    /// Returns the key of the object that has the cluster id.
    pub fn start_key(&self) -> String {
        format!("{self}/start")
    }

    /// Returns the prefix of all chunks.
    pub fn chunks_prefix(&self) -> String {
        format!("{self}/chunks/")
    }

    /// Returns the prefix of a topic's chunks. The id is in URL-safe base64.
    pub fn topic_prefix(&self, topic: TopicId) -> String {
        format!("{}{topic}/", self.chunks_prefix())
    }

    /// Returns the prefix of a partition's chunks.
    pub fn partition_prefix(&self, key: Key) -> String {
        format!("{}{}/", self.topic_prefix(key.topic_id), key.partition)
    }

    /// Returns the key of a chunk.
    pub fn chunk_key(&self, key: Key, chunk: &Chunk) -> String {
        format!("{}{}", self.partition_prefix(key), chunk.name())
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A chunk as a listing shows it. Chunks and their names both sort by `base`, then by `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Chunk {
    /// The first offset.
    pub base: Offset,
    /// The offset after the last one.
    pub end: Offset,
    /// The leader epoch of the batches. The leader that uploaded them can have a higher one.
    pub epoch: LeaderEpoch,
    /// The largest timestamp of the batches, or -1.
    pub max_timestamp: Timestamp,
    /// The leader's time when it built the chunk.
    pub written: Timestamp,
    /// The size of the object, including its footer. It is not part of the name.
    pub size_bytes: u64,
}

impl Chunk {
    /// Returns the last path segment of the chunk's key.
    pub fn name(&self) -> String {
        let timestamp = |it: Timestamp| if it.0 < 0 { NO_TIMESTAMP.to_owned() } else { it.to_string() };
        let (max_timestamp, written) = (timestamp(self.max_timestamp), timestamp(self.written));
        format!("{:020}-{:020}-{}-{max_timestamp}-{written}", self.base.0, self.end.0, self.epoch)
    }

    /// Parses a name. Accepts only the exact output of [`Self::name`], so that each chunk means one object.
    pub fn parse(name: &str, size_bytes: u64) -> Option<Self> {
        let timestamp = |text: &str| match text {
            NO_TIMESTAMP => Some(Timestamp::NONE),
            _ => text.parse().ok().map(Timestamp),
        };
        let mut fields = name.split('-');
        let chunk = Self {
            base: Offset(fields.next()?.parse().ok()?),
            end: Offset(fields.next()?.parse().ok()?),
            epoch: LeaderEpoch(fields.next()?.parse().ok()?),
            max_timestamp: timestamp(fields.next()?)?,
            written: timestamp(fields.next()?)?,
            size_bytes,
        };
        (chunk.base < chunk.end && chunk.name() == name).then_some(chunk)
    }
}
