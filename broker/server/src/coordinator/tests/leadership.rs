//! Tests of transaction coordinators on a broker. Each test controls when leaderships and metadata change.

use arc_swap::ArcSwap;
use milena_core::transaction::{AddPartitions, End, Init, Markers, VERSION_WITH_EPOCHS};
use milena_protocol::NodeId;
use milena_protocol::messages::metadata_records::PartitionChangeRecord;

use super::*;
use crate::replica::registry::Partitions;
use crate::replica::registry::tests::{mk_image_of, open};

const ID: &str = "transfer";
const ONLY_PARTITION: PartitionIndex = PartitionIndex(0);
const TIMEOUT: Duration = Duration::from_secs(60);

struct Node {
    partitions: Partitions,
    coordinators: Coordinators<Transactions>,
    effects: mpsc::UnboundedReceiver<(Effect, CancellationToken)>,
    /// The image that the broker is applying. Its tasks see only the published image.
    newest: MetadataImage,
    published: Arc<ArcSwap<MetadataImage>>,
    applied: watch::Sender<Offset>,
}

impl Node {
    /// Creates a node that leads the only partition and has not started a coordinator.
    async fn new() -> Self {
        let newest = mk_image_of(TRANSACTIONS_TOPIC, 1);
        let partitions = open(&MemDisk::new(), &newest).await;
        let published = Arc::new(ArcSwap::from_pointee(newest.clone()));
        let (images, applied) = (published.clone(), watch::Sender::default());
        let context = CoordinatorContext {
            memory: Account::default(),
            node_id: NodeId(1),
            image: Arc::new(move || images.load_full()),
            applied: applied.subscribe(),
            partitions: partitions.clone(),
        };
        let (effect_sender, effects) = mpsc::unbounded_channel();
        let execute = move |effect, cancel| drop(effect_sender.send((effect, cancel)));
        let coordinators = Coordinators::for_transactions(context, &Properties::default(), execute);
        Self { partitions, coordinators, effects, newest, published, applied }
    }

    /// Applies a new leader epoch without publishing the new metadata.
    fn elect(&mut self, leader: NodeId) {
        let before = self.newest.clone();
        let topic_id = before.topic(TRANSACTIONS_TOPIC).unwrap().id.0;
        let change =
            PartitionChangeRecord { partition_id: 0, topic_id, leader: leader.0, ..Default::default() };
        self.newest.replay(before.next_offset(), &change.into()).unwrap();
        let delta = MetadataDelta::between(&before, &self.newest);
        self.partitions.apply(&self.newest);
        self.coordinators.apply(&delta, &self.newest);
    }

    fn publish(&self) {
        self.published.store(Arc::new(self.newest.clone()));
        self.applied.send_replace(self.newest.next_offset());
    }

    async fn call<Q: TypedRequest<Transactions>>(&self, request: Q) -> Q::Response {
        self.serving().await;
        self.coordinators.call(ID, request).await.unwrap()
    }

    async fn serving(&self) -> mpsc::Sender<Call<Transactions>> {
        let serving = async {
            loop {
                match self.coordinators.ready(ONLY_PARTITION).await {
                    Err(ErrorCode::CoordinatorLoadInProgress) => {}
                    other => return other.unwrap(),
                }
            }
        };
        tokio::time::timeout(TIMEOUT, serving).await.expect("a coordinator")
    }

    /// Commits a transaction without writing its markers.
    async fn decide(&mut self) -> (Markers, CancellationToken) {
        self.coordinators.ensure_started(ONLY_PARTITION);
        let (version, fresh) = (VERSION_WITH_EPOCHS, Some(ProducerId(7)));
        let init = Init { id: ID.into(), timeout_ms: 600_000, expected: None, fresh, level: version };
        let producer = self.call(init).await.unwrap().unwrap();
        let partitions = [("transfers".into(), 0)].into();
        self.call(AddPartitions { id: ID.into(), producer, partitions, version }).await.unwrap();
        self.call(End { id: ID.into(), producer, is_commit: true, version, fresh: None }).await.unwrap();
        self.markers().await
    }

    async fn markers(&mut self) -> (Markers, CancellationToken) {
        match tokio::time::timeout(TIMEOUT, self.effects.recv()).await {
            Ok(Some((Effect::WriteMarkers(markers), cancel))) => (markers, cancel),
            other => panic!("no markers: {other:?}"),
        }
    }
}

/// In the older metadata, another broker is the coordinator of the id and newer topics do not exist.
#[tokio::test]
async fn markers_are_written_once_the_metadata_has_the_new_leader() {
    let mut node = Node::new().await;
    let (decided, _) = node.decide().await;
    node.elect(NodeId::NONE);
    node.publish();
    node.elect(NodeId(1));
    assert_eq!(
        node.coordinators.ready(ONLY_PARTITION).await.map(drop),
        Err(ErrorCode::CoordinatorLoadInProgress)
    );
    assert!(node.effects.is_empty());
    node.publish();
    let (loaded, cancel) = node.markers().await;
    assert_eq!(loaded, Markers { coordinator_epoch: 2, ..decided });
    assert!(!cancel.is_cancelled());
}

/// If the producer keeps its epoch, a marker writer that kept running could end the next transaction.
#[tokio::test]
async fn markers_end_with_their_coordinator_although_the_broker_leads_again() {
    let mut node = Node::new().await;
    let (_, cancel) = node.decide().await;
    assert!(!cancel.is_cancelled());
    node.elect(NodeId::NONE);
    node.elect(NodeId(1));
    node.publish();
    assert!(cancel.is_cancelled());
    assert!(!node.markers().await.1.is_cancelled());
}

#[tokio::test]
async fn coordinator_whose_log_came_late_starts_without_a_call() {
    let node = Node::new().await;
    tokio::select! {
        () = node.coordinators.keep_running() => panic!("keep_running returned"),
        _ = node.serving() => {}
    }
}

#[tokio::test]
async fn coordinator_stays_when_another_epoch_begins_with_its_leader() {
    let mut node = Node::new().await;
    let (_, cancel) = node.decide().await;
    let calls = node.serving().await;
    node.elect(NodeId(1));
    node.publish();
    assert_eq!(
        node.partitions.by_name(TRANSACTIONS_TOPIC, ONLY_PARTITION).unwrap().progress().leader_epoch,
        LeaderEpoch(1)
    );
    assert!(calls.same_channel(&node.serving().await));
    assert!(!cancel.is_cancelled());
}

/// A partition in a stalled directory takes its role after the coordinators have seen the change.
#[tokio::test]
async fn coordinator_of_an_earlier_term_is_replaced_without_a_metadata_change() {
    let mut node = Node::new().await;
    let (_, cancel) = node.decide().await;
    let topic_id = node.newest.topic(TRANSACTIONS_TOPIC).unwrap().id.0;
    for leader in [-1, 1] {
        let change = PartitionChangeRecord { partition_id: 0, topic_id, leader, ..Default::default() };
        node.newest.replay(node.newest.next_offset(), &change.into()).unwrap();
        node.partitions.apply(&node.newest);
    }
    node.publish();
    node.coordinators.ensure_all_started();
    assert!(cancel.is_cancelled());
    assert_eq!(node.markers().await.0.coordinator_epoch, 2);
}
