//! Object storage for the broker and its tools: the [`Bucket`] trait and its implementations.
//!
//! [`open`] supports S3, Google Cloud Storage, Azure Blob Storage and directories, with the feature `object-store`.
//! [`MemoryBucket`] serves tests and the simulation.

use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;

mod memory;
mod settings;
#[cfg(feature = "object-store")]
mod store;

pub use memory::{Faults, MemoryBucket};
pub use settings::{BucketSettings, Location, Provider};

/// The largest object that [`Bucket::get`] reads without a range.
pub const WHOLE_OBJECT_BYTES_MAX: u64 = 64 << 20;

/// The cause of a failed call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    /// The object does not exist. Only [`Bucket::get`] and [`Bucket::copy`] return this.
    #[error("the object does not exist")]
    NotFound,
    /// The credentials are invalid or lack a permission.
    #[error("access to the bucket is denied: {0}")]
    Denied(String),
    /// The bucket has no space or quota left.
    #[error("the bucket is full: {0}")]
    Full(String),
    /// Any other failure, including a timeout and a bucket that does not exist.
    #[error("the bucket is unreachable: {0}")]
    Unreachable(String),
    /// An object does not have the expected size or contents.
    #[error("an object is damaged: {0}")]
    Damaged(String),
    /// The bucket works, but its contents do not allow the operation. No back end returns this.
    #[error("{0}")]
    Rejected(String),
}

/// The result of a call. The call starts when this future is first polled.
pub type Reply<T> = BoxFuture<'static, Result<T, BucketError>>;

/// Opens another URL with the endpoint and the credentials of `object.storage.url`.
pub type Opener = Arc<dyn Fn(&str) -> Result<Arc<dyn Bucket>, BucketError> + Send + Sync>;

/// An entry of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// The key without the listed prefix.
    pub name: String,
    /// The size of the object.
    pub size_bytes: u64,
}

/// The objects below one URL. Keys are relative to that URL. A prefix is empty or ends in `/`.
///
/// No call is retried. A write that failed, or whose [`Reply`] was dropped, may still take effect later.
pub trait Bucket: Debug + Send + Sync {
    /// Stores the concatenated `parts`, atomically and durably. Replaces an existing object.
    fn put(&self, key: &str, parts: Vec<Bytes>) -> Reply<()>;

    /// Reads a range of an object, or all of it. The result is [`BucketError::Damaged`] if the range is empty or ends after the
    /// object, or if a whole object exceeds [`WHOLE_OBJECT_BYTES_MAX`].
    fn get(&self, key: &str, range: Option<Range<u64>>) -> Reply<Bytes>;

    /// Like [`Bucket::get`], for adjacent ranges of these `sizes`. Each part has its own allocation, so it can be freed separately.
    fn get_parts(&self, key: &str, start: u64, sizes: Vec<usize>) -> Reply<Vec<Bytes>> {
        let body = self.get(key, Some(range_of_parts(start, &sizes)));
        Box::pin(async move { Ok(copy_parts(body.await?, &sizes)) })
    }

    /// Lists up to `count_max` objects at any depth below `prefix` whose names are greater than `after`, in any order. If there
    /// are more, the result can be any subset of them.
    fn list(&self, prefix: &str, after: Option<&str>, count_max: usize) -> Reply<Vec<Object>>;

    /// Lists the names of the "subdirectories" directly below `prefix`, without `/` and in any order. A `file://` bucket can also
    /// report one that has no objects.
    fn list_prefixes(&self, prefix: &str) -> Reply<Vec<String>>;

    /// Copies an object, without downloading it if possible. Replaces an existing object.
    fn copy(&self, from: &str, to: &str) -> Reply<()>;

    /// Deletes an object. Succeeds if it does not exist.
    fn delete(&self, key: &str) -> Reply<()>;
}

/// Opens a bucket with the credentials of this process. May read key and CA files, but does not access the bucket.
///
/// # Errors
/// Fails for invalid settings, for incomplete credentials, and without the feature `object-store`.
pub fn open(settings: &BucketSettings) -> anyhow::Result<Arc<dyn Bucket>> {
    #[cfg(feature = "object-store")]
    {
        Ok(Arc::new(store::Store::open(settings, &|name| std::env::var(name).ok())?))
    }
    #[cfg(not(feature = "object-store"))]
    {
        Err(anyhow::anyhow!("cannot open {}: this build has no object storage", settings.url))
    }
}

/// Returns the range that [`Bucket::get_parts`] reads.
pub fn range_of_parts(start: u64, sizes: &[usize]) -> Range<u64> {
    start..start + sizes.iter().sum::<usize>() as u64
}

/// Divides `body` as [`Bucket::get_parts`] does.
pub fn copy_parts(mut body: Bytes, sizes: &[usize]) -> Vec<Bytes> {
    sizes.iter().map(|size| Bytes::copy_from_slice(&body.split_to(body.len().min(*size)))).collect()
}

/// Returns the range that [`Bucket::get`] reads from an object of `size_bytes`, or the error for an invalid range.
fn range_to_read(key: &str, range: Option<Range<u64>>, size_bytes: u64) -> Result<Range<u64>, BucketError> {
    match range {
        Some(range) if !range.is_empty() && range.end <= size_bytes => Ok(range),
        Some(range) => {
            Err(BucketError::Damaged(format!("{key} has {size_bytes} bytes and no range {range:?}")))
        }
        None if size_bytes <= WHOLE_OBJECT_BYTES_MAX => Ok(0..size_bytes),
        None => Err(BucketError::Damaged(format!("{key} is too large: {size_bytes} bytes"))),
    }
}

#[cfg(test)]
mod tests;
