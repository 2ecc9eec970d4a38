//! The road of a request: find the visitor, read the fields, call the handler, answer as HTML or JSON.
//!
//! A change needs the token of a form, or a JSON body: a browser sends that type to another site only after asking it, and the
//! console never agrees.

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
use crate::user::Visitor;

pub(crate) const READ_ONLY: &str = "This console has no logins, so it only reads. Start the broker with MILENA_CONSOLE_WRITES=true to allow changes.";
/// The body of a change, an imported file included.
pub(crate) const BODY_BYTES_MAX: usize = 16 << 20;

type Route = MethodRouter<Arc<Console>>;
type Handler = dyn Fn(Visitor, Format) -> BoxFuture<'static, Result<Response, Failure>> + Send + Sync;

/// A change was made.
#[derive(Debug, Serialize)]
pub(crate) struct Done {
    /// The page that shows the result, as [`link`] makes it.
    pub(crate) see: String,
}

/// What a client wants to get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Html,
    Json,
}

impl Format {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let accept = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
        if accept.contains("application/json") || has_type(headers, "application/json") {
            Self::Json
        } else {
            Self::Html
        }
    }

    pub(crate) fn answer(self, page: &impl Page, forms: &Forms) -> Response {
        match self {
            Self::Html => Html(frame(&page.title(), &page.body(forms), forms)).into_response(),
            Self::Json => axum::Json(page).into_response(),
        }
    }

    fn fail(self, failure: &Failure, forms: &Forms) -> Response {
        (failure.status, self.answer(failure, forms)).into_response()
    }
}

/// GET of a page.
pub(crate) fn page<P: Page, F>(show: fn(Visitor) -> F) -> Route
where
    F: Future<Output = Result<P, Failure>> + Send + 'static,
{
    let handler = move |visitor: Visitor, format: Format| {
        let forms = visitor.forms();
        async move { Ok(format.answer(&show(visitor).await?, &forms)) }.boxed()
    };
    route(MethodFilter::GET, Arc::new(handler))
}

/// GET of a download.
pub(crate) fn file<F>(send: fn(Visitor) -> F) -> Route
where
    F: Future<Output = Result<Response, Failure>> + Send + 'static,
{
    route(MethodFilter::GET, Arc::new(move |visitor, _| send(visitor).boxed()))
}

/// POST of a change.
pub(crate) fn change<F>(apply: fn(Visitor) -> F) -> Route
where
    F: Future<Output = Result<Done, Failure>> + Send + 'static,
{
    let answer = |done: Done, format| match format {
        Format::Html => Redirect::to(&format!("{}&done=1", done.see)).into_response(),
        Format::Json => axum::Json(done).into_response(),
    };
    let handler = move |visitor, format| async move { Ok(answer(apply(visitor).await?, format)) }.boxed();
    route(MethodFilter::POST, Arc::new(handler))
}

pub(crate) async fn unknown(headers: HeaderMap) -> Response {
    Format::of(&headers).fail(&Failure::missing("There is no such page."), &Forms::default())
}

fn route(method: MethodFilter, handler: Arc<Handler>) -> Route {
    on(method, move |State(console), request| handle(console, request, handler.clone()))
}

async fn handle(console: Arc<Console>, request: Request, handler: Arc<Handler>) -> Response {
    let (head, body) = request.into_parts();
    let format = Format::of(&head.headers);
    let visitor = match Visitor::of(console, &head).await {
        Ok(visitor) => visitor,
        Err(failure) if failure.status == StatusCode::UNAUTHORIZED && format == Format::Html => {
            let wanted =
                head.uri.path_and_query().filter(|_| head.method.is_safe()).map_or("", |path| path.as_str());
            return Redirect::to(&link("login", &[("next", &wanted.trim_start_matches('/'))]))
                .into_response();
        }
        Err(failure) => return format.fail(&failure, &Forms::default()),
    };
    let forms = Forms { fields: Default::default(), ..visitor.forms() };
    let answer = match head.method.is_safe() {
        true => handler(visitor, format).await,
        // A task of its own finishes the change if the browser leaves.
        false => tokio::spawn(apply(visitor, Request::from_parts(head, body), handler))
            .await
            .unwrap_or_else(|error| Err(Failure::unavailable(error.to_string()))),
    };
    answer.unwrap_or_else(|failure| format.fail(&failure, &forms))
}

async fn apply(mut visitor: Visitor, request: Request, handler: Arc<Handler>) -> Result<Response, Failure> {
    let token = visitor.forms().token.ok_or_else(|| Failure::forbidden(READ_ONLY))?;
    let (format, is_json) = (Format::of(request.headers()), has_type(request.headers(), "application/json"));
    let _turn = visitor.console.turns.change().await?;
    visitor.fields.read(request, BODY_BYTES_MAX).await?;
    visitor.fields.check_lengths()?;
    if !is_json && !is_same_secret(visitor.fields.exact("token"), &token) {
        return Err(Failure::forbidden(
            "This form is out of date, or from another site. Load its page again.",
        ));
    }
    let console = visitor.console.clone();
    let answer = handler(visitor, format).await;
    console.surveys.outdate();
    answer
}
