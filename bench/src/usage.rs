//! Reads the resource usage of a process.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

/// Returns the user and system CPU time of a process so far, in seconds. The clock counts nanoseconds, and includes the threads
/// that have exited.
pub(crate) fn cpu_seconds(process: u32) -> anyhow::Result<f64> {
    let clock = clock_getcpuclockid(Pid::from_raw(process.try_into()?))?;
    Ok(Duration::from(clock.now()?).as_secs_f64())
}

/// Returns the resident memory of a process in MiB: its anonymous pages and file pages.
pub(crate) fn resident_mib(process: u32) -> anyhow::Result<f64> {
    Ok(status_mib(process, "RssAnon:")? + status_mib(process, "RssFile:")?)
}

/// Returns the highest resident memory of a process so far, in MiB.
pub(crate) fn peak_mib(process: u32) -> anyhow::Result<f64> {
    status_mib(process, "VmHWM:")
}

/// Returns a size from `/proc/PID/status` in MiB.
pub(crate) fn status_mib(process: u32, name: &str) -> anyhow::Result<f64> {
    Ok(field(format!("/proc/{process}/status"), name)? / 1024.0)
}

/// Returns the number in the line of a `/proc` file that starts with `name`.
pub(crate) fn field(path: impl AsRef<Path>, name: &str) -> anyhow::Result<f64> {
    let text = fs::read_to_string(path)?;
    let value =
        text.lines().find_map(|line| line.strip_prefix(name)).with_context(|| format!("find {name}"))?;
    Ok(value.trim().trim_end_matches(" kB").parse()?)
}

/// Returns the number of open file descriptors of a process.
pub(crate) fn descriptors(process: u32) -> anyhow::Result<f64> {
    Ok(fs::read_dir(format!("/proc/{process}/fd"))?.count() as f64)
}
