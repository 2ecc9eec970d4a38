//! Parses the record search of a request: an offset range for each partition, and a filter.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use memchr::memmem::Finder;
use milena_client::admin::OffsetSpec;
use milena_client::{Partitioner, ProducerRecord};
use milena_core::acl::Operation;
use milena_protocol::records::{Excerpt, Field};
use milena_protocol::{Bytes, NodeId, PartitionIndex};
use serde::de::IgnoredAny;

use super::condition::Condition;
use super::offsets;
use super::reader::FIELD_BYTES_MAX;
use crate::decode::Decoder;
use crate::failure::Failure;
use crate::fields::Fields;
use crate::user::ConsoleUser;

const STARTS: [&str; 4] = ["newest", "oldest", "offset", "time"];

pub(super) type Ranges = BTreeMap<PartitionIndex, Range<i64>>;

pub(super) struct Search {
    pub(super) topic: String,
    pub(super) ranges: Ranges,
    /// Partitions without a leader. The search skips them.
    pub(super) offline: Vec<i32>,
    /// The partitions that the Java and librdkafka partitioners choose for the searched key.
    pub(super) likely_partitions: Vec<PartitionIndex>,
    /// Whether the newest records come first.
    pub(super) is_backward: bool,
    pub(super) read_committed: bool,
    key: Option<Bytes>,
    text: Option<Finder<'static>>,
    /// The header name to match, and optionally its value.
    header: Option<(String, Option<String>)>,
    /// The condition on a field of the value, which `decoder` converts to JSON.
    field: Option<Condition>,
    decoder: Decoder,
    oversized: AtomicUsize,
    undecoded: AtomicUsize,
}

impl Search {
    pub(super) async fn from_request(user: &ConsoleUser) -> Result<Self, Failure> {
        let (fields, topic) = (&user.fields, user.topic("topic", Operation::Read)?);
        let chosen = fields.optional("partition")?.map(PartitionIndex);
        if let Some(index) = chosen.filter(|index| topic.partition(*index).is_none()) {
            return Err(Failure::not_found(format!("{} has no partition {index}.", topic.name)));
        }
        let (online, offline): (Vec<_>, Vec<_>) = topic
            .partitions()
            .filter(|(index, _)| chosen.is_none_or(|chosen| chosen == *index))
            .partition(|(_, partition)| partition.leader != NodeId::NONE);
        let non_empty = |name| Some(fields.exact(name)).filter(|text| !text.is_empty());
        let keyed = ProducerRecord {
            key: non_empty("key").map(|key| key.to_owned().into()),
            ..ProducerRecord::default()
        };
        let likely = [Partitioner::Java, Partitioner::Librdkafka]
            .map(|partitioner| partitioner.partition(&keyed, topic.partitions().count()));
        let mut search = Self {
            topic: topic.name.to_string(),
            ranges: Ranges::new(),
            offline: offline.iter().map(|(index, _)| index.0).collect(),
            likely_partitions: likely.into_iter().flatten().collect(),
            is_backward: start_kind(fields)? == "newest",
            read_committed: !fields.is_on("uncommitted"),
            key: keyed.key,
            field: fields.optional::<String>("field")?.as_deref().map(Condition::parse).transpose()?,
            decoder: Decoder::from_request(user, FIELD_BYTES_MAX)?,
            oversized: AtomicUsize::new(0),
            undecoded: AtomicUsize::new(0),
            text: non_empty("text").map(|text| Finder::new(text).into_owned()),
            header: non_empty("header").map(|header| match header.split_once('=') {
                Some((name, value)) => (name.trim().to_owned(), Some(value.trim().to_owned())),
                None => (header.trim().to_owned(), None),
            }),
        };
        search.ranges = search.stored_ranges(user, online.iter().map(|(index, _)| *index).collect()).await?;
        search.narrow(fields)?;
        Ok(search)
    }

    /// Returns the offset range of each partition, from the requested start to the end offset.
    async fn stored_ranges(
        &self,
        user: &ConsoleUser,
        partitions: Vec<PartitionIndex>,
    ) -> Result<Ranges, Failure> {
        let keys: Vec<_> = partitions.iter().map(|index| (self.topic.clone(), *index)).collect();
        let (spec, lowest) = match start_kind(&user.fields)? {
            "time" => (OffsetSpec::At(user.fields.time("start")?), 0),
            "offset" => (OffsetSpec::Earliest, user.fields.required("start")?),
            _ => (OffsetSpec::Earliest, 0),
        };
        let starts = offsets(user, &keys, spec, self.read_committed).await?;
        let ends = offsets(user, &keys, OffsetSpec::Latest, self.read_committed).await?;
        let ranges = starts.into_iter().zip(ends).map(|(start, end)| start.max(lowest).min(end)..end);
        Ok(partitions.into_iter().zip(ranges).collect())
    }

    /// Narrows the offset ranges with two request fields. `at` holds the positions where the previous page ended, and lists only
    /// partitions that have more records. `after` holds the positions up to which the live tail has already shown records.
    fn narrow(&mut self, fields: &Fields) -> Result<(), Failure> {
        let (at, after) = (parse_positions(fields, "at")?, parse_positions(fields, "after")?);
        self.ranges.retain(|index, _| at.is_empty() || at.contains_key(index));
        for (index, range) in &mut self.ranges {
            let (start, end) =
                if self.is_backward { (after.get(index), at.get(index)) } else { (at.get(index), None) };
            range.start = start.map_or(range.start, |start| range.start.max(*start));
            range.end = end.map_or(range.end, |end| range.end.min(*end)).max(range.start);
        }
        Ok(())
    }

    /// Whether the filter needs every byte of a record.
    pub(super) fn reads_all_bytes(&self) -> bool {
        self.text.is_some()
    }

    /// Returns the number of values so far that were too large for the field filter.
    pub(super) fn oversized(&self) -> usize {
        self.oversized.load(Ordering::Relaxed)
    }

    /// Returns the number of values so far that the field filter could not decode with their schema.
    pub(super) fn undecoded(&self) -> usize {
        self.undecoded.load(Ordering::Relaxed)
    }

    pub(super) async fn matches(&self, record: &Excerpt) -> bool {
        if !self.matches_bytes(record) {
            return false;
        }
        let Some(condition) = &self.field else { return true };
        // The decoder does not treat text with a byte-order mark or invisible characters as JSON.
        if let Some(json) = record.value.as_ref().and_then(stored_json) {
            return condition.matches(json);
        }
        let [_, value] = self.decoder.record(record).await;
        if value.is_cut || value.size_bytes > FIELD_BYTES_MAX {
            self.oversized.fetch_add(1, Ordering::Relaxed);
            return false;
        }
        // JSON after a schema id is readable without its schema.
        if value.note.is_some() && value.format != "json" {
            self.undecoded.fetch_add(1, Ordering::Relaxed);
            return false;
        }
        condition.matches(&value.text)
    }

    fn matches_bytes(&self, record: &Excerpt) -> bool {
        let is = |field: Option<&Field>, expected: &[u8]| {
            field.is_some_and(|it| it.is_whole() && it.bytes == expected)
        };
        let has_header = |(name, value): &(String, Option<String>)| {
            let mut named = record.headers.iter().filter(|header| is(Some(&header.0), name.as_bytes()));
            named.any(|header| value.as_ref().is_none_or(|value| is(header.1.as_ref(), value.as_bytes())))
        };
        let has_text = |text: &Finder<'_>| {
            let headers = record.headers.iter().flat_map(|(name, value)| value.iter().chain([name]));
            record
                .key
                .iter()
                .chain(&record.value)
                .chain(headers)
                .any(|field| text.find(&field.bytes).is_some())
        };
        self.key.as_ref().is_none_or(|key| is(record.key.as_ref(), key))
            && self.header.as_ref().is_none_or(has_header)
            && self.text.as_ref().is_none_or(has_text)
    }
}

/// Returns the text of a value that is a JSON object or array, and is small enough for the field filter.
fn stored_json(value: &Field) -> Option<&str> {
    if value.size_bytes > FIELD_BYTES_MAX {
        return None;
    }
    let text = str::from_utf8(&value.bytes).ok()?.trim_start_matches('\u{feff}').trim_start();
    (text.starts_with(['{', '[']) && serde_json::from_str::<IgnoredAny>(text).is_ok()).then_some(text)
}

/// Returns one of [`STARTS`]. A `start` field always takes effect: unless `from` names its kind, an integer is an offset.
fn start_kind(fields: &Fields) -> Result<&'static str, Failure> {
    Ok(match (fields.choice("from", &STARTS)?, fields.text("start")) {
        (kind @ ("offset" | "time"), _) | (kind, "") => kind,
        (_, start) if start.parse::<i64>().is_ok() => "offset",
        _ => "time",
    })
}

/// Formats positions as `partition-offset`, separated by dots. Neither separator needs percent-encoding in a URL.
pub(super) fn format_positions(positions: impl Iterator<Item = (PartitionIndex, i64)>) -> String {
    positions.map(|(partition, offset)| format!("{partition}-{offset}")).collect::<Vec<_>>().join(".")
}

fn parse_positions(fields: &Fields, name: &str) -> Result<BTreeMap<PartitionIndex, i64>, Failure> {
    let parse_position = |text: &str| {
        let (partition, offset) = text.split_once('-')?;
        Some((PartitionIndex(partition.parse().ok()?), offset.parse().ok()?))
    };
    let places = fields.text(name).split_terminator('.').map(parse_position).collect::<Option<_>>();
    places.ok_or_else(|| {
        Failure::bad_request(format!("{name} must be PARTITION-OFFSET pairs separated by dots."))
    })
}
