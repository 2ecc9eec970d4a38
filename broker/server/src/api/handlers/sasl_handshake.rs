//! SaslHandshake (key 17, versions 0-1): the client selects a SASL mechanism.
//!
//! - An unsupported mechanism gets UNSUPPORTED_SASL_MECHANISM and the listener's mechanisms. The connection is then closed.
//! - ILLEGAL_SASL_STATE on a listener without SASL, during an authentication, and within one second after an authentication.
//! - After a version 0 handshake, the client sends raw SASL tokens with only a size prefix.
//! - On an authenticated connection, the request starts re-authentication (KIP-368).

use std::sync::Arc;

use milena_protocol::ErrorCode;
use milena_protocol::messages::{SaslHandshakeRequest, SaslHandshakeResponse};

use super::sasl_authenticate::delay_failure;
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: SaslHandshakeRequest,
) -> SaslHandshakeResponse {
    let Some(sasl) = broker.config.security.sasl(&context.listener.name) else {
        let error_code = ErrorCode::IllegalSaslState.code();
        return SaslHandshakeResponse { error_code, mechanisms: Vec::new() };
    };
    let result = context.session.begin(&request.mechanism, context.version == 0, &sasl);
    if result == Err(ErrorCode::UnsupportedSaslMechanism) {
        delay_failure(broker, context).await;
    }
    let mechanisms = sasl.mechanisms().map(|mechanism| mechanism.name().into()).collect();
    SaslHandshakeResponse { error_code: result.err().unwrap_or(ErrorCode::None).code(), mechanisms }
}
