//! Runs every case a configurable number of times on one or both broker flavors, and prints a table.

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use milena_sync::Mutex;
use milena_tests::{Flavor, setting};

use crate::cases::Case;
use crate::fixture;
use crate::outcome::Outcome;

/// Number of clusters that run in parallel. They are mostly idle. Apache Kafka clusters need more memory and CPU.
const AT_ONCE: usize = 8;

/// The outcome of each try, by row and flavor. A try that panicked has no outcome.
type Outcomes = BTreeMap<(usize, Flavor), Vec<Option<Outcome>>>;

#[derive(Debug)]
pub(crate) struct Table {
    flavors: Vec<Flavor>,
    cases: Vec<Case>,
    outcomes: Mutex<Outcomes>,
}

impl Table {
    /// Runs the cases that the environment variables select.
    pub(crate) fn fill() -> Self {
        let filter: String = setting("MILENA_DISKS_CASES", String::new());
        let cases = Case::all().into_iter().filter(|case| case.to_string().contains(&filter));
        let cases: Vec<_> = cases.collect();
        assert!(!cases.is_empty(), "no case matches {filter:?}");
        let flavors = setting("MILENA_DISKS_FLAVORS", "milena".to_owned());
        let flavors = flavors.split(',').map(|name| match name {
            "kafka" => Flavor::Kafka,
            "milena" => Flavor::Milena,
            other => panic!("{other} is neither kafka nor milena"),
        });
        let table = Self { flavors: flavors.collect(), cases, outcomes: Mutex::default() };
        let tries: usize = setting("MILENA_DISKS_TRIES", 1);
        let mut jobs = Vec::new();
        for _ in 0..tries {
            for row in 0..table.cases.len() {
                jobs.extend(table.flavors.iter().map(|flavor| (row, *flavor)));
            }
        }
        assert!(!jobs.is_empty(), "MILENA_DISKS_TRIES must be at least 1");
        let next = AtomicUsize::new(0);
        thread::scope(|scope| {
            for _ in 0..setting("MILENA_DISKS_AT_ONCE", AT_ONCE) {
                scope.spawn(|| {
                    while let Some((row, flavor)) = jobs.get(next.fetch_add(1, Ordering::Relaxed)) {
                        table.run(*row, *flavor);
                    }
                });
            }
        });
        table
    }

    fn run(&self, row: usize, flavor: Flavor) {
        let case = self.cases[row];
        let outcome = catch_unwind(|| fixture::run(case, flavor)).ok();
        let summary = outcome.as_ref().map_or("panicked".to_owned(), ToString::to_string);
        eprintln!("{flavor:?} | {case} | {summary}");
        let mut outcomes = self.outcomes.lock();
        outcomes.entry((row, flavor)).or_default().push(outcome);
    }

    /// Returns the Milena rows that failed in at least one try.
    pub(crate) fn broken(&self) -> Vec<String> {
        let rows = (0..self.cases.len()).filter(|_| self.flavors.contains(&Flavor::Milena));
        let rows =
            rows.filter(|row| self.successes(*row, Flavor::Milena).0 < self.tries(*row, Flavor::Milena));
        rows.map(|row| format!("{} | {}", self.cases[row], self.cell(row, Flavor::Milena))).collect()
    }

    fn tries(&self, row: usize, flavor: Flavor) -> usize {
        let outcomes = self.outcomes.lock();
        outcomes.get(&(row, flavor)).map_or(0, Vec::len)
    }

    /// Returns the number of successful tries, and the lowest number of readable records in any try.
    fn successes(&self, row: usize, flavor: Flavor) -> (usize, String) {
        let outcomes = self.outcomes.lock();
        let outcomes = outcomes.get(&(row, flavor)).map(Vec::as_slice).unwrap_or_default();
        let whole = outcomes.iter().flatten().filter(|outcome| outcome.is_ok()).count();
        let worst = outcomes.iter().flatten().min_by_key(|outcome| outcome.readable);
        let worst = worst.map(|worst| format!("{} of {}", worst.readable, worst.acknowledged));
        let is_stuck = outcomes.iter().any(Option::is_none);
        (whole, worst.filter(|_| !is_stuck).unwrap_or_else(|| "panicked".to_owned()))
    }

    fn cell(&self, row: usize, flavor: Flavor) -> String {
        let (whole, worst) = self.successes(row, flavor);
        format!("{worst} | {whole} of {}", self.tries(row, flavor))
    }

    /// Prints the table as Markdown.
    #[allow(clippy::print_stdout, reason = "the table is what `make test-disks` is for")]
    pub(crate) fn print(&self) {
        let columns =
            |text: &dyn Fn(&Flavor) -> String| self.flavors.iter().map(text).collect::<Vec<_>>().join(" | ");
        let names = columns(&|flavor| format!("{flavor:?}: fewest records | {flavor:?}: successful tries"));
        println!("\n| directory with | loss | shutdown | extent | {names} |");
        println!("|---|---|---|---|{}", "---|---|".repeat(self.flavors.len()));
        for (row, case) in self.cases.iter().enumerate() {
            println!("| {case} | {} |", columns(&|flavor| self.cell(row, *flavor)));
        }
    }
}
