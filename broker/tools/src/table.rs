//! Prints tables like Kafka's tools: each column is padded to its widest cell and followed by a tab.

use std::io::Write as _;

use crate::Out;
use crate::failure::Failure;

pub(crate) fn print<const N: usize>(
    titles: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
    out: &mut Out,
) -> Result<(), Failure> {
    let rows: Vec<_> = std::iter::once(titles.map(ToOwned::to_owned)).chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; N] = std::array::from_fn(width);
    for row in &rows {
        let cells = row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}\t"));
        writeln!(out, "{}", cells.collect::<String>())?;
    }
    Ok(())
}
