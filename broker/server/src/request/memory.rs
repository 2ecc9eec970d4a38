//! Limits on the memory that requests and responses hold, across all connections.
//!
//! A request is charged for the buffer space that it uses as it arrives, never for its declared size. The charge lasts until its
//! response is sent. If partially received requests used up the pool, they would wait for each other forever. One request at a
//! time may therefore exceed the pool. In total, requests hold at most the pool size plus `socket.request.max.bytes`.
//!
//! The size of a response is known only after it is built, so the response limit is soft. While finished responses hold more than
//! [`ResponseMemory`] allows, no further request starts. File slices use no memory and are not counted.
//!
//! Both limits report memory pressure. Under pressure, peers that send or read slowly are disconnected sooner.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// Number of bytes that one permit represents.
const PERMIT_BYTES: usize = 1024;

/// The memory pool for requests, and a permit that lets one request at a time exceed the pool size.
#[derive(Debug)]
pub(crate) struct RequestMemory {
    pool: Arc<Semaphore>,
    total: u32,
    beyond: Arc<Semaphore>,
    waiting: AtomicUsize,
}

/// The memory that one request holds.
#[derive(Debug, Default)]
pub(crate) struct RequestPermit {
    pool: Option<OwnedSemaphorePermit>,
    beyond: Option<OwnedSemaphorePermit>,
}

impl RequestMemory {
    /// A pool of `bytes_max` bytes, rounded up to whole KiB.
    pub(crate) fn new(bytes_max: usize) -> Self {
        let total = permits(bytes_max).clamp(1, u32::MAX >> 4);
        let (pool, beyond) = (Arc::new(Semaphore::new(total as usize)), Arc::new(Semaphore::new(1)));
        Self { pool, total, beyond, waiting: AtomicUsize::new(0) }
    }

    /// Returns true if a request is waiting for memory.
    pub(crate) fn has_waiters(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    /// Returns the number of pool bytes in use.
    pub(crate) fn held_bytes(&self) -> usize {
        (self.total as usize).saturating_sub(self.pool.available_permits()) * PERMIT_BYTES
    }

    /// Waits until `request_permit` can grow by `bytes`. Cancel safe.
    pub(crate) async fn grow(&self, request_permit: &mut RequestPermit, bytes: usize) {
        if request_permit.beyond.is_some() {
            return;
        }
        let needed = permits(bytes);
        let _waiting = Waiting::new(&self.waiting);
        // Acquiring a permit fails only if the semaphore is closed, which never happens. After such a failure, the request would
        // continue without being charged.
        tokio::select! {
            biased;
            permit = self.pool.clone().acquire_many_owned(needed), if needed <= self.total => {
                request_permit.add(permit.ok());
            }
            permit = self.beyond.clone().acquire_owned() => request_permit.beyond = permit.ok(),
        }
    }
}

/// A guard that counts one request as waiting for memory until the guard is dropped.
struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Tracks the memory of finished responses until they are sent.
#[derive(Debug)]
pub(crate) struct ResponseMemory {
    used: AtomicUsize,
    bytes_max: usize,
    freed: Notify,
}

/// The memory that one response holds. Dropping it releases the memory.
#[derive(Debug)]
pub(crate) struct ResponsePermit {
    memory: Arc<ResponseMemory>,
    bytes: usize,
}

impl ResponseMemory {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { used: AtomicUsize::new(0), bytes_max, freed: Notify::new() })
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Returns true if the limit is reached, so that no further request may start.
    pub(crate) fn is_full(&self) -> bool {
        self.used_bytes() >= self.bytes_max
    }

    /// Accounts for a response that holds `bytes` of memory.
    pub(crate) fn charge(self: &Arc<Self>, bytes: usize) -> ResponsePermit {
        self.used.fetch_add(bytes, Ordering::Relaxed);
        ResponsePermit { memory: self.clone(), bytes }
    }

    /// Waits until the usage is below the limit. Cancel safe.
    pub(crate) async fn room(&self) {
        loop {
            let mut freed = std::pin::pin!(self.freed.notified());
            // Register before the check, so that no notification is missed in between.
            freed.as_mut().enable();
            if !self.is_full() {
                return;
            }
            freed.await;
        }
    }
}

impl ResponsePermit {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for ResponsePermit {
    fn drop(&mut self) {
        let before = self.memory.used.fetch_sub(self.bytes, Ordering::Relaxed);
        if before >= self.memory.bytes_max {
            self.memory.freed.notify_waiters();
        }
    }
}

impl RequestPermit {
    fn add(&mut self, more: Option<OwnedSemaphorePermit>) {
        match (&mut self.pool, more) {
            (Some(held), Some(more)) => held.merge(more),
            (held, more) => *held = more,
        }
    }
}

fn permits(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(PERMIT_BYTES)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn one_request_at_a_time_goes_beyond_the_pool() {
        let memory = RequestMemory::new(4 * PERMIT_BYTES);
        let [mut first, mut second, mut third] =
            [RequestPermit::default(), RequestPermit::default(), RequestPermit::default()];
        assert!(memory.grow(&mut first, 4 * PERMIT_BYTES).now_or_never().is_some());
        assert!(memory.grow(&mut second, PERMIT_BYTES).now_or_never().is_some());
        assert!(memory.grow(&mut second, 100 * PERMIT_BYTES).now_or_never().is_some());
        assert!(memory.grow(&mut third, PERMIT_BYTES).now_or_never().is_none());
        drop(second);
        assert!(memory.grow(&mut third, PERMIT_BYTES).now_or_never().is_some());
    }

    #[test]
    fn waiting_request_is_reported_as_a_waiter() {
        let memory = RequestMemory::new(PERMIT_BYTES);
        let [mut first, mut second, mut third] =
            [RequestPermit::default(), RequestPermit::default(), RequestPermit::default()];
        assert!(memory.grow(&mut first, PERMIT_BYTES).now_or_never().is_some());
        assert!(memory.grow(&mut second, PERMIT_BYTES).now_or_never().is_some());
        assert!(!memory.has_waiters());
        {
            let mut waiting = std::pin::pin!(memory.grow(&mut third, PERMIT_BYTES));
            assert!(waiting.as_mut().now_or_never().is_none());
            assert!(memory.has_waiters());
        }
        assert!(!memory.has_waiters());
    }

    #[test]
    fn full_response_memory_has_room_after_a_response_is_sent() {
        let memory = ResponseMemory::new(10);
        let [first, second] = [memory.charge(9), memory.charge(5)];
        assert!(memory.is_full() && memory.room().now_or_never().is_none());
        let mut room = std::pin::pin!(memory.room());
        assert!(room.as_mut().now_or_never().is_none());
        drop(second);
        assert!(room.now_or_never().is_some());
        drop(first);
        assert_eq!(memory.used_bytes(), 0);
    }

    #[test]
    fn dropped_permits_release_their_memory() {
        let memory = RequestMemory::new(4 * PERMIT_BYTES);
        for _ in 0..3 {
            let mut request_permit = RequestPermit::default();
            for _ in 0..4 {
                assert!(memory.grow(&mut request_permit, PERMIT_BYTES).now_or_never().is_some());
            }
            assert_eq!(memory.pool.available_permits(), 0);
            assert!(request_permit.beyond.is_none());
        }
        assert_eq!(memory.pool.available_permits(), 4);
    }
}
