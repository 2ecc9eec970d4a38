//! Runs the brokers' blocking work as coroutines, so that other tasks can run between two of its disk calls.
//!
//! Each closure of `spawn_blocking`, and each poll of a dedicated thread, is a *job* with its own stack in the simulation's only
//! thread. The disk suspends a job with [`pause`] or [`hang_while`].
//!
//! A suspended job can hold a lock. The standard library waits for a lock with the `futex` system call, so this file replaces
//! the C library's `syscall`: a job that would wait is suspended, and any other code that would wait runs the suspended jobs
//! until the lock changes. If a disk call must return for that, the wait is reported to [`disk_waits`].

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
use milena_storage::disk::allow_blocking;
use tokio::time::Instant;

use crate::disk_waits;

const STACK_BYTES: usize = 4 << 20;
/// Bounds of the time between two checks of a waiting job. It grows with the wait, so that a long hang causes few events.
const RETRY_MIN: Duration = Duration::from_millis(1);
const RETRY_MAX: Duration = Duration::from_millis(50);

struct Job {
    host: HostId,
    coroutine: Coroutine<(), Suspension, ()>,
    waits_for: Cause,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Disk,
    Lock,
}

#[derive(Clone, Copy)]
struct Suspension {
    cause: Cause,
    length: Duration,
    /// False if the job is still in the same wait as before it was resumed.
    has_progressed: bool,
}

thread_local! {
    /// Never dropped: that would unwind the suspended jobs while the process exits.
    static SUSPENDED: RefCell<ManuallyDrop<BTreeMap<u64, Job>>> = const { RefCell::new(ManuallyDrop::new(BTreeMap::new())) };
    static FREE_STACKS: RefCell<Vec<DefaultStack>> = const { RefCell::new(Vec::new()) };
    /// Zero on every thread but the simulation's.
    static JOBS_STARTED: Cell<u64> = const { Cell::new(0) };
    /// True while an async task waits for the lock of a hung job. No time can pass then, so hung calls must return.
    static SKIPS_HANGS: Cell<bool> = const { Cell::new(false) };
    /// Null unless a job is running.
    static YIELDER: Cell<*const Yielder<(), Suspension>> = const { Cell::new(ptr::null()) };
}

/// The [`task::BlockingRunner`] of the simulation.
pub(crate) fn run(work: Box<dyn FnOnce() + Send>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    let id = JOBS_STARTED.replace(JOBS_STARTED.get() + 1);
    let stack = FREE_STACKS.with_borrow_mut(Vec::pop);
    let stack = stack.unwrap_or_else(|| DefaultStack::new(STACK_BYTES).expect("allocate a coroutine stack"));
    let coroutine = Coroutine::with_stack(stack, move |yielder: &Yielder<(), Suspension>, ()| {
        YIELDER.set(yielder);
        work();
    });
    let host = task::current().expect("blocking work belongs to a host");
    SUSPENDED.with_borrow_mut(|jobs| jobs.insert(id, Job { host, coroutine, waits_for: Cause::Disk }));
    Box::pin(async move {
        while let Some(suspension) = resume(id) {
            tokio::time::sleep(suspension.length).await;
        }
    })
}

/// Whether the caller is a job.
pub(crate) fn is_job() -> bool {
    !YIELDER.get().is_null()
}

/// Suspends the calling job for at most `length`. Does nothing outside a job.
pub(crate) fn pause(length: Duration) {
    suspend(Suspension { cause: Cause::Disk, length, has_progressed: true });
}

/// Suspends the caller, which must be a job, inside a disk call.
pub(crate) fn hang_while(is_hung: impl Fn() -> bool) {
    wait_while(Cause::Disk, || is_hung() && !SKIPS_HANGS.get());
}

fn wait_while(cause: Cause, condition: impl Fn() -> bool) {
    let started = Instant::now();
    let mut has_progressed = true;
    while condition() {
        let length = (started.elapsed() / 8).clamp(RETRY_MIN, RETRY_MAX);
        suspend(Suspension { cause, length, has_progressed });
        has_progressed = false;
    }
}

fn suspend(suspension: Suspension) {
    let yielder = YIELDER.get();
    // SAFETY: the pointer is set only while its coroutine runs, and the yielder lives on that coroutine's stack.
    if let Some(running) = unsafe { yielder.as_ref() } {
        running.suspend(suspension);
        YIELDER.set(yielder);
    }
}

/// Runs each suspended job of `host`, or of all hosts, until its next pause. Returns whether any job made progress.
pub(crate) fn advance(host: Option<HostId>) -> bool {
    advance_if(host, |_| true)
}

fn advance_if(host: Option<HostId>, condition: impl Fn(&Job) -> bool) -> bool {
    let is_selected = |job: &Job| host.is_none_or(|host| job.host == host) && condition(job);
    let ids: Vec<u64> = SUSPENDED
        .with_borrow(|jobs| jobs.iter().filter(|(_, job)| is_selected(job)).map(|(id, _)| *id).collect());
    let mut has_progressed = false;
    for id in ids {
        has_progressed |= resume(id).is_none_or(|suspension| suspension.has_progressed);
    }
    has_progressed
}

/// Runs the jobs of a process that is being killed to their end, so that they release their locks and memory. The caller has
/// copied the disk already, so their remaining writes are lost.
pub(crate) fn finish(host: HostId) {
    while advance(Some(host)) {}
    // The remaining jobs wait for a task that never runs again. Dropping them would unwind through `syscall`.
    SUSPENDED
        .with_borrow_mut(|jobs| jobs.extract_if(.., |_, job| job.host == host).for_each(std::mem::forget));
}

/// Runs a job until it is suspended. Returns `None` if the job has ended.
fn resume(id: u64) -> Option<Suspension> {
    let mut job = SUSPENDED.with_borrow_mut(|jobs| jobs.remove(&id))?;
    // The caller can be inside a nonblocking read, whose thread-local mode must not apply to the job.
    let result = task::enter(job.host, || allow_blocking(|| job.coroutine.resume(())));
    YIELDER.set(ptr::null());
    let CoroutineResult::Yield(suspension) = result else {
        FREE_STACKS.with_borrow_mut(|stacks| stacks.push(job.coroutine.into_stack()));
        return None;
    };
    job.waits_for = suspension.cause;
    SUSPENDED.with_borrow_mut(|jobs| jobs.insert(id, job));
    Some(suspension)
}

/// Lets the holder of a lock run until the lock changes. Ends the run if an async task is deadlocked.
fn wait_for_lock(word: &AtomicU32, locked: u32) {
    let is_locked = || word.load(Ordering::Relaxed) == locked;
    if is_job() {
        return wait_while(Cause::Lock, is_locked);
    }
    while is_locked() && advance_if(task::current(), |job| job.waits_for == Cause::Lock) {}
    if is_locked() {
        disk_waits::report(format_args!("a lock that is held during a disk call"));
    }
    while is_locked() && advance(task::current()) {}
    SKIPS_HANGS.set(true);
    while is_locked() && advance(task::current()) {}
    SKIPS_HANGS.set(false);
    if is_locked() {
        println!("\nviolation\t{}", disk_waits::describe(format_args!("a lock that no job releases")));
        std::process::exit(1);
    }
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
        wait_for_lock(word, c as u32);
        return 0;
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
