//! Converts the errors of `object_store` and of the file system to [`BucketError`].

use std::error::Error;
use std::fmt::Display;
use std::io::{self, ErrorKind};

use object_store::RetryError;

use crate::BucketError;

const MESSAGE_CHARS_MAX: usize = 500;
/// Error codes for a missing bucket. Only the code distinguishes it from a missing object, because the HTTP status is equal.
const NO_BUCKET: [&str; 2] = ["NoSuchBucket", "ContainerNotFound"];
/// Error codes for rejected credentials that have the status 400.
const BAD_TOKEN: [&str; 4] = ["ExpiredToken", "InvalidToken", "InvalidIdentityToken", "invalid_grant"];
/// The message for a range that begins after the end of a file. The library does not export the error's type.
const BAD_RANGE: &str = "Requested range was invalid";

pub(super) fn other(error: impl Display) -> BucketError {
    BucketError::Unreachable(error.to_string())
}

/// Converts the error of a call that expects an object to exist. A missing object becomes [`BucketError::NotFound`].
pub(super) fn classify_or_not_found(error: object_store::Error) -> BucketError {
    let body = cause::<RetryError>(&error).and_then(RetryError::body).unwrap_or_default();
    let has_bucket = !NO_BUCKET.iter().any(|code| body.contains(code));
    if has_bucket && matches!(error, object_store::Error::NotFound { .. }) {
        BucketError::NotFound
    } else {
        classify(error)
    }
}

/// Converts an error of `object_store`. Never returns [`BucketError::NotFound`].
pub(super) fn classify(error: object_store::Error) -> BucketError {
    if let Some(response) = cause::<RetryError>(&error)
        && let Some(status) = response.status()
    {
        return of_response(status.as_u16(), response.body().unwrap_or_default());
    }
    let mut message = one_line(&error.to_string());
    let root = causes(&error).last().map(|root| one_line(&root.to_string())).unwrap_or_default();
    if !message.contains(&root) {
        message = format!("{message}: {root}");
    }
    match cause::<io::Error>(&error) {
        Some(cause) => of_kind(cause.kind(), message),
        None if message.contains(BAD_RANGE) => BucketError::Damaged(message),
        None => BucketError::Unreachable(message),
    }
}

pub(super) fn of_kind(kind: ErrorKind, message: String) -> BucketError {
    match kind {
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => BucketError::Denied(message),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => BucketError::Full(message),
        _ => BucketError::Unreachable(message),
    }
}

fn of_response(status: u16, body: &str) -> BucketError {
    // Use only the code and the message, because the other elements of an S3 error can contain the session token.
    let (code, text) =
        (element(body, "<Code>").unwrap_or(body), element(body, "<Message>").unwrap_or_default());
    let message = format!("HTTP {status} {code} {text}");
    // Remove any URL query from the message, because it can contain a token.
    let message = one_line(message.split(['?', '%']).next().unwrap_or_default());
    match status {
        507 => BucketError::Full(message),
        400 | 403 if code.contains("QuotaExceeded") => BucketError::Full(message),
        400 if BAD_TOKEN.iter().any(|known| code.contains(known)) => BucketError::Denied(message),
        401 | 403 => BucketError::Denied(message),
        416 => BucketError::Damaged(message),
        _ => BucketError::Unreachable(message),
    }
}

pub(super) fn element<'a>(xml: &'a str, tag: &str) -> Option<&'a str> {
    xml.split_once(tag)?.1.split('<').next()
}

fn one_line(text: &str) -> String {
    text.trim()
        .chars()
        .take(MESSAGE_CHARS_MAX)
        .map(|letter| if letter.is_control() { ' ' } else { letter })
        .collect()
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(error.source(), |&cause| cause.source())
}

fn cause<T: Error + 'static>(error: &object_store::Error) -> Option<&T> {
    causes(error).find_map(|cause| cause.downcast_ref::<T>())
}
