//! Measures the cost of a workload for one process: its times, or its system calls and context switches.
//!
//! Counting slows down every system call, so a round reports either times or counts.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context;
use milena_tests::{Process, within};

use crate::usage::{cpu_seconds, field};

const PERF_EVENTS: [&str; 2] = ["raw_syscalls:sys_enter", "context-switches"];
const PERF_TIMEOUT: Duration = Duration::from_secs(30);

/// The measurement of one round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Meter {
    /// Measures only times.
    Clock,
    /// Counts with `perf stat`, which includes threads that start or exit meanwhile.
    Perf,
    /// Counts with `/proc`, which has only some system calls, and no context switches of threads that have exited.
    Proc,
}

/// The cost of a workload.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cost {
    pub(crate) seconds: f64,
    pub(crate) cpu_seconds: f64,
    /// The values of [`Meter::count_names`].
    pub(crate) counts: [f64; 2],
}

impl Meter {
    /// Returns the best meter for counts that this machine permits.
    pub(crate) fn for_counts() -> Self {
        let probe = count_with_perf(std::process::id(), || Ok(()));
        probe
            .inspect_err(|error| eprintln!("counts are partial: {error:#}"))
            .map_or(Self::Proc, |_| Self::Perf)
    }

    /// Returns the names of the counts for the table.
    pub(crate) fn count_names(self) -> &'static [&'static str] {
        match self {
            Self::Clock => &[],
            Self::Perf => &["system calls", "context switches"],
            Self::Proc => &["read and write calls only", "context switches of remaining threads only"],
        }
    }

    /// Measures the cost of `work` for `process`. Syncs the disk first.
    pub(crate) fn measure<T>(
        self,
        process: u32,
        work: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<(T, Cost)> {
        rustix::fs::sync();
        let (cpu, started) = (cpu_seconds(process)?, Instant::now());
        let (result, counts) = match self {
            Self::Clock => (work()?, [0.0; 2]),
            Self::Perf => count_with_perf(process, work)?,
            Self::Proc => count_with_proc(process, work)?,
        };
        let seconds = started.elapsed().as_secs_f64();
        Ok((result, Cost { seconds, cpu_seconds: cpu_seconds(process)? - cpu, counts }))
    }
}

fn count_with_perf<T>(
    process: u32,
    work: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<(T, [f64; 2])> {
    let mut command = Command::new("perf");
    command
        .args(["stat", "-x,", "-e", &PERF_EVENTS.join(","), "-p", &process.to_string()])
        .env("LC_ALL", "C");
    // perf counts for as long as this shell runs.
    command.args(["--", "sh", "-c", "echo counting; read -r line; exit 0"]);
    let mut perf = Process::start_held(command).context("start perf")?;
    let is_started =
        || (perf.lines().iter().any(|line| line == "counting") || perf.ended().is_some()).then_some(());
    within(PERF_TIMEOUT, is_started).context("perf did not start")?;
    let result = work()?;
    perf.release();
    within(PERF_TIMEOUT, || perf.ended());
    let lines = perf.lines();
    Ok((result, parse_perf(&lines).with_context(|| format!("perf printed: {}", lines.join(" ")))?))
}

/// Parses lines of `count,unit,event,...`. Rejects events with the suffix `:u`, which exclude the kernel.
fn parse_perf(lines: &[impl AsRef<str>]) -> Option<[f64; 2]> {
    let [calls, switches] = PERF_EVENTS.map(|event| {
        let name = format!(",,{event},");
        lines.iter().find_map(|line| line.as_ref().split_once(&name)?.0.parse::<f64>().ok())
    });
    Some([calls?, switches?])
}

fn count_with_proc<T>(
    process: u32,
    work: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<(T, [f64; 2])> {
    let io = format!("/proc/{process}/io");
    let calls = || anyhow::Ok(field(&io, "syscr:")? + field(&io, "syscw:")?);
    let (calls_before, before) = (calls()?, switches_by_thread(process)?);
    let result = work()?;
    let after = switches_by_thread(process)?;
    let switches: f64 = after.iter().map(|(thread, count)| count - before.get(thread).unwrap_or(&0.0)).sum();
    Ok((result, [calls()? - calls_before, switches]))
}

fn switches_by_thread(process: u32) -> anyhow::Result<BTreeMap<OsString, f64>> {
    let switches = |thread: fs::DirEntry| {
        let count = |name: &str| field(thread.path().join("status"), name).ok();
        Some((thread.file_name(), count("voluntary_ctxt_switches:")? + count("nonvoluntary_ctxt_switches:")?))
    };
    Ok(fs::read_dir(format!("/proc/{process}/task"))?.flatten().filter_map(switches).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_counts_of_perf_are_accepted() {
        let calls = "10089,,raw_syscalls:sys_enter,11914486,100.00,,";
        assert_eq!(parse_perf(&[calls, "64,,context-switches,11914486,100.00,,"]), Some([10089.0, 64.0]));
        assert_eq!(parse_perf(&[calls, "0,,context-switches:u,11914486,100.00,,"]), None);
        assert_eq!(parse_perf(&[calls, "<not counted>,,context-switches,0,100.00,,"]), None);
    }
}
