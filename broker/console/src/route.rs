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
use crate::fields::{has_type, link};
use crate::form::{Forms, READ_ONLY};
use crate::frame::frame;
use crate::page::Page;
use crate::user::ConsoleUser;

/// Maximum body size of a change request, including an imported file.
pub(crate) const BODY_BYTES_MAX: usize = 16 << 20;

type Route = MethodRouter<Arc<Console>>;
type Handler = dyn Fn(ConsoleUser, Format) -> BoxFuture<'static, Result<Response, Failure>> + Send + Sync;
type Renderer =
    dyn Fn(ConsoleUser, Format, Forms) -> BoxFuture<'static, Result<Response, Failure>> + Send + Sync;

/// The result of a successful change.
#[derive(Debug, Serialize)]
pub(crate) struct Done {
    /// Link to the page that shows the result, built with [`link`].
    pub(crate) see: String,
    /// Number of records that an import wrote.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) imported: Option<usize>,
}

impl Done {
    pub(crate) fn new(see: String) -> Self {
        Self { see, imported: None }
    }

    fn respond(self, format: Format) -> Response {
        let imported = self.imported.map(|count| format!("&imported={count}")).unwrap_or_default();
        match format {
            Format::Html => Redirect::to(&format!("{}&done=1{imported}", self.see)).into_response(),
            Format::Json => axum::Json(self).into_response(),
        }
    }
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
            Self::Html => Html(frame(page, forms)).into_response(),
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
    let render = renderer(show);
    let handler = move |user: ConsoleUser, format: Format| {
        let forms = user.forms();
        render(user, format, forms)
    };
    route(MethodFilter::GET, Arc::new(handler))
}

/// Creates a GET route for a page with a search form. If the search fails, the page is loaded with only the field `subject`, to
/// show the form with the user's input. The page must then omit its results.
pub(crate) fn search<P: Page, F>(show: fn(ConsoleUser) -> F, subject: &'static str) -> Route
where
    F: Future<Output = Result<P, Failure>> + Send + 'static,
{
    let render = renderer(show);
    let handler = move |user: ConsoleUser, format: Format| {
        let (render, forms) = (render.clone(), user.forms());
        let viewer = user.with_fields(user.fields.filtered(|name| name == subject));
        let response = async move {
            let is_mistake =
                |status: StatusCode| [StatusCode::BAD_REQUEST, StatusCode::NOT_FOUND].contains(&status);
            match render(user, format, forms.clone()).await {
                Err(failure) if format == Format::Html && is_mistake(failure.status) => {
                    show_rejected(render, viewer, forms, failure).await
                }
                response => response,
            }
        };
        response.boxed()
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

/// Creates the routes of a change and of the page that has its form. A browser shows a rejected form at the URL of the change, so
/// the relative links of that page need a GET route there.
pub(crate) fn form<P: Page, S, A>(show: fn(ConsoleUser) -> S, apply: fn(ConsoleUser) -> A) -> Route
where
    S: Future<Output = Result<P, Failure>> + Send + 'static,
    A: Future<Output = Result<Done, Failure>> + Send + 'static,
{
    page(show).merge(change(show, apply))
}

/// Creates a POST route for a change. If the change fails, a browser gets the page `show` with the user's input.
pub(crate) fn change<P: Page, S, A>(show: fn(ConsoleUser) -> S, apply: fn(ConsoleUser) -> A) -> Route
where
    S: Future<Output = Result<P, Failure>> + Send + 'static,
    A: Future<Output = Result<Done, Failure>> + Send + 'static,
{
    let render = renderer(show);
    let handler = move |user: ConsoleUser, format: Format| {
        let posted = (format == Format::Html).then(|| user.fields.filtered(|name| name != "file"));
        let (render, forms) = (render.clone(), Forms { posted, ..user.forms() });
        let viewer = user.with_fields(forms.fields.clone());
        let response = async move {
            match apply(user).await {
                Ok(done) => Ok(done.respond(format)),
                Err(failure) if format == Format::Html => show_rejected(render, viewer, forms, failure).await,
                Err(failure) => Err(failure),
            }
        };
        response.boxed()
    };
    route(MethodFilter::POST, Arc::new(handler))
}

fn renderer<P: Page, F>(show: fn(ConsoleUser) -> F) -> Arc<Renderer>
where
    F: Future<Output = Result<P, Failure>> + Send + 'static,
{
    Arc::new(move |user: ConsoleUser, format: Format, forms: Forms| {
        async move { show(user).await.map(|page| format.respond(&page, &forms)) }.boxed()
    })
}

/// Renders a page with the reason why its form was rejected. Returns that reason alone if the page fails too.
async fn show_rejected(
    render: Arc<Renderer>,
    user: ConsoleUser,
    forms: Forms,
    failure: Failure,
) -> Result<Response, Failure> {
    match render(user, Format::Html, Forms { error: Some(failure.to_string()), ..forms }).await {
        Ok(page) => Ok((failure.status, page).into_response()),
        Err(_) => Err(failure),
    }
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
