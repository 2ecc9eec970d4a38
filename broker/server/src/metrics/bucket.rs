//! A wrapper around a bucket that records its requests in the metrics.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use milena_bucket::{Bucket, BucketError, Object, Opener, Reply};
use tokio::time::Instant;

use crate::metrics::{BucketOperation, ObjectStorageMetrics};

/// Returns a bucket that records each call of `bucket` in `metrics`.
pub(crate) fn metered(bucket: Arc<dyn Bucket>, metrics: Arc<ObjectStorageMetrics>) -> Arc<dyn Bucket> {
    Arc::new(Metered { bucket, metrics })
}

/// Returns an opener whose buckets record their calls in `metrics`.
pub(crate) fn metered_opener(opener: Opener, metrics: Arc<ObjectStorageMetrics>) -> Opener {
    Arc::new(move |url: &str| opener(url).map(|bucket| metered(bucket, metrics.clone())))
}

#[derive(Debug)]
struct Metered {
    bucket: Arc<dyn Bucket>,
    metrics: Arc<ObjectStorageMetrics>,
}

impl Metered {
    fn record<T: Send + 'static>(
        &self,
        operation: BucketOperation,
        reply: Reply<T>,
        size_bytes: impl FnOnce(&T) -> usize + Send + 'static,
    ) -> Reply<T> {
        let metrics = self.metrics.clone();
        Box::pin(async move {
            let (calls, started_at) = (metrics.calls(operation), Instant::now());
            calls.requests.inc();
            let result = reply.await;
            calls.time.observe_time(started_at.elapsed());
            calls.bytes.inc_by(result.as_ref().map_or(0, size_bytes) as u64);
            // Only the caller knows whether a missing object is a fault.
            if !matches!(result, Ok(_) | Err(BucketError::NotFound)) {
                calls.errors.inc();
            }
            result
        })
    }
}

impl Bucket for Metered {
    fn put(&self, key: &str, parts: Vec<Bytes>) -> Reply<()> {
        let size_bytes: usize = parts.iter().map(Bytes::len).sum();
        let uploading = self.metrics.uploading_bytes.add(size_bytes);
        self.record(BucketOperation::Put, self.bucket.put(key, parts), move |_| {
            drop(uploading);
            size_bytes
        })
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> Reply<Bytes> {
        self.record(BucketOperation::Get, self.bucket.get(key, range), Bytes::len)
    }

    fn get_parts(&self, key: &str, start: u64, sizes: Vec<usize>) -> Reply<Vec<Bytes>> {
        let size_bytes = sizes.iter().sum();
        self.record(BucketOperation::Get, self.bucket.get_parts(key, start, sizes), move |_| size_bytes)
    }

    fn list(&self, prefix: &str, after: Option<&str>, count_max: usize) -> Reply<Vec<Object>> {
        self.record(BucketOperation::List, self.bucket.list(prefix, after, count_max), |_| 0)
    }

    fn list_prefixes(&self, prefix: &str) -> Reply<Vec<String>> {
        self.record(BucketOperation::List, self.bucket.list_prefixes(prefix), |_| 0)
    }

    fn copy(&self, from: &str, to: &str) -> Reply<()> {
        self.record(BucketOperation::Copy, self.bucket.copy(from, to), |_| 0)
    }

    fn delete(&self, key: &str) -> Reply<()> {
        self.record(BucketOperation::Delete, self.bucket.delete(key), |_| 0)
    }
}

#[cfg(test)]
mod tests {
    use milena_bucket::{Faults, MemoryBucket};

    use super::*;

    #[tokio::test]
    async fn requests_errors_and_transferred_bytes_are_counted() {
        let (memory, metrics) = (MemoryBucket::new(0), Arc::new(ObjectStorageMetrics::default()));
        let bucket = metered(Arc::new(memory.clone()), metrics.clone());
        bucket.put("a", vec![Bytes::from("123")]).await.unwrap();
        bucket.get("a", Some(0..2)).await.unwrap();
        bucket.get("none", None).await.unwrap_err();
        memory.set_faults(Faults { error_percent: 100, ..Faults::default() });
        bucket.put("b", vec![Bytes::from("4")]).await.unwrap_err();
        for (operation, expected) in [(BucketOperation::Put, [2, 1, 3]), (BucketOperation::Get, [2, 0, 2])] {
            let calls = metrics.calls(operation);
            assert_eq!([calls.requests.get(), calls.errors.get(), calls.bytes.get()], expected);
        }
    }
}
