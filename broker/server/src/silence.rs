//! The other brokers' part after a silent leader was fenced. Its clients would wait for their own timeouts, because a dead machine
//! closes no connection. Each client that also uses this broker is made to leave the silent one:
//!
//! | client | it gets | it then |
//! |---|---|---|
//! | consumer | one error for a Fetch | refreshes its metadata, and fetches from the new leaders |
//! | librdkafka producer | the refresh of `request::refresh` | closes its connection to the broker that Metadata omits |
//! | idempotent Java producer | the same, and REBOOTSTRAP_REQUIRED (KIP-1102) | closes all its connections |
//!
//! A Java producer could bootstrap from the silent broker, which would stall all its partitions. It therefore waits until its
//! listener's address in `bootstrap.services` leads only to other brokers. On Kubernetes, that holds soon after the operator has
//! marked the pod as not ready.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use futures::{StreamExt as _, stream};
use milena_core::metadata::{BrokerImage, MetadataDelta, MetadataImage};
use milena_protocol::{NodeId, TopicId};
use tokio::time::{sleep, timeout};

use crate::broker::Broker;
use crate::config::Listener;
use crate::request::Silence;
use crate::runtime::net::lookup_host;
use crate::runtime::probe::{Reaction, react};
use crate::runtime::task;

/// The time for a probe. The other brokers apply the same metadata meanwhile, so a client can refresh from any of them.
const PROBE_TIME: Duration = Duration::from_millis(100);
/// A Service chooses its pods at random. So many probes miss one of them in less than 0.05% of all cases.
const PROBES_PER_BROKER: usize = 8;
const CONCURRENT_PROBES_MAX: usize = 16;
/// After this time, the Java client's own timeout has ended its requests.
const REMOVAL_WAIT_MAX: Duration = Duration::from_secs(30);
/// The same for librdkafka.
const SILENCE_TIME: Duration = Duration::from_secs(60);

/// Acts on the leaders that were fenced in `delta`.
pub(crate) fn apply(broker: &Arc<Broker>, delta: &MetadataDelta, image: &MetadataImage) {
    let is_fenced = |id| id != broker.node_id && image.broker(id).is_some_and(|it| it.fenced);
    if !delta.changed_brokers.iter().copied().any(is_fenced) {
        return;
    }
    let mut led = BTreeMap::<NodeId, HashSet<TopicId>>::new();
    for (old, _) in &delta.changed_topics {
        for (_, partition) in old.partitions().filter(|(_, it)| is_fenced(it.leader)) {
            led.entry(partition.leader).or_default().insert(old.id);
        }
    }
    for (fenced, topics) in
        led.into_iter().filter_map(|(id, topics)| Some((image.broker(id)?.clone(), topics)))
    {
        if !broker.config.bootstrap_services.is_empty() {
            broker.rebootstraps.fenced.add(fenced.id);
        }
        let (broker, offset) = (broker.clone(), image.next_offset());
        task::spawn(broker.coordinators.stopped().clone().run_until_cancelled_owned(async move {
            let address = fenced.endpoint(&broker.config.inter_broker_listener())?;
            let probe = react(&address.host, address.port, PROBE_TIME);
            if join(probe, broker.quorum.applied(offset)).await.0 == Reaction::Silent {
                redirect_clients(&broker, &fenced, topics).await;
            }
            Some(())
        }));
    }
}

async fn redirect_clients(broker: &Broker, silent: &BrokerImage, mut topics: HashSet<TopicId>) {
    tracing::info!(broker = silent.id.0, "a fenced leader is silent; making clients refresh their metadata");
    broker.leader_liveness.silent(silent.id);
    topics.extend(broker.silence.load().iter().flat_map(|earlier| &earlier.topics));
    let silence = Arc::new(Silence::new(topics));
    broker.silence.store(Some(silence.clone()));
    broker.fetch_sessions.lock().refresh_metadata(|_| true);
    let active = Vec::from_iter(broker.image().brokers().filter(|it| it.is_active()).map(|it| it.id));
    let await_removal = async |listener: &Listener| {
        let (host, port) =
            broker.config.bootstrap_services.iter().find(|(_, port)| *port == listener.port)?;
        while !always_responds(host, *port, active.len() + 1).await {
            broker.image().broker(silent.id).filter(|it| it.fenced)?;
            // The pause limits the connections that a frozen process must accept later.
            sleep(silence.age() / 20).await;
        }
        tracing::info!(
            broker = silent.id.0,
            listener = listener.name,
            "the silent broker is no bootstrap server any more"
        );
        silence.set_removed(&listener.name);
        // A client without another connection would send its Metadata request to the silent broker, so only one broker closes any.
        if active.len() > 1 && active[0] == broker.node_id {
            broker.producer_connections.close_idle(&silence.topics).await;
        }
        Some(())
    };
    let listeners = broker.config.listeners.iter().filter(|it| !it.is_controller);
    timeout(REMOVAL_WAIT_MAX, join_all(listeners.map(await_removal))).await.ok();
    sleep(SILENCE_TIME.saturating_sub(silence.age())).await;
    broker.silence.compare_and_swap(&Some(silence.clone()), None);
}

/// Returns true if a Service leads to no silent one of its `brokers`.
async fn always_responds(service: &str, port: u16, brokers: usize) -> bool {
    let Ok(Some(address)) = lookup_host((service, port)).await.map(|mut it| it.next()) else { return false };
    let host = address.ip().to_string();
    let probes = Vec::from_iter((0..PROBES_PER_BROKER * brokers).map(|_| react(&host, port, PROBE_TIME)));
    stream::iter(probes)
        .buffer_unordered(CONCURRENT_PROBES_MAX)
        .all(async |it| it == Reaction::Responds)
        .await
}
