//! The `Page` trait, and the parts of pages: tables, key figures, links and pagination.

use std::fmt::Display;

use maud::{Markup, PreEscaped, html};
use serde::Serialize;

use crate::failure::Failure;
use crate::fields::{Fields, link};
use crate::form::Forms;
use crate::quantity::grouped;

/// Number of rows per page of a list.
pub(crate) const ROWS_MAX: usize = 50;

/// A page that can be rendered as HTML or serialized as JSON.
pub(crate) trait Page: Serialize {
    fn title(&self) -> String;
    fn body(&self, forms: &Forms) -> Markup;

    /// Returns the menu entry above this page, or `None` if the page has its own entry.
    fn section(&self) -> Option<&'static str> {
        None
    }

    fn heading(&self) -> String {
        self.title()
    }

    /// Renders the links beside the heading.
    fn actions(&self, _: &Forms) -> Markup {
        html! {}
    }
}

impl Page for Failure {
    fn title(&self) -> String {
        "Request failed".to_owned()
    }

    fn body(&self, _: &Forms) -> Markup {
        html! { p role="alert" class="notice bad" { (self.to_string()) } }
    }
}

/// Renders a table. A leading `#` in a column name marks a numeric column. Every row must have one cell for each column.
pub(crate) fn table(caption: &str, columns: &[&str], rows: &Markup) -> Markup {
    if rows.0.is_empty() {
        return html! { div class="panel" { h2 { (caption) } p class="empty" { "There are none." } } };
    }
    html! {
        div class="wide" tabindex="0" role="region" aria-label=(caption) {
            table {
                caption { (caption) }
                thead { tr { @for column in columns {
                    th scope="col" class=[column.starts_with('#').then_some("number")] { (column.trim_start_matches('#')) }
                } } }
                tbody { (label_cells(columns, rows)) }
            }
        }
    }
}

/// Adds the column name to each cell, because a narrow screen shows a row as a card with labels. Text and attributes are already
/// escaped, so `<td` always starts a cell.
fn label_cells(columns: &[&str], rows: &Markup) -> Markup {
    let mut parts = rows.0.split("<td");
    let mut labelled = parts.next().unwrap_or_default().to_owned();
    for (cell, column) in parts.zip(columns.iter().cycle()) {
        let label = html! { (column.trim_start_matches('#')) };
        labelled.extend(["<td data-label=\"", label.0.as_str(), "\"", cell]);
    }
    PreEscaped(labelled)
}

/// Renders one key figure of a `dl` with the class `facts`. Renders nothing if the value is unknown.
pub(crate) fn fact(name: &str, value: Option<String>, note: &str) -> Markup {
    html! {
        @if let Some(value) = value {
            div { dt { (name) } dd { (value) @if !note.is_empty() { small { (note) } } } }
        }
    }
}

/// Renders the state of a broker, group, transaction or mirrored partition as a coloured badge.
pub(crate) fn state_badge(state: &str) -> Markup {
    let class = match state {
        "running" | "Stable" | "following" => "badge good",
        "down" | "Dead" | "Unknown" | "failed" => "badge bad",
        "Empty" | "Ongoing" | "promoted" => "badge",
        _ => "badge warning",
    };
    html! { span class=(class) { (state) } }
}

/// Renders a numeric table cell, which is empty if the value is unknown.
pub(crate) fn number(value: Option<impl Display>) -> Markup {
    html! { td class="number" { @if let Some(value) = value { (value) } } }
}

pub(crate) fn topic_link(name: &str) -> Markup {
    html! { a href=(link("topic", &[("name", &name)])) { (name) } }
}

/// The current page of a paginated list.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Pagination {
    /// Page number, starting at 1.
    part: usize,
    /// Total number of rows in the list.
    pub(crate) count: usize,
}

impl Pagination {
    /// Returns the page of `rows` selected by the `part` field.
    pub(crate) fn paginate<T>(
        fields: &Fields,
        rows: impl IntoIterator<Item = T>,
    ) -> Result<(Self, Vec<T>), Failure> {
        let part = fields.optional("part")?.unwrap_or(1_usize).max(1);
        let mut count = 0;
        let is_shown = |_: &T| {
            count += 1_usize;
            count.div_ceil(ROWS_MAX) == part
        };
        let displayed = rows.into_iter().filter(is_shown).collect();
        Ok((Self { part, count }, displayed))
    }

    /// Renders links to the previous and next page.
    pub(crate) fn links(self, forms: &Forms) -> Markup {
        let last = self.count.div_ceil(ROWS_MAX).max(1);
        let to = |part: usize| forms.fields.link("", &[("part", &part)]);
        html! {
            @if last > 1 || self.part > 1 {
                nav class="toolbar" aria-label="Pages of the list" {
                    @if self.part > 1 { a class="button" href=(to(last.min(self.part - 1))) rel="prev" { "Previous" } }
                    span { "Page " (self.part) " of " (last) ", " (grouped(self.count)) " in all" }
                    @if self.part < last { a class="button" href=(to(self.part + 1)) rel="next" { "Next" } }
                }
            }
        }
    }
}
