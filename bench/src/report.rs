//! The result table: measurements of both brokers and of the floor, compared with the goals.

use std::fmt::Write as _;

/// The goal for a measurement of Milena.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Goal {
    AtMost(f64),
    AtMostTimesFloor(f64),
    AtMostTimesKafka(f64),
    AtLeastTimesKafka(f64),
    None,
}

/// One measurement.
#[derive(Debug, Clone)]
pub(crate) struct Line {
    pub(crate) label: String,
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
            Goal::AtMostTimesKafka(factor) => Some(milena <= factor * self.kafka?),
            Goal::AtLeastTimesKafka(factor) => Some(milena >= factor * self.kafka?),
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
#[derive(Debug, Default)]
pub(crate) struct Report(Vec<Line>);

impl Report {
    pub(crate) fn push(&mut self, line: Line) {
        eprintln!("{}", line.markdown());
        self.0.push(line);
    }

    /// Returns all lines as a Markdown table.
    pub(crate) fn markdown(&self) -> String {
        let mut table = "| measure | Kafka | Milena | / Kafka | floor | / floor | to reach | holds |\n\
                         |---|---|---|---|---|---|---|---|\n"
            .to_owned();
        for line in &self.0 {
            let _ = writeln!(table, "{}", line.markdown());
        }
        table
    }
}
