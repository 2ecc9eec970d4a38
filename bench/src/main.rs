//! Compares Milena with Apache Kafka on the same workload in one run, and with the minimum cost of that workload.
//!
//! Both brokers run at the same time and get load in turn. Progress is written to stderr and the table to stdout. `floor` runs
//! this program as a separate server process (see [`floor`]), so that its CPU time can be measured separately.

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
mod network;
mod report;
mod rows;
mod server;
mod tools;
mod usage;

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, bail};
use clap::{Parser, Subcommand};

use crate::rows::{Bench, ROWS};
use crate::server::Peer;

/// Compares the performance of Milena and Apache Kafka.
#[derive(Debug, Parser)]
#[command(name = "milena-bench")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs benchmark rows and prints the table.
    Run {
        /// Row names, separated by commas or spaces. Runs all rows if empty.
        #[arg(long, default_value = "")]
        rows: String,
        /// Measures only Milena.
        #[arg(long)]
        alone: bool,
        /// Directory for the broker data.
        #[arg(long, default_value_os_t = std::env::temp_dir())]
        data: PathBuf,
        /// GiB to write and delete before the run, so that the slow first write to a disk image affects no broker.
        #[arg(long, default_value_t = 8)]
        fill: u64,
    },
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
    Floor { mode: String, address: String, path: PathBuf },
}

fn main() -> anyhow::Result<()> {
    match Arguments::parse().command {
        Command::Run { rows, alone, data, fill } => run(&rows, alone, data, fill),
        Command::Failover { cases, rounds, kafka_rounds, alone, data } => {
            let rounds = |peer| if peer == Peer::Kafka { kafka_rounds } else { rounds };
            failover::run(&words(&cases), rounds, peers(alone), &data)?;
            println!("{}", machine::describe());
            Ok(())
        }
        Command::Rows => {
            ROWS.iter().for_each(|(name, _)| println!("{name}"));
            Ok(())
        }
        Command::Floor { mode, address, path } => floor::serve(&mode, &address, &path),
    }
}

fn run(row_names: &str, alone: bool, data: PathBuf, fill: u64) -> anyhow::Result<()> {
    let row_names = words(row_names);
    if let Some(name) = row_names.iter().find(|name| ROWS.iter().all(|(row, _)| row != *name)) {
        bail!("unknown row {name}");
    }
    touch_disk(&data, fill).context("write and delete the disk area")?;
    let mut bench = Bench::start(data, peers(alone))?;
    let started = Instant::now();
    let mut failed = Vec::new();
    for (name, row) in ROWS.iter().filter(|(name, _)| row_names.is_empty() || row_names.contains(name)) {
        eprintln!("[{:4.0} s] {name}", started.elapsed().as_secs_f64());
        if let Err(error) = row(&mut bench) {
            eprintln!("{name} failed: {error:#}");
            failed.push(*name);
        }
    }
    println!("{}\n{}", bench.report.markdown(), machine::describe());
    if failed.is_empty() { Ok(()) } else { bail!("rows that failed: {}", failed.join(", ")) }
}

fn words(list: &str) -> Vec<&str> {
    list.split([',', ' ']).filter(|word| !word.is_empty()).collect()
}

fn peers(alone: bool) -> &'static [Peer] {
    if alone { &[Peer::Milena] } else { &Peer::BOTH }
}

fn touch_disk(data: &Path, gibibytes: u64) -> anyhow::Result<()> {
    let mut file: File = tempfile::tempfile_in(data)?;
    let part = vec![1; 1 << 20];
    (0..gibibytes << 10).try_for_each(|_| file.write_all(&part))?;
    Ok(file.sync_data()?)
}
