//! The login page, and the handlers that set the session cookie and end the session.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{ORIGIN, SET_COOKIE};
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use milena_client::security::Mechanism;
use serde::Serialize;

use crate::Console;
use crate::failure::Failure;
use crate::fields::Fields;
use crate::form::Forms;
use crate::page::Page;
use crate::route::Format;
use crate::sessions::Credentials;

const BODY_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, Serialize)]
struct LoginPage {
    error: Option<String>,
    takes_passwords: bool,
    takes_access_tokens: bool,
}

impl LoginPage {
    fn new(console: &Console, error: Option<String>) -> Self {
        let offered = console.view.mechanisms().unwrap_or_default();
        Self {
            error,
            takes_passwords: offered.iter().any(|mechanism| *mechanism != Mechanism::OAuthBearer),
            takes_access_tokens: offered.contains(&Mechanism::OAuthBearer),
        }
    }
}

pub(crate) async fn show(State(console): State<Arc<Console>>, headers: HeaderMap) -> Response {
    Format::from_headers(&headers).respond(&LoginPage::new(&console, None), &Forms::default())
}

pub(crate) async fn log_in(State(console): State<Arc<Console>>, request: Request) -> Response {
    let (format, next) = (Format::from_headers(request.headers()), next_page(request.uri()));
    let is_https =
        request.headers().get(ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https:"));
    let mut fields = Fields::default();
    match start_session(&console, request, &mut fields).await {
        Ok(cookie) => {
            // Omit the `Path` attribute. The cookie then applies to the directory of this page's URL, including any path prefix
            // that a proxy adds.
            let cookie =
                format!("{cookie}; HttpOnly; SameSite=Lax{}", if is_https { "; Secure" } else { "" });
            ([(SET_COOKIE, cookie)], Redirect::to(&next)).into_response()
        }
        Err(failure) => {
            let page = LoginPage::new(&console, Some(failure.to_string()));
            let forms = Forms { fields: fields.filtered(|name| name == "user"), ..Forms::default() };
            (failure.status, format.respond(&page, &forms)).into_response()
        }
    }
}

pub(crate) async fn log_out(State(console): State<Arc<Console>>, headers: HeaderMap) -> Redirect {
    console.sessions.end(&console, &headers);
    Redirect::to("login")
}

async fn start_session(console: &Console, request: Request, fields: &mut Fields) -> Result<String, Failure> {
    fields.read(request, BODY_BYTES_MAX).await?;
    let credentials = match fields.optional("access_token")? {
        Some(token) => Credentials::AccessToken(token),
        None => Credentials::Password {
            user: fields.required("user")?,
            password: fields.exact("password").to_owned(),
        },
    };
    console.sessions.begin(console, credentials).await
}

/// Returns the page to open after login: the `next` parameter if it is a console page, otherwise the overview.
fn next_page(uri: &Uri) -> String {
    let fields = Fields::from_uri(uri);
    let next = fields.text("next");
    let page = next.split('?').next().unwrap_or_default();
    let is_own = page.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-')
        && next.bytes().all(|byte| byte.is_ascii_graphic());
    format!("./{}", if is_own { next } else { "" })
}

impl Page for LoginPage {
    fn title(&self) -> String {
        "Log in".to_owned()
    }

    fn body(&self, forms: &Forms) -> Markup {
        html! {
            @if let Some(error) = &self.error { p role="alert" class="notice bad" { (error) } }
            @if self.takes_passwords {
                form class="panel login" method="post" {
                    label { "User" input name="user" value=(forms.fields.exact("user")) autocomplete="username" required autofocus; }
                    label { "Password" input name="password" type="password" autocomplete="current-password" required; }
                    button class="primary" { "Log in" }
                }
            }
            @if self.takes_access_tokens {
                form class="panel login" method="post" {
                    label { "Access token" input name="access_token" type="password" autocomplete="off" required; }
                    button class="primary" { "Use the token" }
                }
            }
            @if !self.takes_passwords && !self.takes_access_tokens { p { "This cluster does not require a login." } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_redirects_only_to_console_pages() {
        let next = |field: &str| next_page(&format!("/login?next={field}").parse().unwrap());
        assert_eq!(next("topic%3Fname%3Dorders"), "./topic?name=orders");
        for foreign in
            ["//other.example", "https://other.example", "../admin", "topics%3F%0D%0AX:y", "%5Cother"]
        {
            assert_eq!(next(foreign), "./", "{foreign}");
        }
    }
}
