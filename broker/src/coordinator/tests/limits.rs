//! Cleanup work of coordinators on a log that limits the batch size or rejects appends.

use milena_core::transaction::{Init, TransactionSettings};
use milena_protocol::NodeId;

use super::*;
use crate::partitions::tests::{mk_image_of, open};

const DEADLINE: Duration = Duration::from_secs(30);

async fn await_high_watermark(memory: &Memory, end: Offset) {
    tokio::time::timeout(DEADLINE, memory.committed(end)).await.expect("the tombstones are written").unwrap();
}

#[tokio::test]
async fn offsets_of_a_deleted_topic_are_removed_within_the_batch_size_limit() {
    let memory = Memory::default();
    let (calls, stop) = start(&memory).await;
    let mut request = offsets(5);
    let first = request.topics[0].partitions[0].clone();
    let partition = |index| PartitionCommit { index: PartitionIndex(index), ..first.clone() };
    request.topics[0].partitions = (0..600).map(partition).collect();
    let deleted = vec![(request.topics[0].name.clone(), request.topics[0].id)];
    ask(&calls, Request::Commit(request)).await.unwrap();
    *memory.0.batch_bytes_max.lock().unwrap() = Some(1_000);
    assert_eq!(ask(&calls, Request::TopicsDeleted(deleted)).await, Ok(Reply::TopicsDeleted));
    assert!(fetch(&calls).await.is_empty());
    stop.cancel();
    let (calls, _stop) = start(&memory).await;
    assert!(fetch(&calls).await.is_empty());
}

fn start_transactions(memory: &Memory, machine: TransactionSettings) -> mpsc::Sender<Call<Transactions>> {
    let terms: Terms<Transactions> = Terms {
        settings: Settings { machine, commit_timeout: DEADLINE, compression: Compression::None },
        effects: Arc::new(|_: Effect, _: CancellationToken| {}),
        image: Arc::new(Arc::default),
        epoch: LeaderEpoch(0),
    };
    let (calls, received) = mpsc::channel(CALLS_MAX);
    tokio::spawn(task::run(
        memory.clone(),
        terms,
        received,
        watch::Sender::new(false),
        CancellationToken::new(),
    ));
    calls
}

#[tokio::test]
async fn transactional_ids_expire_within_the_batch_size_limit() {
    let memory = Memory::default();
    *memory.0.batch_bytes_max.lock().unwrap() = Some(1_000);
    let calls = start_transactions(&memory, TransactionSettings::default());
    for number in 0..200 {
        let (id, fresh) = (ByteString::from(format!("id-{number}")), Some(ProducerId(number)));
        let init = Init { id, timeout_ms: 60_000, expected: None, fresh, level: 2 };
        ask(&calls, Question::<Transactions>::into_request(init)).await.unwrap();
    }
    drop(calls);
    let end = memory.end() + 200;
    let expiring = TransactionSettings { id_expiration_ms: 0, expiry_interval_ms: 1, ..Default::default() };
    let _calls = start_transactions(&memory, expiring);
    await_high_watermark(&memory, end).await;
}

#[tokio::test]
async fn removal_of_a_deleted_topic_is_retried_after_a_rejected_append() {
    let image = mk_image_of("t", 1);
    let topic = image.topic("t").unwrap().clone();
    let surroundings = Surroundings {
        node_id: NodeId(1),
        image: Arc::new(Arc::default),
        applied: watch::channel(Offset::ZERO).1,
        partitions: open(&MemDisk::new(), &image).await,
    };
    let coordinators = Coordinators::of_groups(surroundings, &Properties::default());
    let memory = Memory::default();
    let (calls, stop, ready) = begin(&memory, DEADLINE);
    let (term, task) = ((topic.id, LeaderEpoch(0)), tokio::spawn(async {}));
    let running = Running { term, calls: calls.clone(), ready, stop, task, started: Instant::now() };
    coordinators.table().insert(PartitionIndex(0), running);
    let mut request = offsets(5);
    request.topics[0].id = topic.id;
    ask(&calls, Request::Commit(request)).await.unwrap();

    let end = memory.end() + 1;
    memory.refuse(Some(ErrorCode::KafkaStorageError));
    coordinators.forget_topics(&MetadataDelta { deleted_topics: vec![topic], ..MetadataDelta::default() });
    memory.0.refusals.subscribe().wait_for(|count| *count > 0).await.unwrap();
    memory.refuse(None);
    await_high_watermark(&memory, end).await;
    assert!(fetch(&calls).await.is_empty());
}
