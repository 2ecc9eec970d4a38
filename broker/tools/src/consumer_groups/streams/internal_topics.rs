//! Selects and deletes the repartition and changelog topics of a streams group.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::sync::LazyLock;

use milena_client::ClientError;
use milena_client::admin::StreamsGroupDescription;
use regex::Regex;

use super::source_topics;
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::{Out, java};

/// The endings of the topic names that Kafka Streams generates.
static GENERATED_ENDING: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = "-(changelog|repartition|subscription-(registration|response)-topic|\
                   KTABLE-FK-JOIN-SUBSCRIPTION-(REGISTRATION|RESPONSE)-[0-9]+-topic)$";
    Regex::new(pattern).expect("the pattern is valid")
});

/// The error of each topic that was not deleted.
pub(super) type TopicErrors = BTreeMap<String, ClientError>;

/// Returns the topics that `--delete-all-internal-topics` deletes. A member can declare any topic as internal, so source topics
/// and topics with a name that Kafka Streams would not generate are kept.
pub(super) fn select(
    id: &str,
    group: &StreamsGroupDescription,
    out: &mut Out,
) -> Result<Vec<String>, Failure> {
    let declared: BTreeSet<&String> = group
        .subtopologies
        .values()
        .flat_map(|it| it.repartition_source_topics.union(&it.changelog_topics))
        .collect();
    let mut selected = Vec::new();
    for &topic in declared.difference(&source_topics(group)) {
        if has_generated_name(id, topic) {
            selected.push(topic.clone());
        } else {
            write_error!(
                out,
                "\nError: The internal topic '{topic}' is not inferred as internal and thus will not be deleted with the \
                 group '{id}'."
            )?;
        }
    }
    Ok(selected)
}

fn has_generated_name(id: &str, topic: &str) -> bool {
    topic.strip_prefix(id).is_some_and(|rest| rest.starts_with('-')) && GENERATED_ENDING.is_match(topic)
}

pub(super) async fn delete(cluster: &Cluster, topics: &[String]) -> TopicErrors {
    match cluster.retry(async || cluster.admin.delete_topics(topics).await).await {
        Ok(results) => results
            .into_iter()
            .filter_map(|(topic, result)| Some((topic, ClientError::Refused(result.err()?))))
            .collect(),
        Err(error) => topics.iter().map(|topic| (topic.clone(), error.clone())).collect(),
    }
}

/// Prints the results of `--delete`. There is one entry for each deleted group that had internal topics.
pub(super) fn print_deleted(results: &BTreeMap<String, TopicErrors>, out: &mut Out) -> Result<(), Failure> {
    if results.is_empty() {
        return Ok(());
    }
    if results.values().all(BTreeMap::is_empty) {
        let ids = Vec::from_iter(results.keys().map(String::as_str)).join("', '");
        writeln!(
            out,
            "Deletion of associated internal topics of the streams groups ('{ids}') was successful."
        )?;
        return Ok(());
    }
    writeln!(out, "Deletion of some associated internal topics failed:")?;
    for (id, errors) in results {
        if let Some(cause) = errors.values().next().map(java::cause) {
            writeln!(
                out,
                "* Internal topics of the streams group '{id}' could not be deleted due to: {cause}"
            )?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_name_has_the_group_id_and_a_known_ending() {
        for (topic, is_generated) in [
            ("app-counts-changelog", true),
            ("app-words-repartition", true),
            ("app-join-subscription-registration-topic", true),
            ("app-KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-0000000014-topic", true),
            ("app-KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-x-topic", false),
            ("app-counts-changelog-copy", false),
            ("app2-counts-changelog", false),
            ("other-counts-changelog", false),
        ] {
            assert_eq!(has_generated_name("app", topic), is_generated, "{topic}");
        }
    }
}
