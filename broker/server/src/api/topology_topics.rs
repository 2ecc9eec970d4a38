//! The topic names in the topology of a StreamsGroupHeartbeat request. Used by the guard and by the handler.
//!
//! Source: `KafkaApis` of Apache Kafka 4.3.

use std::collections::BTreeSet;

use bytestring::ByteString;
use milena_core::controller::Rejection;
use milena_core::metadata::topic_name;
use milena_protocol::ErrorCode;
use milena_protocol::messages::StreamsGroupHeartbeatRequest;

/// Maximum number of names in a message, and the maximum length of each. Clients reject a string of more than 32,767 bytes.
const LISTED_NAMES_MAX: usize = 20;
const LISTED_CHARS_MAX: usize = 300;

/// Returns the topics that the topology reads or writes. A name can appear more than once.
pub(super) fn names(request: &StreamsGroupHeartbeatRequest) -> impl Iterator<Item = &ByteString> {
    request.topology.iter().flat_map(|topology| &topology.subtopologies).flat_map(|it| {
        let internal = it.repartition_source_topics.iter().chain(&it.state_changelog_topics);
        it.source_topics.iter().chain(&it.repartition_sink_topics).chain(internal.map(|topic| &topic.name))
    })
}

/// Returns STREAMS_INVALID_TOPOLOGY if the topology has a coordinator's topic or an invalid name.
pub(super) fn validate(request: &StreamsGroupHeartbeatRequest) -> Result<(), Rejection> {
    let prohibited = names(request).filter(|name| topic_name::is_internal(name));
    let invalid = names(request).filter(|name| topic_name::validate(name).is_err());
    let message = if let Some(topics) = list(prohibited, ",") {
        format!("Use of Kafka internal topics {topics} in a Kafka Streams topology is prohibited.")
    } else if let Some(topics) = list(invalid, ",") {
        format!("Topic names {topics} are not valid topic names.")
    } else {
        return Ok(());
    };
    Err(Rejection::new(ErrorCode::StreamsInvalidTopology, message))
}

/// Joins the first distinct names for a message. Returns `None` if there are no names.
pub(super) fn list<'a>(names: impl Iterator<Item = &'a ByteString>, separator: &str) -> Option<String> {
    let mut seen = BTreeSet::<&str>::new();
    let first = names.map(|name| &**name).filter(|name| seen.insert(*name)).take(LISTED_NAMES_MAX);
    let listed: Vec<String> = first.map(|name| name.chars().take(LISTED_CHARS_MAX).collect()).collect();
    (!listed.is_empty()).then(|| listed.join(separator))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_of_many_long_names_fits_in_a_response() {
        let long = char::MAX.to_string().repeat(1_000);
        let names: Vec<ByteString> = (0..100).map(|number| format!("{number}{long}").into()).collect();
        assert!(list(names.iter(), ",").unwrap().len() < 30_000);
    }
}
