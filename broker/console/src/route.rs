//! Request handling: identifies the user, reads the fields, calls the handler, and responds with HTML or JSON.
//!
//! To prevent CSRF, a change needs either a form token or a JSON body. A browser sends JSON to another site only after a CORS
//! preflight request, which the console never approves.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::ACCEPT;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{MethodFilter, MethodRouter, on};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use milena_client::security::is_same_secret;
use serde::Serialize;

use crate::Console;
use crate::failure::Failure;
use crate::fields::has_type;
use crate::form::Forms;
use crate::page::{Page, frame, link};
use crate::user::ConsoleUser;

pub(crate) const READ_ONLY: &str = "Without authentication, the console is read-only. Start the broker with MILENA_CONSOLE_WRITES=true to allow changes.";
/// Maximum body size of a change request, including an imported file.
pub(crate) const BODY_BYTES_MAX: usize = 16 << 20;

type Route = MethodRouter<Arc<Console>>;
type Handler = dyn Fn(ConsoleUser, Format) -> BoxFuture<'static, Result<Response, Failure>> + Send + Sync;

/// The result of a successful change.
#[derive(Debug, Serialize)]
pub(crate) struct Done {
    /// Link to the page that shows the result, built with [`link`].
    pub(crate) see: String,
}

/// The response format that the client requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Html,
    Json,
}

impl Format {
    pub(crate) fn from_headers(headers: &HeaderMap) -> Self {
        let accept = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
        if accept.contains("application/json") || has_type(headers, "application/json") {
            Self::Json
        } else {
            Self::Html
        }
    }

    pub(crate) fn respond(self, page: &impl Page, forms: &Forms) -> Response {
        match self {
            Self::Html => Html(frame(&page.title(), &page.body(forms), forms)).into_response(),
            Self::Json => axum::Json(page).into_response(),
        }
    }

    fn fail(self, failure: &Failure, forms: &Forms) -> Response {
        (failure.status, self.respond(failure, forms)).into_response()
    }
}

/// Creates a GET route for a page.
pub(crate) fn page<P: Page, F>(show: fn(ConsoleUser) -> F) -> Route
where
    F: Future<Output = Result<P, Failure>> + Send + 'static,
{
    let handler = move |user: ConsoleUser, format: Format| {
        let forms = user.forms();
        async move { Ok(format.respond(&show(user).await?, &forms)) }.boxed()
    };
    route(MethodFilter::GET, Arc::new(handler))
}

/// Creates a GET route for a download.
pub(crate) fn file<F>(send: fn(ConsoleUser) -> F) -> Route
where
    F: Future<Output = Result<Response, Failure>> + Send + 'static,
{
    route(MethodFilter::GET, Arc::new(move |user, _| send(user).boxed()))
}

/// Creates a POST route for a change.
pub(crate) fn change<F>(apply: fn(ConsoleUser) -> F) -> Route
where
    F: Future<Output = Result<Done, Failure>> + Send + 'static,
{
    let respond = |done: Done, format| match format {
        Format::Html => Redirect::to(&format!("{}&done=1", done.see)).into_response(),
        Format::Json => axum::Json(done).into_response(),
    };
    let handler = move |user, format| async move { Ok(respond(apply(user).await?, format)) }.boxed();
    route(MethodFilter::POST, Arc::new(handler))
}

pub(crate) async fn unknown(headers: HeaderMap) -> Response {
    Format::from_headers(&headers).fail(&Failure::not_found("There is no such page."), &Forms::default())
}

fn route(method: MethodFilter, handler: Arc<Handler>) -> Route {
    on(method, move |State(console), request| handle(console, request, handler.clone()))
}

async fn handle(console: Arc<Console>, request: Request, handler: Arc<Handler>) -> Response {
    let (head, body) = request.into_parts();
    let format = Format::from_headers(&head.headers);
    let user = match ConsoleUser::from_request(console, &head).await {
        Ok(user) => user,
        Err(failure) if failure.status == StatusCode::UNAUTHORIZED && format == Format::Html => {
            let requested_path =
                head.uri.path_and_query().filter(|_| head.method.is_safe()).map_or("", |path| path.as_str());
            return Redirect::to(&link("login", &[("next", &requested_path.trim_start_matches('/'))]))
                .into_response();
        }
        Err(failure) => return format.fail(&failure, &Forms::default()),
    };
    let forms = Forms { fields: Default::default(), ..user.forms() };
    let response = match head.method.is_safe() {
        true => handler(user, format).await,
        // Run the change in a separate task, so that it completes even if the browser disconnects.
        false => tokio::spawn(apply(user, Request::from_parts(head, body), handler))
            .await
            .unwrap_or_else(|error| Err(Failure::unavailable(error.to_string()))),
    };
    response.unwrap_or_else(|failure| format.fail(&failure, &forms))
}

async fn apply(mut user: ConsoleUser, request: Request, handler: Arc<Handler>) -> Result<Response, Failure> {
    let token = user.forms().token.ok_or_else(|| Failure::forbidden(READ_ONLY))?;
    let (format, is_json) =
        (Format::from_headers(request.headers()), has_type(request.headers(), "application/json"));
    let _permit = user.console.permits.change().await?;
    user.fields.read(request, BODY_BYTES_MAX).await?;
    user.fields.check_lengths()?;
    if !is_json && !is_same_secret(user.fields.exact("token"), &token) {
        return Err(Failure::forbidden(
            "This form is out of date, or from another site. Load its page again.",
        ));
    }
    let console = user.console.clone();
    let response = handler(user, format).await;
    console.stats.invalidate();
    response
}
