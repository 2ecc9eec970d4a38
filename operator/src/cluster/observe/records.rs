//! The records that the operator keeps in annotations, and that several stages read.

use kube::ResourceExt;
use milena_core::config::file;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Kind, ObservedCluster};
use crate::cluster::objects::{CONFIG_ANNOTATION, hash_of};
use crate::cluster::template::config::stored_properties;
use crate::cluster::validate::Spec;
use crate::crd::KafkaClusterSpec;
use crate::names::ClusterKey;

/// The annotation with [`super::nodes::CurrentNodes::leaving_from`].
pub(crate) const LEAVING_ANNOTATION: &str = "kafka.milena.dev/leaving-from";

/// ConfigMap annotation with the [`AppliedSpec`].
pub(crate) const SPEC_ANNOTATION: &str = "kafka.milena.dev/applied-spec";

/// The annotation with the [`OpenedTimeline`]. The PVCs have it too, for a cluster that is created on them again.
pub(crate) const TIMELINE_ANNOTATION: &str = "kafka.milena.dev/timeline";

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AppliedSpec {
    pub(crate) spec: KafkaClusterSpec,
    pub(crate) default_image: String,
    /// A hash of the pod templates, if a change of the spec has led to them.
    pub(crate) requested_pods: Option<String>,
}

/// Returns the spec that was applied last.
pub(crate) fn applied_spec(key: &ClusterKey, observed: &ObservedCluster) -> Option<KafkaClusterSpec> {
    observed.record::<AppliedSpec>(key, SPEC_ANNOTATION).map(|it| it.spec)
}

/// The timeline that a broker has opened last. A URL at which no broker has found it does not count.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OpenedTimeline {
    pub(crate) url: String,
    pub(crate) timeline: String,
}

impl OpenedTimeline {
    pub(crate) fn find(key: &ClusterKey, observed: &ObservedCluster) -> Option<Self> {
        let mut pvcs = observed.pvcs.values().filter(|it| it.metadata.deletion_timestamp.is_none());
        let on_pvcs =
            || pvcs.find_map(|it| serde_json::from_str(it.annotations().get(TIMELINE_ANNOTATION)?).ok());
        Self::reported(key, observed).or_else(|| observed.record(key, TIMELINE_ANNOTATION)).or_else(on_pvcs)
    }

    /// The URL of a broker is known only if its pod has the configuration in the ConfigMap.
    fn reported(key: &ClusterKey, observed: &ObservedCluster) -> Option<Self> {
        let properties = stored_properties(observed.objects.get(&(Kind::ConfigMap, key.brokers()))?)?;
        let hash = hash_of(properties);
        let pods =
            observed.pods.iter().filter(|(_, pod)| pod.annotations().get(CONFIG_ANNOTATION) == Some(&hash));
        let report = pods.filter_map(|(node, _)| observed.backups.get(node)).find(|it| it.timeline_open)?;
        let url = file::entries(properties.as_bytes()).ok()?.remove("object.storage.url")?;
        Some(Self { url, timeline: report.timeline.clone()? })
    }

    /// Returns the value of [`TIMELINE_ANNOTATION`].
    pub(crate) fn record(cluster: &Spec, observed: &ObservedCluster) -> Option<String> {
        cluster.object_storage.as_ref()?;
        Self::find(&cluster.key, observed).map(|it| json!(it).to_string())
    }
}
