//! The layout of every page, and shared helpers for tables, links and pagination.

use std::fmt::Display;

use maud::{DOCTYPE, Markup, html};
use serde::Serialize;

use crate::failure::Failure;
use crate::fields::Fields;
use crate::form::Forms;
use crate::text;

/// Number of rows per page of a list.
pub(crate) const ROWS_MAX: usize = 50;

const LINKS: [(&str, &str); 10] = [
    ("./", "Overview"),
    ("topics", "Topics"),
    ("groups", "Groups"),
    ("transactions", "Transactions"),
    ("moves", "Moves"),
    ("graphs", "Graphs"),
    ("configuration", "Configuration"),
    ("users", "Users"),
    ("rules", "ACLs"),
    ("quotas", "Quotas"),
];

/// A page that can be rendered as HTML or serialized as JSON.
pub(crate) trait Page: Serialize {
    fn title(&self) -> String;
    fn body(&self, forms: &Forms) -> Markup;
}

/// Wraps the body of a page in the full HTML document.
pub(crate) fn frame(title: &str, body: &Markup, forms: &Forms) -> String {
    let document = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width";
                title { (title) " - Milena" }
                link rel="stylesheet" href="style.css";
            }
            body {
                header {
                    a class="skip" href="#content" { "Skip to the content" }
                    strong { "Milena" }
                    nav aria-label="Pages" {
                        @for (link, name) in LINKS {
                            a href=(link) aria-current=[title.starts_with(name).then_some("page")] { (name) }
                        }
                    }
                    @if let Some(user) = &forms.user { (forms.post("logout", "Log out", &html! { span { (user) } })) }
                }
                main id="content" {
                    h1 { (title) }
                    @if forms.fields.is_on("done") { p role="status" class="notice good" { "Done." } }
                    (body)
                }
            }
        }
    };
    // Replace invisible characters, but only outside tags: attribute values must stay unchanged, because forms submit them back.
    // Angle brackets in text are already escaped, so every remaining `<` or `>` delimits a tag.
    let mut is_in_tag = false;
    let displayed = document.0.chars().map(|letter| {
        is_in_tag = letter == '<' || is_in_tag && letter != '>';
        if is_in_tag { letter } else { text::visible(letter) }
    });
    displayed.collect()
}

/// Renders a table that scrolls horizontally if it is wider than the page. A leading `#` in a column name marks a numeric column.
pub(crate) fn table(caption: &str, columns: &[&str], rows: &Markup) -> Markup {
    html! {
        div class="wide" tabindex="0" role="region" aria-label=(caption) {
            table {
                caption { (caption) }
                thead { tr { @for column in columns {
                    th scope="col" class=[column.starts_with('#').then_some("number")] { (column.trim_start_matches('#')) }
                } } }
                tbody { (rows) }
            }
        }
    }
}

/// Renders a numeric table cell, which is empty if the value is unknown.
pub(crate) fn number(value: Option<impl Display>) -> Markup {
    html! { td class="number" { @if let Some(value) = value { (value) } } }
}

/// Builds a relative link with query parameters. Empty parameters are omitted.
pub(crate) fn link(page: &str, parameters: &[(&str, &dyn Display)]) -> String {
    let pairs = parameters
        .iter()
        .map(|(name, value)| (name, value.to_string()))
        .filter(|(_, value)| !value.is_empty());
    format!("{page}?{}", form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish())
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
    count: usize,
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
            @if self.count == 0 { p { "There are none." } }
            @if last > 1 || self.part > 1 {
                nav aria-label="Parts of the list" {
                    @if self.part > 1 { a href=(to(last.min(self.part - 1))) rel="prev" { "Previous" } }
                    span { "Part " (self.part) " of " (last) ", " (self.count) " in all" }
                    @if self.part < last { a href=(to(self.part + 1)) rel="next" { "Next" } }
                }
            }
        }
    }
}
