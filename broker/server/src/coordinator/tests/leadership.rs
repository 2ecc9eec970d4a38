//! Coordinators of transactions on a broker whose leaderships and metadata change in steps that the test decides.

use arc_swap::ArcSwap;
use milena_core::transaction::{AddPartitions, End, Init, Markers, VERSION_WITH_EPOCHS};
use milena_protocol::NodeId;
use milena_protocol::messages::metadata_records::PartitionChangeRecord;

use super::*;
use crate::replica::registry::Partitions;
use crate::replica::registry::tests::{mk_image_of, open};

const ID: &str = "transfer";
const SOLE: PartitionIndex = PartitionIndex(0);
const PATIENCE: Duration = Duration::from_secs(60);

struct Node {
    partitions: Partitions,
    coordinators: Coordinators<Transactions>,
    effects: mpsc::UnboundedReceiver<(Effect, CancellationToken)>,
    /// What the broker acts on, and what its tasks see.
    newest: MetadataImage,
    shown: Arc<ArcSwap<MetadataImage>>,
    applied: watch::Sender<Offset>,
}

impl Node {
    /// It leads the sole partition, and has started no coordinator.
    async fn new() -> Self {
        let newest = mk_image_of(TRANSACTIONS_TOPIC, 1);
        let partitions = open(&MemDisk::new(), &newest).await;
        let shown = Arc::new(ArcSwap::from_pointee(newest.clone()));
        let (images, applied) = (shown.clone(), watch::Sender::default());
        let surroundings = Surroundings {
            node_id: NodeId(1),
            image: Arc::new(move || images.load_full()),
            applied: applied.subscribe(),
            partitions: partitions.clone(),
        };
        let (named, effects) = mpsc::unbounded_channel();
        let carry_out = move |effect, ended| drop(named.send((effect, ended)));
        let coordinators = Coordinators::of_transactions(surroundings, &Properties::default(), carry_out);
        Self { partitions, coordinators, effects, newest, shown, applied }
    }

    /// Acts on the next epoch; the metadata stays as it is.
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

    fn show(&self) {
        self.shown.store(Arc::new(self.newest.clone()));
        self.applied.send_replace(self.newest.next_offset());
    }

    async fn call<Q: Question<Transactions>>(&self, question: Q) -> Q::Answer {
        self.serving().await;
        self.coordinators.call(ID, question).await.unwrap()
    }

    async fn serving(&self) -> mpsc::Sender<Call<Transactions>> {
        let serving = async {
            loop {
                match self.coordinators.ready(SOLE).await {
                    Err(ErrorCode::CoordinatorLoadInProgress) => {}
                    other => return other.unwrap(),
                }
            }
        };
        tokio::time::timeout(PATIENCE, serving).await.expect("a coordinator")
    }

    /// Commits a transaction, whose markers nobody writes.
    async fn decide(&mut self) -> (Markers, CancellationToken) {
        self.coordinators.revive(SOLE);
        let (version, fresh) = (VERSION_WITH_EPOCHS, Some(ProducerId(7)));
        let init = Init { id: ID.into(), timeout_ms: 600_000, expected: None, fresh, level: version };
        let producer = self.call(init).await.unwrap().unwrap();
        let partitions = [("transfers".into(), 0)].into();
        self.call(AddPartitions { id: ID.into(), producer, partitions, version }).await.unwrap();
        self.call(End { id: ID.into(), producer, is_commit: true, version, fresh: None }).await.unwrap();
        self.markers().await
    }

    async fn markers(&mut self) -> (Markers, CancellationToken) {
        match tokio::time::timeout(PATIENCE, self.effects.recv()).await {
            Ok(Some((Effect::WriteMarkers(markers), ended))) => (markers, ended),
            other => panic!("no markers: {other:?}"),
        }
    }
}

/// By the older metadata another broker coordinates the id, and newer topics do not exist.
#[tokio::test]
async fn decision_is_carried_out_once_the_metadata_has_the_new_leader() {
    let mut node = Node::new().await;
    let (decided, _) = node.decide().await;
    node.elect(NodeId::NONE);
    node.show();
    node.elect(NodeId(1));
    assert_eq!(node.coordinators.ready(SOLE).await.map(drop), Err(ErrorCode::CoordinatorLoadInProgress));
    assert!(node.effects.is_empty());
    node.show();
    let (loaded, ended) = node.markers().await;
    assert_eq!(loaded, Markers { coordinator_epoch: 2, ..decided });
    assert!(!ended.is_cancelled());
}

/// Where a producer keeps its epoch, a writer that went on could end the next transaction.
#[tokio::test]
async fn markers_end_with_their_coordinator_although_the_broker_leads_again() {
    let mut node = Node::new().await;
    let (_, ended) = node.decide().await;
    assert!(!ended.is_cancelled());
    node.elect(NodeId::NONE);
    node.elect(NodeId(1));
    node.show();
    assert!(ended.is_cancelled());
    assert!(!node.markers().await.1.is_cancelled());
}

#[tokio::test]
async fn coordinator_whose_log_came_late_starts_without_a_call() {
    let node = Node::new().await;
    tokio::select! {
        () = node.coordinators.keep_running() => panic!("it ended"),
        _ = node.serving() => {}
    }
}

#[tokio::test]
async fn coordinator_stays_when_another_epoch_begins_with_its_leader() {
    let mut node = Node::new().await;
    let (_, ended) = node.decide().await;
    let calls = node.serving().await;
    node.elect(NodeId(1));
    node.show();
    assert_eq!(node.partitions.of(TRANSACTIONS_TOPIC, SOLE).unwrap().progress().leader_epoch, LeaderEpoch(1));
    assert!(calls.same_channel(&node.serving().await));
    assert!(!ended.is_cancelled());
}
