//! Command output: a table with the same fields in text, JSON and YAML.

use std::io::Write as _;

use serde_json::{Map, Value};

use crate::Out;
use crate::failure::Failure;

/// How results are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Format {
    /// Aligned columns
    Text,
    /// One JSON array of objects
    Json,
    /// One YAML list of objects
    Yaml,
}

/// Rows under named columns.
#[derive(Debug)]
pub(super) struct Table<const N: usize> {
    columns: [&'static str; N],
    rows: Vec<[Value; N]>,
}

impl<const N: usize> Table<N> {
    pub(super) fn new(columns: [&'static str; N]) -> Self {
        Self { columns, rows: Vec::new() }
    }

    pub(super) fn row(&mut self, row: [Value; N]) {
        self.rows.push(row);
    }

    pub(super) fn print(self, format: Format, out: &mut Out) -> Result<(), Failure> {
        match format {
            Format::Text => self.print_text(out),
            Format::Json => Ok(writeln!(out, "{}", self.objects())?),
            Format::Yaml => {
                let text = serde_saphyr::to_string(&self.objects());
                Ok(write!(out, "{}", text.map_err(|error| Failure::Failed(error.to_string()))?)?)
            }
        }
    }

    fn objects(self) -> Value {
        let object = |row: [Value; N]| -> Value {
            self.columns.iter().map(|column| (*column).to_owned()).zip(row).collect::<Map<_, _>>().into()
        };
        self.rows.into_iter().map(object).collect()
    }

    fn print_text(self, out: &mut Out) -> Result<(), Failure> {
        let mut lines = vec![self.columns.map(str::to_uppercase)];
        lines.extend(self.rows.iter().map(|row| row.each_ref().map(cell)));
        let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0);
        let widths: [usize; N] = std::array::from_fn(width);
        for line in &lines {
            let cells: Vec<String> =
                line.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
            writeln!(out, "{}", cells.join("  ").trim_end())?;
        }
        Ok(())
    }
}

/// Formats a value for a text column. Lists are comma-separated, and a missing value is `-`.
fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(values) if values.is_empty() => "-".to_owned(),
        Value::Array(values) => values.iter().map(cell).collect::<Vec<_>>().join(","),
        value => value.to_string(),
    }
}
