//! The keys of objects, relative to `object.storage.url`. They are a stored format.
//!
//! ```text
//! <timeline>/start
//! <timeline>/chunks/<topic id>/<partition>/<base>-<end>-<epoch>-<max timestamp>-<written>[-<size>-<timeline number>-<position>]
//! <timeline>/generations/<topic id>/<partition>/<id>/
//! <timeline>/journal/<node>/<hour>/<minute>/<time>-<run>-<sequence>
//! <timeline>/metadata/<node>/<time>
//! <timeline>/horizon/<time>
//! <timeline>/pins/<timeline>-<renewed>
//! <timeline>/imported
//! <timeline>/conflict
//! <timeline>/witnesses/<position>
//! <timeline>/continued/<topic id>/<partition>
//! ```

use milena_protocol::{LeaderEpoch, NodeId, Offset, Timestamp, TopicId};

use super::JournalName;
use crate::fetcher::Key;
use crate::metadata::history::Position;
use crate::metadata::{ConfigResource, MetadataImage, ResourceType};

/// The cluster-wide configuration key that stores the timeline. Only the controller writes it.
pub const TIMELINE_KEY: &str = "object.storage.timeline";
/// The cluster-wide configuration key with the earlier timelines of this metadata log, newest first and separated by commas.
pub(crate) const PREDECESSORS_KEY: &str = "object.storage.predecessors";
/// The text of the timestamp -1 in a key. A minus sign would be read as a separator.
const NO_TIMESTAMP: &str = "none";

/// The name of a timeline, which is the first path segment of all its keys. The prefix methods return strings that end in `/`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub struct Timeline(String);

impl Timeline {
    /// Creates a timeline. The names of timelines sort by creation time.
    pub fn new(now: Timestamp, random: u64) -> Self {
        Self(format!("{:013}-{random:016x}", now.0.max(0)))
    }

    /// Parses a name. Accepts only the names that [`Self::new`] creates.
    pub fn parse(name: &str) -> Option<Self> {
        let (time, random) = name.split_once('-')?;
        let timeline = Self::new(Timestamp(time.parse().ok()?), u64::from_str_radix(random, 16).ok()?);
        (timeline.0 == name).then_some(timeline)
    }

    /// Returns the creation time, or 0 if the name has none.
    pub fn started(&self) -> Timestamp {
        Timestamp(self.0.split_once('-').and_then(|(time, _)| time.parse().ok()).unwrap_or(0))
    }

    /// Returns this timeline with a name that sorts after `earlier`, whatever the clocks say.
    #[must_use]
    pub fn after(&self, earlier: Option<&Self>) -> Self {
        let time = earlier.map_or(self.started(), |it| it.started().plus_ms(1).max(self.started()));
        Self::new(time, self.random())
    }

    fn random(&self) -> u64 {
        self.0.split_once('-').and_then(|(_, random)| u64::from_str_radix(random, 16).ok()).unwrap_or(0)
    }

    /// Returns the timeline of the cluster, if it has one.
    pub fn of(image: &MetadataImage) -> Option<Self> {
        let stored = image.config(&ConfigResource::new(ResourceType::Broker, ""))?.get(TIMELINE_KEY)?;
        // A cluster that was migrated from Apache Kafka can have any value here, so reject one that is unsafe in an object's key.
        let is_segment = !stored.is_empty() && stored.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        is_segment.then(|| Self(stored.to_string()))
    }

    /// Returns the timelines that the cluster has replaced without a restore, newest first. The last one was its first timeline.
    pub fn predecessors(image: &MetadataImage) -> Vec<Self> {
        let values = image.config(&ConfigResource::new(ResourceType::Broker, ""));
        values
            .and_then(|it| it.get(PREDECESSORS_KEY))
            .into_iter()
            .flat_map(|it| it.split(','))
            .filter_map(Self::parse)
            .collect()
    }

    /// Returns the prefix of all witnesses.
    pub fn witnesses_prefix(&self) -> String {
        format!("{self}/witnesses/")
    }

    /// Returns the key of the object that shows that a partition needs no more chunks of a predecessor.
    pub fn continued_key(&self, key: Key) -> String {
        format!("{self}/continued/{}/{}", key.topic_id, key.partition)
    }

    /// Returns the key of the object that shows that two metadata histories have written to the timeline.
    pub fn conflict_key(&self) -> String {
        format!("{self}/conflict")
    }

    /// Returns the key of the `start` object, which has the cluster id.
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

    /// Returns the prefix of all objects.
    pub fn prefix(&self) -> String {
        format!("{self}/")
    }

    /// Returns the prefix of all compacted copies.
    pub fn compacted_copies_prefix(&self) -> String {
        format!("{self}/generations/")
    }

    /// Returns the prefix of a partition's compacted copies.
    pub fn partition_compacted_copies_prefix(&self, key: Key) -> String {
        format!("{}{}/{}/", self.compacted_copies_prefix(), key.topic_id, key.partition)
    }

    /// Returns the prefix of the objects of one compacted copy.
    pub fn compacted_copy_prefix(&self, key: Key, id: Timestamp) -> String {
        format!("{}{:013}/", self.partition_compacted_copies_prefix(key), id.0)
    }

    /// Returns the prefix of all journals.
    pub fn journals_prefix(&self) -> String {
        format!("{self}/journal/")
    }

    /// Returns the key of a journal. The key includes the journal's time as hours since 1970, and as minutes since 1970.
    pub fn journal_key(&self, name: JournalName) -> String {
        format!(
            "{}{}/{:07}/{:09}/{}",
            self.journals_prefix(),
            name.node,
            name.time.0 / 3_600_000,
            name.time.0 / 60_000,
            name.name()
        )
    }

    /// Returns the prefix of all metadata objects.
    pub fn metadata_prefix(&self) -> String {
        format!("{self}/metadata/")
    }

    /// Returns the key of a metadata object.
    pub fn metadata_key(&self, node: NodeId, time: Timestamp) -> String {
        format!("{}{node}/{:013}", self.metadata_prefix(), time.0)
    }

    /// Returns the prefix of the objects that store the horizon.
    pub fn horizon_prefix(&self) -> String {
        format!("{self}/horizon/")
    }

    /// Returns the key of the object that sets the horizon to `time`. Earlier points can then not be restored.
    pub fn horizon_key(&self, time: Timestamp) -> String {
        format!("{}{:013}", self.horizon_prefix(), time.0)
    }

    /// Returns the prefix of all pins.
    pub fn pins_prefix(&self) -> String {
        format!("{self}/pins/")
    }

    /// Returns the key of a pin in this timeline. `by` is the timeline that imports this one.
    pub fn pin_key(&self, by: &Self, renewed: Timestamp) -> String {
        format!("{}{by}-{:013}", self.pins_prefix(), renewed.0)
    }

    /// Returns the key of the object that marks the end of the import. The timeline then no longer needs its source.
    pub fn imported_key(&self) -> String {
        format!("{self}/imported")
    }
}

/// The facts about a chunk that a listing provides. Chunks and their names both sort by `base`, then by `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Chunk {
    /// The first offset.
    pub base: Offset,
    /// The offset after the last one.
    pub end: Offset,
    /// The leader epoch of the batches. A leader of a later epoch can have uploaded them.
    pub epoch: LeaderEpoch,
    /// The largest timestamp of the batches, or -1.
    pub max_timestamp: Timestamp,
    /// The leader's time when it built the chunk.
    pub written: Timestamp,
    /// `None` in format version 1, and if an import has built the chunk.
    pub upload: Option<Upload>,
    /// The listed size of the object, including its footer.
    pub size_bytes: u64,
}

/// The part of a chunk's name that format version 2 adds. A copy in another timeline keeps it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Upload {
    size_bytes: u64,
    /// The random number of the timeline.
    timeline: u64,
    /// This metadata has the election of the uploader. Unlike a leader epoch, a position cannot repeat.
    position: Position,
}

impl Upload {
    fn parse(text: &str) -> Option<Self> {
        let mut fields = text.splitn(3, '-');
        Some(Self {
            size_bytes: fields.next()?.parse().ok()?,
            timeline: u64::from_str_radix(fields.next()?, 16).ok()?,
            position: Position::parse(fields.next()?)?,
        })
    }
}

impl Chunk {
    /// Returns the largest timestamp, or the time of the upload if no record has one.
    pub fn retention_timestamp(&self) -> Timestamp {
        if self.max_timestamp.0 < 0 { self.written } else { self.max_timestamp }
    }

    /// Returns the chunk with a name of format version 2.
    #[must_use]
    pub fn with_upload(self, timeline: &Timeline, position: Position) -> Self {
        Self {
            upload: Some(Upload { size_bytes: self.size_bytes, timeline: timeline.random(), position }),
            ..self
        }
    }

    /// Returns the position of the uploader, if the chunk was first uploaded to `timeline`.
    pub fn position_in(&self, timeline: &Timeline) -> Option<Position> {
        self.upload.filter(|it| it.timeline == timeline.random()).map(|it| it.position)
    }

    /// Returns false if the object does not have the size in its name.
    pub fn is_complete(&self) -> bool {
        self.upload.is_none_or(|it| it.size_bytes == self.size_bytes)
    }

    /// Returns the last path segment of the chunk's key.
    pub fn name(&self) -> String {
        let timestamp = |it: Timestamp| if it.0 < 0 { NO_TIMESTAMP.to_owned() } else { it.to_string() };
        let (max_timestamp, written) = (timestamp(self.max_timestamp), timestamp(self.written));
        let upload = self
            .upload
            .map(|it| format!("-{}-{:016x}-{}", it.size_bytes, it.timeline, it.position))
            .unwrap_or_default();
        format!("{:020}-{:020}-{}-{max_timestamp}-{written}{upload}", self.base.0, self.end.0, self.epoch)
    }

    /// Parses the last path segment of a key. Accepts only the output of [`Self::name`], so that two keys never mean one chunk.
    pub fn parse(name: &str, size_bytes: u64) -> Option<Self> {
        let timestamp = |text: &str| match text {
            NO_TIMESTAMP => Some(Timestamp::NONE),
            _ => text.parse().ok().map(Timestamp),
        };
        let mut fields = name.splitn(6, '-');
        let chunk = Self {
            base: Offset(fields.next()?.parse().ok()?),
            end: Offset(fields.next()?.parse().ok()?),
            epoch: LeaderEpoch(fields.next()?.parse().ok()?),
            max_timestamp: timestamp(fields.next()?)?,
            written: timestamp(fields.next()?)?,
            upload: fields.next().and_then(Upload::parse),
            size_bytes,
        };
        (chunk.base < chunk.end && chunk.name() == name).then_some(chunk)
    }
}
