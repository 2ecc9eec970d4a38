//! The broker command: arguments, logging setup and signal handling.

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use milena_core::config::broker::server::MEMORY_LIMIT_BYTES;
use milena_storage::ReservingDisk;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::config::widest_host;
use crate::memory::cgroup;
use crate::startup::stopped::StopRequest;
use crate::{AuditLog, Config, ConsoleSettings, HttpListen, LogFormat, install_telemetry};

/// A Kafka broker.
#[derive(Debug, Parser)]
#[command(name = "milena-broker", version = env!("MILENA_VERSION"))]
struct Arguments {
    /// Path of a server.properties file. Without a file and without KAFKA_* variables, the broker listens on localhost:9092 and
    /// stores data in ./data.
    properties: Option<std::path::PathBuf>,
    /// Sets a broker property, overriding the file and the environment. May be repeated.
    #[arg(long = "override", value_name = "KEY=VALUE")]
    overrides: Vec<String>,
    /// Format of log lines.
    #[arg(long, env = "MILENA_LOG_FORMAT", value_enum, default_value = "text")]
    log_format: LogFormat,
    /// Destination of the audit log (JSON lines): `stdout` or a file.
    #[arg(long, env = "MILENA_AUDIT_LOG", value_name = "FILE")]
    audit_log: Option<String>,
    /// Principals to exclude from the audit log, such as `User:prober;User:admin`.
    #[arg(long, env = "MILENA_AUDIT_EXCLUDE", value_name = "PRINCIPALS", default_value = "")]
    audit_exclude: String,
    #[command(flatten)]
    console: ConsoleSettings,
    /// Address of /metrics, /livez and /readyz [default: port 9644 at the widest address of the listeners; another port if
    /// 9644 is in use]
    #[arg(long, env = "MILENA_HTTP_LISTEN")]
    http_listen: Option<String>,
    /// Milliseconds to keep serving requests after a stop signal while `/readyz` reports not ready. This gives load balancers
    /// time to stop sending new connections. A second signal ends the wait.
    #[arg(long, env = "MILENA_LINGER_MS", default_value_t = 0)]
    linger_ms: u64,
    /// Starts a listener with its static settings if its dynamic configs cannot be loaded. Use this once, to correct them.
    #[arg(long, env = "MILENA_IGNORE_INVALID_LISTENER_CONFIGS")]
    ignore_invalid_listener_configs: bool,
}

/// Describes the arguments of [`command`], for help and shell completion.
pub fn command_line() -> clap::Command {
    <Arguments as clap::CommandFactory>::command()
}

/// Runs a broker until it receives a stop signal. The first argument is the program name.
pub fn command(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let arguments = Arguments::parse_from(arguments);
    let Ok(_flush_guard) = install_telemetry(arguments.log_format) else { return ExitCode::FAILURE };
    match start(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn start(arguments: Arguments) -> anyhow::Result<()> {
    let mut config = Config::load(arguments.properties.as_deref(), &arguments.overrides, std::env::vars())?;
    config.check_log_dirs_are_set()?;
    if let Some(target) = arguments.audit_log.filter(|target| !target.is_empty()) {
        config.audit = AuditLog::open(&target, &arguments.audit_exclude)?;
    }
    if config.properties.explicit(&MEMORY_LIMIT_BYTES).is_none()
        && let Some(bytes) = cgroup::limit_bytes()
    {
        tracing::info!(bytes, "using the memory limit of the cgroup");
        config.properties.set(MEMORY_LIMIT_BYTES.name, &bytes.to_string())?;
    }
    #[cfg(feature = "default")]
    crate::runtime::allocator::fit_into(crate::memory::Budget::from(&config.properties).limit())
        .map_err(|error| anyhow::anyhow!("configure the allocator: {error}"))?;
    config.ignores_invalid_listener_configs = arguments.ignore_invalid_listener_configs;
    config.console = arguments.console;
    if config.has_default_console {
        config.console.listen.get_or_insert_with(|| "localhost:8080".to_owned());
    }
    let runtime = crate::runtime::with_broker_threads(tokio::runtime::Builder::new_multi_thread())
        .enable_all()
        .build()?;
    crate::runtime::task::install_standby(&runtime)?;
    let default_listen = HttpListen::OnHost(widest_host(&config.listeners).to_owned());
    let http_listen = arguments.http_listen.map_or(default_listen, HttpListen::At);
    let audit = config.audit.clone();
    let request = StopRequest::new(arguments.properties.as_deref(), config.node_id);
    let result =
        runtime.block_on(run(config, &request, &http_listen, Duration::from_millis(arguments.linger_ms)));
    // Do not wait for a log recovery that may still be running. The log directories are no longer locked, so the process must
    // exit now, which ends the recovery.
    runtime.shutdown_background();
    audit.drain();
    result
}

/// The signals that trigger a clean shutdown, the same as for a JVM.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
    /// `None` if SIGHUP was ignored at process start, as it is under `nohup`.
    hangup: Option<Signal>,
}

impl Signals {
    fn new() -> anyhow::Result<Self> {
        let hangup = (!is_hangup_ignored()).then(|| signal(SignalKind::hangup())).transpose()?;
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup,
        })
    }

    /// Waits for the next signal. Cancel safe.
    async fn next(&mut self) {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
            _ = hangup => {}
        }
    }
}

/// Returns true if this process ignores SIGHUP. SIGHUP is the lowest bit of the `SigIgn` mask. Source: proc_pid_status(5).
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 1)
}

async fn run(
    config: Config,
    request: &StopRequest,
    http_listen: &HttpListen,
    linger: Duration,
) -> anyhow::Result<()> {
    let mut signals = Signals::new()?;
    tokio::select! {
        waited = request.wait_while_listed(http_listen) => waited?,
        () = signals.next() => return Ok(()),
    }
    let stop = async || {
        tokio::select! {
            () = signals.next() => {}
            () = request.until(true) => {}
        }
    };
    let disk = ReservingDisk::new(&config.metadata_dir, crate::quorum::may_use_reserve);
    crate::run(config, Arc::new(disk), Some(http_listen), linger, stop).await
}
