//! Checks that the async tasks of a serving broker never wait for a disk. Startup and shutdown may wait.

use std::backtrace::Backtrace;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;

use milena_sim_runtime::{HostId, task};

use crate::counters::count;

/// Maximum number of reports in one run. Each needs a backtrace, which is slow.
const REPORTS_MAX: usize = 4;
const FRAMES_MAX: usize = 16;

thread_local! {
    static SERVING: RefCell<BTreeSet<HostId>> = const { RefCell::new(BTreeSet::new()) };
    static VIOLATIONS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

pub(crate) fn set_serving(host: HostId, is_serving: bool) {
    if is_serving {
        // CI requires this counter, because a changed log line would otherwise disable the check.
        count("brokers checked for disk waits", 1);
    }
    SERVING.with_borrow_mut(|hosts| if is_serving { hosts.insert(host) } else { hosts.remove(&host) });
}

/// Whether the caller belongs to a broker that has completed its startup and has not begun its shutdown.
pub(crate) fn is_serving() -> bool {
    task::current().is_some_and(|host| SERVING.with_borrow(|hosts| hosts.contains(&host)))
}

/// Called when an async task waits for `cause`.
pub(crate) fn report(cause: fmt::Arguments<'_>) {
    if is_serving() && VIOLATIONS.with_borrow(Vec::len) < REPORTS_MAX {
        let message = describe(cause);
        tracing::error!("simulation: violation: {message}");
        VIOLATIONS.with_borrow_mut(|violations| violations.push(message));
    }
}

/// Returns one line with the node, the cause and the calling functions of the broker.
pub(crate) fn describe(cause: fmt::Arguments<'_>) -> String {
    let backtrace = Backtrace::force_capture().to_string();
    let is_broker = |line: &&str| line.contains("milena_broker") || line.contains("broker/server/");
    let frames: Vec<_> = backtrace.lines().filter(is_broker).map(str::trim).take(FRAMES_MAX).collect();
    let node = task::current().map_or(0, |host| host.0 + 1);
    format!("node {node}: an async task waits for {cause}: {}", frames.join(" | "))
}

pub(crate) fn violations() -> Vec<String> {
    VIOLATIONS.take()
}
