//! Process metrics, with the standard names of the Prometheus client libraries. Source: proc(5).

use std::fmt;
use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use super::page::{Family, Page, family};
use crate::logging;

const BUILD: Family = family("milena_build_info", "Always 1; the label is the version");
const CPU: Family = family("process_cpu_seconds", "Processor time of the process");
const START: Family =
    family("process_start_time_seconds", "Start time of the process, in seconds since the Unix epoch");
const MEMORY: Family = family("process_resident_memory_bytes", "Resident memory");
const THREADS: Family = family("process_threads", "Threads of the process");
const FILES: Family = family("process_open_fds", "Open file descriptors");
const LOST_LINES: Family = family("milena_log_lines_lost", "Log lines that could not be written");
const PANICS: Family =
    family("milena_panics", "Task panics; /livez lists the essential tasks that have panicked");
const FILES_MAX: Family = family("process_max_fds", "Limit of open file descriptors");

/// Holds the start time of the process. The other values are read at scrape time.
#[derive(Debug)]
pub(crate) struct Process {
    started: SystemTime,
}

impl Process {
    pub(crate) fn started_now() -> Self {
        Self { started: SystemTime::now() }
    }

    pub(crate) fn write(&self, page: &mut Page<'_>) -> fmt::Result {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
        let started = self.started.duration_since(UNIX_EPOCH).unwrap_or_default();
        page.gauges(BUILD, [([("version", env!("CARGO_PKG_VERSION"))], 1)].into_iter())?;
        page.counter(LOST_LINES, logging::lost_lines())?;
        page.counter(PANICS, logging::panics())?;
        page.counter(CPU, cpu_seconds())?;
        page.gauge(START, started.as_secs_f64())?;
        page.gauge(MEMORY, resident_bytes())?;
        page.gauge(THREADS, number_after(&status, "Threads:"))?;
        page.gauge(FILES, open_files())?;
        page.gauge(FILES_MAX, number_after(&limits, "Max open files"))
    }
}

pub(crate) fn resident_bytes() -> i64 {
    number_after(&fs::read_to_string("/proc/self/status").unwrap_or_default(), "VmRSS:").saturating_mul(1024)
}

pub(crate) fn cpu_seconds() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// Returns the first number on the line that starts with `name`, or 0 if there is none.
fn number_after(text: &str, name: &str) -> i64 {
    let rest = text.lines().find_map(|line| line.strip_prefix(name));
    rest.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

fn open_files() -> i64 {
    // Subtract the descriptor that is used to list the directory.
    let listed = fs::read_dir("/proc/self/fd").map_or(0, |files| files.count().saturating_sub(1));
    i64::try_from(listed).unwrap_or(i64::MAX)
}
