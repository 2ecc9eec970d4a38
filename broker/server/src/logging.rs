//! Log output: human-readable lines or JSON, filtered by `RUST_LOG` (default `info`).
//!
//! Nothing else writes to the outputs of the process: a full or stalled one would end or block the thread that logs.
//! [`Output`] takes every line, those of panics too.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write};
use std::panic::PanicHookInfo;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tracing_subscriber::EnvFilter;

mod audit_log;
mod file;
mod output;

pub use audit_log::AuditLog;
use output::Output;

/// How long the end of the process waits for its last lines to be written.
const LAST_WORDS_PATIENCE: Duration = Duration::from_secs(1);

static OUTPUT: OnceLock<Output> = OnceLock::new();
static FORMAT: OnceLock<LogFormat> = OnceLock::new();
static PANICS: AtomicU64 = AtomicU64::new(0);

/// The shape of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// For people.
    Text,
    /// For machines.
    Json,
}

/// Writes out what was logged when it is dropped, which is at the end of the process.
#[derive(Debug)]
#[must_use]
pub struct LastWords(());

/// Installs the process's subscriber, once. Lines go to standard error.
///
/// # Errors
/// If no thread can be started.
pub fn install(format: LogFormat) -> io::Result<LastWords> {
    let output = Output::to(StandardError)?;
    OUTPUT.set(output.clone()).ok();
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(level_of_log4j()));
    FORMAT.set(format).ok();
    let writer = move || output.clone();
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(writer).with_target(false);
    match format {
        LogFormat::Text => builder.with_ansi(io::stderr().is_terminal()).init(),
        LogFormat::Json => builder.json().flatten_event(true).init(),
    }
    std::panic::set_hook(Box::new(log_panic));
    Ok(LastWords(()))
}

/// The level of Confluent's images, in our words.
fn level_of_log4j() -> &'static str {
    let level = std::env::var("KAFKA_LOG4J_ROOT_LOGLEVEL").unwrap_or_default().to_uppercase();
    match level.as_str() {
        "TRACE" | "ALL" => "trace",
        "DEBUG" => "debug",
        "WARN" => "warn",
        "ERROR" | "FATAL" => "error",
        "OFF" => "off",
        _ => "info",
    }
}

/// Writes the line of `MILENA_READY_LINE`, whatever the level of the log: programs that start a broker wait for a text.
pub(crate) fn announce() {
    let Some(mut output) = OUTPUT.get().cloned() else { return };
    let line = std::env::var("MILENA_READY_LINE").unwrap_or_default();
    if line.is_empty() {
        return;
    }
    let line = match FORMAT.get() {
        Some(LogFormat::Json) => serde_json::json!({ "level": "INFO", "message": line }).to_string(),
        _ => line,
    };
    output.write_all(format!("{line}\n").as_bytes()).ok();
}

/// Log lines that could not be written so far.
pub(crate) fn lost_lines() -> u64 {
    OUTPUT.get().map_or(0, Output::lost)
}

/// Panics so far.
pub(crate) fn panics() -> u64 {
    PANICS.load(Ordering::Relaxed)
}

impl Drop for LastWords {
    fn drop(&mut self) {
        if let Some(output) = OUTPUT.get() {
            output.drain(LAST_WORDS_PATIENCE);
        }
    }
}

/// In the place of the standard library's hook, which writes to standard error itself.
fn log_panic(panic: &PanicHookInfo<'_>) {
    PANICS.fetch_add(1, Ordering::Relaxed);
    let current = std::thread::current();
    let thread = current.name().unwrap_or("unnamed");
    if tracing::enabled!(tracing::Level::ERROR) {
        let reason = panic.payload_as_str().unwrap_or("no reason given");
        let location = panic.location().map(ToString::to_string).unwrap_or_default();
        tracing::error!(thread, location, "panicked: {reason}");
    } else if let Some(mut output) = OUTPUT.get().cloned() {
        // A filter for other lines hides no panic.
        writeln!(output, "thread {thread}: {panic}").ok();
    }
    let backtrace = Backtrace::capture();
    if let (BacktraceStatus::Captured, Some(mut output)) = (backtrace.status(), OUTPUT.get().cloned()) {
        output.write_all(format!("{backtrace}\n").as_bytes()).ok();
    }
}

/// Standard error without the lock of the standard library: a write that stalls would hold it.
struct StandardError;

impl Write for StandardError {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::io::write(io::stderr(), bytes)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
