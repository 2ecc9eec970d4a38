//! Runs the brokers' blocking work as coroutines, so that other tasks can run between two of its disk calls.
//!
//! On a real machine the cleaner, retention, moves and recovery run on separate threads. Here each closure of
//! `spawn_blocking` is a *job* with its own stack in the simulation's only thread. The disk suspends a job with [`pause`].
//!
//! A suspended job can hold a lock. The standard library waits for a lock with the `futex` system call, so this file replaces
//! the C library's `syscall`: a job that would wait is suspended, and any other code that would wait runs the suspended jobs
//! until the lock changes.

#![expect(unsafe_code, reason = "a job is suspended from inside its calls, and a C symbol is replaced")]

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::mem::ManuallyDrop;
use std::pin::Pin;
use std::ptr;
use std::sync::atomic::{AtomicPtr, AtomicU32, Ordering};
use std::time::Duration;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use libc::{c_int, c_long};
use milena_sim_runtime::{HostId, task};

const STACK_BYTES: usize = 4 << 20;
/// How long a job sleeps before it tries a lock again.
const LOCK_RETRY: Duration = Duration::from_millis(1);

struct Job {
    host: HostId,
    /// Yields the duration for which the job is suspended.
    coroutine: Coroutine<(), Duration, ()>,
}

thread_local! {
    /// Never dropped: that would unwind the suspended jobs while the process exits.
    static SUSPENDED: RefCell<ManuallyDrop<BTreeMap<u64, Job>>> = const { RefCell::new(ManuallyDrop::new(BTreeMap::new())) };
    static FREE_STACKS: RefCell<Vec<DefaultStack>> = const { RefCell::new(Vec::new()) };
    /// Zero on every thread but the simulation's.
    static JOBS_STARTED: Cell<u64> = const { Cell::new(0) };
    /// Null unless a job is running.
    static YIELDER: Cell<*const Yielder<(), Duration>> = const { Cell::new(ptr::null()) };
}

/// The [`task::BlockingRunner`] of the simulation.
pub(crate) fn run(work: Box<dyn FnOnce() + Send>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    let id = JOBS_STARTED.replace(JOBS_STARTED.get() + 1);
    let stack = FREE_STACKS.with_borrow_mut(Vec::pop);
    let stack = stack.unwrap_or_else(|| DefaultStack::new(STACK_BYTES).expect("allocate a coroutine stack"));
    let coroutine = Coroutine::with_stack(stack, move |yielder: &Yielder<(), Duration>, ()| {
        YIELDER.set(yielder);
        work();
    });
    let host = task::current().expect("blocking work belongs to a host");
    SUSPENDED.with_borrow_mut(|jobs| jobs.insert(id, Job { host, coroutine }));
    Box::pin(async move {
        while let Some(pause) = resume(id) {
            tokio::time::sleep(pause).await;
        }
    })
}

/// Whether the caller is a job.
pub(crate) fn is_job() -> bool {
    !YIELDER.get().is_null()
}

/// Suspends the calling job for at most `length`. Does nothing outside a job.
pub(crate) fn pause(length: Duration) {
    let yielder = YIELDER.get();
    // SAFETY: the pointer is set only while its coroutine runs, and the yielder lives on that coroutine's stack.
    if let Some(running) = unsafe { yielder.as_ref() } {
        running.suspend(length);
        YIELDER.set(yielder);
    }
}

/// Runs each suspended job of `host`, or of all hosts, until its next pause. Returns whether any job ran.
pub(crate) fn advance(host: Option<HostId>) -> bool {
    let ids: Vec<u64> = SUSPENDED.with_borrow(|jobs| {
        jobs.iter().filter(|(_, job)| host.is_none_or(|host| job.host == host)).map(|(id, _)| *id).collect()
    });
    for id in &ids {
        resume(*id);
    }
    !ids.is_empty()
}

/// Runs the jobs of a process that is being killed to their end, so that they release their locks and memory. The caller has
/// copied the disk already, so their remaining writes are lost.
pub(crate) fn finish(host: HostId) {
    while advance(Some(host)) {}
}

/// Runs a job until it pauses. Returns the length of the pause, or `None` if the job has ended.
fn resume(id: u64) -> Option<Duration> {
    let mut job = SUSPENDED.with_borrow_mut(|jobs| jobs.remove(&id))?;
    let result = task::enter(job.host, || job.coroutine.resume(()));
    YIELDER.set(ptr::null());
    let CoroutineResult::Yield(pause) = result else {
        FREE_STACKS.with_borrow_mut(|stacks| stacks.push(job.coroutine.into_stack()));
        return None;
    };
    SUSPENDED.with_borrow_mut(|jobs| jobs.insert(id, job));
    Some(pause)
}

/// Lets the holder of a lock run. Returns false if no job can be the holder.
fn wait_for_lock(word: &AtomicU32, locked: u32) -> bool {
    if is_job() {
        pause(LOCK_RETRY);
        return true;
    }
    while word.load(Ordering::Relaxed) == locked {
        if !advance(task::current()) {
            return false;
        }
    }
    true
}

/// Replaces the C library's variadic function. Linux passes its integer arguments like fixed ones.
///
/// # Safety
/// The arguments are valid for the system call `number`.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> c_long {
    static ORIGINAL: AtomicPtr<libc::c_void> = AtomicPtr::new(ptr::null_mut());
    let operation = b as c_int & !libc::FUTEX_PRIVATE_FLAG;
    let is_wait =
        number == libc::SYS_futex && matches!(operation, libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET);
    let has_timeout = d != 0;
    if is_wait && !has_timeout && JOBS_STARTED.get() > 0 {
        // SAFETY: the first argument of `futex` points to an aligned 32-bit word that outlives the call.
        let word = unsafe { AtomicU32::from_ptr(a as *mut u32) };
        if wait_for_lock(word, c as u32) {
            return 0;
        }
    }
    // SAFETY: the next symbol of this name is the C library's function, which has this type. The arguments are the caller's.
    unsafe {
        if ORIGINAL.load(Ordering::Relaxed).is_null() {
            ORIGINAL.store(libc::dlsym(libc::RTLD_NEXT, c"syscall".as_ptr()), Ordering::Relaxed);
        }
        let original: unsafe extern "C" fn(c_long, ...) -> c_long =
            std::mem::transmute(ORIGINAL.load(Ordering::Relaxed));
        original(number, a, b, c, d, e, f)
    }
}
