//! Splits the fetched bytes of a partition into batches and checks them, without copying.

use bytes::Bytes;
use milena_protocol::Offset;
use milena_protocol::records::{BatchError, RecordBatch, batches};

/// Returns the valid batches that end above the fetch `offset`, and the error of the first invalid batch.
pub(super) fn split(
    bytes: Bytes,
    offset: Offset,
    high_watermark: Offset,
) -> (Vec<RecordBatch>, Option<String>) {
    let (mut valid, mut next) = (Vec::new(), Offset::ZERO);
    for batch in batches(bytes) {
        let at = next.max(offset);
        let error = match batch.and_then(|batch| batch.check_crc().map(|()| batch)) {
            Ok(batch) if has_valid_offsets(&batch, next, high_watermark) => {
                next = batch.header().next_offset();
                valid.extend((next > offset).then_some(batch));
                continue;
            }
            // A size limit can end the response inside a batch.
            Err(BatchError::Truncated { .. }) => break,
            Err(BatchError::Magic(version @ (0 | 1))) => {
                format!(
                    "the source has records in format v{version} at offset {at}; only format v2 can be mirrored"
                )
            }
            Err(error) => format!("the source has a corrupt batch at offset {at}: {error}"),
            Ok(_) => format!("the source has a corrupt batch at offset {at}: its offsets are invalid"),
        };
        return (valid, Some(error));
    }
    (valid, None)
}

/// The CRC does not cover the base offset. Kafka reads the high watermark before the records, so batches can pass it, but only
/// without a gap.
fn has_valid_offsets(batch: &RecordBatch, next: Offset, high_watermark: Offset) -> bool {
    let header = batch.header();
    (next..=next.max(high_watermark)).contains(&header.base_offset)
        && header.last_offset_delta >= 0
        && header.count >= 0
        && header.next_offset() < Offset(i64::MAX)
}
