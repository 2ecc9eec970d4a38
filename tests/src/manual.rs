//! Reads the commands of the manual, so that tests run them as they are written.

use std::fs;

use crate::paths;

/// Returns the `sh` blocks between `heading` and the next heading. `page` is relative to `docs`.
///
/// # Panics
/// If the section does not have exactly `N` blocks.
pub fn blocks<const N: usize>(page: &str, heading: &str) -> [String; N] {
    let text = fs::read_to_string(paths::repository().join("docs").join(page)).expect("a page of the manual");
    let mut sections = text.split("\n##").filter_map(|section| section.split_once('\n'));
    let section = sections.find(|(title, _)| title.trim_start_matches(['#', ' ']) == heading);
    let parts = section.into_iter().flat_map(|(_, body)| body.split("```").skip(1).step_by(2));
    let blocks: Vec<_> = parts.filter_map(|part| part.strip_prefix("sh\n")).map(str::to_owned).collect();
    blocks.try_into().unwrap_or_else(|found| panic!("{heading:?} in {page} must have {N} blocks: {found:?}"))
}
