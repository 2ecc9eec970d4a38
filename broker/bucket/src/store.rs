//! The [`Bucket`] that uses the `object_store` crate.
//!
//! Calls run on a separate runtime, so that TLS, signatures and a slow file system do not delay the caller's threads.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, future};
use object_store::path::Path;
use object_store::{GetOptions, GetResult, GetResultPayload, ObjectStore, ObjectStoreExt as _, PutPayload};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::{
    Bucket, BucketError, BucketSettings, Object, Provider, Reply, WHOLE_OBJECT_BYTES_MAX, copy_parts,
    range_of_parts, range_to_read,
};

mod client;
mod credentials;
mod directory;
mod errors;
mod listing;
mod transfer_timeout;

use errors::{classify, classify_or_not_found, other};
use transfer_timeout::TransferTimeout;

const THREADS: usize = 2;
/// These threads read and write a bucket in a directory. Each one holds memory in the allocator.
const BLOCKING_THREADS_MAX: usize = 16;
/// The time limit for one request, and for one page of a listing. [`TransferTimeout`] extends it on a slow link.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The time limit for all pages of a listing.
const LIST_TIMEOUT: Duration = Duration::from_secs(600);
/// Limit for concurrent calls to a `file://` bucket, so that a stalled file system cannot use up threads and memory.
const DIRECTORY_CALLS_MAX: usize = 16;

// The client's `Debug` output can contain credentials.
#[derive(derive_more::Debug)]
#[debug("{client} {prefix}")]
pub(crate) struct Store {
    client: Arc<dyn ObjectStore>,
    /// The path of the URL. It is empty or ends in `/`.
    prefix: String,
    provider: Provider,
    directory_calls: Arc<Semaphore>,
    uploads: Arc<TransferTimeout>,
    downloads: Arc<TransferTimeout>,
    threads: Arc<Threads>,
}

/// A Tokio runtime that an async task may drop, because its shutdown does not wait for running calls.
struct Threads {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Store {
    pub(crate) fn open(
        settings: &BucketSettings,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> anyhow::Result<Self> {
        let location = settings.location()?;
        if location.provider == Provider::S3 && settings.endpoint.is_none() {
            credentials::reject_endpoint_variables(variable)?;
        }
        let options = credentials::select(location.provider, settings.uses_instance, variable)?;
        let client = client::build(settings, &location, options)?;
        let runtime = Builder::new_multi_thread()
            .worker_threads(THREADS)
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .thread_name("bucket")
            .enable_all()
            .build()?;
        Ok(Self {
            client,
            prefix: location.prefix,
            provider: location.provider,
            directory_calls: Arc::new(Semaphore::new(DIRECTORY_CALLS_MAX)),
            uploads: Arc::default(),
            downloads: Arc::default(),
            threads: Arc::new(Threads { handle: runtime.handle().clone(), runtime: Some(runtime) }),
        })
    }

    /// Returns the path of a key or a prefix. Rejects `..`, so the path is always below the URL.
    fn path(&self, key: &str) -> Result<Path, BucketError> {
        Path::parse(format!("{}{key}", self.prefix)).map_err(other)
    }

    fn run<T: Send + 'static>(
        &self,
        timeout: Duration,
        call: impl Future<Output = Result<T, BucketError>> + Send + 'static,
    ) -> Reply<T> {
        let call = self.with_permit(call);
        self.spawn(async move { tokio::time::timeout(timeout, call).await.map_err(|_| timed_out(timeout))? })
    }

    fn with_permit<T: Send + 'static>(
        &self,
        call: impl Future<Output = Result<T, BucketError>> + Send + 'static,
    ) -> Reply<T> {
        let permits = (self.provider == Provider::Directory).then(|| self.directory_calls.clone());
        Box::pin(async move {
            let Some(permits) = permits else { return call.await };
            let permit = permits.acquire_owned().await.map_err(other)?;
            // A file system call cannot be cancelled, so a separate task keeps the permit after a timeout.
            let task = tokio::spawn(async move {
                let _permit = permit;
                call.await
            });
            task.await.map_err(other)?
        })
    }

    fn spawn<T: Send + 'static>(
        &self,
        call: impl Future<Output = Result<T, BucketError>> + Send + 'static,
    ) -> Reply<T> {
        let threads = self.threads.clone();
        Box::pin(async move {
            // A `JoinSet` aborts the task if the caller drops the reply.
            let mut tasks = JoinSet::new();
            tasks.spawn_on(call, &threads.handle);
            tasks.join_next().await.expect("the set has one task").map_err(other)?
        })
    }

    /// Like `run`, for a call that stores the size of its body in KiB once it knows it.
    fn transfer<T: Send + 'static, F: Future<Output = Result<T, BucketError>> + Send + 'static>(
        &self,
        timeout: &Arc<TransferTimeout>,
        call: impl FnOnce(Arc<AtomicU64>) -> F,
    ) -> Reply<T> {
        let (timeout, kib) = (timeout.clone(), Arc::<AtomicU64>::default());
        let mut call = self.with_permit(call(kib.clone()));
        self.spawn(async move {
            let (started, mut limit) = (Instant::now(), REQUEST_TIMEOUT);
            let mut result = timeout_at(started + limit, &mut call).await;
            if result.is_err() {
                limit = timeout.for_size(kib.load(Ordering::Relaxed));
                result = timeout_at(started + limit, call).await;
            }
            timeout.record(kib.load(Ordering::Relaxed), started.elapsed());
            result.map_err(|_| timed_out(limit))?
        })
    }

    /// Sends a GET. `read` gets the response and the size of its body.
    fn download<T: Send + 'static, F: Future<Output = Result<T, BucketError>> + Send + 'static>(
        &self,
        key: &str,
        range: Option<Range<u64>>,
        read: impl FnOnce(GetResult, usize) -> F + Send + 'static,
    ) -> Reply<T> {
        let (client, path) = (self.client.clone(), self.path(key));
        self.transfer(&self.downloads, |kib| async move {
            let path = path?;
            // HTTP cannot express an empty range. `range_to_read` rejects it before the body is read.
            let options = GetOptions::new().with_range(range.clone().filter(|range| !range.is_empty()));
            let response = client.get_opts(&path, options).await.map_err(classify_or_not_found)?;
            let range = range_to_read(path.as_ref(), range, response.meta.size)?;
            kib.store((range.end - range.start) >> 10, Ordering::Relaxed);
            read(response, (range.end - range.start) as usize).await
        })
    }

    fn run_blocking<T: Send + 'static>(
        &self,
        timeout: Duration,
        key: &str,
        call: impl FnOnce(&std::path::Path) -> std::io::Result<T> + Send + 'static,
    ) -> Reply<T> {
        let path = self.path(key);
        self.run(timeout, async move {
            let path = format!("/{}", path?);
            let task = tokio::task::spawn_blocking(move || {
                call(std::path::Path::new(&path))
                    .map_err(|error| errors::of_kind(error.kind(), format!("{path}: {error}")))
            });
            task.await.map_err(other)?
        })
    }
}

impl Bucket for Store {
    fn put(&self, key: &str, parts: Vec<Bytes>) -> Reply<()> {
        let (client, path) = (self.client.clone(), self.path(key));
        let put = self.transfer(&self.uploads, |kib| async move {
            let body = PutPayload::from_iter(parts);
            kib.store(body.content_length() as u64 >> 10, Ordering::Relaxed);
            client.put(&path?, body).await.map(drop).map_err(classify)
        });
        let Some((top, _)) = key.split_once('/').filter(|_| self.provider == Provider::Directory) else {
            return put;
        };
        let hide = self.run_blocking(REQUEST_TIMEOUT, top, directory::hide);
        Box::pin(async move {
            hide.await?;
            put.await
        })
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> Reply<Bytes> {
        self.download(key, range, read_body)
    }

    fn get_parts(&self, key: &str, start: u64, sizes: Vec<usize>) -> Reply<Vec<Bytes>> {
        self.download(key, Some(range_of_parts(start, &sizes)), |response, _| read_parts(response, sizes))
    }

    fn list(&self, prefix: &str, after: Option<&str>, count_max: usize) -> Reply<Vec<Object>> {
        let after = after.unwrap_or_default().to_owned();
        if self.provider == Provider::Directory {
            return self
                .run_blocking(LIST_TIMEOUT, prefix, move |path| directory::list(path, &after, count_max));
        }
        let (client, path) = (self.client.clone(), self.path(prefix));
        let (offset, prefix) = (self.path(&format!("{prefix}{after}")), format!("{}{prefix}", self.prefix));
        self.run(LIST_TIMEOUT, async move {
            let entries = if after.is_empty() {
                client.list(Some(&path?))
            } else {
                client.list_with_offset(Some(&path?), &offset?)
            };
            let objects = entries.try_filter_map(move |entry| {
                let key: &str = entry.location.as_ref();
                let name = key.strip_prefix(prefix.as_str()).filter(|name| *name > after.as_str());
                future::ok(name.map(|name| Object { name: name.to_owned(), size_bytes: entry.size }))
            });
            let objects = objects.take(count_max).boxed();
            objects.try_collect::<Vec<Object>>().await.map_err(classify)
        })
    }

    fn list_prefixes(&self, prefix: &str) -> Reply<Vec<String>> {
        if self.provider == Provider::Directory {
            return self.run_blocking(LIST_TIMEOUT, prefix, directory::list_prefixes);
        }
        let (client, path) = (self.client.clone(), self.path(prefix));
        self.run(LIST_TIMEOUT, async move {
            let listing = client.list_with_delimiter(Some(&path?)).await.map_err(classify)?;
            Ok(listing.common_prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
        })
    }

    fn copy(&self, from: &str, to: &str) -> Reply<()> {
        let (client, from, to) = (self.client.clone(), self.path(from), self.path(to));
        let provider = self.provider;
        self.transfer(&self.uploads, |kib| async move {
            let (from, to) = (from?, to?);
            // Azure can respond before its copy is complete, and the library does not check that.
            if provider != Provider::Azure {
                let result = client.copy(&from, &to).await.map_err(classify_or_not_found);
                // A copy in a directory is a hard link, which some file systems reject.
                if result.is_ok() || provider != Provider::Directory {
                    return result;
                }
            }
            let response = client.get_opts(&from, GetOptions::new()).await.map_err(classify_or_not_found)?;
            kib.store(2 * (response.meta.size >> 10), Ordering::Relaxed);
            let size_bytes = response.meta.size as usize;
            let body = read_body(response, size_bytes).await?;
            client.put(&to, PutPayload::from(body)).await.map(drop).map_err(classify)
        })
    }

    fn delete(&self, key: &str) -> Reply<()> {
        if self.provider == Provider::Directory {
            let parents = key.trim_end_matches('/').matches('/').count();
            return self.run_blocking(REQUEST_TIMEOUT, key, move |path| directory::delete(path, parents));
        }
        let (client, path) = (self.client.clone(), self.path(key));
        self.run(REQUEST_TIMEOUT, async move {
            match client.delete(&path?).await.map_err(classify_or_not_found) {
                Err(BucketError::NotFound) => Ok(()),
                result => result,
            }
        })
    }
}

fn timed_out(limit: Duration) -> BucketError {
    other(format!("no response within {limit:?}"))
}

/// Reads a body of exactly `size_bytes`. The method of `object_store` would buffer an HTTP body of any length.
async fn read_body(response: GetResult, size_bytes: usize) -> Result<Bytes, BucketError> {
    if matches!(response.payload, GetResultPayload::File(..)) {
        return response.bytes().await.map_err(classify);
    }
    Ok(read_parts(response, vec![size_bytes]).await?.remove(0))
}

/// Like [`read_body`], into one buffer for each of `sizes`.
async fn read_parts(response: GetResult, sizes: Vec<usize>) -> Result<Vec<Bytes>, BucketError> {
    if matches!(response.payload, GetResultPayload::File(..)) {
        return Ok(copy_parts(response.bytes().await.map_err(classify)?, &sizes));
    }
    let wrong_size =
        |how| other(format!("the response has {how} than {} bytes", sizes.iter().sum::<usize>()));
    let mut stream = response.into_stream().try_filter(|bytes| future::ready(!bytes.is_empty()));
    let (mut parts, mut received) = (Vec::with_capacity(sizes.len()), Bytes::new());
    for &size in &sizes {
        // The size can come from the server, so limit the first allocation.
        let mut part = Vec::<u8>::with_capacity(size.min(WHOLE_OBJECT_BYTES_MAX as usize));
        while part.len() < size {
            if received.is_empty() {
                received = stream.try_next().await.map_err(classify)?.ok_or_else(|| wrong_size("fewer"))?;
            }
            part.extend_from_slice(&received.split_to(received.len().min(size - part.len())));
        }
        parts.push(part.into_boxed_slice().into());
    }
    if !received.is_empty() || stream.try_next().await.map_err(classify)?.is_some() {
        return Err(wrong_size("more"));
    }
    Ok(parts)
}

#[cfg(test)]
mod tests;
