//! Reads the resource usage of a process from `/proc`.

use std::fs;

use anyhow::Context;

/// The time unit of `/proc/PID/stat`: `USER_HZ`, which is 100 on all current Linux systems.
const TICKS_PER_SECOND: f64 = 100.0;

/// Resident memory in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Memory {
    pub(crate) anonymous: f64,
    pub(crate) file: f64,
}

/// Returns the user and system CPU time of a process so far, in seconds.
pub(crate) fn cpu_seconds(process: u32) -> anyhow::Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    let fields = stat.rsplit(')').next().context("find the command in stat")?.split_whitespace();
    // utime and stime are the fields 14 and 15, the 12th and 13th after the command.
    let ticks: u64 = fields.skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
    Ok(ticks as f64 / TICKS_PER_SECOND)
}

/// Returns the resident memory of a process.
pub(crate) fn memory(process: u32) -> anyhow::Result<Memory> {
    Ok(Memory { anonymous: status_bytes(process, "RssAnon:")?, file: status_bytes(process, "RssFile:")? })
}

/// Returns the highest resident memory of a process so far, in bytes.
pub(crate) fn peak_memory(process: u32) -> anyhow::Result<f64> {
    status_bytes(process, "VmHWM:")
}

fn status_bytes(process: u32, name: &str) -> anyhow::Result<f64> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(name)).context("find a field in status")?;
    let kibibytes: f64 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kibibytes * 1024.0)
}

/// Returns the number of open file descriptors of a process.
pub(crate) fn descriptors(process: u32) -> anyhow::Result<usize> {
    Ok(fs::read_dir(format!("/proc/{process}/fd"))?.count())
}
