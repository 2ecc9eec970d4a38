//! The observed state of a cluster's Kubernetes objects, read from the caches.

pub(crate) mod balance;
pub(crate) mod health;
mod hosts;
pub(crate) mod kafka;
pub(crate) mod nodes;
pub(crate) mod object_storage;
pub(crate) mod pages;
pub(crate) mod pod_events;
pub(crate) mod records;
pub(crate) mod service_probe;
mod uncached;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{NodeAddress, PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::{Resource, ResourceExt};
use milena_protocol::TopicId;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use uuid::Uuid;

use self::kafka::ClusterView;
use self::nodes::CurrentNodes;
use self::records::{LEAVING_ANNOTATION, applied_spec};
use super::objects::pod::{is_ready, variable};
use super::objects::{CLUSTER_KIND, Kind, Node, REPLACEMENT_LABEL, STOPPED_ANNOTATION};
use super::template::config;
use super::validate::layout::{CONTROLLER_PORT_ANNOTATION, Layout};
use super::validate::{Spec, VOLUMES_MAX};
use crate::cache::{Cache, Caches};
use crate::crd::{ClusterStatus, KafkaCluster, Listener, ObjectStorage};
use crate::names::{CLUSTER_ID_ANNOTATION, CLUSTER_LABEL, ClusterKey, INITIAL_CONTROLLERS_ANNOTATION, Role};
use crate::operator::Operator;

/// Maximum number of pods per role that are looked up.
const PODS_MAX: i32 = 1000;

/// A snapshot of a cluster's Kubernetes objects.
#[derive(Debug, Default)]
pub(crate) struct ObservedCluster {
    /// The current state of the objects that `resources` builds.
    pub(crate) objects: HashMap<(Kind, String), Value>,
    pub(crate) stateful_sets: BTreeMap<Role, Arc<StatefulSet>>,
    /// By role and node id.
    pub(crate) pods: BTreeMap<(Role, i32), Arc<Pod>>,
    /// By node and volume index. Includes PVCs left by an earlier cluster with the same name.
    pub(crate) pvcs: BTreeMap<(Node, i32), Arc<PersistentVolumeClaim>>,
    /// The PVCs that request volumes of a new storage class, and the pods that make them bind.
    pub(crate) replacement_pvcs: Vec<Arc<PersistentVolumeClaim>>,
    pub(crate) replacement_pods: Vec<Arc<Pod>>,
    /// The addresses of each broker's Kubernetes node.
    pub(crate) node_addresses: BTreeMap<i32, Result<Vec<NodeAddress>, kube::Error>>,
    /// By PVC name: its PersistentVolume or Kubernetes node if that no longer exists, or the reason why this is unknown.
    pub(crate) missing_hosts: BTreeMap<String, Result<String, kube::Error>>,
    /// The state of the backup on each node that has responded.
    pub(crate) backups: BTreeMap<Node, object_storage::BackupReport>,
    /// The bucket in the spec that was applied last.
    pub(crate) applied_storage: Option<ObjectStorage>,
    /// The identity and feature levels of each node that has responded.
    pub(crate) reports: BTreeMap<Node, nodes::NodeReport>,
    /// The brokers' health report. Empty if none has served it.
    pub(crate) problems: Vec<health::Problem>,
}

/// Reads the objects of a cluster, and the reports of its nodes.
pub(crate) async fn read(
    operator: &Operator,
    cluster: &KafkaCluster,
) -> Result<ObservedCluster, kube::Error> {
    let key = cluster.key();
    let mut observed = cached(&operator.caches, &key);
    if observed.stateful_sets.is_empty() {
        observed.read_pvcs(&operator.client, &key).await?;
    }
    observed.read_orphaned_pods(&operator.client, &key).await?;
    observed.read_reports().await;
    observed.read_problems().await;
    if cluster.spec.object_storage.is_some() || observed.applied_storage.is_some() {
        observed.read_backups().await;
    }
    Ok(observed)
}

/// Looks up the objects of a cluster, including those of removed nodes.
fn cached(caches: &Caches, key: &ClusterKey) -> ObservedCluster {
    let mut observed = ObservedCluster::default();
    let is_ours = |pvc: &PersistentVolumeClaim| {
        pvc.namespace().as_ref() == Some(&key.namespace) && node_of(key, pvc).is_some()
    };
    let pvcs = caches.pvcs.filter(is_ours).into_iter();
    observed.pvcs = pvcs.filter_map(|pvc| Some((node_of(key, &pvc)?, pvc))).collect();
    observed.add(Kind::ServiceAccount, &caches.service_accounts, key, key.brokers());
    observed.replacement_pvcs = caches.pvcs.filter(|pvc| has_label(key, pvc, REPLACEMENT_LABEL));
    observed.replacement_pods = caches.pods.filter(|pod| has_label(key, pod, REPLACEMENT_LABEL));
    let services = caches.services.filter(|service| has_label(key, service, CLUSTER_LABEL));
    observed
        .objects
        .extend(services.iter().map(|service| ((Kind::Service, service.name_any()), json!(**service))));
    // The pod of a removed node exists until it has stopped, so no count says which pods to look for.
    let pods = caches.pods.filter(|pod| node_of_pod(key, pod).is_some()).into_iter();
    observed.pods = pods.filter_map(|pod| Some((node_of_pod(key, &pod)?, pod))).collect();
    for role in Role::ALL {
        let name = key.pods(role);
        observed.add(Kind::ConfigMap, &caches.config_maps, key, name.clone());
        observed.add(Kind::NetworkPolicy, &caches.network_policies, key, name.clone());
        observed.add(Kind::PodDisruptionBudget, &caches.disruption_budgets, key, name.clone());
        observed.add(Kind::StatefulSet, &caches.stateful_sets, key, name.clone());
        let set = caches.stateful_sets.get(&key.namespace, &name);
        observed.stateful_sets.extend(set.map(|set| (role, set)));
    }
    observed.applied_storage = applied_spec(key, &observed).and_then(|it| it.object_storage);
    observed
}

/// Returns true if the object is in the cluster's namespace, and `label` has the cluster's name.
fn has_label(key: &ClusterKey, object: &impl Resource, label: &str) -> bool {
    object.meta().namespace.as_ref() == Some(&key.namespace) && object.labels().get(label) == Some(&key.name)
}

/// Returns the node of a pod, or `None` if it does not belong to the cluster `key`.
pub(crate) fn node_of_pod(key: &ClusterKey, pod: &Pod) -> Option<Node> {
    let name =
        pod.metadata.name.as_deref().filter(|_| pod.metadata.namespace.as_ref() == Some(&key.namespace))?;
    let id: i32 = name.rsplit_once('-')?.1.parse().ok()?;
    let has_id = |role: &Role| (role.first_id()..role.first_id() + PODS_MAX).contains(&id);
    Some((Role::ALL.into_iter().filter(has_id).find(|role| key.pod(*role, id) == name)?, id))
}

/// Returns the node and volume index of a PVC, or `None` if it does not belong to the cluster `key`.
fn node_of(key: &ClusterKey, pvc: &PersistentVolumeClaim) -> Option<(Node, i32)> {
    let name = pvc.metadata.name.as_deref()?;
    let id = |role: Role, volume| name.strip_prefix(&key.pvc(volume, role, ""))?.parse().ok();
    let candidates =
        Role::ALL.into_iter().flat_map(|role| (0..VOLUMES_MAX).map(move |volume| (role, volume)));
    candidates.into_iter().find_map(|(role, volume)| Some(((role, id(role, volume)?), volume)))
}

impl ObservedCluster {
    /// Returns the lowest id among the brokers that are ready and not terminating.
    pub(crate) fn first_ready_broker(&self) -> Option<i32> {
        let serves = |pod: &Pod| is_ready(pod) && pod.metadata.deletion_timestamp.is_none();
        self.pods.iter().find(|((role, _), pod)| *role == Role::Broker && serves(pod)).map(|((_, id), _)| *id)
    }

    fn add<K>(&mut self, kind: Kind, cache: &Cache<K>, key: &ClusterKey, name: String)
    where
        K: Resource<DynamicType = ()> + Clone + Serialize + 'static,
    {
        let object = cache.get(&key.namespace, &name).and_then(|object| serde_json::to_value(&*object).ok());
        if let Some(object) = object {
            self.objects.insert((kind, name), object);
        }
    }

    /// Returns a record that the operator stored in an annotation of the brokers' ConfigMap and StatefulSet.
    pub(crate) fn record<T: DeserializeOwned>(&self, key: &ClusterKey, annotation: &str) -> Option<T> {
        let read =
            |kind| self.objects.get(&(kind, key.brokers()))?["metadata"]["annotations"][annotation].as_str();
        [Kind::ConfigMap, Kind::StatefulSet]
            .into_iter()
            .find_map(|kind| serde_json::from_str(read(kind)?).ok())
    }

    /// Returns the replica count of a role's StatefulSet. While the StatefulSet is being recreated, the count is derived from its
    /// orphaned pods. Stopped nodes count too, because they still hold replicas.
    pub(crate) fn replicas(&self, role: Role) -> i32 {
        let stopped = self.stateful_sets.get(&role).and_then(|set| set.annotations().get(STOPPED_ANNOTATION));
        if let Some(count @ 1..=PODS_MAX) = stopped.and_then(|it| it.parse().ok()) {
            return count;
        }
        let spec = self.stateful_sets.get(&role).and_then(|set| set.spec.as_ref());
        let orphaned = self
            .pods
            .iter()
            .filter(|((node_role, _), pod)| *node_role == role && pod.owner_references().is_empty());
        let ids = orphaned.map(|((_, id), _)| id + 1 - role.first_id());
        spec.map_or_else(|| ids.max().unwrap_or(0), |spec| spec.replicas.unwrap_or(0))
    }

    pub(crate) fn present(&self, key: &ClusterKey, status: Option<&ClusterStatus>) -> CurrentNodes {
        let config_map = self.objects.get(&(Kind::ConfigMap, key.brokers()));
        CurrentNodes {
            pods: self.replicas(Role::Broker),
            volumes: self.volumes(Role::Broker),
            controllers: self.replicas(Role::Controller),
            combined: config_map.is_some_and(config::is_combined),
            is_stopping: self.newest_revisions().is_none()
                || self.pods.iter().any(|((role, _), pod)| {
                    *role == Role::Broker && pod.metadata.deletion_timestamp.is_some()
                }),
            // Objects of version 0.3.0 lack the record.
            leaving_from: self
                .record(key, LEAVING_ANNOTATION)
                .unwrap_or_else(|| Some(status?.leaving.as_ref()?.from)),
        }
    }

    /// Returns the newest revision of each StatefulSet, or `None` until their controller has observed the newest specs.
    pub(crate) fn newest_revisions(&self) -> Option<BTreeMap<Role, &String>> {
        let mut revisions = BTreeMap::new();
        for (role, set) in &self.stateful_sets {
            let status =
                set.status.as_ref().filter(|it| it.observed_generation >= set.metadata.generation)?;
            revisions.insert(*role, status.update_revision.as_ref()?);
        }
        Some(revisions)
    }

    /// Returns the PVCs of a node.
    pub(crate) fn pvcs_of(&self, node: Node) -> impl Iterator<Item = &Arc<PersistentVolumeClaim>> {
        self.pvcs.range((node, 0)..(node, VOLUMES_MAX)).map(|(_, pvc)| pvc)
    }

    /// Returns the total replica count of all roles.
    pub(crate) fn nodes(&self) -> i32 {
        Role::ALL.into_iter().map(|role| self.replicas(role)).sum()
    }

    /// Returns the node count of a role as implied by its PVCs, whether or not those nodes have pods.
    pub(crate) fn volumes(&self, role: Role) -> i32 {
        let stays = |pvc: &PersistentVolumeClaim| pvc.metadata.deletion_timestamp.is_none();
        let ids = self.pvcs.iter().filter(|(((node_role, _), _), pvc)| *node_role == role && stays(pvc));
        ids.map(|(((_, id), _), _)| id + 1 - role.first_id()).max().unwrap_or(0)
    }

    /// Names an object that Kubernetes is about to delete with an earlier cluster of the same name. A new cluster must not take its id.
    pub(crate) fn earlier_object(&self, uid: &str) -> Option<String> {
        let is_doomed = |metadata: &&ObjectMeta| {
            let has_lost_owner = |owner: &OwnerReference| match owner.kind.as_str() {
                CLUSTER_KIND => owner.uid != uid,
                "StatefulSet" => {
                    self.stateful_sets.values().all(|set| set.uid().as_ref() != Some(&owner.uid))
                }
                _ => false,
            };
            metadata.deletion_timestamp.is_some()
                || metadata.owner_references.iter().flatten().any(has_lost_owner)
        };
        let sets = self.stateful_sets.values().map(|it| &it.metadata);
        // A pod that is stopping reports no id, and needs the new NetworkPolicy.
        let pods = self.pods.values().map(|it| &it.metadata).filter(|it| it.deletion_timestamp.is_none());
        sets.chain(pods).chain(self.pvcs.values().map(|it| &it.metadata)).find(is_doomed)?.name.clone()
    }

    /// Returns the Kafka cluster id. The id that the ready nodes report is preferred, because new PVCs can have retained volumes.
    /// The pod template keeps that id, and the PVCs pass it to a recreated cluster. The id of a new cluster is derived from the
    /// resource's UID.
    pub(crate) fn cluster_id(&self, cluster: &KafkaCluster, uid: &str) -> String {
        let before = || cluster.status.as_ref().and_then(|status| status.cluster_id.clone());
        let annotated =
            self.read_annotation(Role::Broker, |annotations| annotations.get(CLUSTER_ID_ANNOTATION).cloned());
        let of_pods = || self.pods.values().find_map(|pod| variable(pod.spec.as_ref()?, "CLUSTER_ID"));
        let of_set = || {
            variable(
                self.stateful_sets.get(&Role::Broker)?.spec.as_ref()?.template.spec.as_ref()?,
                "CLUSTER_ID",
            )
        };
        self.reported_cluster_id()
            .or_else(of_set)
            .or(annotated)
            .or_else(before)
            .or_else(of_pods)
            .unwrap_or_else(|| kafka_uuid(uid))
    }

    /// Returns the initial voters with which empty volumes are formatted. While a new metadata quorum is forming, this list must
    /// not change, so that all volumes get the same voters. Returns an empty list once several nodes have formed the quorum.
    pub(crate) fn first_voters(&self, cluster: &Spec, view: Option<&ClusterView>) -> Vec<i32> {
        // A cluster on retained volumes formed its quorum earlier, even if a voter is missing now.
        let first_id =
            self.claim_templates(Role::Broker).find_map(|it| it.annotations().get(CLUSTER_ID_ANNOTATION));
        let is_retained = first_id.zip(self.reported_cluster_id()).is_some_and(|(first, id)| *first != id);
        if view.is_some_and(|view| view.has_quorum() || is_retained && view.voters.len() > 1) {
            return Vec::new();
        }
        if let Some(only) = view.and_then(ClusterView::only_voter).filter(|_| cluster.voters().len() == 1) {
            return vec![only.0];
        }
        let named =
            |role| config::first_voters(self.objects.get(&(Kind::ConfigMap, cluster.key.pods(role)))?);
        Role::ALL.into_iter().find_map(named).unwrap_or_else(|| {
            let first = cluster.voting_role().first_id();
            (first..first + self.initial_controllers(cluster)).collect()
        })
    }

    /// Returns the number of controllers that the metadata quorum started with, as recorded on the PVCs.
    pub(crate) fn initial_controllers(&self, cluster: &Spec) -> i32 {
        let desired = i32::try_from(cluster.voters().len()).unwrap_or(1);
        self.read_annotation(cluster.voting_role(), initial_controllers).unwrap_or(desired)
    }

    /// Returns the PVC templates of a role. They are immutable for the lifetime of the StatefulSet.
    pub(super) fn claim_templates(&self, role: Role) -> impl Iterator<Item = &PersistentVolumeClaim> {
        let spec = self.stateful_sets.get(&role).and_then(|set| set.spec.as_ref());
        spec.and_then(|spec| spec.volume_claim_templates.as_ref()).into_iter().flatten()
    }

    /// Returns the layout that was chosen when the cluster was created, or chooses one for a new cluster.
    pub(crate) fn layout(&self, listeners: &[Listener]) -> Layout {
        let from_pvcs =
            |annotations: &BTreeMap<String, String>| Some(Layout::from_pvc_annotations(annotations));
        let annotated = Role::ALL.into_iter().find_map(|role| self.read_annotation(role, from_pvcs));
        annotated.unwrap_or_else(|| Layout::for_new_cluster(listeners))
    }

    /// Reads a value from PVC annotations: first from the template, then from PVCs that an earlier cluster left.
    fn read_annotation<T>(
        &self,
        role: Role,
        read: impl Fn(&BTreeMap<String, String>) -> Option<T>,
    ) -> Option<T> {
        let in_template = self.claim_templates(role).find_map(|pvc| read(pvc.annotations()));
        let of_role = self.pvcs.iter().filter(|(((node_role, _), _), _)| *node_role == role);
        // Ephemeral volumes have no PVCs, so the annotations are on the StatefulSet.
        let on_set =
            || self.stateful_sets.get(&role).filter(|_| self.pvcs.is_empty()).map(|set| set.annotations());
        in_template
            .or_else(|| of_role.map(|(_, pvc)| pvc).find_map(|pvc| read(pvc.annotations())))
            .or_else(|| on_set().filter(|it| it.contains_key(CONTROLLER_PORT_ANNOTATION)).and_then(read))
    }
}

/// Returns the initial number of controllers from the annotations of a PVC.
pub(crate) fn initial_controllers(annotations: &BTreeMap<String, String>) -> Option<i32> {
    let number = annotations.get(INITIAL_CONTROLLERS_ANNOTATION);
    Some(number.and_then(|number| number.parse().ok()).unwrap_or(1))
}

/// Formats a UID as a Kafka UUID.
pub(super) fn kafka_uuid(uid: &str) -> String {
    TopicId(Uuid::parse_str(uid).expect("`require_uid` has checked the UID")).to_string()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use k8s_openapi::jiff::Timestamp;

    use super::*;

    #[test]
    fn a_uid_becomes_the_id_that_kafka_prints() {
        assert_eq!(kafka_uuid("00000000-0000-0000-0000-000000000000"), "AAAAAAAAAAAAAAAAAAAAAA");
        assert_eq!(kafka_uuid("ffffffff-ffff-ffff-ffff-ffffffffffff"), "_____________________w");
        assert_eq!(kafka_uuid("12345678-9abc-def0-1234-56789abcdef0"), "EjRWeJq83vASNFZ4mrze8A");
    }

    #[test]
    fn orphaned_pods_count_while_their_stateful_set_is_recreated() {
        let pod = |owners: serde_json::Value| {
            let pod = serde_json::json!({"metadata": {"name": "p", "ownerReferences": owners}});
            Arc::new(serde_json::from_value(pod).unwrap())
        };
        let mut observed = ObservedCluster::default();
        observed.pods.insert((Role::Broker, 2), pod(serde_json::json!([])));
        assert_eq!((observed.replicas(Role::Broker), observed.nodes()), (3, 3));
        // The pods of a deleted cluster terminate by themselves, so they do not count.
        let owner =
            serde_json::json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "s", "uid": "u"}]);
        observed.pods.insert((Role::Broker, 2), pod(owner));
        assert_eq!(observed.nodes(), 0);
    }

    #[test]
    fn pods_are_recognised_by_their_namespace_and_name() {
        for (namespace, name, expected) in [
            ("ns", "demo-broker-7", Some((Role::Broker, 7))),
            ("ns", "demo-controller-1002", Some((Role::Controller, 1002))),
            ("other", "demo-broker-7", None),
            ("ns", "demo-broker-broker-0", None),
            ("ns", "demo-broker-07", None),
            ("ns", "demo-controller-1", None),
        ] {
            let pod =
                serde_json::from_value(json!({"metadata": {"namespace": namespace, "name": name}})).unwrap();
            assert_eq!(node_of_pod(&ClusterKey::new("ns", "demo"), &pod), expected, "{name}");
        }
    }

    #[test]
    fn volumes_without_pods_count_until_they_are_deleted() {
        let key = ClusterKey::new("ns", "demo");
        let pvc = |name: &str| {
            let mut pvc = PersistentVolumeClaim::default();
            pvc.metadata.name = Some(name.to_owned());
            pvc
        };
        let mut observed = ObservedCluster::default();
        for name in ["data-demo-broker-0", "data-demo-broker-4", "data-demo-controller-1002"] {
            let node = node_of(&key, &pvc(name)).expect(name);
            observed.pvcs.insert(node, Arc::new(pvc(name)));
        }
        let second = (Role::Broker, 0);
        assert_eq!(node_of(&key, &pvc("data-1-demo-broker-0")), Some((second, 1)));
        assert_eq!(Role::ALL.map(|role| observed.volumes(role)), [5, 3]);
        let mut terminating = pvc("data-demo-broker-4");
        terminating.metadata.deletion_timestamp = Some(Time(Timestamp::UNIX_EPOCH));
        observed.pvcs.insert(((Role::Broker, 4), 0), Arc::new(terminating));
        assert_eq!(observed.volumes(Role::Broker), 1);
        for other in ["data-demo-broker-x", "data-demo-broker-broker-0", "other-demo-broker-0"] {
            assert_eq!(node_of(&key, &pvc(other)), None, "{other}");
        }
    }

    #[test]
    fn the_id_on_the_volumes_wins_over_the_uid() {
        let cluster = KafkaCluster::new("a", Default::default());
        let uid = "12345678-9abc-def0-1234-56789abcdef0";
        let mut observed = ObservedCluster::default();
        assert_eq!(observed.cluster_id(&cluster, uid), "EjRWeJq83vASNFZ4mrze8A");
        let mut pvc = PersistentVolumeClaim::default();
        pvc.annotations_mut().insert(CLUSTER_ID_ANNOTATION.to_owned(), "old".to_owned());
        observed.pvcs.insert(((Role::Broker, 0), 0), Arc::new(pvc));
        assert_eq!(observed.cluster_id(&cluster, uid), "old");
    }
}
