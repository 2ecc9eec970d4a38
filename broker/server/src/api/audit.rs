//! The audit log: records the actions of principals, one JSON object per line.
//!
//! A line records an authentication, a denial, a request that changes the cluster, or the use of a topic. Topic use is logged
//! once an hour for each principal, topic and operation. Each line is written by the broker that the client is connected to.
//! There is one exception: if only the active controller can authorize a request, the controller logs the denial. Lines never
//! contain a secret.

use bytestring::ByteString;
use milena_core::acl::Operation;
use milena_protocol::ErrorCode;
use serde::Serialize;
use serde_with::skip_serializing_none;

use crate::logging::{AuditLog, truncated};
use crate::request::RequestContext;

mod changes;

pub(super) use changes::PendingAudit;

/// One line of the audit log.
#[skip_serializing_none]
#[derive(Debug, Default, Serialize)]
struct Line<'a> {
    time: String,
    event: &'static str,
    principal: &'a str,
    address: String,
    listener: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    client_id: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    request: &'a str,
    operation: Option<String>,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    resources: &'a [String],
    /// The ACL that denied the operation. Absent if the operation was denied because no ACL allowed it.
    rule: Option<String>,
    /// The reason why authentication failed.
    reason: Option<&'a str>,
    /// The errors in the response. Empty if the whole request succeeded.
    errors: Option<Vec<&'static str>>,
}

impl<'a> Line<'a> {
    fn new(event: &'static str, principal: &'a str, context: &'a RequestContext) -> Self {
        Self {
            time: jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%S.%3fZ").to_string(),
            event,
            principal,
            address: context.peer.ip().to_canonical().to_string(),
            listener: &context.listener.name,
            client_id: truncated(&context.client_id),
            ..Self::default()
        }
    }

    fn write_to(&self, log: &AuditLog) {
        log.write(self.principal, self);
    }
}

/// An operation that the authorizer denied.
pub(crate) struct Denial<'a> {
    /// The name of the API.
    pub(crate) request: &'a str,
    pub(crate) operation: Operation,
    pub(crate) resource: String,
    /// The ACL that denied the operation. `None` if the operation was denied because no ACL allowed it.
    pub(crate) rule: Option<String>,
}

impl AuditLog {
    /// Logs an authentication attempt. `failure` is the reason if the attempt failed.
    pub(crate) fn authentication(&self, context: &RequestContext, principal: &str, failure: Option<&str>) {
        let event = if failure.is_some() { "login failed" } else { "login" };
        Line { reason: failure.map(truncated), ..Line::new(event, truncated(principal), context) }
            .write_to(self);
    }

    /// Logs a denied operation.
    pub(crate) fn denied(
        &self,
        context: &RequestContext,
        principal: &str,
        Denial { request, operation, resource, rule }: Denial<'_>,
    ) {
        let line = Line::new("denied", principal, context);
        Line { request, operation: Some(operation_name(operation)), resources: &[resource], rule, ..line }
            .write_to(self);
    }

    /// Logs that a client reads or writes a topic, at most once an hour for each principal, topic and operation.
    pub(crate) fn topic_used(
        &self,
        context: &RequestContext,
        principal: &ByteString,
        operation: Operation,
        topic: &ByteString,
    ) {
        if self.is_enabled() && self.is_new((principal.clone(), topic.clone(), operation as i8)) {
            let resources = &[format!("Topic:{topic}")];
            let line = Line::new("use", principal, context);
            Line { operation: Some(operation_name(operation)), resources, ..line }.write_to(self);
        }
    }
}

fn operation_name(operation: Operation) -> String {
    format!("{operation:?}")
}

/// Returns the names of the error codes in a response.
fn error_names(errors: impl Iterator<Item = i16>) -> Vec<&'static str> {
    errors.map(|code| ErrorCode::from(code).name()).collect()
}
