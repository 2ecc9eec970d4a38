//! Runs many seeds in parallel, each in a separate process. Prints their summed counters and every seed that failed.

use std::collections::BTreeMap;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum as _};

use crate::Flaw;
use crate::features::Switches;
use crate::pairs::Pairs;

/// Options that select the seeds and limit the run time.
#[derive(Debug, Args)]
pub(crate) struct Many {
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Number of seeds.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// Start no further seed after this many seconds.
    #[arg(long)]
    seconds: Option<u64>,
    /// Continue after `--seconds` until each of these counters has been incremented.
    #[arg(long, value_delimiter = ',', requires = "seconds")]
    until: Vec<String>,
    /// Fail unless every pair of features has occurred together in some run. Continue after `--seconds` until then.
    #[arg(long)]
    all_pairs: bool,
    /// Fail unless every feature has occurred in some run. Continue after `--seconds` until then.
    #[arg(long)]
    each_feature: bool,
    /// Start no further seed after this many have failed.
    #[arg(long, default_value_t = 10)]
    failures: usize,
    /// Number of parallel processes.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    #[arg(long, value_enum)]
    flaw: Option<Flaw>,
    /// Succeed as soon as a seed fails, and fail if no seed does.
    #[arg(long)]
    find: bool,
    #[command(flatten)]
    switches: Switches,
}

#[derive(Debug, Default)]
struct Summary {
    next: u64,
    runs: u64,
    events: u64,
    events_min: Option<u64>,
    deliveries: u64,
    virtual_ms: u64,
    counts: BTreeMap<String, u64>,
    pairs: Pairs,
    failed: Vec<(u64, String)>,
}

impl Many {
    pub(crate) fn run(&self) -> ExitCode {
        let began = Instant::now();
        let summary = Mutex::new(Summary { next: self.from, ..Summary::default() });
        std::thread::scope(|scope| {
            for _ in 0..self.jobs.max(1) {
                scope.spawn(|| while self.run_next(&summary, began) {});
            }
        });
        let summary = summary.into_inner().unwrap_or_else(PoisonError::into_inner);
        self.report(&summary, began.elapsed());
        if summary.failed.is_empty() == self.find || !self.has_coverage(&summary) {
            ExitCode::FAILURE
        } else {
            ExitCode::SUCCESS
        }
    }

    fn has_coverage(&self, summary: &Summary) -> bool {
        (!self.all_pairs || summary.pairs.is_complete())
            && (!self.each_feature || summary.pairs.has_each_feature())
    }

    /// Runs the next seed. Returns false if no further seed may start.
    fn run_next(&self, summary: &Mutex<Summary>, began: Instant) -> bool {
        let seed = {
            let mut summary = summary.lock().unwrap_or_else(PoisonError::into_inner);
            let is_time_up = self.seconds.is_some_and(|limit| began.elapsed() > Duration::from_secs(limit))
                && self.until.iter().all(|name| summary.counts.contains_key(name))
                && self.has_coverage(&summary);
            let failures_max = if self.find { 1 } else { self.failures };
            if is_time_up || summary.next >= self.from + self.seeds || summary.failed.len() >= failures_max {
                return false;
            }
            summary.next += 1;
            summary.next - 1
        };
        let report = self.run_seed(seed);
        summary.lock().unwrap_or_else(PoisonError::into_inner).add(seed, &report);
        true
    }

    fn run_seed(&self, seed: u64) -> String {
        let mut command =
            Command::new(std::env::current_exe().expect("the path of this executable is known"));
        command.args(["one", "--seed", &seed.to_string()]).stdin(Stdio::null()).stderr(Stdio::null());
        if let Some(value) = self.flaw.and_then(|flaw| flaw.to_possible_value()) {
            command.args(["--flaw", value.get_name()]);
        }
        command.args(self.switches.arguments());
        match command.output() {
            Ok(output) => {
                let mut report = String::from_utf8_lossy(&output.stdout).into_owned();
                if !output.status.success() && !report.contains("\nviolation\t") {
                    report += &format!("\nviolation\tthe process ended with {}\n", output.status);
                }
                report
            }
            Err(error) => format!("violation\t{error}\n"),
        }
    }

    fn report(&self, summary: &Summary, took: Duration) {
        let Summary { runs: lives, events, deliveries, virtual_ms, .. } = summary;
        let (seconds, fewest) = (took.as_secs(), summary.events_min.unwrap_or(0));
        println!(
            "{lives} seeds from {}: {events} events ({deliveries} deliveries), at least {fewest} a seed, {} virtual seconds in {seconds} s",
            self.from,
            virtual_ms / 1000
        );
        summary.counts.iter().for_each(|(name, times)| println!("{times:>12}  {name}"));
        if self.switches.mistakes().is_none() {
            summary.pairs.report();
        }
        let switches = self.switches.arguments().join(" ");
        for (seed, violation) in &summary.failed {
            println!("seed {seed} failed: {violation}");
            if switches.is_empty() {
                println!("    reproduce: make sim SEED={seed}");
            } else {
                println!("    reproduce: make sim SEED={seed} ARGS='{switches}'");
            }
        }
    }
}

impl Summary {
    fn add(&mut self, seed: u64, report: &str) {
        self.runs += 1;
        for line in report.lines() {
            let fields: Vec<&str> = line.split('\t').collect();
            match fields[..] {
                ["seed", _, "events", events, "deliveries", deliveries, "ms", ms, ..] => {
                    let number = |text: &str| text.parse::<u64>().unwrap_or(0);
                    self.events += number(events);
                    self.events_min = Some(self.events_min.unwrap_or(u64::MAX).min(number(events)));
                    self.deliveries += number(deliveries);
                    self.virtual_ms += number(ms);
                }
                ["occurred", names] => self.pairs.add(names),
                ["count", name, times] => {
                    *self.counts.entry(name.to_owned()).or_default() += times.parse::<u64>().unwrap_or(0);
                }
                ["violation", violation] if self.failed.last().is_none_or(|(last, _)| *last != seed) => {
                    self.failed.push((seed, violation.to_owned()));
                }
                _ => {}
            }
        }
    }
}
