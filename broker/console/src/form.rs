//! HTML forms and labelled controls. Controls are prefilled from the request, so a search or a rejected form keeps
//! the user's input.

use maud::{Markup, html};

use crate::fields::Fields;

pub(crate) const READ_ONLY: &str = "Without authentication, the console is read-only. Start the broker with MILENA_CONSOLE_WRITES=true to allow changes.";

/// The request data needed to render the forms of a page.
#[derive(Debug, Clone, Default)]
pub(crate) struct Forms {
    /// The fields of the URL, which links may repeat.
    pub(crate) fields: Fields,
    /// The fields of a rejected change. They can contain secrets, so links must not repeat them.
    pub(crate) posted: Option<Fields>,
    /// The reason why a form of this page was rejected.
    pub(crate) error: Option<String>,
    pub(crate) user: Option<String>,
    /// CSRF token, which proves that a form came from a console page. `None` in read-only mode.
    pub(crate) token: Option<String>,
}

impl Forms {
    /// Renders a form that makes a change. Renders nothing in read-only mode.
    pub(crate) fn post(&self, action: &str, button: &str, controls: &Markup) -> Markup {
        self.form(action, &html! { (controls) button class="primary" { (button) } })
    }

    /// Renders a form whose change cannot be undone. Renders nothing in read-only mode.
    pub(crate) fn danger(&self, action: &str, button: &str, controls: &Markup) -> Markup {
        self.form(action, &html! { (controls) button class="danger" { (button) } })
    }

    fn form(&self, action: &str, controls: &Markup) -> Markup {
        html! {
            @if let Some(token) = &self.token {
                form method="post" action=(action) enctype="multipart/form-data" {
                    input type="hidden" name="token" value=(token);
                    (controls)
                }
            }
        }
    }

    /// Renders a remove button for a table row. The user must confirm with a second click.
    pub(crate) fn remove(&self, action: &str) -> Markup {
        let form = self.danger(action, "Yes, remove", &html! {});
        html! { @if self.token.is_some() { details class="remove" { summary { "Remove" } (form) } } }
    }

    /// In read-only mode, renders a note that explains how to enable changes.
    pub(crate) fn read_only_note(&self) -> Markup {
        html! { @if self.token.is_none() { p class="notice" { (READ_ONLY) } } }
    }

    /// Renders the search form above a list.
    pub(crate) fn search(&self, label: &str, sorts: &[&str]) -> Markup {
        html! {
            form role="search" {
                (self.input(label, "search", ""))
                @if !sorts.is_empty() { (self.select("Order by", "sort", sorts)) }
                button { "Find" }
            }
        }
    }

    pub(crate) fn input(&self, label: &str, name: &str, placeholder: &str) -> Markup {
        html! { label { (label) input name=(name) value=(self.typed().exact(name)) placeholder=(placeholder); } }
    }

    pub(crate) fn select(&self, label: &str, name: &str, choices: &[impl AsRef<str>]) -> Markup {
        html! {
            label { (label) select name=(name) {
                @for choice in choices.iter().map(AsRef::as_ref) {
                    option selected[choice.eq_ignore_ascii_case(self.typed().text(name))] { (choice) }
                }
            } }
        }
    }

    pub(crate) fn checkbox(&self, label: &str, name: &str) -> Markup {
        html! { label class="check" { input type="checkbox" name=(name) checked[self.typed().is_on(name)]; (label) } }
    }

    pub(crate) fn textarea(&self, label: &str, name: &str) -> Markup {
        let text = self.posted.as_ref().map_or("", |posted| posted.exact(name));
        // Browsers drop the first newline of a text area.
        html! { label class="long" { (label) textarea name=(name) rows="4" spellcheck="false" { "\n" (text) } } }
    }

    fn typed(&self) -> &Fields {
        self.posted.as_ref().unwrap_or(&self.fields)
    }
}

/// Renders a form with a title and a description of its effect. Renders nothing if the form is hidden in read-only mode.
pub(crate) fn panel(title: &str, effect: &str, form: &Markup) -> Markup {
    html! { @if !form.0.is_empty() { div class="panel" { h2 { (title) } p { (effect) } (form) } } }
}

/// Renders the confirmation input that `Fields::require_confirmation` checks. A link cannot prefill the input.
pub(crate) fn confirmation() -> Markup {
    html! { label { "Type its name to confirm" input name="confirm" autocomplete="off" required; } }
}
