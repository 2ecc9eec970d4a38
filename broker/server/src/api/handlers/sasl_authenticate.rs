//! SaslAuthenticate (key 36, versions 0-2): processes one message of a SASL exchange.
//!
//! - The final response contains the session lifetime. Version 0 has no field for it.
//! - A failure gets SASL_AUTHENTICATION_FAILED with a generic message after `connection.failed.authentication.delay.ms`. The
//!   connection is then closed.
//! - ILLEGAL_SASL_STATE if no SaslHandshake preceded the request.
//! - If an access token is rejected, the response contains the reason but no error code. The next response has the error code
//!   (RFC 7628).
//!
//! Source: `SaslServerAuthenticator` of Apache Kafka.

use std::sync::Arc;

use bytes::Bytes;
use milena_client::security::scram::{Credential, Hash};
use milena_core::clamp;
use milena_core::config::broker::security;
use milena_protocol::messages::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use milena_protocol::{Encoder, ErrorCode};

use crate::broker::Broker;
use crate::request::session::{AuthState, SaslError, SaslReply};
use crate::request::{Close, HandlerResult, RequestContext, ResponseFuture};
use crate::security::{Accounts, KnownToken};

const KEYS_NOT_LOADED: &str = "the signing keys for access tokens are not loaded yet";

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: SaslAuthenticateRequest,
) -> HandlerResult<SaslAuthenticateResponse> {
    let Some(token) = prepare(broker, context, &request.auth_bytes).await else {
        return HandlerResult::Close(KEYS_NOT_LOADED.to_owned());
    };
    let response = match authenticate(broker, context, &request.auth_bytes, token) {
        Ok(SaslReply { message: auth_bytes, lifetime }) => SaslAuthenticateResponse {
            auth_bytes,
            session_lifetime_ms: lifetime.map_or(0, |it| i64::try_from(it.as_millis()).unwrap_or(i64::MAX)),
            ..Default::default()
        },
        Err(SaslError { code, message }) => {
            if code == ErrorCode::SaslAuthenticationFailed {
                delay_failure(broker, context).await;
            }
            let error_message = Some(message.into());
            SaslAuthenticateResponse { error_code: code.code(), error_message, ..Default::default() }
        }
    };
    response.into()
}

/// Handles a raw SASL token that has no Kafka request header. A failure closes the connection without a response.
pub(crate) fn handle_raw_token(
    broker: Arc<Broker>,
    context: RequestContext,
    message: Bytes,
) -> ResponseFuture {
    Box::pin(async move {
        let Some(token) = prepare(&broker, &context, &message).await else {
            return Err(Close::with_reason(KEYS_NOT_LOADED.to_owned()));
        };
        let Ok(reply) = authenticate(&broker, &context, &message, token) else {
            delay_failure(&broker, &context).await;
            return Err(Close::with_reason(context.session.rejection().unwrap_or_default()));
        };
        let mut encoder = Encoder::new();
        encoder.i32(i32::try_from(reply.message.len()).unwrap_or(i32::MAX));
        encoder.slice(&reply.message);
        Ok(Some(encoder))
    })
}

/// Waits for the data that is needed to verify a message: the signing keys for access tokens, and the delegation token that the
/// message refers to, if any. Returns `None` if the keys are not available, so that the client can retry instead of being
/// rejected.
async fn prepare(broker: &Broker, context: &RequestContext, message: &[u8]) -> Option<Option<KnownToken>> {
    let security = &broker.config.security;
    if let Some(sasl) = security.sasl(&context.listener.name)
        && !sasl.await_key(message).await
    {
        return None;
    }
    let claimed = context.session.claimed_token(message).zip(security.tokens());
    let Some(((hash, id), secrets)) = claimed else { return Some(None) };
    let image = broker.security_image(&context.listener);
    Some(match image.token(&id) {
        Some(token) => secrets.resolve(token, hash).await,
        None => None,
    })
}

fn authenticate(
    broker: &Broker,
    context: &RequestContext,
    message: &[u8],
    token: Option<KnownToken>,
) -> Result<SaslReply, SaslError> {
    let Some(sasl) = broker.config.security.sasl(&context.listener.name) else {
        let message = "SaslAuthenticate request received on a listener without SASL".to_owned();
        return Err(SaslError { code: ErrorCode::IllegalSaslState, message });
    };
    let image = broker.security_image(&context.listener);
    let credentials = |user: &str, hash: Hash| {
        let record = image.credential(user, hash as i8)?;
        Some(Credential {
            salt: record.salt.to_vec(),
            iterations: u32::try_from(record.iterations).ok()?,
            stored_key: record.stored_key.to_vec(),
            server_key: record.server_key.to_vec(),
        })
    };
    let (session, audit) = (&context.session, &broker.config.audit);
    let claimed = audit.is_enabled().then(|| session.claimed_user(message)).flatten().unwrap_or_default();
    let was_rejected = session.pending_rejection().is_some();
    let accounts = Accounts { secret: &broker.cluster_id, credentials: &credentials, token };
    let result = session.authenticate(message, &sasl, &image, accounts);
    let client_message = result.as_ref().err().map(|error| error.message.clone());
    let failure = session.pending_rejection().or_else(|| session.rejection()).or(client_message);
    // A rejected access token counts as a failure immediately, before the client acknowledges the rejection.
    if let Some(reason) = failure.filter(|_| !was_rejected) {
        audit.authentication(context, &format!("User:{claimed}"), Some(&reason));
    } else if result.is_ok() && session.auth_state() == AuthState::Ready {
        audit.authentication(context, &session.principal().to_string(), None);
    }
    result
}

/// Counts a failed authentication and delays the response, to slow down password guessing.
pub(super) async fn delay_failure(broker: &Broker, context: &RequestContext) {
    broker.metrics.connections.for_listener(&context.listener.name).unauthenticated();
    let delay = broker.config.properties.int(&security::CONNECTION_FAILED_AUTHENTICATION_DELAY_MS);
    tokio::time::sleep(clamp::millis(delay)).await;
}
