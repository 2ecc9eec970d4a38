//! The clusters, pods and partitions that the tests of several plans use.

use milena_core::balance::messages::BalanceResponse;
use milena_core::balance::wish::{RATE_BYTES_DEFAULT, RESTORE_SECONDS_DEFAULT};
use milena_protocol::NodeId;

use super::nodes::RunningSpec;
use super::restart::pods::PodView;
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::observe::kafka::{BrokerView, ClusterView, MetadataReplica, PartitionView};
use crate::cluster::validate::layout::Layout;
use crate::cluster::validate::{Spec, validate};
use crate::crd::KafkaCluster;
use crate::names::Role;

pub(super) fn cluster(spec: &str) -> ApprovedSpec {
    let spec = serde_saphyr::from_str(&format!("{{storage: {{size: 1Gi}}, {spec}}}")).unwrap();
    let mut cluster = KafkaCluster::new("demo", spec);
    cluster.metadata.namespace = Some("ns".to_owned());
    validate(&cluster, "uid", "image", Layout::FIRST).unwrap().into()
}

pub(crate) fn nodes(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

pub(super) fn directory(id: i32) -> uuid::Uuid {
    uuid::Uuid::from_u128(u128::from(id.unsigned_abs()) + 1)
}

/// Returns a view in which the first voter leads, and all replicas of the metadata log have caught up.
pub(super) fn view(voters: &[i32], observers: &[i32], brokers: i32) -> ClusterView {
    let replica = |id: &i32| (NodeId(*id), MetadataReplica { directory: directory(*id), caught_up: true });
    ClusterView {
        leader: Some(NodeId(voters[0])),
        voters: voters.iter().map(replica).collect(),
        observers: observers.iter().map(replica).collect(),
        brokers: (0..brokers).map(|id| (NodeId(id), BrokerView::default())).collect(),
        balance: Some(BalanceResponse {
            is_enabled: true,
            rate_bytes: RATE_BYTES_DEFAULT,
            restore_seconds: RESTORE_SECONDS_DEFAULT,
            state: "even".into(),
            ..BalanceResponse::default()
        }),
        ..ClusterView::default()
    }
}

/// Returns a partition whose replicas are all in sync.
pub(crate) fn in_sync(topic: &str, index: i32, replicas: &[i32]) -> PartitionView {
    let (replicas, isr) = (nodes(replicas), nodes(replicas));
    PartitionView { topic: topic.to_owned(), index, replicas, isr, ..PartitionView::default() }
}

/// Returns the pod of a broker that is ready and has the newest revision.
pub(crate) fn ready_pod(id: i32) -> PodView {
    PodView {
        id: NodeId(id),
        role: Role::Broker,
        name: format!("demo-broker-{id}"),
        reason: None,
        ready: true,
        running: true,
        stopping: false,
    }
}

impl From<Spec> for RunningSpec {
    fn from(spec: Spec) -> Self {
        Self(spec)
    }
}
