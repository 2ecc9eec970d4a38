//! Tests of the read cache, and fixtures for the other tests of remote reads.

use milena_bucket::MemoryBucket;
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{LeaderEpoch, PartitionIndex, Timestamp, TopicId};
use milena_storage::EpochStart;
use milena_storage::pack::ChunkInfo;

use super::table::PIN_TIME;
use super::*;

pub(in crate::object_storage) const KEY: Key = Key { topic_id: TopicId::ZERO, partition: PartitionIndex(0) };
const BASE: i64 = 10_000;

pub(in crate::object_storage) fn batch(base: i64, timestamps: &[i64], value_bytes: usize) -> Vec<u8> {
    let (mut builder, value) =
        (BatchBuilder::new(Offset(base)).leader_epoch(LeaderEpoch(0)), vec![0; value_bytes]);
    for &ms in timestamps {
        builder.push(NewRecord { timestamp: Timestamp(ms), key: None, value: Some(&value), headers: &[] });
    }
    builder.build().into_bytes().to_vec()
}

pub(in crate::object_storage) fn chunk(offsets: Range<i64>, max_timestamp: i64) -> Chunk {
    let (base, end, max_timestamp) = (Offset(offsets.start), Offset(offsets.end), Timestamp(max_timestamp));
    Chunk {
        base,
        end,
        epoch: LeaderEpoch(0),
        max_timestamp,
        written: Timestamp(0),
        upload: None,
        size_bytes: 100,
    }
}

/// Uploads a chunk with three blocks of one record each. Its footer lists all epochs up to `epoch`.
async fn upload(capacity_bytes: usize, epoch: i32, change: fn(&mut [u8])) -> ChunkReader {
    let mut object = Vec::new();
    for offset in BASE..BASE + 3 {
        let mut bytes = batch(offset, &[1], BLOCK_BYTES);
        bytes[12..16].copy_from_slice(&epoch.to_be_bytes());
        object.extend(bytes);
    }
    let chunk = Chunk { epoch: LeaderEpoch(epoch), ..chunk(BASE..BASE + 3, 1) };
    let info = ChunkInfo {
        topic_id: KEY.topic_id,
        partition: KEY.partition,
        base: chunk.base,
        end: chunk.end,
        log_start: Offset(0),
        epochs: (0..=epoch)
            .map(|it| EpochStart { epoch: LeaderEpoch(it), start_offset: Offset(it.into()) })
            .collect(),
        producers: Vec::new(),
        aborted: Vec::new(),
    };
    let footer = ChunkFooter::build(info, &Bytes::from(object.clone())).unwrap();
    object.extend_from_slice(&footer.encode().unwrap());
    change(&mut object);
    let (bucket, chunk) =
        (Arc::new(MemoryBucket::new(0)), Chunk { size_bytes: object.len() as u64, ..chunk });
    bucket.put("chunk", vec![object.into()]).await.unwrap();
    let cache = Arc::new(Cache::new(capacity_bytes, Arc::default()));
    ChunkReader { cache, bucket, object_key: "chunk".into(), key: KEY, chunk, throttle: None, import: None }
}

/// Reads from a block on. Returns the number of blocks and the number of waits.
async fn read(reader: &ChunkReader, first: usize, bytes_max: usize) -> Result<(usize, usize), BucketError> {
    for waits in 0..10 {
        match reader.footer().and_then(|footer| reader.blocks(&footer, first..3, bytes_max)) {
            Ok(blocks) => return Ok((blocks.contents.len(), waits)),
            Err(Miss::Pending(loading)) => loading.await,
            Err(Miss::Failed { error, .. }) => return Err(error),
        }
    }
    panic!("the reader makes no progress");
}

#[tokio::test]
async fn adjacent_blocks_share_a_get_and_a_large_footer_needs_two() {
    for (epoch, gets) in [(0, 2), (9_000, 3)] {
        let reader = upload(16 << 20, epoch, |_| ()).await;
        assert_eq!(read(&reader, 0, usize::MAX).await.unwrap(), (3, gets));
        assert_eq!(read(&reader, 1, 0).await.unwrap(), (1, 0));
    }
}

#[tokio::test]
async fn a_reader_progresses_with_a_cache_that_is_smaller_than_a_block() {
    let reader = upload(1, 0, |_| ()).await;
    for first in 0..3 {
        assert_eq!(read(&reader, first, usize::MAX).await.unwrap().0, 1);
        assert!(reader.cache.table.lock().bytes() < 2 * BLOCK_BYTES);
    }
}

#[tokio::test]
async fn damage_fails_only_its_block() {
    let reader = upload(16 << 20, 0, |object| object[BLOCK_BYTES + 1_000] ^= 1).await;
    assert_eq!(read(&reader, 0, usize::MAX).await.unwrap().0, 1);
    assert!(matches!(read(&reader, 1, 0).await, Err(BucketError::Damaged(_))));
    assert_eq!(read(&reader, 2, 0).await.unwrap(), (1, 0));
}

#[tokio::test]
async fn an_object_under_the_key_of_another_chunk_is_damaged() {
    let mut reader = upload(16 << 20, 0, |_| ()).await;
    reader.key.partition = PartitionIndex(1);
    assert!(matches!(read(&reader, 0, 0).await, Err(BucketError::Damaged(_))));
}

#[tokio::test]
async fn read_ahead_stays_within_its_window() {
    let reader = upload(16 << 20, 0, |_| ()).await;
    read(&reader, 0, 0).await.unwrap();
    assert_eq!(reader.read_ahead(Offset(BASE + 1)..Offset(BASE + 3), 0, 2 * BLOCK_BYTES), None);
    let is_requested =
        |index| reader.cache.table.lock().peek(reader.id(Some(index)), Instant::now()).is_some();
    assert_eq!([1, 2].map(is_requested), [true, false]);
}

#[test]
fn an_unused_entry_is_evicted_only_after_the_pin_time() {
    let id = |index| Id { key: KEY, chunk: chunk(0..9, 1), block: Some(index) };
    let load =
        |index, is_ahead| Load { parts: vec![(id(index), 1_000)], footer: None, window_bytes: 0, is_ahead };
    let (mut table, now) = (Table::new(1_000), Instant::now());
    assert!(table.admit(&load(0, true), now).is_none());
    assert!(table.admit(&load(0, false), now).is_some());
    table.finish(vec![(id(0), Ok(Content::Block(vec![0; 1_000].into())))], now);
    assert!(table.admit(&load(1, false), now).is_none());
    assert!(table.admit(&load(1, false), now + PIN_TIME).is_some());
    assert!(table.peek(id(0), now).is_none());
}
