//! Decides how a copy is replicated: like its source if this cluster has enough brokers, and never below this cluster's defaults.

use milena_protocol::messages::describe_configs::DescribeConfigsResult;

use super::SourceTopic;
use crate::config::Properties;
use crate::config::broker::server::DEFAULT_REPLICATION_FACTOR;
use crate::config::effective::{Layers, Source};
use crate::config::topic::MIN_INSYNC_REPLICAS;
use crate::metadata::MetadataImage;

/// The number of replicas if `default.replication.factor` is unset. From this number on, an unset `min.insync.replicas` is 2.
const DEFAULT_REPLICAS: usize = 3;

/// Returns the number of replicas that a copy needs for its promotion.
pub(super) fn required(image: &MetadataImage, source: &SourceTopic) -> usize {
    source.replicas.min(brokers(image))
}

/// Returns the number of replicas of a new copy, or `None` if any default of the controller is enough.
pub(super) fn of_new_copy(image: &MetadataImage, source: &SourceTopic, file: &Properties) -> Option<usize> {
    let default = file.explicit(&DEFAULT_REPLICATION_FACTOR).and_then(|it| it.trim().parse().ok());
    let wanted = source.replicas.max(default.unwrap_or(DEFAULT_REPLICAS));
    (required(image, source) > 1).then(|| wanted.min(brokers(image)))
}

/// Returns the lowest number of replicas of a copy's partitions. A replica that a reassignment adds has not all records yet.
pub(super) fn of_copy(image: &MetadataImage, name: &str) -> usize {
    let partitions = image.topic(name).into_iter().flat_map(|topic| topic.partitions());
    partitions.map(|(_, it)| it.replicas.len().saturating_sub(it.adding_replicas.len())).min().unwrap_or(0)
}

/// Returns the source's `min.insync.replicas` if a copy with these `layers` has a lower one, although it has enough `replicas`.
pub(super) fn missing_min_isr(
    layers: &Layers<'_>,
    replicas: usize,
    source: &SourceTopic,
    described: &DescribeConfigsResult,
) -> Option<usize> {
    let entry = described.configs.iter().find(|it| it.name == MIN_INSYNC_REPLICAS.name)?;
    let there = entry.value.as_deref()?.trim().parse::<usize>().ok()?.min(source.replicas);
    let set = layers.topic(&MIN_INSYNC_REPLICAS).into_iter().find(|it| it.source != Source::Default);
    let here = set.and_then(|it| it.value?.trim().parse::<usize>().ok());
    let here = here.unwrap_or(if replicas >= DEFAULT_REPLICAS { 2 } else { 1 });
    (replicas >= source.replicas && here < there).then_some(there)
}

/// Fenced brokers count, so that a restart does not leave a copy with fewer replicas.
fn brokers(image: &MetadataImage) -> usize {
    image.brokers().filter(|it| it.takes_replicas()).count()
}
