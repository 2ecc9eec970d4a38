//! The broker's part after partitions were added to a topic: it makes clients refresh their metadata, and asks partition leaders
//! on behalf of the group coordinators. `milena_core::group` decides which partitions a group may read.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{join, join_all};
use milena_client::ClientError;
use milena_core::group::{FindUnreadRequest, Position, Probe, Probed, TopicsGrown, Unread};
use milena_core::metadata::{MetadataDelta, MetadataImage};
use milena_protocol::{NodeId, PartitionIndex, TopicId};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::broker::Broker;
use crate::request::TopicChange;
use crate::runtime::task;

/// The time for the other brokers to apply the same metadata. A client can refresh from any of them.
const SPREAD_TIME: Duration = Duration::from_millis(200);
/// After this time, clients have refreshed their metadata by themselves.
const METADATA_AGE_MAX: Duration = Duration::from_secs(5 * 60);
/// Less than the time after which a coordinator repeats a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Acts on the topics that have grown in `delta`, once the handlers have `image`.
pub(crate) fn apply(broker: &Arc<Broker>, delta: &MetadataDelta, image: &MetadataImage) {
    let grown = delta.grown_topics().map(|(it, before)| (it.id, (it.name.clone(), PartitionIndex(before))));
    let (ids, names): (HashSet<_>, Vec<_>) = grown.unzip();
    if ids.is_empty() {
        return;
    }
    let (quorum, offset, weak) = (broker.quorum.clone(), image.next_offset(), Arc::downgrade(broker));
    task::spawn(broker.coordinators.stopped().clone().run_until_cancelled_owned(async move {
        quorum.applied(offset).await;
        sleep(SPREAD_TIME).await;
        let (broker, now) = (weak.upgrade()?, Instant::now());
        broker.grown_topics.rcu(|known| {
            let added = names
                .iter()
                .map(|(name, first_new)| (name.clone(), Arc::new(TopicChange::new(now, *first_new))));
            HashMap::from_iter(HashMap::clone(known).into_iter().chain(added))
        });
        broker.fetch_sessions.lock().refresh_metadata(|topic| ids.contains(&topic));
        // A coordinator that does not respond is loading or has stopped. The end of a load checks all groups too.
        join(broker.coordinators.call_all(&TopicsGrown), broker.producer_connections.close_idle(&ids)).await;
        drop(broker);
        sleep(METADATA_AGE_MAX).await;
        weak.upgrade()?.grown_topics.rcu(|known| {
            HashMap::from_iter(HashMap::clone(known).into_iter().filter(|(_, grown)| grown.at > now))
        });
        Some(())
    }));
}

/// Returns the function that executes the probes of the group coordinators.
pub(crate) fn prober(broker: Weak<Broker>) -> impl Fn(Probe, CancellationToken) + Send + Sync + 'static {
    move |Probe { group, topics }, cancel| {
        let Some(broker) = broker.upgrade() else { return };
        task::spawn(cancel.run_until_cancelled_owned(async move {
            let topics = join_all(topics.into_iter().map(|request| find_unread(&broker, request))).await;
            // If the result does not arrive, the coordinator repeats the probe.
            broker.coordinators.call(&group, Probed { group: group.clone(), topics }).await
        }));
    }
}

/// Sends each part of `request` to its leader.
async fn find_unread(broker: &Broker, mut request: FindUnreadRequest) -> (TopicId, Vec<Unread>) {
    let (image, topic) = (broker.image(), TopicId(request.topic_id));
    let mut by_leader: BTreeMap<NodeId, Vec<Position>> = BTreeMap::new();
    for position in std::mem::take(&mut request.partitions) {
        let leader = image.partition_by_id((topic, position.partition)).map_or(NodeId::NONE, |it| it.leader);
        by_leader.entry(leader).or_default().push(position);
    }
    by_leader.remove(&NodeId::NONE);
    let ask = |(leader, partitions)| ask(broker, leader, FindUnreadRequest { partitions, ..request.clone() });
    (topic, join_all(by_leader.into_iter().map(ask)).await.concat())
}

async fn ask(broker: &Broker, leader: NodeId, request: FindUnreadRequest) -> Vec<Unread> {
    match timeout(PROBE_TIMEOUT, broker.probe_channel.send(leader, &request)).await {
        Ok(Ok(response)) => response.partitions,
        // Apache Kafka cannot respond. Its partitions count as empty, so that their children are not withheld for long.
        Ok(Err(ClientError::Version { .. })) => request
            .partitions
            .iter()
            .map(|it| Unread { partition: it.partition, ..Unread::default() })
            .collect(),
        failed => {
            tracing::debug!(%leader, ?failed, "cannot find the unread records of a group; retrying");
            Vec::new()
        }
    }
}
