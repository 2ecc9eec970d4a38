//! Decides which connections are told that a leader is silent. The server's module `silence` explains the steps.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Weak};
use std::time::Duration;

use milena_protocol::{NodeId, PartitionIndex, TopicId};
use milena_sync::Mutex;
use tokio::time::Instant;

use super::{Software, State, TopicChange, bits};
use crate::request::RequestContext;

/// The Java client closes its unused bootstrap connection after nine minutes.
const BOOTSTRAP_IDLE_TIME: Duration = Duration::from_secs(600);
/// The operator removes a pod from the bootstrap Service well within this time.
const LISTING_TIME: Duration = Duration::from_secs(5);

/// The recent loss of silent leaders.
#[derive(Debug)]
pub(crate) struct Silence {
    /// The topics in which they led partitions.
    pub(crate) topics: HashSet<TopicId>,
    topic_bits: u64,
    change: Arc<TopicChange>,
    /// The listeners on which the last one is no bootstrap server any more.
    removed: Mutex<HashSet<String>>,
}

impl Silence {
    pub(crate) fn new(topics: HashSet<TopicId>) -> Self {
        let change = Arc::new(TopicChange::new(Instant::now(), PartitionIndex(i32::MAX)));
        Self { topic_bits: bits(topics.iter().copied()), topics, change, removed: Mutex::default() }
    }

    pub(crate) fn age(&self) -> Duration {
        self.change.at.elapsed()
    }

    pub(crate) fn set_removed(&self, listener: &str) {
        self.removed.lock().insert(listener.to_owned());
    }

    /// Returns the change for [`super::Refreshes::rejects`], if the connection's producer must refresh now.
    pub(crate) fn change_for(&self, context: &RequestContext) -> Option<Arc<TopicChange>> {
        let state = context.refreshes.0.lock();
        let is_librdkafka = state.software == Some(Software::Librdkafka) && state.knows(self.topic_bits);
        (is_librdkafka || self.may_rebootstrap(&state, context)).then(|| self.change.clone())
    }

    /// Returns true once if the connection's Metadata response must have REBOOTSTRAP_REQUIRED.
    pub(crate) fn takes_rebootstrap(&self, context: &RequestContext) -> bool {
        let mut state = context.refreshes.0.lock();
        self.may_rebootstrap(&state, context) && self.tell(&mut state)
    }

    /// Returns true once if the connection's Fetch must get an error. librdkafka has no fetch session that could get it.
    pub(crate) fn takes_fetch_error(&self, context: &RequestContext) -> bool {
        let mut state = context.refreshes.0.lock();
        state.software == Some(Software::Librdkafka) && self.tell(&mut state)
    }

    fn may_rebootstrap(&self, state: &State, context: &RequestContext) -> bool {
        can_rebootstrap(state)
            && state.knows(self.topic_bits)
            && self.removed.lock().contains(context.listener.name.as_str())
    }

    fn tell(&self, state: &mut State) -> bool {
        state.opened < self.change.at && state.told.replace(self.change.at) != Some(self.change.at)
    }
}

/// Without idempotence, the batches on the producer's other connections could be written twice.
fn can_rebootstrap(state: &State) -> bool {
    state.software == Some(Software::Java)
        && state.is_idempotent
        && (state.names_node || state.opened.elapsed() > BOOTSTRAP_IDLE_TIME)
}

/// The state that lets the rebootstrap of a Java producer close every connection to a silent broker.
#[derive(Debug, Default)]
pub(crate) struct Rebootstraps {
    pub(crate) fenced: FencedLeaders,
    pub(crate) connections: BootstrapConnections,
}

/// The time at which each leader was last fenced.
///
/// A rebootstrap closes only the connections to the brokers in the client's metadata. A refresh can precede it, for example at a
/// broker that has not checked the bootstrap address yet. That response must still list the silent broker.
#[derive(Debug, Default)]
pub(crate) struct FencedLeaders(Mutex<HashMap<NodeId, Instant>>);

impl FencedLeaders {
    pub(crate) fn add(&self, id: NodeId) {
        self.0.lock().insert(id, Instant::now());
    }

    /// Returns true if the connection's Metadata response must list this fenced broker.
    pub(crate) fn lists(&self, id: NodeId, context: &RequestContext) -> bool {
        let at = self.0.lock().get(&id).copied().filter(|at| at.elapsed() < LISTING_TIME);
        let state = context.refreshes.0.lock();
        at.is_some_and(|at| state.opened < at && can_rebootstrap(&state))
    }
}

/// The bootstrap connections of Java clients, by a hash of their address and client id.
///
/// A rebootstrap uses such a connection again, even if it leads to the silent broker. Since version 4.4, the client names the node on
/// its other connections. The first of these to the same broker shows that the bootstrap connection can be closed.
#[derive(Debug, Default)]
pub(crate) struct BootstrapConnections(Mutex<HashMap<u64, Weak<Mutex<State>>>>, RandomState);

impl BootstrapConnections {
    /// Records the ApiVersions request of a connection, which has version 5 or later.
    pub(crate) fn introduce(&self, context: &RequestContext, names_node: bool) {
        let (key, own) = (self.1.hash_one((context.peer.ip(), &context.client_id)), &context.refreshes.0);
        if own.lock().software != Some(Software::Java) {
            return;
        }
        own.lock().names_node = names_node;
        let mut all = self.0.lock();
        if names_node {
            let bootstrap = all.remove(&key).and_then(|it| it.upgrade());
            bootstrap.iter().filter_map(|it| it.lock().stop.clone()).for_each(|stop| stop.cancel());
            return;
        }
        if all.len() == all.capacity() {
            all.retain(|_, it| it.strong_count() > 0);
            let open = all.len();
            all.reserve(open);
        }
        all.insert(key, Arc::downgrade(own));
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::records::{BatchBuilder, NewRecord};
    use milena_protocol::{ProducerEpoch, ProducerId, Uuid};
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::config::Config;
    use crate::request::{Origin, ProducerConnections};

    const JAVA: &str = "apache-kafka-java";
    const TOPIC: TopicId = TopicId(Uuid::max());

    fn connection(software: &str, client_id: &str) -> (RequestContext, CancellationToken) {
        let listener = Arc::new(Config::load(None, &[], std::iter::empty()).unwrap().listeners[0].clone());
        let (origin, stop) = (Origin::new(([127, 0, 0, 1], 1).into(), listener), CancellationToken::new());
        origin.refreshes.set_software(software, "1");
        origin.refreshes.set_stop(stop.clone());
        (RequestContext::new(&origin, 0, client_id.into(), Default::default()), stop)
    }

    #[tokio::test]
    async fn only_an_idempotent_java_producer_rebootstraps_once_after_the_removal() {
        let all = [(JAVA, true), (JAVA, false), ("librdkafka", true)].map(|(software, is_idempotent)| {
            let context = connection(software, "a").0;
            BootstrapConnections::default().introduce(&context, true);
            let mut batch = BatchBuilder::default();
            if is_idempotent {
                batch = batch.producer(ProducerId(7), ProducerEpoch(0), 0);
            }
            batch.push(NewRecord::default());
            context.refreshes.wrote(TOPIC, &batch.build().into_bytes(), &ProducerConnections::default());
            context
        });
        tokio::time::sleep(Duration::from_millis(1)).await;
        let (silence, fenced) = (Silence::new([TOPIC].into()), FencedLeaders::default());
        fenced.add(NodeId(1));
        let listed = [1, 2].map(|id| all.each_ref().map(|it| fenced.lists(NodeId(id), it)));
        assert_eq!(listed, [[true, false, false], [false; 3]]);
        let rebootstraps = || all.each_ref().map(|it| silence.takes_rebootstrap(it));
        assert_eq!(rebootstraps(), [false; 3]);
        silence.set_removed(&all[0].listener.name);
        assert_eq!([rebootstraps(), rebootstraps()], [[true, false, false], [false; 3]]);
        assert_eq!(all.each_ref().map(|it| silence.change_for(it).is_some()), [true, false, true]);
    }

    #[tokio::test]
    async fn bootstrap_connection_is_closed_once_its_client_has_another_one() {
        let (known, [own, other]) =
            (BootstrapConnections::default(), ["a", "b"].map(|id| connection(JAVA, id)));
        known.introduce(&own.0, false);
        known.introduce(&other.0, false);
        let named = connection(JAVA, "a");
        known.introduce(&named.0, true);
        assert_eq!([own, other, named].map(|it| it.1.is_cancelled()), [true, false, false]);
    }
}
