//! Gauges of the watched resources. Each scrape computes them from the caches, so a deleted resource leaves no series behind.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Weak;

use kube::ResourceExt;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

use super::Labels;
use crate::cache::{Cache, Caches};
use crate::crd::{KafkaMirror, KafkaTopic, KafkaUser};
use crate::names::ClusterKey;
use crate::operator::Operator;
use crate::report::{Reporting, Status as _};

type Series = BTreeMap<Labels, i64>;

#[derive(Debug)]
pub(super) struct ResourceCollector(pub(super) Weak<Operator>);

#[derive(Default)]
struct Gauges {
    conditions: Series,
    brokers: Series,
    ready_brokers: Series,
    expiries: Series,
    resources: Series,
    failing_watches: Series,
    unreadable: Series,
}

impl Collector for ResourceCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(operator) = self.0.upgrade() else { return Ok(()) };
        let mut gauges = Gauges::default();
        gauges.add_clusters(&operator.caches);
        gauges.add_resources(&operator.caches.topics, KafkaTopic::cluster);
        gauges.add_resources(&operator.caches.users, KafkaUser::cluster);
        gauges.add_resources(&operator.caches.mirrors, KafkaMirror::cluster);
        gauges.add_watches(&operator.caches);
        for (name, help, series) in [
            ("cluster_condition", "1 if the condition of a KafkaCluster is true", gauges.conditions),
            ("cluster_brokers", "Brokers in the spec", gauges.brokers),
            ("cluster_ready_brokers", "Brokers that are ready", gauges.ready_brokers),
            ("certificate_expiry_timestamp_seconds", "When a certificate expires", gauges.expiries),
            ("resource_conditions", "Topics, users and mirrors with a condition", gauges.resources),
            ("watch_failing", "1 while a watch fails", gauges.failing_watches),
            ("unreadable_resources", "Resources that cannot be decoded", gauges.unreadable),
        ] {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (labels, value) in &series {
                family.encode_family(labels)?.encode_gauge(value)?;
            }
        }
        Ok(())
    }
}

impl Gauges {
    fn add_clusters(&mut self, caches: &Caches) {
        for cluster in caches.clusters.filter(|_| true) {
            let key = ClusterKey::new(cluster.namespace().unwrap_or_default(), cluster.name_any());
            let status = cluster.status.clone().unwrap_or_default();
            // The status of a paused cluster is out of date, so the count comes from the StatefulSet.
            let set = caches.stateful_sets.get(&key.namespace, &key.brokers());
            let ready = set.and_then(|set| set.status.as_ref()?.ready_replicas).unwrap_or(0);
            self.brokers.insert(labels(&key, &[]), cluster.spec.brokers().into());
            self.ready_brokers.insert(labels(&key, &[]), ready.into());
            for condition in &status.conditions {
                let labels = labels(&key, &[("type", &condition.type_), ("reason", &condition.reason)]);
                self.conditions.insert(labels, (condition.status == "True").into());
            }
            for certificate in &status.certificates {
                let labels = labels(&key, &[("secret", &certificate.secret_name)]);
                self.expiries.insert(labels, certificate.expires.0.as_second());
            }
        }
    }

    /// Counts resources by condition. A series per resource would be too many for a cluster with 10,000 topics.
    fn add_resources<K: Reporting + 'static>(&mut self, cache: &Cache<K>, cluster_of: fn(&K) -> ClusterKey) {
        let kind = K::kind(&());
        for resource in cache.filter(|_| true) {
            for it in resource.status().into_iter().flat_map(|status| status.conditions()) {
                let more =
                    [("kind", &*kind), ("type", &it.type_), ("status", &it.status), ("reason", &it.reason)];
                *self.resources.entry(labels(&cluster_of(&resource), &more)).or_default() += 1;
            }
        }
    }

    fn add_watches(&mut self, caches: &Caches) {
        for watch in caches.watches() {
            let namespace = watch.namespace.clone().unwrap_or_default();
            let labels = vec![("kind", watch.kind.clone()), ("watched_namespace", namespace)];
            *self.failing_watches.entry(labels.clone()).or_default() |= i64::from(watch.is_failing());
            self.unreadable.insert(labels, i64::try_from(watch.unreadable_count()).unwrap_or(i64::MAX));
        }
    }
}

/// Returns the labels of a cluster, followed by `more`. Scrape configurations often set `namespace` and `cluster`.
fn labels(key: &ClusterKey, more: &[(&'static str, &str)]) -> Labels {
    let cluster = [("cluster_namespace", &*key.namespace), ("cluster_name", &*key.name)];
    cluster.iter().chain(more).map(|(name, value)| (*name, (*value).to_owned())).collect()
}
