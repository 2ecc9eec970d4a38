//! Protects the console against cross-site requests made through a user's browser.
//!
//! Another site can read a response only by making its own host name resolve to the console's address (DNS rebinding). Without
//! authentication, the console therefore accepts only `localhost`, an IP address or a configured name in the `Host` header. With
//! authentication, the console accepts any host name, because the browser sends the session cookie only to the host name where
//! the user logged in. Other sites may only link to a page. Pages run only the console's own script and cannot be embedded in a
//! frame.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HOST, HeaderName, HeaderValue, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::Console;

const HEADERS: [(HeaderName, &str); 6] = [
    (
        CONTENT_SECURITY_POLICY,
        "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; \
         form-action 'self'; frame-ancestors 'none'; base-uri 'none'",
    ),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (REFERRER_POLICY, "same-origin"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    (CACHE_CONTROL, "no-store"),
];

pub(crate) async fn guard(State(console): State<Arc<Console>>, request: Request, next: Next) -> Response {
    let rejection = if console.view.mechanisms().is_none()
        && !is_allowed_host(request.headers(), &console.settings.hosts)
    {
        Some(
            "Without authentication, the host must be localhost, an IP address, or a name in MILENA_CONSOLE_HOSTS.\n",
        )
    } else if is_cross_site(request.headers()) && !follows_link(&request) {
        Some("Cross-site requests are not allowed.\n")
    } else {
        None
    };
    let mut response = match rejection {
        Some(reason) => (StatusCode::FORBIDDEN, reason).into_response(),
        None => next.run(request).await,
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn is_allowed_host(headers: &HeaderMap, hosts: &[String]) -> bool {
    let host = header(headers, HOST.as_str()).unwrap_or_default();
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    let address = name.trim_start_matches('[').trim_end_matches(']');
    let is_named = |known: &String| known.eq_ignore_ascii_case(name);
    name.eq_ignore_ascii_case("localhost") || address.parse::<IpAddr>().is_ok() || hosts.iter().any(is_named)
}

/// Returns true for a cross-site request. Browsers send `Sec-Fetch-Site` only to `localhost` or over TLS. Without that header,
/// the `Origin` header is checked. Non-browser clients send neither header.
fn is_cross_site(headers: &HeaderMap) -> bool {
    if let Some(site) = header(headers, "sec-fetch-site") {
        return !["same-origin", "none"].contains(&site);
    }
    let Some(origin) = header(headers, "origin") else { return false };
    let own = header(headers, "x-forwarded-host").or(header(headers, HOST.as_str()));
    origin.split_once("://").is_none_or(|(_, host)| Some(host) != own)
}

fn follows_link(request: &Request) -> bool {
    request.method() == Method::GET && header(request.headers(), "sec-fetch-dest") == Some("document")
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unconfigured_host_names_are_rejected() {
        let hosts = ["console.example".to_owned()];
        let is_local = |host: &str| {
            is_allowed_host(&HeaderMap::from_iter([(HOST, HeaderValue::from_str(host).unwrap())]), &hosts)
        };
        for host in
            ["localhost", "LOCALHOST:8080", "127.0.0.1:8080", "[::1]:8080", "[::1]", "console.example:80"]
        {
            assert!(is_local(host), "{host}");
        }
        for host in ["", "evil.example", "localhost.evil.example:8080", "127.0.0.1.evil.example"] {
            assert!(!is_local(host), "{host}");
        }
    }
}
