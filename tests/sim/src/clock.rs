//! Replaces the two C library functions that are sources of nondeterminism: the clock and random bytes. On a simulation
//! thread they return virtual time and seeded bytes. On other threads they make the real system call.
//!
//! This is what makes `RandomState`, `rand`, `uuid`, tokio's `select!` and the clocks of the standard library the same in
//! every run of a seed.

#![expect(unsafe_code, reason = "symbols of the C library are replaced")]

use std::cell::{Cell, RefCell};
use std::time::Duration;

pub(crate) use milena_backup::format_time as format;
use milena_protocol::Timestamp;
use milena_sim_runtime::Random;
use tokio::time::Instant;

/// The value of the monotonic clock at the start of a simulation.
const UPTIME: Duration = Duration::from_secs(1_000_000);

thread_local! {
    static RANDOM: RefCell<Option<Random>> = const { RefCell::new(None) };
    static BEGAN: Cell<Option<Instant>> = const { Cell::new(None) };
    static IS_SIMULATED: Cell<bool> = const { Cell::new(false) };
}

/// Switches this thread to virtual time and to random bytes derived from `seed`.
pub(crate) fn simulate(seed: u64) {
    RANDOM.set(Some(Random::new(seed ^ 0x5eed)));
    IS_SIMULATED.set(true);
}

/// Wall-clock seconds allowed per CPU second. A process that needs more is deadlocked, even on a busy machine.
const REAL_SECONDS_PER_SECOND: u32 = 5;

/// Terminates the process after `seconds` of CPU time, in case virtual time stops advancing.
pub(crate) fn limit(seconds: u32) {
    // The soft limit sends SIGXCPU, which names the cause. The hard limit sends SIGKILL.
    let limit = libc::rlimit { rlim_cur: seconds.into(), rlim_max: (seconds + 1).into() };
    // SAFETY: `setrlimit` only reads `limit` during the call, and `alarm` accesses no memory.
    unsafe {
        libc::setrlimit(libc::RLIMIT_CPU, &raw const limit);
        libc::alarm(seconds * REAL_SECONDS_PER_SECOND);
    }
}

/// Starts the virtual clock. Must be called inside the simulation's runtime.
pub(crate) fn begin() {
    BEGAN.set(Some(Instant::now()));
}

/// Returns the wall-clock time of the calling task's host.
pub(crate) fn now() -> Timestamp {
    Timestamp(milena_sim_runtime::time_of_day(since_begin()).as_millis() as i64)
}

fn since_begin() -> Duration {
    match BEGAN.get() {
        Some(began) if tokio::runtime::Handle::try_current().is_ok() => began.elapsed(),
        _ => Duration::ZERO,
    }
}

/// Replaces the C library's `clock_gettime`.
///
/// # Safety
/// `time` points to a `timespec` that may be written.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    if !IS_SIMULATED.try_with(Cell::get).unwrap_or(false) {
        // SAFETY: the arguments are the caller's.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as libc::c_int;
    }
    let now = match clock {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => milena_sim_runtime::time_of_day(since_begin()),
        _ => UPTIME + since_begin(),
    };
    let now = libc::timespec {
        tv_sec: now.as_secs() as libc::time_t,
        tv_nsec: libc::c_long::from(now.subsec_nanos() as i32),
    };
    // SAFETY: by the contract of this function.
    unsafe { time.write(now) };
    0
}

/// Replaces the C library's `getrandom`.
///
/// # Safety
/// `buffer` points to `length` bytes that may be written.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: libc::c_uint) -> isize {
    let filled = RANDOM.try_with(|random| {
        let mut random = random.borrow_mut();
        let random = random.as_mut()?;
        // SAFETY: by the contract of this function.
        let bytes = unsafe { std::slice::from_raw_parts_mut(buffer, length) };
        bytes.iter_mut().for_each(|byte| *byte = random.draw() as u8);
        Some(length as isize)
    });
    match filled {
        Ok(Some(filled)) => filled,
        // SAFETY: the arguments are the caller's.
        _ => unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as isize },
    }
}
