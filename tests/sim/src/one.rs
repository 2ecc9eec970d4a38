//! Runs one seed in a thread that uses only virtual time and the seed's randomness.

use std::fmt;
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};

use milena_sim_runtime::task;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::features::{self, Switches};
use crate::{Flaw, blocking, clock, counters, disk_waits, scenario};

/// Stack size of the thread in bytes. It is large because all futures are polled on this thread.
const STACK_BYTES: usize = 64 << 20;

/// CPU time after which a run counts as an endless loop. A debug build needs a minute for a run with a mirror and a backup.
const WORK_SECONDS_MAX: u32 = 300;

static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Simulates `seed` and prints the result. The exit code shows whether the run passed.
pub(crate) fn run(seed: u64, flaw: Option<Flaw>, log: bool, switches: Switches) -> ExitCode {
    let thread = std::thread::Builder::new()
        .stack_size(STACK_BYTES)
        .spawn(move || simulate(seed, flaw, log, &switches));
    match thread.map(std::thread::JoinHandle::join) {
        Ok(Ok(true)) => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

fn simulate(seed: u64, flaw: Option<Flaw>, log: bool, switches: &Switches) -> bool {
    clock::limit(WORK_SECONDS_MAX);
    clock::simulate(seed);
    install_logging(log);
    if flaw == Some(Flaw::Truncation) {
        milena_broker::inspect::skip_truncation();
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("building a runtime without I/O cannot fail");
    let history = runtime.block_on(async {
        clock::begin();
        milena_sim_runtime::begin(seed);
        milena_sim_runtime::task::set_blocking_runner(blocking::run);
        scenario::run(seed, flaw, switches).await
    });
    let mut violations = history.violations();
    violations.extend(disk_waits::violations());
    violations.extend(PANICS.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned());
    let (events, deliveries, trace) =
        (milena_sim_runtime::events(), milena_sim_runtime::deliveries(), milena_sim_runtime::trace());
    let virtual_ms = runtime.block_on(async { milena_sim_runtime::elapsed().as_millis() });
    println!(
        "seed\t{seed}\tevents\t{events}\tdeliveries\t{deliveries}\tms\t{virtual_ms}\ttrace\t{trace:016x}"
    );
    println!("occurred\t{}", features::occurred().names());
    for (name, times) in counters::counts() {
        println!("count\t{name}\t{times}");
    }
    violations.iter().for_each(|violation| println!("violation\t{violation}"));
    // Exit without tearing down the simulation.
    std::process::exit(i32::from(!violations.is_empty()));
}

/// Starts each log line with the simulated time and the host that wrote it.
struct TimeAndHost;

impl FormatTime for TimeAndHost {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        SystemTime.format_time(writer)?;
        task::current().map_or(Ok(()), |host| write!(writer, " host={}", host.0 + 1))
    }
}

/// Counts the brokers' log messages and records every panic. Messages are always formatted, even if they are not shown, so that a
/// seed behaves the same with and without `--log`.
fn install_logging(log: bool) {
    let writer = if log { BoxMakeWriter::new(std::io::stderr) } else { BoxMakeWriter::new(std::io::sink) };
    let fmt_layer = tracing_subscriber::fmt::layer().with_writer(writer).with_target(false).with_ansi(false);
    let fmt_layer = fmt_layer.with_timer(TimeAndHost);
    tracing_subscriber::registry().with(LevelFilter::INFO).with(counters::Listener).with(fmt_layer).init();
    std::panic::set_hook(Box::new(|panic| {
        PANICS.lock().unwrap_or_else(PoisonError::into_inner).push(format!("panic: {panic}"));
        eprintln!("{panic}");
    }));
}
