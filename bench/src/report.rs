//! The result table: measurements of both brokers and of the floor, compared with the goals.

use std::collections::BTreeSet;
use std::fmt::Write as _;

/// A value that was not measured. Its cell stays empty.
pub(crate) const ABSENT: f64 = f64::NAN;

/// The name of a measurement and its goal.
pub(crate) type Measure = (&'static str, Goal);

/// The goal for a measurement of Milena.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Goal {
    AtMost(f64),
    AtMostTimesFloor(f64),
    AtLeastTimesFloor(f64),
    AtMostTimesKafka(f64),
    AtLeastTimesKafka(f64),
    AtMostTimesBaseline(f64),
    AtLeastTimesBaseline(f64),
    None,
}

impl Goal {
    /// Returns the goal beside another build of Milena: a rate or a CPU time may be 10 % worse. The label tells which it is.
    fn against_baseline(self, label: &str) -> Self {
        let measure = label.split_once(" (floor").map_or(label, |(measure, _)| measure);
        match self {
            _ if measure.ends_with("/s") => Self::AtLeastTimesBaseline(0.9),
            _ if measure.contains(": CPU ") => Self::AtMostTimesBaseline(1.1),
            Self::AtMostTimesKafka(_) | Self::AtLeastTimesKafka(_) => Self::None,
            other => other,
        }
    }
}

/// One measurement.
#[derive(Debug, Clone)]
pub(crate) struct Line {
    pub(crate) label: String,
    /// The value of Kafka, or of the baseline that runs in its place.
    pub(crate) kafka: Option<f64>,
    pub(crate) milena: Option<f64>,
    pub(crate) floor: Option<f64>,
    pub(crate) goal: Goal,
}

impl Line {
    /// Returns whether the goal is met, or `None` if there is no goal or no value to compare with.
    fn meets_goal(&self) -> Option<bool> {
        let milena = self.milena?;
        match self.goal {
            Goal::AtMost(limit) => Some(milena <= limit),
            Goal::AtMostTimesFloor(factor) => Some(milena <= factor * self.floor?),
            Goal::AtLeastTimesFloor(factor) => Some(milena >= factor * self.floor?),
            Goal::AtMostTimesKafka(factor) | Goal::AtMostTimesBaseline(factor) => {
                Some(milena <= factor * self.kafka?)
            }
            Goal::AtLeastTimesKafka(factor) | Goal::AtLeastTimesBaseline(factor) => {
                Some(milena >= factor * self.kafka?)
            }
            Goal::None => None,
        }
    }

    /// Formats the goal.
    pub(crate) fn goal(&self) -> String {
        match self.goal {
            Goal::AtMost(limit) => format!("<= {limit}"),
            Goal::AtMostTimesFloor(factor) => format!("<= {factor} x floor"),
            Goal::AtMostTimesKafka(factor) => format!("<= {factor:.2} x Kafka"),
            Goal::AtLeastTimesKafka(factor) => format!(">= {factor} x Kafka"),
            Goal::AtLeastTimesFloor(factor) => format!(">= {factor} x floor"),
            Goal::AtMostTimesBaseline(factor) => format!("<= {factor} x baseline"),
            Goal::AtLeastTimesBaseline(factor) => format!(">= {factor} x baseline"),
            Goal::None => String::new(),
        }
    }

    /// Formats whether the goal is met.
    pub(crate) fn verdict(&self) -> &'static str {
        self.meets_goal().map_or("", |holds| if holds { "yes" } else { "**no**" })
    }

    /// Formats the ratio of Milena's value to `base`.
    pub(crate) fn ratio(&self, base: Option<f64>) -> String {
        match (self.milena, base) {
            (Some(milena), Some(base)) if base > 0.0 => format!("{:.2}", milena / base),
            _ => String::new(),
        }
    }

    fn markdown(&self) -> String {
        format!(
            "| {} | {} | {} | {} | {} | {} | {} | {} |",
            self.label,
            number(self.kafka),
            number(self.milena),
            self.ratio(self.kafka),
            number(self.floor),
            self.ratio(self.floor),
            self.goal(),
            self.verdict()
        )
    }
}

fn number(value: Option<f64>) -> String {
    match value {
        None => String::new(),
        Some(value) if value >= 1000.0 => format!("{value:.0}"),
        Some(value) if value >= 100.0 => format!("{value:.1}"),
        Some(value) => format!("{value:.3}"),
    }
}

/// The result lines so far. Each is printed to stderr when it is added.
#[derive(Debug)]
pub(crate) struct Report {
    lines: Vec<Line>,
    has_baseline: bool,
}

impl Report {
    pub(crate) fn new(has_baseline: bool) -> Self {
        Self { lines: Vec::new(), has_baseline }
    }

    pub(crate) fn push(&mut self, mut line: Line) {
        if self.has_baseline && line.kafka.is_some() {
            line.goal = line.goal.against_baseline(&line.label);
        }
        eprintln!("{}", line.markdown());
        self.lines.push(line);
    }

    /// Returns a Markdown table with one line for each label.
    pub(crate) fn markdown(&self) -> String {
        let other = if self.has_baseline { "baseline" } else { "Kafka" };
        let mut table = format!(
            "| measure | {other} | Milena | / {other} | floor | / floor | to reach | holds |\n\
             |---|---|---|---|---|---|---|---|\n"
        );
        let mut seen = BTreeSet::new();
        for line in &self.lines {
            if seen.insert(line.label.as_str()) {
                let _ = writeln!(table, "{}", self.over_rounds(line).markdown());
            }
        }
        table
    }

    /// Returns the medians of all lines with the label of `first`. For a count that must be zero, returns the maximum.
    fn over_rounds(&self, first: &Line) -> Line {
        let must_be_zero = matches!(first.goal, Goal::AtMost(limit) if limit <= 0.0);
        let combine = |column: fn(&Line) -> Option<f64>| {
            let mut values: Vec<f64> =
                self.lines.iter().filter(|line| line.label == first.label).filter_map(column).collect();
            values.sort_by(f64::total_cmp);
            let last = values.len().checked_sub(1)?;
            Some(if must_be_zero {
                values[last]
            } else {
                values[last / 2].midpoint(values[values.len() / 2])
            })
        };
        Line {
            kafka: combine(|it| it.kafka),
            milena: combine(|it| it.milena),
            floor: combine(|it| it.floor),
            ..first.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the lines of a table, without its header, in which the baseline always measures 10.
    fn table(label: &str, goal: Goal, rounds: &[f64]) -> String {
        let mut report = Report::new(true);
        for &value in rounds {
            report.push(Line {
                label: label.to_owned(),
                kafka: Some(10.0),
                milena: Some(value),
                floor: None,
                goal,
            });
        }
        report.markdown().lines().skip(2).collect()
    }

    #[test]
    fn rounds_are_combined_into_their_median() {
        let expected = "| a: ms | 10.000 | 2.000 | 0.20 |  |  |  |  |";
        assert_eq!(table("a: ms", Goal::None, &[9.0, 1.0, 2.0]), expected);
        assert_eq!(table("a: ms", Goal::None, &[3.0, 1.0]), expected);
    }

    #[test]
    fn a_loss_in_one_round_misses_the_goal() {
        assert!(table("lost", Goal::AtMost(0.0), &[0.0, 1.0, 0.0]).ends_with("| **no** |"));
    }

    #[test]
    fn only_rates_and_cpu_times_are_compared_with_the_baseline() {
        let line = |label: &str| table(label, Goal::AtMostTimesKafka(0.5), &[8.0]);
        assert!(line("a: MB/s (floor: sendfile)").ends_with("| >= 0.9 x baseline | **no** |"));
        assert!(line("a: CPU s per GiB").ends_with("| <= 1.1 x baseline | yes |"));
        assert!(line("20k/s of 1 KB: p99 ms").ends_with("|  |  |"));
    }
}
