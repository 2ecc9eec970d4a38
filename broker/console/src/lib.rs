//! The console: pages about a cluster and its records, served by a broker.
//!
//! | source | for | rights |
//! |---|---|---|
//! | [`View`]: the broker's own state | metadata, graphs, the beginning of large records | judged for the visitor |
//! | `survey`: the node asks all brokers | sizes, rates and lag in lists | judged for the visitor |
//! | a client that logs in as the visitor | records, configuration, groups, every change | judged by the brokers too |
//!
//! Pages are HTML that is made here; with `Accept: application/json` the same address returns the same data. Every page lies in one
//! folder and links are relative, so that a proxy may serve the console below any path.

use std::io;
use std::sync::Arc;

use axum::http::header::CONTENT_TYPE;
use axum::routing::{get, post};
use axum::{Router, middleware};
use milena_client::Admin;
use milena_protocol::NodeId;

mod acls;
mod chart;
mod configuration;
mod decode;
mod failure;
mod fields;
mod form;
mod graphs;
mod group;
mod groups;
mod guard;
mod login;
mod moves;
mod overview;
mod page;
mod quotas;
mod records;
mod reset;
mod route;
mod series;
mod server;
mod sessions;
mod stats;
mod text;
mod topic;
mod topics;
mod transactions;
mod unavailable;
mod user;
mod users;
mod view;

pub use decode::Registry;
use route::{change, file, page};
pub use server::serve_connection;
pub use view::{Rights, Sample, View};

/// The client id of the console's requests, for quotas and the audit log.
pub const CLIENT_ID: &str = "milena-console";

/// What does not change while the console runs.
#[derive(Debug)]
pub struct Settings {
    /// Kafka's id of the cluster.
    pub cluster_id: String,
    /// The broker that serves the console.
    pub node: NodeId,
    /// Names under which browsers may reach a console without logins, beside `localhost` and addresses.
    pub hosts: Vec<String>,
    /// Whether a console without logins changes anything.
    pub anonymous_writes: bool,
    /// The source of schemas.
    pub registry: Option<Registry>,
}

/// What all requests share.
struct Console {
    settings: Settings,
    view: Box<dyn View>,
    sessions: sessions::Sessions,
    surveys: stats::Surveys,
    history: graphs::History,
    turns: records::Turns,
}

/// Serves the console on `socket` until the future is dropped. `surveyor` has the rights of the node.
///
/// # Errors
/// If the socket cannot be used.
pub async fn serve(
    socket: std::net::TcpListener,
    settings: Settings,
    view: Box<dyn View>,
    surveyor: Admin,
) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    let socket = tokio::net::TcpListener::from_std(socket)?;
    let (sessions, surveys, history, turns) = Default::default();
    let console = Arc::new(Console { settings, view, sessions, surveys, history, turns });
    tokio::join!(
        server::accept(socket, || router(console.clone())),
        console.surveys.repeat(&*console.view, &surveyor),
        console.history.record(&*console.view),
    );
    Ok(())
}

fn router(console: Arc<Console>) -> Router {
    let asset =
        |kind: &'static str, text: &'static str| get(move || async move { ([(CONTENT_TYPE, kind)], text) });
    Router::new()
        .route("/", page(overview::show))
        .route("/graphs", page(graphs::show))
        .route("/topics", page(topics::show))
        .route("/topic", page(topic::show))
        .route("/create-topic", page(topic::changes::new).merge(change(topic::changes::create)))
        .route("/grow-topic", change(topic::changes::grow))
        .route("/delete-topic", change(topic::changes::delete))
        .route("/records", page(records::list::show))
        .route("/record", page(records::one::show))
        .route("/download", file(records::one::download))
        .route("/export", file(records::export::start))
        .route("/produce", page(records::write::show).merge(change(records::write::produce)))
        .route("/replay", change(records::write::replay))
        .route("/import", change(records::write::import))
        .route("/groups", page(groups::show))
        .route("/group", page(group::show))
        .route("/delete-group", change(group::delete))
        .route("/reset", page(reset::preview).merge(change(reset::apply)))
        .route("/transactions", page(transactions::show))
        .route("/moves", page(moves::show))
        .route("/configuration", page(configuration::show).merge(change(configuration::set)))
        .route("/users", page(users::show).merge(change(users::set)))
        .route("/delete-user", change(users::delete))
        .route("/rules", page(acls::show).merge(change(acls::add)))
        .route("/delete-rule", change(acls::delete))
        .route("/quotas", page(quotas::show).merge(change(quotas::set)))
        .route("/login", get(login::show).post(login::log_in))
        .route("/logout", post(login::log_out))
        .route("/style.css", asset("text/css; charset=utf-8", include_str!("style.css")))
        .route("/tail.js", asset("text/javascript; charset=utf-8", include_str!("tail.js")))
        .fallback(route::unknown)
        .layer(middleware::from_fn_with_state(console.clone(), guard::guard))
        .with_state(console)
}
