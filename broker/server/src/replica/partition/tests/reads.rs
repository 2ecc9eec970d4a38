//! Tests of reads from async tasks.

use super::*;
use crate::disk_io::DirStatus;

const FROM_START: ReadRequest =
    ReadRequest { isolation: Isolation::Committed, ..ReadRequest::new(Offset::ZERO, 1 << 20) };

#[tokio::test]
async fn only_reads_of_uncached_records_need_a_reader_thread() {
    let disk = MemDisk::new();
    let partition = mk_partition(&disk, |_| {});
    produce(&partition, 0, &["a", "b"]).unwrap();
    let expected = partition.read(&FROM_START).unwrap();
    assert!(!expected.records.is_empty());
    assert_eq!(partition.read_async(&FROM_START).now_or_never(), Some(Ok(expected.clone())));

    disk.set_cached(false);
    assert_eq!(partition.read_async(&FROM_START).await, Ok(expected));
    assert!(partition.failures().close_cause().is_none());
    let beyond = ReadRequest { offset: Offset(3), ..FROM_START };
    assert_eq!(partition.read_async(&beyond).now_or_never(), Some(Err(ErrorCode::OffsetOutOfRange)));

    partition.dir().io.set_status(DirStatus { is_slow: true, is_stalled: true, is_unstable: true });
    assert_eq!(partition.read_async(&FROM_START).await, Err(ErrorCode::KafkaStorageError));
}
