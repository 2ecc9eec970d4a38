//! Log output: human-readable lines or JSON, filtered by `RUST_LOG` (default `info`).
//!
//! All output of the process, including panic messages, goes through [`Output`]. A direct write to a full or stalled output would
//! panic or block the thread that logs.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write};
use std::panic::PanicHookInfo;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

mod audit_log;
mod file;
pub(crate) mod levels;
mod limits;
mod output;

pub use audit_log::AuditLog;
pub(crate) use limits::{LineLimit, truncated};
use output::Output;

/// Maximum time that the process waits at exit for buffered lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static OUTPUT: OnceLock<Output> = OnceLock::new();
static FORMAT: OnceLock<LogFormat> = OnceLock::new();
static PANICS: AtomicU64 = AtomicU64::new(0);

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Flushes the buffered log lines when dropped. Keep it until the process exits.
#[derive(Debug)]
#[must_use]
pub struct FlushGuard(());

/// Installs the global tracing subscriber, which writes to standard error. Call it only once.
///
/// # Errors
/// Fails if the writer thread cannot be started.
pub fn install(format: LogFormat) -> io::Result<FlushGuard> {
    let output = Output::to(StandardError)?;
    OUTPUT.set(output.clone()).ok();
    let root_level = std::env::var("KAFKA_LOG4J_ROOT_LOGLEVEL").unwrap_or_default();
    let filter =
        EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(tracing_level(&root_level)));
    FORMAT.set(format).ok();
    let writer = move || output.clone();
    let filtered = tracing_subscriber::registry().with(levels::install(filter));
    let lines = tracing_subscriber::fmt::layer().with_writer(writer).with_target(false);
    match format {
        LogFormat::Text => filtered.with(lines.with_ansi(io::stderr().is_terminal())).init(),
        LogFormat::Json => filtered.with(lines.json().flatten_event(true).with_span_list(false)).init(),
    }
    std::panic::set_hook(Box::new(log_panic));
    Ok(FlushGuard(()))
}

/// Converts a log4j level to a tracing level.
fn tracing_level(level: &str) -> &'static str {
    match level.to_uppercase().as_str() {
        "TRACE" | "ALL" => "trace",
        "DEBUG" => "debug",
        "WARN" => "warn",
        "ERROR" | "FATAL" => "error",
        "OFF" => "off",
        _ => "info",
    }
}

/// Writes the text of `MILENA_READY_LINE` regardless of the log level. Programs that start a broker wait for this text.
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

/// Returns the number of log lines that could not be written.
pub(crate) fn lost_lines() -> u64 {
    OUTPUT.get().map_or(0, Output::lost)
}

/// Returns the number of panics since the process started.
pub(crate) fn panics() -> u64 {
    PANICS.load(Ordering::Relaxed)
}

impl Drop for FlushGuard {
    fn drop(&mut self) {
        if let Some(output) = OUTPUT.get() {
            output.drain(FLUSH_TIMEOUT);
        }
    }
}

/// Replaces the standard library's panic hook, which writes directly to standard error.
fn log_panic(panic: &PanicHookInfo<'_>) {
    PANICS.fetch_add(1, Ordering::Relaxed);
    let current = std::thread::current();
    let thread = current.name().unwrap_or("unnamed");
    if tracing::enabled!(tracing::Level::ERROR) {
        let reason = panic.payload_as_str().unwrap_or("no reason given");
        let location = panic.location().map(ToString::to_string).unwrap_or_default();
        tracing::error!(thread, location, "panicked: {reason}");
    } else if let Some(mut output) = OUTPUT.get().cloned() {
        // Report the panic even if the log filter disables errors.
        writeln!(output, "thread {thread}: {panic}").ok();
    }
    let backtrace = Backtrace::capture();
    if let (BacktraceStatus::Captured, Some(mut output)) = (backtrace.status(), OUTPUT.get().cloned()) {
        output.write_all(format!("{backtrace}\n").as_bytes()).ok();
    }
}

/// Writes to standard error without the standard library's lock, because a stalled write would keep holding it.
struct StandardError;

impl Write for StandardError {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::io::write(io::stderr(), bytes)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
