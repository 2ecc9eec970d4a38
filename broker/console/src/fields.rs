//! Request parameters, read from the query string and from a form, upload or JSON object in the body.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::{DefaultBodyLimit, FromRequest as _, Multipart, Request};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode, Uri};
use encoding_rs::{Encoding, UTF_8};
use milena_protocol::{STRING_BYTES_MAX, Timestamp};
use serde_json::value::RawValue;
use tokio::time::timeout;

use crate::failure::Failure;
use crate::text;

const FIELDS_MAX: usize = 64;
const LINES_MAX: usize = 1000;
const LONG_FIELDS: [&str; 5] = ["value", "file", "offsets", "at", "after"];
const BODY_TIMEOUT: Duration = Duration::from_secs(120);

/// Fields by name. An empty field is the same as an absent one, as in forms.
#[derive(Debug, Clone, Default)]
pub(crate) struct Fields(BTreeMap<String, String>);

impl Fields {
    pub(crate) fn from_uri(uri: &Uri) -> Self {
        Self(pairs(uri.query().unwrap_or_default().as_bytes()))
    }

    /// Adds the fields in the request body. Fails if the body is larger than `bytes_max`.
    pub(crate) async fn read(&mut self, request: Request, bytes_max: usize) -> Result<(), Failure> {
        let (head, body) = request.into_parts();
        let bytes = timeout(BODY_TIMEOUT, to_bytes(body, bytes_max)).await;
        let bytes =
            bytes.map_err(|_| Failure::new(StatusCode::REQUEST_TIMEOUT, "Timed out reading the request."))?;
        let bytes = bytes.map_err(|_| {
            let limit = text::size(bytes_max as u64);
            Failure::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                format!("The request is larger than {limit}, or is incomplete."),
            )
        })?;
        require_utf8(head.uri.query().unwrap_or_default().as_bytes())?;
        if has_type(&head.headers, "multipart/form-data") {
            return self.read_upload(Request::from_parts(head, Body::from(bytes))).await;
        }
        if has_type(&head.headers, "application/json") {
            return self.read_json(&bytes);
        }
        require_utf8(&bytes)?;
        self.0.extend(pairs(&bytes));
        Ok(())
    }

    /// A member that is not a string keeps its JSON text, so that numbers are not rounded.
    fn read_json(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let object: BTreeMap<String, &RawValue> = serde_json::from_slice(bytes)
            .map_err(|error| Failure::bad_request(format!("The body is not a JSON object: {error}")))?;
        for (name, value) in object.into_iter().take(FIELDS_MAX) {
            if value.get().starts_with('"') && serde_json::from_str::<String>(value.get()).is_err() {
                return Err(Failure::bad_request(format!("The field {name:.100} is not valid Unicode.")));
            }
            let field = self.0.entry(name).or_default();
            if let Some(text) = text::from_json(value) {
                *field = text;
            }
        }
        Ok(())
    }

    async fn read_upload(&mut self, mut request: Request) -> Result<(), Failure> {
        let upload_error =
            |error: &dyn Display| Failure::bad_request(format!("The upload cannot be read: {error}"));
        DefaultBodyLimit::disable().apply(&mut request);
        let mut parts = Multipart::from_request(request, &()).await.map_err(|error| upload_error(&error))?;
        for _ in 0..FIELDS_MAX {
            let Some(part) = parts.next_field().await.map_err(|error| upload_error(&error))? else { break };
            let name = part.name().unwrap_or_default().to_owned();
            let bytes = part.bytes().await.map_err(|error| upload_error(&error))?;
            // A byte-order mark selects the encoding of a file. In other fields, it is part of the text.
            let (encoding, start) =
                Encoding::for_bom(&bytes).filter(|_| name == "file").unwrap_or((UTF_8, 0));
            let (text, is_malformed) = encoding.decode_without_bom_handling(&bytes[start..]);
            if is_malformed {
                return Err(upload_error(&"it is neither UTF-8 nor UTF-16"));
            }
            self.0.insert(name, text.into_owned());
        }
        Ok(())
    }

    /// Returns a copy with the fields whose name satisfies `is_kept`.
    pub(crate) fn filtered(&self, is_kept: impl Fn(&str) -> bool) -> Self {
        let kept = self.0.iter().filter(|(name, _)| is_kept(name.as_str()));
        Self(kept.map(|(name, text)| (name.clone(), text.clone())).collect())
    }

    /// Returns a field without trimming it.
    pub(crate) fn exact(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Returns a field with surrounding whitespace removed.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.exact(name).trim()
    }

    pub(crate) fn is_on(&self, name: &str) -> bool {
        !["", "false", "0", "off", "no"].iter().any(|off| off.eq_ignore_ascii_case(self.text(name)))
    }

    pub(crate) fn optional<T: FromStr>(&self, name: &str) -> Result<Option<T>, Failure> {
        let text = self.text(name);
        let parse =
            || text.parse().map_err(|_| Failure::bad_request(format!("{text} is not a valid {name}.")));
        (!text.is_empty()).then(parse).transpose()
    }

    pub(crate) fn required<T: FromStr>(&self, name: &str) -> Result<T, Failure> {
        self.optional(name)?.ok_or_else(|| Failure::bad_request(format!("The field {name} is empty.")))
    }

    /// Returns the element of `choices` that matches the field, or the first element if the field is empty.
    pub(crate) fn choice(&self, name: &str, choices: &[&'static str]) -> Result<&'static str, Failure> {
        let text = self.text(name);
        let found = choices.iter().find(|choice| text.is_empty() || choice.eq_ignore_ascii_case(text));
        found.copied().ok_or_else(|| {
            Failure::bad_request(format!("{name} must be one of {}, not {text}.", choices.join(", ")))
        })
    }

    pub(crate) fn time(&self, name: &str) -> Result<Timestamp, Failure> {
        let text: String = self.required(name)?;
        text::parse_time(&text).ok_or_else(|| {
            Failure::bad_request(format!("{text} is not a valid time: use the format 2026-05-04 09:12."))
        })
    }

    /// Parses each line of a field as `name=value`.
    pub(crate) fn lines(&self, name: &str) -> Result<Vec<(String, String)>, Failure> {
        let pair = |line: &str| {
            let (key, value) = line
                .split_once('=')
                .ok_or_else(|| Failure::bad_request(format!("{name}: {line} has no = sign.")))?;
            Ok((key.trim().to_owned(), value.trim().to_owned()))
        };
        if self.text(name).starts_with(['{', '['])
            && serde_json::from_str::<&RawValue>(self.text(name)).is_ok()
        {
            return Err(Failure::bad_request(format!(
                "{name} must be a string with one name=value per line."
            )));
        }
        let lines = || self.text(name).lines().filter(|line| !line.trim().is_empty());
        if lines().count() > LINES_MAX {
            return Err(Failure::bad_request(format!("{name} has more than {LINES_MAX} lines.")));
        }
        lines().map(pair).collect()
    }

    /// Checks that the user confirmed a deletion by typing the resource name.
    pub(crate) fn require_confirmation(&self, name: &str) -> Result<(), Failure> {
        match self.text("confirm") == name.trim() {
            true => Ok(()),
            false => Err(Failure::bad_request(format!("Nothing was deleted. Type {name} to confirm."))),
        }
    }

    /// Rejects every field except the `known` fields and the form token, so that a misspelt name has no effect.
    pub(crate) fn reject_unknown(&self, known: &[&str]) -> Result<(), Failure> {
        match self.0.keys().map(String::as_str).find(|name| *name != "token" && !known.contains(name)) {
            Some(name) => Err(Failure::bad_request(format!(
                "The field {name:.100} is unknown. The fields are {}.",
                known.join(", ")
            ))),
            None => Ok(()),
        }
    }

    /// Rejects fields that are too long for a Kafka protocol string. `LONG_FIELDS` are exempt, because they are never sent as
    /// strings.
    pub(crate) fn check_lengths(&self) -> Result<(), Failure> {
        match self
            .0
            .iter()
            .find(|(name, text)| text.len() > STRING_BYTES_MAX && !LONG_FIELDS.contains(&name.as_str()))
        {
            Some((name, _)) => Err(Failure::bad_request(format!(
                "The field {name:.100} has more than {STRING_BYTES_MAX} bytes."
            ))),
            None => Ok(()),
        }
    }

    /// Returns a predicate that tests whether a text contains the `search` field, ignoring case.
    pub(crate) fn search(&self) -> impl Fn(&str) -> bool + use<> {
        let needle = self.text("search").to_lowercase();
        move |text| needle.is_empty() || text.to_lowercase().contains(&needle)
    }

    /// Returns a link to `page` with the current fields, overridden by `changed`.
    pub(crate) fn link(&self, page: &str, changed: &[(&str, &dyn Display)]) -> String {
        let is_kept = |name: &str| {
            !["done", "imported"].contains(&name) && changed.iter().all(|(other, _)| *other != name)
        };
        let unchanged = self
            .0
            .iter()
            .filter(|(name, _)| is_kept(name))
            .map(|(name, value)| (&**name, value as &dyn Display));
        link(page, &unchanged.chain(changed.iter().copied()).collect::<Vec<_>>())
    }
}

/// Whether the body has this media type.
pub(crate) fn has_type(headers: &HeaderMap, media_type: &str) -> bool {
    let named = headers.get(CONTENT_TYPE).and_then(|named| named.to_str().ok()?.split(';').next());
    named.is_some_and(|named| named.trim().eq_ignore_ascii_case(media_type))
}

fn pairs(bytes: &[u8]) -> BTreeMap<String, String> {
    form_urlencoded::parse(bytes).into_owned().take(FIELDS_MAX).collect()
}

/// Rejects URL-encoded bytes that [`pairs`] would replace with other characters.
fn require_utf8(encoded: &[u8]) -> Result<(), Failure> {
    let decoded = percent_encoding::percent_decode(encoded).decode_utf8();
    decoded.map(drop).map_err(|_| Failure::bad_request("A field is not valid UTF-8."))
}

/// Builds a relative link with query parameters. Empty parameters are omitted.
pub(crate) fn link(page: &str, parameters: &[(&str, &dyn Display)]) -> String {
    let pairs = parameters
        .iter()
        .map(|(name, value)| (name, value.to_string()))
        .filter(|(_, value)| !value.is_empty());
    format!("{page}?{}", form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish())
}
