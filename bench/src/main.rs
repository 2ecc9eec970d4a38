//! Compares Milena with Apache Kafka on the same workload in one run, and with the minimum cost of that workload.
//!
//! Both brokers run at the same time and get load in turn, except in the short rows beside a baseline. Progress is written to
//! stderr and the table to stdout. `floor` runs this program as a separate server process (see [`floor`]), so that its CPU time
//! can be measured separately.

#![allow(
    clippy::cast_possible_truncation,
    clippy::print_stdout,
    reason = "the benchmark controls all sizes, and it prints a table"
)]

mod cluster;
mod failover;
mod floor;
mod frames;
mod load;
mod machine;
mod meter;
mod report;
mod rows;
mod server;
mod stats;
mod tools;
mod usage;
mod volume;

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, bail};
use clap::{Args, Parser, Subcommand};

use crate::machine::CpuTicks;
use crate::rows::{Bench, OPTIONAL_ROWS, ROWS, short_row_time};
use crate::server::{BASELINE, Peer, temporary_file};

/// Compares the performance of Milena and Apache Kafka.
#[derive(Debug, Parser)]
#[command(name = "milena-bench")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs benchmark rows and prints the table. If `MILENA_BASELINE` names a Milena binary, it runs in place of Kafka.
    Run(RunOptions),
    /// Measures the effect on clients when one of three brokers fails. Requires root.
    Failover {
        /// Case names, separated by commas or spaces. Runs all cases if empty.
        #[arg(long, default_value = "")]
        cases: String,
        #[arg(long, default_value_t = 3)]
        rounds: usize,
        /// Number of rounds for Kafka. Each takes six minutes.
        #[arg(long, default_value_t = 1)]
        kafka_rounds: usize,
        /// Measures only Milena.
        #[arg(long)]
        alone: bool,
        /// Directory for the broker data.
        #[arg(long, default_value_os_t = std::env::temp_dir())]
        data: PathBuf,
    },
    /// Lists the row names.
    Rows,
    /// Runs a minimal server that shows the lowest possible cost.
    Floor(floor::Options),
}

#[derive(Debug, Args)]
struct RunOptions {
    /// Row names, separated by commas or spaces. Runs the default rows if empty.
    #[arg(long, default_value = "")]
    rows: String,
    /// Measures only Milena.
    #[arg(long)]
    alone: bool,
    /// Timed rounds of each row. By default, a short row repeats for a fixed time, and any other row runs once.
    #[arg(long)]
    rounds: Option<usize>,
    /// Partition counts for the row `idle-partitions`, separated by commas or spaces. The row always starts with 0.
    #[arg(long, default_value = "1000 10000 100000")]
    partitions: String,
    /// Directory for the broker data.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    data: PathBuf,
    /// GiB to write and delete before the run, so that the slow first write to a disk image affects no broker.
    /// The default is 8, or 1 if only short or optional rows run.
    #[arg(long)]
    fill: Option<u64>,
}

fn main() -> anyhow::Result<()> {
    match Arguments::parse().command {
        Command::Run(options) => run(&options),
        Command::Failover { cases, rounds, kafka_rounds, alone, data } => {
            let rounds = |peer| if peer == Peer::Kafka { kafka_rounds } else { rounds };
            let ticks = CpuTicks::now();
            failover::run(&words(&cases), rounds, peers(alone), &data)?;
            println!("{}", machine::describe(ticks));
            Ok(())
        }
        Command::Rows => {
            ROWS.iter().chain(OPTIONAL_ROWS).for_each(|(name, _)| println!("{name}"));
            Ok(())
        }
        Command::Floor(options) => floor::serve(&options),
    }
}

fn run(options: &RunOptions) -> anyhow::Result<()> {
    let defaults: Vec<&str> = ROWS.iter().map(|(name, _)| *name).collect();
    let mut row_names = words(&options.rows);
    if row_names.is_empty() {
        row_names.clone_from(&defaults);
    }
    let all_rows = || ROWS.iter().chain(OPTIONAL_ROWS);
    if let Some(name) = row_names.iter().find(|name| all_rows().all(|(row, _)| row != *name)) {
        bail!("unknown row {name}");
    }
    let counts: Result<Vec<usize>, _> =
        words(&options.partitions).into_iter().map(str::parse::<usize>).collect();
    let has_baseline = !options.alone && std::env::var_os(BASELINE).is_some();
    let peers: &[Peer] = if has_baseline { &[Peer::Baseline, Peer::Milena] } else { peers(options.alone) };
    let mut bench = Bench::new(options.data.clone(), peers, counts.context("parse the partition counts")?);
    let has_default_row = row_names.iter().any(|name| defaults.contains(name));
    let has_long_row = row_names.iter().any(|name| defaults.contains(name) && short_row_time(name).is_none());
    let fill = options.fill.unwrap_or(if has_long_row { 8 } else { 1 });
    temporary_file(&options.data, fill << 30)?.sync_data().context("write and delete the disk area")?;
    if has_default_row {
        bench.start_brokers()?;
    }
    let (started, ticks) = (Instant::now(), CpuTicks::now());
    let mut failed = Vec::new();
    for (name, row) in all_rows().filter(|(name, _)| row_names.contains(name)) {
        if !defaults.contains(name) {
            bench.stop_brokers();
        }
        eprintln!("[{:4.0} s] {name}", started.elapsed().as_secs_f64());
        if let Err(error) = bench.repeat(*row, short_row_time(name), options.rounds) {
            eprintln!("{name} failed: {error:#}");
            failed.push(*name);
        }
    }
    println!("{}\n{}", bench.report.markdown(), machine::describe(ticks));
    if failed.is_empty() { Ok(()) } else { bail!("rows that failed: {}", failed.join(", ")) }
}

fn words(list: &str) -> Vec<&str> {
    list.split([',', ' ']).filter(|word| !word.is_empty()).collect()
}

fn peers(alone: bool) -> &'static [Peer] {
    if alone { &[Peer::Milena] } else { &Peer::BOTH }
}
