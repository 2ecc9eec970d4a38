//! The metadata history: the identity of a metadata log.
//!
//! Offsets and epochs repeat after a format, a restore or a rollback. So each controller appends a random number to
//! [`HISTORY_KEY`] when it becomes active. Two logs have the same records up to an offset only if they have the same
//! [`Activation`] there. The first activation is the id of the history.
//!
//! Controllers of Apache Kafka and of earlier versions add no activation, and can remove the key. Such logs are not compared.

use std::fmt;

use milena_protocol::{MetadataRecord, Offset};

use super::{ConfigResource, MetadataImage, ResourceType};
use crate::remote::state_record;

/// The cluster-wide configuration key with the activations, oldest first and separated by commas. Only the controller writes it.
pub const HISTORY_KEY: &str = "milena.history.v1";
/// At this length, a new activation replaces the second one.
const ACTIVATIONS_MAX: usize = 64;

/// The start of one controller's time as the active controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{offset}-{random:016x}")]
pub struct Activation {
    /// The offset after the records of earlier controllers. Raft's control records do not count.
    pub offset: Offset,
    /// A number that no other activation has.
    pub random: u64,
}

/// Identifies all committed records below `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{end}-{activation}")]
pub struct Position {
    /// The offset after the last record.
    pub end: Offset,
    /// The last activation below `end`.
    pub activation: Activation,
}

/// The activations of a committed metadata log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MetadataHistory {
    activations: Vec<Activation>,
    /// The offset after the last committed record of a controller. It can be too low directly after a snapshot.
    pub end: Offset,
}

impl MetadataHistory {
    /// Returns the history of `image`.
    pub fn of(image: &MetadataImage) -> Self {
        let values = image.config(&ConfigResource::new(ResourceType::Broker, ""));
        let history =
            Self::parse(values.and_then(|it| it.get(HISTORY_KEY)).map_or("", |it| it), image.next_offset());
        let end = image.records_end().max(history.last().map(|it| it.offset + 1));
        Self { end: end.unwrap_or_default(), ..history }
    }

    /// Parses the result of [`Self::encode`]. An invalid text gives no activations: Kafka lets clients set the key to any value.
    pub fn parse(text: &str, end: Offset) -> Self {
        let parsed: Option<Vec<_>> = text.splitn(ACTIVATIONS_MAX, ',').map(Activation::parse).collect();
        let is_valid = |all: &Vec<Activation>| all.is_sorted() && all.iter().all(|it| it.offset < end);
        Self { activations: parsed.filter(is_valid).unwrap_or_default(), end }
    }

    /// Returns the value of [`HISTORY_KEY`].
    pub fn encode(&self) -> String {
        self.activations.iter().map(Activation::to_string).collect::<Vec<_>>().join(",")
    }

    /// Returns the record that adds `activation`.
    pub fn record(mut self, activation: Activation) -> MetadataRecord {
        if self.activations.len() == ACTIVATIONS_MAX {
            self.activations.remove(1);
        }
        self.activations.push(activation);
        state_record(&ConfigResource::new(ResourceType::Broker, ""), HISTORY_KEY, Some(self.encode()))
    }

    /// Returns the newest activation.
    pub fn last(&self) -> Option<Activation> {
        self.activations.last().copied()
    }

    /// Returns the position of the end.
    pub fn position(&self) -> Option<Position> {
        self.last().map(|activation| Position { end: self.end, activation })
    }

    /// Returns true if this log is known to contain `position`.
    pub fn contains(&self, position: Position) -> bool {
        position.end <= self.end && self.activation_below(position.end) == Some(position.activation)
    }

    /// Returns true if this log can never contain `position`.
    pub fn excludes(&self, position: Position) -> bool {
        position.activation.offset < self.end
            && self.activation_below(position.end).is_some_and(|own| own != position.activation)
    }

    fn activation_below(&self, end: Offset) -> Option<Activation> {
        // At the maximum length, activations can be missing after the first one.
        let known = &self.activations[usize::from(self.activations.len() == ACTIVATIONS_MAX)..];
        known.iter().copied().rfind(|it| it.offset < end)
    }

    /// Returns true if the two logs have committed different records.
    pub fn conflicts_with(&self, other: &Self) -> bool {
        let ids = self.activations.first().zip(other.activations.first());
        ids.is_some_and(|(a, b)| a != b && a.offset < other.end && b.offset < self.end)
            || other.position().is_some_and(|it| self.excludes(it))
            || self.position().is_some_and(|it| other.excludes(it))
    }
}

impl Activation {
    fn parse(text: &str) -> Option<Self> {
        let (offset, random) = text.split_once('-')?;
        Some(Self { offset: Offset(offset.parse().ok()?), random: u64::from_str_radix(random, 16).ok()? })
    }
}

impl Position {
    /// Accepts only the text that `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let (end, activation) = text.split_once('-')?;
        let position = Self { end: Offset(end.parse().ok()?), activation: Activation::parse(activation)? };
        (position.to_string() == text).then_some(position)
    }
}

impl fmt::Display for MetadataHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.activations.first().zip(self.last()) {
            Some((id, last)) => write!(f, "id {:016x}, last activation {last}", id.random),
            None => f.write_str("no id"),
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::metadata_records::NoOpRecord;

    use super::*;

    #[test]
    fn histories_conflict_only_if_both_have_committed_past_their_difference() {
        let own = MetadataHistory::parse("0-a,10-b", Offset(20));
        for (case, text, end, conflicts) in [
            ("behind", "0-a", 10, false),
            ("ahead", "0-a,10-b,20-c", 30, false),
            ("Kafka", "", 30, false),
            ("invalid", "10-f,0-f", 30, false),
            ("key removed and written again", "25-c", 30, false),
            ("formatted", "0-f", 5, true),
            ("continued after the copy", "0-a", 11, true),
            ("rolled back", "0-a,10-b,19-c", 30, true),
            ("cold copy", "0-a,10-c", 20, true),
        ] {
            let other = MetadataHistory::parse(text, Offset(end));
            assert_eq!([own.conflicts_with(&other), other.conflicts_with(&own)], [conflicts; 2], "{case}");
        }
    }

    #[test]
    fn leader_change_does_not_hide_the_loss_of_one_record() {
        let activate = |image: &mut MetadataImage, random| {
            let activation = Activation { offset: image.records_end().unwrap_or_default(), random };
            image.replay(image.next_offset(), &MetadataHistory::of(image).record(activation)).unwrap();
        };
        let mut original = MetadataImage::default();
        activate(&mut original, 1);
        let mut copy = original.clone();
        original.replay(Offset(1), &NoOpRecord {}.into()).unwrap();
        copy.skip_to(Offset(2));
        let follower = MetadataHistory::of(&copy);
        activate(&mut copy, 2);
        assert!(MetadataHistory::of(&copy).conflicts_with(&MetadataHistory::of(&original)));
        assert!(!MetadataHistory::of(&copy).conflicts_with(&follower));
    }

    #[test]
    fn long_history_keeps_its_id_and_accepts_all_its_earlier_states() {
        let (mut image, mut states) = (MetadataImage::default(), Vec::new());
        for (offset, random) in (0..).map(Offset).zip(1..200) {
            image.replay(offset, &MetadataHistory::of(&image).record(Activation { offset, random })).unwrap();
            states.push(MetadataHistory::of(&image));
        }
        let last = MetadataHistory::of(&image);
        assert_eq!(last.activations.len(), ACTIVATIONS_MAX);
        assert!(states.iter().all(|state| !last.conflicts_with(state)));
        assert!(last.conflicts_with(&MetadataHistory::parse("0-f", Offset(5))));
    }
}
