//! Transactional producers and copiers, which are killed or replaced by a successor while the other faults are injected.
//!
//! One program per client family writes transactions of a few records and aborts some. It also reads what others committed, and
//! copies it exactly once using its group's offsets. franz-go uses version 2 of the transaction protocol, and librdkafka uses
//! version 1.

use std::collections::BTreeSet;
use std::process::Command;

use milena_tests::{Random, within};

use crate::TIMEOUT;
use crate::clients::{Workload, franz};
use crate::program::{self, Program};
use history::Step;
use verdict::Anomaly;

mod history;
mod verdict;

/// The topic that transactions are written to.
pub(crate) const TOPIC: &str = "transacted";
/// For each client family: its name, its first transactional id (also the name of its group), and the topic for its copies.
const FAMILIES: [(&str, u32, &str); 2] =
    [("franz-go", 300, "copies-300"), ("librdkafka", verdict::VERSION_1_FROM, "copies-400")];
/// Number of producers, and of copiers, per program.
const CLIENTS_PER_PROGRAM: u32 = 2;
/// The number of session ids that are reserved for each process.
const SESSIONS_EACH: u32 = 50;
/// Number of commits and copies that every program needs after a round before the next round starts.
const PROGRESS: u64 = 20;

/// Returns the topics that the transactional programs use.
pub(crate) fn topics() -> impl Iterator<Item = &'static str> {
    [TOPIC].into_iter().chain(FAMILIES.map(|(_, _, copies)| copies))
}

/// The commit counts of a program so far.
#[derive(Debug, Default)]
struct Progress {
    committed: u64,
    copied: u64,
}

impl program::Summary for Progress {
    type Event = Step;

    fn parse(line: &str) -> Option<Step> {
        Step::parse(line)
    }

    fn update(&mut self, step: &Step) {
        match step {
            Step::Committed { .. } => self.committed += 1,
            Step::Copied { records, .. } => self.copied += records,
            _ => {}
        }
    }
}

/// A client family with its active program and, optionally, the replaced program that is now a zombie.
struct Family {
    number: usize,
    processes: u32,
    program: Program<Progress>,
    zombie: Option<Program<Progress>>,
}

/// All programs with transactions.
pub(crate) struct Transactors<'a> {
    workload: Workload<'a>,
    families: Vec<Family>,
    histories: Vec<Vec<Step>>,
}

impl<'a> Transactors<'a> {
    pub(crate) fn start(workload: Workload<'a>) -> Self {
        let family = |number| {
            let program = start(workload, number, 0);
            Family { number, processes: 1, program, zombie: None }
        };
        Self { workload, families: (0..FAMILIES.len()).map(family).collect(), histories: Vec::new() }
    }

    /// Randomly kills each program or pauses it as a zombie, and starts its successor.
    pub(crate) fn disturb(&mut self, random: &mut Random) {
        for family in &mut self.families {
            // The zombie was fenced during the last round, or never will be.
            self.histories.extend(family.zombie.take().map(Program::kill));
            let is_killed = random.percent(30);
            let is_replaced = !is_killed && random.percent(40);
            match (is_killed, is_replaced) {
                (false, false) => continue,
                (_, true) => family.program.signal("STOP"),
                _ => {}
            }
            let next = start(self.workload, family.number, family.processes);
            let last = std::mem::replace(&mut family.program, next);
            family.processes += 1;
            eprintln!("{}: {}", last.name(), if is_replaced { "replaced" } else { "killed" });
            match is_replaced {
                true => family.zombie = Some(last),
                false => self.histories.push(last.kill()),
            }
        }
    }

    /// Resumes the programs that were replaced while they were paused.
    pub(crate) fn wake_zombies(&self) {
        for zombie in self.families.iter().filter_map(|family| family.zombie.as_ref()) {
            zombie.signal("USR1");
            zombie.signal("CONT");
        }
    }

    /// Returns true if every program commits transactions and copies after all faults are healed.
    pub(crate) fn make_progress(&mut self) -> bool {
        self.families.iter_mut().all(|family| {
            if let Some(status) = family.program.ended() {
                panic!("{} ended with {status}", family.program.name());
            }
            let done = || {
                let summary = family.program.summary();
                (summary.committed, summary.copied)
            };
            let (committed, copied) = done();
            let has_progressed = || {
                let (now_committed, now_copied) = done();
                (now_committed >= committed + PROGRESS && now_copied >= copied + PROGRESS).then_some(())
            };
            within(TIMEOUT, has_progressed).is_some()
        })
    }

    /// Stops the programs and copies the remaining records. Only the audits are left to run after this.
    pub(crate) fn end(mut self) -> Histories<'a> {
        for family in self.families {
            family.program.signal("TERM");
            self.histories.extend(family.zombie.map(Program::kill));
            self.histories.push(family.program.history());
        }
        let mut histories = Histories { workload: self.workload, histories: self.histories };
        histories.run("settle", 0);
        histories
    }
}

/// The output of all transactional programs.
pub(crate) struct Histories<'a> {
    workload: Workload<'a>,
    histories: Vec<Vec<Step>>,
}

impl Histories<'_> {
    /// Reads everything committed as `reader`.
    pub(crate) fn audit(&mut self, reader: u32) {
        self.run("audit-transactions", reader);
    }

    /// Runs a program for each family, on a host that no fault affects.
    fn run(&mut self, mode: &str, reader: u32) {
        for (_, first, copies) in FAMILIES {
            let mut program = franz();
            let target = format!("{TOPIC}:{}", self.workload.partitions);
            program.args([self.workload.bootstrap, &target, mode, copies]);
            program.args(
                [first, reader, 0, CLIENTS_PER_PROGRAM, self.workload.rate].map(|number| number.to_string()),
            );
            self.histories.push(Program::<Progress>::start(mode, program, self.workload.dir).history());
        }
    }

    /// Returns the anomalies of protocol version 2, and those of version 1.
    pub(crate) fn judge(&self) -> (BTreeSet<Anomaly>, BTreeSet<Anomaly>) {
        let count = |is: fn(&Step) -> bool| self.histories.iter().flatten().filter(|step| is(step)).count();
        let rows = [
            ("processes with transactions", self.histories.len()),
            ("sessions of transactional ids", count(|step| matches!(step, Step::SessionBegan { .. }))),
            ("transactions begun", count(|step| matches!(step, Step::Began { .. }))),
            ("commits confirmed", count(|step| matches!(step, Step::Committed { .. }))),
            ("committed records read", count(|step| matches!(step, Step::Polled { .. }))),
            ("copies found", count(|step| matches!(step, Step::FoundCopy { .. }))),
        ];
        rows.iter().for_each(|(what, count)| eprintln!("{count:>9}  {what}"));
        verdict::judge(&self.histories).into_iter().partition(|anomaly| !anomaly.is_from_version_1())
    }
}

fn start(workload: Workload<'_>, number: usize, process: u32) -> Program<Progress> {
    let (family, first, copies) = FAMILIES[number];
    let numbers = [first, process * SESSIONS_EACH, CLIENTS_PER_PROGRAM, CLIENTS_PER_PROGRAM, workload.rate]
        .map(|number| number.to_string());
    let partitions = workload.partitions.to_string();
    let mut program;
    if family == "franz-go" {
        program = franz();
        program.args([workload.bootstrap, &format!("{TOPIC}:{partitions}"), "transact", copies]);
    } else {
        program = Command::new(milena_tests::paths::cache().join("clients/venv/bin/python"));
        program.arg(milena_tests::paths::repository().join("tests/clients/python/transact.py"));
        program.args([workload.bootstrap, TOPIC, &partitions, copies]);
    }
    program.args(numbers);
    Program::start(
        &format!("{family}-{process}-transactions"),
        workload.on_host(number, program),
        workload.dir,
    )
}
