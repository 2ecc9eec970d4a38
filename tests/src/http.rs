//! A minimal HTTP/1.0 client. The response body ends when the connection closes.

use std::io::{self, Read as _, Write as _};

use crate::frame;

/// An HTTP response.
#[derive(Debug)]
pub struct HttpResponse {
    /// The status code, such as 200.
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    /// The body. Invalid UTF-8 is replaced with replacement characters.
    pub body: String,
}

/// Sends `call`, such as `GET /topics`, with `headers`, each of which ends in CR LF.
pub fn send_request(address: &str, call: &str, headers: &str, body: &[u8]) -> io::Result<HttpResponse> {
    let host = if headers.starts_with("Host: ") { String::new() } else { format!("Host: {address}\r\n") };
    let head = format!("{call} HTTP/1.0\r\n{host}{headers}Content-Length: {}\r\n\r\n", body.len());
    let (mut stream, mut bytes) = (frame::connect(address)?, Vec::new());
    stream.write_all(&[head.as_bytes(), body].concat())?;
    stream.read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let response = text.split_once("\r\n\r\n").and_then(|(head, body)| {
        Some(HttpResponse {
            status: head.split(' ').nth(1)?.parse().ok()?,
            head: head.to_owned(),
            body: body.to_owned(),
        })
    });
    response.ok_or_else(|| io::Error::other(format!("invalid HTTP response: {text}")))
}
