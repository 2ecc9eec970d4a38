//! The controller's registration and settings, and the checks that this node can use the cluster's metadata.

use anyhow::ensure;
use milena_core::controller::Settings;
use milena_core::metadata::features::{
    METADATA_VERSION, METADATA_VERSION_LEVEL_MIN, SUPPORTED, is_acceptable, is_supported,
};
use milena_core::metadata::{Inconsistency, MetadataImage};
use milena_core::raft::VoterSet;
use milena_core::remote::Timeline;
use milena_protocol::messages::metadata_records::RegisterControllerRecord;
use milena_protocol::messages::metadata_records::register_controller_record::{
    ControllerEndpoint, ControllerFeature,
};

use super::format::random_id;
use crate::config::Config;

/// Builds the controller registration record of this node.
pub(super) fn controller(config: &Config) -> RegisterControllerRecord {
    let endpoints = config.listeners.iter().filter(|listener| listener.is_controller);
    let endpoints = endpoints.map(|listener| ControllerEndpoint {
        name: listener.name.as_str().into(),
        host: listener.advertised_host.as_str().into(),
        port: listener.advertised_port,
        security_protocol: listener.protocol as i16,
    });
    let features = SUPPORTED.iter().map(|feature| ControllerFeature {
        name: feature.name.into(),
        min_supported_version: *feature.levels.start(),
        max_supported_version: *feature.levels.end(),
    });
    RegisterControllerRecord {
        controller_id: config.node_id.0,
        incarnation_id: random_id(),
        zk_migration_ready: false,
        end_points: endpoints.collect(),
        features: features.collect(),
    }
}

/// Builds the controller's settings.
pub(super) fn settings(config: &Config, cluster_id: &str, voters: &VoterSet) -> Settings {
    Settings {
        node_id: config.node_id,
        cluster_id: cluster_id.into(),
        kraft_version: voters.kraft_version,
        kraft_version_max: voters.kraft_version,
        voters: voters.keys().map(|key| key.id).collect(),
        is_alone: true,
        topic_names: config.topic_names.clone(),
        properties: config.properties.clone(),
    }
}

/// Checks that this Milena version implements, or can safely ignore, every feature level that the cluster has finalized.
/// Accepts a `metadata.version` that is too low, because a later record may raise it.
pub(super) fn check(image: &MetadataImage) -> anyhow::Result<()> {
    for (name, level) in image.features() {
        ensure!(
            is_acceptable(name, *level) || **name == *METADATA_VERSION && *level < METADATA_VERSION_LEVEL_MIN,
            "the cluster has finalized {name}={level}, which this version does not support"
        );
    }
    let version = image.features().get(METADATA_VERSION);
    ensure!(version.is_some() || image.features().is_empty(), "the metadata log has no {METADATA_VERSION}");
    Ok(())
}

/// Like [`check`], for an image with all committed records. Also rejects the states that a cluster must leave with Kafka 3.9.
pub(super) fn check_current(image: &MetadataImage) -> anyhow::Result<()> {
    check(image)?;
    // Kafka before 3.3 wrote no level. Its log must not get the levels of a new cluster.
    let is_unversioned = image.features().is_empty() && image.brokers().next().is_some();
    let level = if is_unversioned { 1 } else { image.metadata_version() };
    ensure!(
        level >= METADATA_VERSION_LEVEL_MIN,
        "upgrade to Apache Kafka 3.9 and {METADATA_VERSION}={METADATA_VERSION_LEVEL_MIN} first: the cluster has finalized \
         {METADATA_VERSION}={level}, which this version does not support"
    );
    ensure!(
        !image.is_migrating_from_zookeeper(),
        "the cluster is migrating from ZooKeeper; finalize the migration with Apache Kafka 3.9 first"
    );
    Ok(())
}

/// Checks that a snapshot has the timeline of the image that it replaces. The log's records are checked during their replay.
pub(super) fn check_timeline(replaced: &MetadataImage, snapshot: &MetadataImage) -> anyhow::Result<()> {
    match (Timeline::of(replaced), Timeline::of(snapshot)) {
        (Some(known), Some(loaded))
            if known != loaded && !Timeline::predecessors(snapshot).contains(&known) =>
        {
            Err(Inconsistency::OtherTimeline.into())
        }
        _ => Ok(()),
    }
}

/// Logs a warning for each finalized feature that is kept in the metadata but not implemented.
pub(super) fn warn_of_unserved(image: &MetadataImage) {
    for (feature, level) in image.features().iter().filter(|(name, level)| !is_supported(name, **level)) {
        tracing::warn!(%feature, level, "finalized feature is kept but not implemented; it is not advertised to clients");
    }
}

#[cfg(test)]
mod tests {
    use milena_core::metadata::ResourceType;
    use milena_core::remote::TIMELINE_KEY;
    use milena_protocol::messages::metadata_records::ConfigRecord;

    use super::*;

    fn mk_image(timeline: &str) -> MetadataImage {
        let record = ConfigRecord {
            resource_type: ResourceType::Broker as i8,
            resource_name: "".into(),
            name: TIMELINE_KEY.into(),
            value: Some(timeline.into()),
        };
        let mut image = MetadataImage::default();
        image.replay(image.next_offset(), &record.into()).unwrap();
        image
    }

    #[test]
    fn snapshot_of_another_timeline_is_rejected() {
        check_timeline(&MetadataImage::default(), &mk_image("a")).unwrap();
        check_timeline(&mk_image("a"), &mk_image("a")).unwrap();
        check_timeline(&mk_image("a"), &mk_image("b")).unwrap_err();
    }
}
