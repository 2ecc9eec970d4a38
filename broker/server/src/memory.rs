//! Charges memory to the pools of the [`Budget`], and shares each pool among clients.
//!
//! An *account* belongs to a principal, or to the address of anonymous clients. It may hold at most seven times the memory that
//! stays free, so no account can fill a pool. Other nodes and stored state share the node's account, which is counted but never
//! limited.
//!
//! A caller that finds no room either rejects its work or waits. Waiting requests that each hold a part of their memory would
//! deadlock, so one charge at a time may exceed a pool.

use std::array;
use std::collections::HashMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Weak};

use milena_sync::Mutex;
use strum::VariantArray as _;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use crate::logging::{LineLimit, truncated};
use crate::metrics::Usage;
use crate::runtime::task;

pub(crate) use milena_core::config::budget::{Budget, Purpose};
pub(crate) mod cgroup;

/// A kind of growth. Its value is the number of bytes that an account may hold for each free byte, so running work continues when
/// new work is rejected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Growth {
    New = 7,
    /// A new member or offset of an existing group.
    Entry = 15,
    /// A change of existing state, such as the next transaction of a producer.
    Update = 31,
}

/// A fetch response of this size fits into the socket, so it holds no memory while its consumer is busy.
const SCARCE_FETCH_BYTES_MAX: usize = 96 << 10;
/// Maximum number of requests of one account that collect a response from the broker's state at the same time.
const QUERIES_MAX: usize = 4;

#[derive(Debug)]
struct Memory {
    budget: Budget,
    pools: [Pool; Purpose::VARIANTS.len()],
    accounts: Mutex<HashMap<String, Weak<Holder>>>,
    expensive_max: usize,
    expensive: Semaphore,
    warnings: LineLimit,
}

#[derive(Debug)]
pub(crate) struct Pool {
    pub(crate) limit: usize,
    clients: AtomicUsize,
    node: AtomicUsize,
    /// The size of the one charge that has `excess_permit`, without its part in `clients`.
    excess: AtomicUsize,
    excess_permit: Semaphore,
    waiting: Usage,
    freed: Notify,
    pub(crate) rejections: AtomicU64,
}

impl Pool {
    pub(crate) fn used(&self) -> usize {
        self.clients.load(SeqCst) + self.node.load(SeqCst) + self.excess.load(SeqCst)
    }

    /// A quarter of the pool always remains for clients, who could otherwise not even resume their work after a restart.
    fn free(&self) -> usize {
        self.limit.saturating_sub(self.clients.load(SeqCst) + self.node.load(SeqCst).min(self.limit / 4 * 3))
    }
}

#[derive(Debug)]
struct Holder {
    memory: Arc<Memory>,
    /// `None` for the node.
    name: Option<String>,
    held: [AtomicUsize; Purpose::VARIANTS.len()],
    /// Only one request of each account waits at a pool, so that accounts take turns.
    turns: [Semaphore; Purpose::VARIANTS.len()],
    expensive: Semaphore,
    queries: Semaphore,
}

impl Drop for Holder {
    fn drop(&mut self) {
        let Some(name) = &self.name else { return };
        let mut accounts = self.memory.accounts.lock();
        if accounts.get(name).is_some_and(|holder| holder.strong_count() == 0) {
            accounts.remove(name);
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this client has used its share of the broker's memory budget for {}", .0.name())]
pub(crate) struct OverBudget(pub(crate) Purpose);

/// The default is the account of a node without a limit.
#[derive(Debug, Clone)]
pub(crate) struct Account(Arc<Holder>);

impl Default for Account {
    fn default() -> Self {
        Self::for_node(Budget::default())
    }
}

impl Account {
    /// Creates the pools, and returns the node's account.
    pub(crate) fn for_node(budget: Budget) -> Self {
        let pools = array::from_fn(|index| Pool {
            limit: budget.pool(Purpose::VARIANTS[index]),
            clients: 0.into(),
            node: 0.into(),
            excess: 0.into(),
            excess_permit: Semaphore::new(1),
            waiting: Usage::default(),
            freed: Notify::new(),
            rejections: 0.into(),
        });
        let expensive_max =
            budget.expensive_requests().min(std::thread::available_parallelism().map_or(1, usize::from));
        let (accounts, expensive, warnings) =
            (Mutex::default(), Semaphore::new(expensive_max), LineLimit::default());
        Self::new(Arc::new(Memory { budget, pools, accounts, expensive_max, expensive, warnings }), None)
    }

    fn new(memory: Arc<Memory>, name: Option<String>) -> Self {
        let (expensive, queries) = (Semaphore::new(memory.expensive_max), Semaphore::new(QUERIES_MAX));
        let turns = array::from_fn(|_| Semaphore::new(1));
        Self(Arc::new(Holder { memory, name, held: Default::default(), turns, expensive, queries }))
    }

    /// Returns the account of a client in the same pools.
    pub(crate) fn of_client(&self, name: String) -> Self {
        let mut accounts = self.0.memory.accounts.lock();
        accounts.get(&name).and_then(Weak::upgrade).map(Self).unwrap_or_else(|| {
            let account = Self::new(self.0.memory.clone(), Some(name.clone()));
            accounts.insert(name, Arc::downgrade(&account.0));
            account
        })
    }

    pub(crate) fn is_node(&self) -> bool {
        self.0.name.is_none()
    }

    pub(crate) fn budget(&self) -> Budget {
        self.0.memory.budget
    }

    pub(crate) fn pool(&self, purpose: Purpose) -> &Pool {
        &self.0.memory.pools[purpose as usize]
    }

    pub(crate) fn held(&self, purpose: Purpose) -> usize {
        self.0.held[purpose as usize].load(SeqCst)
    }

    /// Returns the limit for the records of the next response to a consumer.
    pub(crate) fn fetch_bytes_max(&self) -> usize {
        let is_scarce = self.held(Purpose::Transfers) > self.pool(Purpose::Transfers).limit / 2;
        if is_scarce { SCARCE_FETCH_BYTES_MAX } else { self.budget().fetch() }
    }

    fn fits(&self, purpose: Purpose, bytes: usize, growth: Growth) -> bool {
        self.is_node()
            || self.held(purpose) + bytes <= growth as usize * self.pool(purpose).free().saturating_sub(bytes)
    }

    /// The check is not atomic with a later charge, so each thread can exceed the share once.
    pub(crate) fn has_room(&self, purpose: Purpose, bytes: usize) -> bool {
        self.fits(purpose, bytes, Growth::New)
    }

    /// Like [`Self::has_room`], for work that is otherwise rejected. Counts and logs the rejection.
    pub(crate) fn check(&self, purpose: Purpose, bytes: usize, growth: Growth) -> Result<(), OverBudget> {
        if bytes == 0 || self.fits(purpose, bytes, growth) {
            return Ok(());
        }
        self.pool(purpose).rejections.fetch_add(1, SeqCst);
        if self.0.memory.warnings.allows() {
            tracing::warn!(client = self.0.name.as_deref().map(truncated), "{}", OverBudget(purpose));
        }
        Err(OverBudget(purpose))
    }

    /// Counts memory, whether or not there is room.
    pub(crate) fn charge(&self, purpose: Purpose, bytes: usize) -> Charge {
        let mut charge = Charge { account: self.clone(), purpose, bytes: 0, is_excess: false };
        charge.resize(bytes);
        charge
    }

    pub(crate) fn try_charge(&self, purpose: Purpose, bytes: usize) -> Result<Charge, OverBudget> {
        self.check(purpose, bytes, Growth::New).map(|()| self.charge(purpose, bytes))
    }

    /// Waits until there is room for `bytes`, or with `may_exceed` for the permit to exceed the pool. Cancel safe.
    pub(crate) async fn wait_for_room(
        &self,
        purpose: Purpose,
        bytes: usize,
        may_exceed: bool,
    ) -> Option<SemaphorePermit<'_>> {
        let (pool, _turn) = (self.pool(purpose), self.0.turns[purpose as usize].acquire().await);
        let _waiting = pool.waiting.add(1);
        let room = async {
            let mut freed = pool.freed.notified();
            while !self.has_room(purpose, bytes) {
                freed.await;
                freed = pool.freed.notified();
            }
        };
        tokio::select! {
            biased;
            () = room => None,
            permit = pool.excess_permit.acquire(), if may_exceed => permit.ok(),
        }
    }

    /// Runs work whose cost a client chooses, while another thread takes over the tasks of this one.
    pub(crate) async fn run_expensive<T>(&self, work: impl FnOnce() -> T) -> T {
        if self.is_node() {
            return work();
        }
        let _permits = (self.0.expensive.acquire().await, self.0.memory.expensive.acquire().await);
        task::block_in_place(work)
    }

    pub(crate) async fn begin_query(&self) -> Option<SemaphorePermit<'_>> {
        self.0.queries.acquire().await.ok()
    }
}

/// Memory that an account holds until this value is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    pub(crate) account: Account,
    purpose: Purpose,
    bytes: usize,
    is_excess: bool,
}

impl Charge {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0 && !self.is_excess
    }

    /// Sets the size, whether or not there is room.
    pub(crate) fn resize(&mut self, bytes: usize) {
        let (before, pool) = (std::mem::replace(&mut self.bytes, bytes), self.account.pool(self.purpose));
        if bytes == before {
            return;
        }
        let total = if self.account.is_node() { &pool.node } else { &pool.clients };
        for sum in [total, &self.account.0.held[self.purpose as usize]] {
            sum.fetch_add(bytes.wrapping_sub(before), SeqCst);
        }
        if bytes < before && pool.waiting.get() > 0 {
            pool.freed.notify_waiters();
        }
    }

    /// Waits for `bytes` more. Cancel safe.
    pub(crate) async fn grow(&mut self, bytes: usize) {
        if !self.is_excess && !self.account.has_room(self.purpose, bytes) {
            // The box keeps the task of every connection small.
            let permit = Box::pin(self.account.wait_for_room(self.purpose, bytes, true)).await;
            self.is_excess = permit.map(SemaphorePermit::forget).is_some();
        }
        match self.is_excess {
            true => _ = self.account.pool(self.purpose).excess.fetch_add(bytes, SeqCst),
            false => self.resize(self.bytes + bytes),
        }
    }

    /// Returns true if the account has more than half of the pool.
    pub(crate) fn is_scarce(&self) -> bool {
        self.is_excess || self.account.held(self.purpose) > self.account.pool(self.purpose).limit / 2
    }

    /// Returns true if a request waits that this memory could help: one of the same account, or any if the pool is almost full.
    pub(crate) fn is_awaited(&self) -> bool {
        let (pool, turn) = (self.account.pool(self.purpose), &self.account.0.turns[self.purpose as usize]);
        !self.account.is_node()
            && pool.waiting.get() > 0
            && (self.is_scarce() || turn.available_permits() == 0 || pool.free() < pool.limit / 16)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
        if self.is_excess {
            let pool = self.account.pool(self.purpose);
            pool.excess.store(0, SeqCst);
            pool.excess_permit.add_permits(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const POOL: Purpose = Purpose::Requests;
    const MIB: usize = 1 << 20;

    fn fill(account: &Account) -> Vec<Charge> {
        std::iter::from_fn(|| account.try_charge(POOL, MIB).ok()).collect()
    }

    #[test]
    fn no_account_fills_a_pool_and_the_node_leaves_a_quarter() {
        let node = Account::default();
        let held = ["a", "a", "b"].map(|name| fill(&node.of_client(name.to_owned())));
        assert_eq!(held.map(|charges| charges.len()), [28, 0, 3]);
        assert_eq!((node.pool(POOL).used(), node.0.memory.accounts.lock().len()), (0, 0));
        let _stored = node.try_charge(POOL, 100 * MIB).unwrap();
        assert_eq!(fill(&node.of_client("a".to_owned())).len(), 7);
    }

    #[test]
    fn one_charge_at_a_time_exceeds_the_pool_and_others_wait() {
        let account = Account::default().of_client("a".to_owned());
        let (mut held, other) = (fill(&account), account.of_client("b".to_owned()).charge(POOL, 0));
        let [mut first, mut second] = [(); 2].map(|()| account.charge(POOL, 0));
        assert!(first.grow(100 * MIB).now_or_never().is_some() && !first.is_awaited());
        let mut waiting = Box::pin(second.grow(MIB));
        assert!((&mut waiting).now_or_never().is_none());
        assert_eq!([&first, &held[0], &other].map(Charge::is_awaited), [true, true, false]);
        held.pop();
        assert!(waiting.now_or_never().is_some());
        drop(first);
        assert!(second.grow(MIB).now_or_never().is_some());
        assert_eq!(account.pool(POOL).used(), 29 * MIB);
    }
}
