//! Imports the backup that `milena_backup::source::fixture` describes.

use milena_backup::source::fixture::{KEYS, RESTORED, journal_name, mk_backup, open, read, replace_chunks};
use milena_bucket::MemoryBucket;
use milena_core::remote::Plan;
use milena_protocol::{LeaderEpoch, Offset, Timestamp};
use milena_storage::pack::{self, ChunkFooter};

use super::*;

/// Begins a timeline in `bucket` that restores `plan` from `holder`.
pub(super) async fn mk_importer(bucket: &Arc<dyn Bucket>, holder: &Arc<dyn Bucket>, plan: &Plan) -> Importer {
    let timeline = Timeline::new(plan.source.started().plus_ms(1), 1);
    let start = pack::encode_restored_start("shop", &plan.encode()).unwrap();
    bucket.put(&timeline.start_key(), vec![start]).await.unwrap();
    Importer { own: Backup { bucket: bucket.clone(), timeline }, source: open(holder, plan).await }
}

/// Returns the plan that restores the importer's timeline, if nothing was written to its partitions.
fn idle_plan(importer: &Importer) -> Plan {
    let mut plan = importer.source.plan().clone();
    for cut in plan.point.partitions.values_mut() {
        let history = cut.history(plan.epoch);
        (cut.epochs, cut.end, cut.chunked) = (history.epochs, history.end, history.end);
        (cut.journaled_from, cut.reverted, cut.added) = (Timestamp::NONE, Vec::new(), Vec::new());
    }
    Plan { source: importer.own.timeline.clone(), epoch: LeaderEpoch(plan.epoch.0 + 1000), ..plan }
}

async fn complete(importer: &Importer) {
    assert_eq!(importer.store_missing(importer.all_starts()).await, Ok(false));
    assert_eq!(importer.store_missing(importer.all_starts()).await, Ok(true));
    importer.own.bucket.put(&importer.own.timeline.imported_key(), vec![Bytes::new()]).await.unwrap();
}

/// Returns the offsets, the epoch and the aborted producers of each readable chunk.
async fn chunks(importer: &Importer, key: Key) -> Vec<(Range<i64>, i32, Vec<i64>)> {
    let mut found = Vec::new();
    for chunk in importer.status(key, Offset(0)).await.unwrap().chunks {
        let object = importer.get(key, chunk, 0..chunk.size_bytes).await.unwrap();
        let aborted =
            ChunkFooter::decode(&object, chunk.size_bytes).unwrap().aborted_in(chunk.base..chunk.end);
        found.push((chunk.base.0..chunk.end.0, chunk.epoch.0, aborted.iter().map(|it| it.0.0).collect()));
    }
    found
}

#[tokio::test]
async fn an_idle_partition_survives_restores_before_and_after_the_import() {
    let memory = MemoryBucket::new(0);
    let bucket: Arc<dyn Bucket> = Arc::new(memory.clone());
    let mut importer = mk_importer(&bucket, &bucket, &mk_backup(&bucket).await).await;
    for _ in 0..2 {
        importer = mk_importer(&bucket, &bucket, &idle_plan(&importer)).await;
        assert_eq!(read(&bucket, importer.source.plan()).await.unwrap(), [RESTORED; 2]);
        assert_eq!(chunks(&importer, KEYS[0]).await, [(0..1, 0, vec![])]);
    }
    for _ in 0..2 {
        complete(&importer).await;
        for key in memory.keys().iter().filter(|key| !key.starts_with(&importer.own.timeline.prefix())) {
            bucket.delete(key).await.unwrap();
        }
        let expected =
            [(0..1, 0, vec![]), (1..3, 0, vec![1, 2]), (3..7, 1, vec![1, 2, 4]), (7..9, 1000, vec![4])];
        assert_eq!(chunks(&importer, KEYS[0]).await, expected);
        importer = mk_importer(&bucket, &bucket, &idle_plan(&importer)).await;
        assert_eq!(read(&bucket, importer.source.plan()).await.unwrap(), [RESTORED; 2]);
    }
}

#[tokio::test]
async fn a_clone_replaces_an_incomplete_copy_and_leaves_its_source_unchanged() {
    let memory = MemoryBucket::new(0);
    let holder: Arc<dyn Bucket> = Arc::new(memory.clone());
    let bucket: Arc<dyn Bucket> = Arc::new(MemoryBucket::new(0));
    let importer = mk_importer(&bucket, &holder, &mk_backup(&holder).await).await;
    let (before, chunk) = (memory.keys(), importer.source.inherited(KEYS[0]).await.unwrap()[0].0);
    bucket.put(&importer.own.timeline.chunk_key(KEYS[0], &chunk), vec![Bytes::new()]).await.unwrap();
    assert_eq!(chunks(&importer, KEYS[0]).await.len(), 1);
    complete(&importer).await;
    assert_eq!(read(&bucket, &idle_plan(&importer)).await.unwrap(), [RESTORED; 2]);
    assert_eq!(memory.keys(), before);
}

#[tokio::test]
async fn damage_stops_only_its_partition_until_the_records_are_deleted() {
    let bucket: Arc<dyn Bucket> = Arc::new(MemoryBucket::new(0));
    let plan = mk_backup(&bucket).await;
    let key = plan.source.journal_key(journal_name(0));
    let mut object = bucket.get(&key, None).await.unwrap().to_vec();
    object[15] ^= 2;
    bucket.put(&key, vec![object.into()]).await.unwrap();
    let importer = mk_importer(&bucket, &bucket, &plan).await;
    assert!(matches!(importer.store_missing(importer.all_starts()).await, Err(BucketError::Damaged(_))));
    assert_eq!(importer.store_missing(vec![(KEYS[1], Offset(0))]).await, Ok(true));
    for is_complete in [false, true] {
        assert_eq!(importer.store_missing(vec![(KEYS[0], Offset(5))]).await, Ok(is_complete));
    }
}

#[tokio::test]
async fn a_chunk_that_is_replaced_before_its_copy_is_no_damage() {
    for is_clone in [false, true] {
        let [holder, other] = [0, 1].map(|seed| Arc::new(MemoryBucket::new(seed)) as Arc<dyn Bucket>);
        let (bucket, plan) = (if is_clone { &other } else { &holder }, mk_backup(&holder).await);
        let importer = mk_importer(bucket, &holder, &plan).await;
        let (chunk, backup) = importer.source.inherited(KEYS[0]).await.unwrap()[0];
        replace_chunks(&holder, &plan).await;
        assert_eq!(importer.copy(KEYS[0], chunk, backup).await, Ok(()));
        complete(&importer).await;
        assert_eq!(read(bucket, &idle_plan(&importer)).await.unwrap(), [RESTORED; 2]);
    }
}

#[tokio::test]
async fn only_the_first_leader_with_the_restored_remote_part_skips_the_search_for_compacted_copies() {
    let bucket: Arc<dyn Bucket> = Arc::new(MemoryBucket::new(0));
    let importer = mk_importer(&bucket, &bucket, &mk_backup(&bucket).await).await;
    let skips = |epoch, start, end| {
        importer.excludes_compacted_copies(KEYS[0], LeaderEpoch(epoch), Offset(start)..Offset(end))
    };
    assert!(skips(1001, 0, 9) && skips(1001, 5, 9));
    assert!(!skips(1002, 0, 9) && !skips(1001, 9, 9) && !skips(1001, 0, 10));
}
