//! The HTML document around every page: the menu, the heading, and the result of the last form.

use maud::{DOCTYPE, Markup, html};

use crate::form::Forms;
use crate::page::Page;
use crate::text::{counted, visible};

/// An entry of the menu.
struct Section {
    name: &'static str,
    link: &'static str,
    /// SVG path data in a square of 16 units.
    icon: &'static str,
}

const fn section(name: &'static str, link: &'static str, icon: &'static str) -> Section {
    Section { name, link, icon }
}

const LOGO: &str = "M3 12V4l5 6 5-6v8";
const MENU: [(&str, &[Section]); 4] = [
    ("", &[section("Overview", "./", "M2 7l6-5 6 5v7h-4v-4H6v4H2z")]),
    (
        "Data",
        &[
            section("Topics", "topics", "M2 5l6-3 6 3-6 3zM2 8l6 3 6-3M2 11l6 3 6-3"),
            section("Groups", "groups", "M6 2h4v4H6zM2 10h4v4H2zM10 10h4v4h-4zM7 6l-3 4M9 6l3 4"),
            section("Transactions", "transactions", "M2 2h12v12H2zM5 8l2 2 4-4"),
        ],
    ),
    (
        "Cluster",
        &[
            section("Graphs", "graphs", "M2 2v12h12M5 10l3-4 2 2 4-4"),
            section("Balance", "moves", "M2 5h12l-3-3M14 11H2l3 3"),
            section("Mirrors", "mirrors", "M6 6h8v8H6zM10 6V2H2v8h4"),
            section("Configuration", "configuration", "M2 5h12M2 11h12M6 3v4M10 9v4"),
        ],
    ),
    (
        "Access",
        &[
            section("Users", "users", "M8 2a3 3 0 0 0 0 6 3 3 0 0 0 0-6M2 14c1-5 11-5 12 0"),
            section("ACLs", "rules", "M3 7h10v7H3zM5 7V5a3 3 0 0 1 6 0v2"),
            section("Quotas", "quotas", "M3 13a6.5 6.5 0 1 1 10 0zM8 10l2-4"),
        ],
    ),
];

pub(crate) fn frame(page: &impl Page, forms: &Forms) -> String {
    let (title, current) = (page.title(), page.section());
    let parent = MENU.into_iter().flat_map(|(_, sections)| sections).find(|it| Some(it.name) == current);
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
                (menu(current.unwrap_or(title.as_str()), forms))
                main id="content" {
                    div class="heading" {
                        @if let Some(parent) = parent { a class="parent" href=(parent.link) { (parent.name) } }
                        h1 { (page.heading()) }
                        (page.actions(forms))
                    }
                    (outcome(forms))
                    (page.body(forms))
                }
            }
        }
    };
    replace_invisible(&document.0)
}

/// On a narrow screen the menu is a popover, which opens without a script.
fn menu(current: &str, forms: &Forms) -> Markup {
    let icon = |data: &str| html! { svg viewBox="0 0 16 16" aria-hidden="true" { path d=(data) {} } };
    html! {
        header {
            a class="skip" href="#content" { "Skip to the content" }
            a class="brand" href="./" { (icon(LOGO)) "Milena" }
            button popovertarget="menu" { "Menu" }
            nav id="menu" popover="auto" aria-label="Pages" {
                @for (group, sections) in MENU {
                    @if !group.is_empty() { small { (group) } }
                    @for it in sections {
                        a href=(it.link) aria-current=[(it.name == current).then_some("page")] { (icon(it.icon)) (it.name) }
                    }
                }
                @if let Some(user) = &forms.user { (forms.post("logout", "Log out", &html! { span { (user) } })) }
            }
        }
    }
}

fn outcome(forms: &Forms) -> Markup {
    let imported: Option<usize> = forms.fields.text("imported").parse().ok();
    html! {
        @if let Some(error) = &forms.error {
            p role="alert" class="notice bad" { (error) }
        } @else if forms.fields.is_on("done") {
            p role="status" class="notice good" {
                @if let Some(count) = imported { "Imported " (counted(count, "record")) "." } @else { "Done." }
            }
        }
    }
}

/// Replaces invisible characters in text. Attributes and text areas stay unchanged, because forms submit them back. Angle
/// brackets in text are already escaped, so every remaining `<` or `>` delimits a tag.
fn replace_invisible(document: &str) -> String {
    let mut displayed = String::with_capacity(document.len());
    for part in document.split_inclusive('<') {
        let end_of_tag = part.find('>').filter(|_| !part.starts_with("textarea"));
        let (unchanged, text) = part.split_at(end_of_tag.unwrap_or(part.len()));
        displayed.push_str(unchanged);
        displayed.extend(text.chars().map(visible));
    }
    displayed
}
