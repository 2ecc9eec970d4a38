//! SaslHandshake (key 17, versions 0-1): the client names the mechanism by which it logs in.
//!
//! - UNSUPPORTED_SASL_MECHANISM with those that the listener offers, and the connection ends.
//! - ILLEGAL_SASL_STATE where nobody logs in, within a second after a login, and in the midst of one.
//! - After version 0 the messages of the mechanism follow with nothing but their size before them.
//! - On a connection that is logged in it begins the renewal of the login (KIP-368).

use std::sync::Arc;

use milena_protocol::ErrorCode;
use milena_protocol::messages::{SaslHandshakeRequest, SaslHandshakeResponse};

use super::sasl_authenticate::hold_back;
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: SaslHandshakeRequest,
) -> SaslHandshakeResponse {
    let Some(logins) = broker.config.security.logins(&context.listener.name) else {
        let error_code = ErrorCode::IllegalSaslState.code();
        return SaslHandshakeResponse { error_code, mechanisms: Vec::new() };
    };
    let begun = context.session.begin(&request.mechanism, context.version == 0, &logins);
    if begun == Err(ErrorCode::UnsupportedSaslMechanism) {
        hold_back(broker, context).await;
    }
    let mechanisms = logins.mechanisms().map(|mechanism| mechanism.name().into()).collect();
    SaslHandshakeResponse { error_code: begun.err().unwrap_or(ErrorCode::None).code(), mechanisms }
}
