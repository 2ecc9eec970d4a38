//! The failover table: for each case, the goal and the impact on each client with Kafka and with Milena.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::CaseRun;
use super::case::CASES;
use super::history::Impact;
use crate::load::client::FAMILIES;
use crate::report::{Goal, Line, Round};
use crate::server::Peer;
use crate::stats::Spread;

/// Measurements for one peer, case and client over all rounds.
#[derive(Debug, Default)]
struct Cell {
    gaps_ms: Vec<f64>,
    replaced_ms: Vec<f64>,
    errors: usize,
    lost: usize,
    duplicates: usize,
}

/// Collects the results and formats them as Markdown.
#[derive(Debug, Default)]
pub(super) struct Table {
    /// By peer, case and client.
    cells: BTreeMap<(&'static str, usize, &'static str), Cell>,
    totals: String,
}

impl Table {
    /// Adds the impact of each case run on one client.
    pub(super) fn add(
        &mut self,
        peer: Peer,
        family: &'static str,
        case_runs: &[CaseRun],
        impacts: &[Impact],
    ) {
        for (case_run, impact) in case_runs.iter().zip(impacts) {
            let cell = self.cells.entry((peer.name(), case_run.case, family)).or_default();
            cell.gaps_ms.push(impact.gap_ms);
            cell.replaced_ms.push(case_run.replaced_ms);
            cell.errors += impact.errors;
            cell.lost += impact.lost;
            cell.duplicates += impact.duplicates;
        }
    }

    /// Adds a client's totals, which include the time between the cases.
    pub(super) fn add_totals(&mut self, peer: Peer, family: &str, acknowledged: usize, impact: Impact) {
        let Impact { errors, lost, duplicates, .. } = impact;
        let _ = writeln!(
            self.totals,
            "{}, {family}: {acknowledged} records acknowledged, {errors} errors, {lost} lost, {duplicates} duplicates.",
            peer.name()
        );
    }

    /// Returns the table and the totals as Markdown.
    pub(super) fn markdown(&self) -> String {
        let mut table = "| case | noticed by | Kafka: median (worst), ms | Milena | / Kafka | to reach, ms | holds | errors, lost, \
                         duplicates: Kafka | Milena |\n|---|---|---|---|---|---|---|---|---|\n"
            .to_owned();
        let cases = CASES.iter().enumerate();
        for (index, case) in cases.filter(|(index, _)| self.cells.keys().any(|(_, case, _)| case == index)) {
            let replaced = |cell: &Cell| cell.replaced_ms.clone();
            let line = self.line(index, FAMILIES[0], Goal::None, replaced);
            let _ = writeln!(table, "| {} | metadata {line} | | |", case.name);
            for (family, goal) in FAMILIES.iter().zip(case.goals) {
                let line = self.line(index, family, goal, |cell| cell.gaps_ms.clone());
                let counts = [Peer::Kafka, Peer::Milena].map(|peer| self.counts(peer, index, family));
                let _ = writeln!(table, "| | {family} {line} {} | {} |", counts[0], counts[1]);
            }
        }
        table + "\n" + &self.totals
    }

    fn cell(&self, peer: Peer, case: usize, family: &'static str) -> Option<&Cell> {
        self.cells.get(&(peer.name(), case, family))
    }

    /// Formats the time columns and compares the medians with the goal.
    fn line(
        &self,
        case: usize,
        family: &'static str,
        goal: Goal,
        times: impl Fn(&Cell) -> Vec<f64>,
    ) -> String {
        let [kafka, milena] = [Peer::Kafka, Peer::Milena]
            .map(|peer| self.cell(peer, case, family).and_then(|cell| Spread::of(times(cell))));
        let median = |times: Option<Spread>| times.map(|times| times.median);
        let round = Round { kafka: median(kafka), milena: median(milena), floor: None };
        let ratio = round.milena.zip(round.kafka).map(|(milena, kafka)| format!("{:.2}", milena / kafka));
        let verdict = Line { label: String::new(), goal, rounds: vec![round] }.verdict();
        let [kafka, milena] = [kafka, milena].map(|times| {
            times.map_or(String::new(), |Spread { median, max, .. }| format!("{median:.0} ({max:.0})"))
        });
        format!("| {kafka} | {milena} | {} | {goal} | {verdict} |", ratio.unwrap_or_default())
    }

    fn counts(&self, peer: Peer, case: usize, family: &'static str) -> String {
        let format_cell = |cell: &Cell| format!("{}, {}, {}", cell.errors, cell.lost, cell.duplicates);
        self.cell(peer, case, family).map_or(String::new(), format_cell)
    }
}
