//! The result table: measurements of both brokers and of the floor, compared with the goals.

use std::fmt::{self, Write as _};

use crate::stats::{Ratio, Spread};

/// A value that was not measured. Its cell stays empty.
pub(crate) const ABSENT: f64 = f64::NAN;

/// The name of a measurement and its goal.
pub(crate) type Measure = (&'static str, Goal);

/// The goal for a measurement of Milena.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Goal {
    AtMost(f64),
    AtMostTimesFloor(f64),
    /// A limit for the median, or a factor of the floor.
    AtMostOrTimesFloor(f64, f64),
    AtLeastTimesFloor(f64),
    AtMostTimesKafka(f64),
    AtLeastTimesKafka(f64),
    AtMostTimesBaseline(f64),
    AtLeastTimesBaseline(f64),
    None,
}

impl Goal {
    /// Returns the goal beside another build of Milena: a rate or a CPU time may be 5 % worse. The label tells which it is.
    fn against_baseline(self, label: &str) -> Self {
        let measure = label.split_once(" (floor").map_or(label, |(measure, _)| measure);
        match self {
            _ if measure.ends_with("/s") => Self::AtLeastTimesBaseline(0.95),
            _ if measure.contains(": CPU ") => Self::AtMostTimesBaseline(1.05),
            Self::AtMostTimesKafka(_) | Self::AtLeastTimesKafka(_) => Self::None,
            other => other,
        }
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtMost(limit) => write!(out, "<= {limit}"),
            Self::AtMostTimesFloor(factor) => write!(out, "<= {factor} x floor"),
            Self::AtMostOrTimesFloor(limit, factor) => write!(out, "<= {limit} or {factor} x floor"),
            Self::AtMostTimesKafka(factor) => write!(out, "<= {factor:.2} x Kafka"),
            Self::AtLeastTimesKafka(factor) => write!(out, ">= {factor} x Kafka"),
            Self::AtLeastTimesFloor(factor) => write!(out, ">= {factor} x floor"),
            Self::AtMostTimesBaseline(factor) => write!(out, "<= {factor} x baseline"),
            Self::AtLeastTimesBaseline(factor) => write!(out, ">= {factor} x baseline"),
            Self::None => Ok(()),
        }
    }
}

/// The values of one measurement in one round.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Round {
    /// The value of Kafka, or of the baseline that runs in its place.
    pub(crate) kafka: Option<f64>,
    pub(crate) milena: Option<f64>,
    pub(crate) floor: Option<f64>,
}

type Column = fn(&Round) -> Option<f64>;

/// One measurement.
#[derive(Debug, Clone)]
pub(crate) struct Line {
    pub(crate) label: String,
    pub(crate) goal: Goal,
    pub(crate) rounds: Vec<Round>,
}

impl Line {
    fn spread(&self, column: Column) -> Option<Spread> {
        Spread::of(self.rounds.iter().filter_map(column).collect())
    }

    /// Returns the ratio of Milena to `base`.
    fn ratio(&self, base: Column) -> Option<Ratio> {
        Ratio::of(&self.rounds.iter().filter_map(|round| round.milena.zip(base(round))).collect::<Vec<_>>())
    }

    /// Returns whether each end of the confidence interval meets the goal, or `None` if there is nothing to compare.
    fn meets_goal(&self) -> Option<[bool; 2]> {
        let ends = |base: Column| self.ratio(base).map(|it| it.interval.unwrap_or([it.estimate; 2]));
        Some(match self.goal {
            // One round can be off by far more than the tolerance of these goals.
            Goal::AtMostTimesBaseline(_) | Goal::AtLeastTimesBaseline(_)
                if self.ratio(|it| it.kafka)?.interval.is_none() =>
            {
                [true, false]
            }
            // A count that must be zero must be zero in every round.
            Goal::AtMost(limit) if limit <= 0.0 => [self.spread(|it| it.milena)?.max <= limit; 2],
            Goal::AtMost(limit) => [self.spread(|it| it.milena)?.median <= limit; 2],
            Goal::AtMostOrTimesFloor(limit, _) if self.spread(|it| it.milena)?.median <= limit => [true; 2],
            Goal::AtMostTimesFloor(factor) | Goal::AtMostOrTimesFloor(_, factor) => {
                ends(|it| it.floor)?.map(|end| end <= factor)
            }
            Goal::AtLeastTimesFloor(factor) => ends(|it| it.floor)?.map(|end| end >= factor),
            Goal::AtMostTimesKafka(factor) | Goal::AtMostTimesBaseline(factor) => {
                ends(|it| it.kafka)?.map(|end| end <= factor)
            }
            Goal::AtLeastTimesKafka(factor) | Goal::AtLeastTimesBaseline(factor) => {
                ends(|it| it.kafka)?.map(|end| end >= factor)
            }
            Goal::None => return None,
        })
    }

    /// Formats whether the goal is met.
    pub(crate) fn verdict(&self) -> &'static str {
        match self.meets_goal() {
            None => "",
            Some([true, true]) => "yes",
            Some([false, false]) => "**no**",
            Some(_) => "unclear",
        }
    }

    fn value_cell(&self, column: Column) -> String {
        match self.spread(column) {
            None => String::new(),
            Some(spread) if self.rounds.len() == 1 => number(spread.median),
            Some(Spread { min, median, max }) => {
                format!("{} ({} to {})", number(median), number(min), number(max))
            }
        }
    }

    fn ratio_cell(&self, base: Column) -> String {
        let Some(Ratio { estimate, interval }) = self.ratio(base) else { return String::new() };
        match interval {
            None => format!("{estimate:.2} (noise unknown)"),
            Some([low, high]) if (low..=high).contains(&1.0) => format!("equal ({low:.3} to {high:.3})"),
            Some([low, high]) => format!("{estimate:.3} ({low:.3} to {high:.3})"),
        }
    }

    fn markdown(&self) -> String {
        let cells = [
            self.value_cell(|it| it.kafka),
            self.value_cell(|it| it.milena),
            self.ratio_cell(|it| it.kafka),
            self.value_cell(|it| it.floor),
            self.ratio_cell(|it| it.floor),
        ];
        let Self { label, goal, rounds } = self;
        format!("| {label} | {} | {} | {goal} | {} |", rounds.len(), cells.join(" | "), self.verdict())
    }
}

/// Formats a value with at least three significant digits.
fn number(value: f64) -> String {
    let decimals = if value == 0.0 { 0 } else { (2.0 - value.abs().log10().floor()).max(0.0) as usize };
    format!("{value:.decimals$}")
}

/// The result lines so far. Each is printed to stderr when it gets a round.
#[derive(Debug)]
pub(crate) struct Report {
    lines: Vec<Line>,
    has_baseline: bool,
}

impl Report {
    pub(crate) fn new(has_baseline: bool) -> Self {
        Self { lines: Vec::new(), has_baseline }
    }

    /// Adds a round to the line with this label.
    pub(crate) fn push(&mut self, label: &str, goal: Goal, round: Round) {
        let index = self.lines.iter().position(|line| line.label == label).unwrap_or(self.lines.len());
        if index == self.lines.len() {
            let goal =
                if self.has_baseline && round.kafka.is_some() { goal.against_baseline(label) } else { goal };
            self.lines.push(Line { label: label.to_owned(), goal, rounds: Vec::new() });
        }
        self.lines[index].rounds.push(round);
        eprintln!("{}", self.lines[index].markdown());
    }

    /// Returns a Markdown table and its legend.
    pub(crate) fn markdown(&self) -> String {
        let other = if self.has_baseline { "baseline" } else { "Kafka" };
        let mut table = format!(
            "| measure | rounds | {other} | Milena | / {other} | floor | / floor | to reach | holds |\n\
             |---|---|---|---|---|---|---|---|---|\n"
        );
        for line in &self.lines {
            let _ = writeln!(table, "{}", line.markdown());
        }
        table
            + "\nValues: median (lowest to highest). Ratios: 20 % trimmed geometric mean of the rounds (95 % confidence interval).\n\
               \"equal\": the interval contains 1. \"unclear\": the interval contains the goal.\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CPU: &str = "a: CPU s per GiB";

    /// Returns the line of a table in which the baseline always measures `base`.
    fn line(label: &str, goal: Goal, base: f64, rounds: &[f64]) -> String {
        let mut report = Report::new(true);
        for &value in rounds {
            report.push(label, goal, Round { kafka: Some(base), milena: Some(value), floor: None });
        }
        report.markdown().lines().nth(2).unwrap().to_owned()
    }

    #[test]
    fn a_ratio_inside_the_noise_is_equal_and_shows_its_interval() {
        let expected = "| a: CPU s per GiB | 4 | 10.0 (10.0 to 10.0) | 10.0 (9.90 to 10.1) | equal (0.982 to 1.018) |  |  \
                        | <= 1.05 x baseline | yes |";
        assert_eq!(line(CPU, Goal::None, 10.0, &[9.9, 10.1, 10.1, 9.9]), expected);
    }

    #[test]
    fn a_goal_is_decided_only_by_the_whole_interval() {
        assert!(line(CPU, Goal::None, 10.0, &[9.0, 11.0, 10.0]).ends_with("| unclear |"));
        assert!(line(CPU, Goal::None, 10.0, &[20.0]).ends_with("| unclear |"));
        let slower = line(CPU, Goal::None, 10.0, &[10.9, 11.0, 11.1]);
        assert!(slower.contains("| 1.100 (1.075 to 1.125) |") && slower.ends_with("| **no** |"), "{slower}");
    }

    #[test]
    fn zero_is_not_compared_and_a_small_value_is_not_printed_as_zero() {
        assert!(line(CPU, Goal::None, 0.0, &[0.0]).ends_with("| 0 | 0 |  |  |  | <= 1.05 x baseline |  |"));
        assert!(
            line(CPU, Goal::None, 0.0002, &[0.0004])
                .contains("| 0.000200 | 0.000400 | 2.00 (noise unknown) |")
        );
    }

    #[test]
    fn a_loss_in_one_round_misses_the_goal() {
        assert!(line("lost", Goal::AtMost(0.0), 0.0, &[0.0, 1.0, 0.0]).ends_with("| **no** |"));
    }

    #[test]
    fn only_rates_and_cpu_times_are_compared_with_the_baseline() {
        let labeled = |label: &str| line(label, Goal::AtMostTimesKafka(0.5), 10.0, &[8.0, 8.0]);
        assert!(labeled("a: MB/s (floor: sendfile)").ends_with("| >= 0.95 x baseline | **no** |"));
        assert!(labeled(CPU).ends_with("| <= 1.05 x baseline | yes |"));
        assert!(labeled("20k/s of 1 KB: p99 ms").ends_with("|  |  |"));
    }
}
