//! Every case, so many times, on one or both flavors of brokers; the result is a table.

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::str::FromStr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;

use milena_tests::Flavor;

use crate::cases::Case;
use crate::fixture;
use crate::outcome::Outcome;

/// Clusters side by side: they wait most of the time. Those of Apache Kafka need more memory and processor.
const AT_ONCE: usize = 8;

/// What each try of a row came to; a try that could not go on has no outcome.
type Outcomes = BTreeMap<(usize, Flavor), Vec<Option<Outcome>>>;

#[derive(Debug)]
pub(crate) struct Table {
    flavors: Vec<Flavor>,
    cases: Vec<Case>,
    outcomes: Mutex<Outcomes>,
}

impl Table {
    /// Runs what the environment asks for.
    pub(crate) fn fill() -> Self {
        let wanted: String = setting("CASES", String::new());
        let cases = Case::all().into_iter().filter(|case| case.to_string().contains(&wanted));
        let cases: Vec<_> = cases.collect();
        assert!(!cases.is_empty(), "no case is called {wanted:?}");
        let flavors = setting("FLAVORS", "milena".to_owned());
        let flavors = flavors.split(',').map(|name| match name {
            "kafka" => Flavor::Kafka,
            "milena" => Flavor::Milena,
            other => panic!("{other} is neither kafka nor milena"),
        });
        let table = Self { flavors: flavors.collect(), cases, outcomes: Mutex::default() };
        let tries: usize = setting("TRIES", 1);
        let mut jobs = Vec::new();
        for _ in 0..tries {
            for row in 0..table.cases.len() {
                jobs.extend(table.flavors.iter().map(|flavor| (row, *flavor)));
            }
        }
        let next = AtomicUsize::new(0);
        thread::scope(|scope| {
            for _ in 0..setting("AT_ONCE", AT_ONCE) {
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
        let told = outcome.as_ref().map_or("could not go on".to_owned(), ToString::to_string);
        eprintln!("{flavor:?} | {case} | {told}");
        let mut outcomes = self.outcomes.lock().unwrap_or_else(PoisonError::into_inner);
        outcomes.entry((row, flavor)).or_default().push(outcome);
    }

    /// Rows of ours that are not whole in every try.
    pub(crate) fn broken(&self) -> Vec<String> {
        let rows = (0..self.cases.len()).filter(|_| self.flavors.contains(&Flavor::Milena));
        let rows = rows.filter(|row| self.whole(*row, Flavor::Milena).0 < self.tries(*row, Flavor::Milena));
        rows.map(|row| format!("{} | {}", self.cases[row], self.cell(row, Flavor::Milena))).collect()
    }

    fn tries(&self, row: usize, flavor: Flavor) -> usize {
        let outcomes = self.outcomes.lock().unwrap_or_else(PoisonError::into_inner);
        outcomes.get(&(row, flavor)).map_or(0, Vec::len)
    }

    /// How many tries were whole, and the fewest records that one left.
    fn whole(&self, row: usize, flavor: Flavor) -> (usize, String) {
        let outcomes = self.outcomes.lock().unwrap_or_else(PoisonError::into_inner);
        let outcomes = outcomes.get(&(row, flavor)).map(Vec::as_slice).unwrap_or_default();
        let whole = outcomes.iter().flatten().filter(|outcome| outcome.is_whole()).count();
        let worst = outcomes.iter().flatten().min_by_key(|outcome| outcome.readable);
        let worst = worst.map(|worst| format!("{} of {}", worst.readable, worst.acknowledged));
        let is_stuck = outcomes.iter().any(Option::is_none);
        (whole, worst.filter(|_| !is_stuck).unwrap_or_else(|| "could not go on".to_owned()))
    }

    fn cell(&self, row: usize, flavor: Flavor) -> String {
        let (whole, worst) = self.whole(row, flavor);
        format!("{worst} | {whole} of {}", self.tries(row, flavor))
    }

    /// Prints it in Markdown.
    #[allow(clippy::print_stdout, reason = "the table is what `make test-disks` is for")]
    pub(crate) fn print(&self) {
        let columns =
            |text: &dyn Fn(&Flavor) -> String| self.flavors.iter().map(text).collect::<Vec<_>>().join(" | ");
        let names = columns(&|flavor| format!("{flavor:?}: fewest records | {flavor:?}: whole tries"));
        println!("\n| folder with | way | end | extent | {names} |");
        println!("|---|---|---|---|{}", "---|---|".repeat(self.flavors.len()));
        for (row, case) in self.cases.iter().enumerate() {
            println!("| {case} | {} |", columns(&|flavor| self.cell(row, *flavor)));
        }
    }
}

fn setting<T: FromStr>(name: &str, otherwise: T) -> T {
    let value = std::env::var(format!("MILENA_DISKS_{name}")).ok();
    value.and_then(|value| value.parse().ok()).unwrap_or(otherwise)
}
