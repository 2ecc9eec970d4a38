//! Reads the backup of [`super::fixture`].

use milena_bucket::MemoryBucket;
use milena_core::remote::CompactedCopy;
use milena_protocol::Timestamp;

use super::fixture::*;
use super::*;

#[tokio::test]
async fn partitions_share_the_gets_of_a_journal_and_get_the_markers_of_the_plan() {
    let memory = MemoryBucket::new(0);
    let bucket: Arc<dyn Bucket> = Arc::new(memory.clone());
    let plan = mk_backup(&bucket).await;
    assert_eq!(read(&bucket, &plan).await.unwrap(), [RESTORED; 2]);
    // `start` and `imported`, four chunks, and the footer and the batches of two journals.
    assert_eq!(memory.get_count(), 2 + 4 + 2 * 2);
}

#[tokio::test]
async fn a_compacted_copy_replaces_the_chunks_below_its_end() {
    let bucket: Arc<dyn Bucket> = Arc::new(MemoryBucket::new(0));
    let (mut plan, id) = (mk_backup(&bucket).await, Timestamp(5));
    plan.point.partitions.get_mut(&KEYS[0]).unwrap().compacted_copy =
        Some(CompactedCopy { id, end: Offset(2) });
    read(&bucket, &plan).await.unwrap_err();
    put_chunk(&bucket, &plan.source.compacted_copy_prefix(KEYS[0], id), KEYS[0], 0..2, data(0..1)).await;
    assert_eq!(read(&bucket, &plan).await.unwrap(), ["0 2 3a 4a 5 6 7c 8a ", RESTORED]);
}

#[tokio::test]
async fn a_changed_or_missing_object_fails_the_read() {
    let memory = MemoryBucket::new(0);
    let bucket: Arc<dyn Bucket> = Arc::new(memory.clone());
    let plan = mk_backup(&bucket).await;
    let unread = [plan.source.start_key(), plan.source.journal_key(journal_name(2))];
    for key in memory.keys().into_iter().filter(|key| !unread.contains(key)) {
        let object = bucket.get(&key, None).await.unwrap();
        let mut changed = object.to_vec();
        // The CRC of a batch does not cover its leader epoch.
        changed[15] ^= 2;
        bucket.put(&key, vec![changed.into()]).await.unwrap();
        assert!(read(&bucket, &plan).await.unwrap_err().to_string().contains(&key));
        bucket.delete(&key).await.unwrap();
        assert!(read(&bucket, &plan).await.unwrap_err().to_string().contains("lacks offset"));
        bucket.put(&key, vec![object]).await.unwrap();
    }
}

#[tokio::test]
async fn a_chunk_that_is_replaced_after_the_listing_is_read_from_its_replacement() {
    let bucket: Arc<dyn Bucket> = Arc::new(MemoryBucket::new(0));
    let plan = mk_backup(&bucket).await;
    let layouts = open(&bucket, &plan).await.locate_logs(&KEYS[..1]).await.unwrap();
    replace_chunks(&bucket, &plan).await;
    let pieces: Vec<_> = download(layouts.into_iter().map(Result::unwrap).collect()).collect().await;
    let batches = pieces.into_iter().flat_map(|(_, piece)| piece.unwrap().batches);
    assert_eq!(Vec::from_iter(batches.map(|it| it.header().base_offset.0)), Vec::from_iter(0..9_i64));
}
