//! The authentication state of a connection: its principal, the SASL exchange and the expiry time.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use milena_client::security::Mechanism;
use milena_client::security::scram::Hash;
use milena_core::principal::Principal;
use milena_protocol::ErrorCode;
use tokio::time::Instant;

use crate::security::{Accounts, Exchange, Failed, Logins, Step};

/// Minimum time between two authentications on one connection.
const LOGIN_INTERVAL: Duration = Duration::from_secs(1);

/// The authentication state of a connection. Clones share the state.
#[derive(Debug, Clone)]
pub(crate) struct Session {
    state: Arc<Mutex<State>>,
    asker: Asker,
}

/// The source of a session's requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Asker {
    Client,
    /// A client whose requests another broker forwards.
    Forwarded,
    /// This process.
    Own,
}

#[derive(Debug)]
struct State {
    principal: Arc<Principal>,
    /// The time when the client's credentials expire.
    ends_at: Option<Instant>,
    login: Login,
}

/// The progress of SASL authentication on a connection.
#[derive(Debug)]
enum Login {
    /// The listener does not use SASL.
    Unneeded,
    /// The client has not sent a SaslHandshake yet.
    Awaited,
    /// The SASL exchange is in progress. During re-authentication, `previous` is the mechanism of the earlier authentication.
    Running {
        exchange: Exchange,
        is_raw: bool,
        former: Option<Mechanism>,
    },
    Done {
        mechanism: Mechanism,
        at: Instant,
    },
    /// Authentication failed. The connection is closed after the error response.
    Refused(String),
}

/// The type of frame that a connection accepts next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expects {
    /// Any request is allowed.
    Requests,
    /// Only authentication requests are allowed.
    Login,
    /// The next frame is a raw SASL token without a request header. This follows version 0 of SaslHandshake.
    Message,
}

impl Session {
    /// Creates the session of a client that does not need to authenticate.
    pub(crate) fn anonymous() -> Self {
        Self::of(Principal::anonymous().clone(), None)
    }

    pub(crate) fn of(principal: Principal, expires_at: Option<Instant>) -> Self {
        Self::with(principal, expires_at, Login::Unneeded)
    }

    /// Creates the session for requests that this process sends to itself. They are always authorized.
    pub(crate) fn own() -> Self {
        Self { asker: Asker::Own, ..Self::anonymous() }
    }

    /// Creates the session for a request that another broker forwarded for a client.
    pub(crate) fn forwarded(principal: Principal) -> Self {
        Self { asker: Asker::Forwarded, ..Self::of(principal, None) }
    }

    pub(crate) fn is_own(&self) -> bool {
        self.asker == Asker::Own
    }

    /// Returns true if the peer is connected directly to this process. The peer can be a client or another node.
    pub(crate) fn is_of_client(&self) -> bool {
        self.asker == Asker::Client
    }

    /// Creates the session of a client that must authenticate with SASL.
    pub(crate) fn to_log_in() -> Self {
        Self::with(Principal::anonymous().clone(), None, Login::Awaited)
    }

    fn with(principal: Principal, expires_at: Option<Instant>, sasl: Login) -> Self {
        let state = State { principal: Arc::new(principal), ends_at: expires_at, login: sasl };
        Self { state: Arc::new(Mutex::new(state)), asker: Asker::Client }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn principal(&self) -> Arc<Principal> {
        self.state().principal.clone()
    }

    /// Returns true if the client's credentials have expired.
    pub(crate) fn is_over(&self) -> bool {
        self.state().ends_at.is_some_and(|end| end <= Instant::now())
    }

    pub(crate) fn expects(&self) -> Expects {
        match &self.state().login {
            Login::Unneeded | Login::Done { .. } => Expects::Requests,
            Login::Running { is_raw: true, .. } => Expects::Message,
            Login::Awaited | Login::Running { .. } | Login::Refused(_) => Expects::Login,
        }
    }

    /// Returns the reason why the ongoing exchange will fail. Used if the client disconnects before the final error.
    pub(crate) fn complaint(&self) -> Option<String> {
        match &self.state().login {
            Login::Running { exchange, .. } => exchange.refusal().map(str::to_owned),
            _ => None,
        }
    }

    /// Returns the reason if authentication has failed and the connection must be closed.
    pub(crate) fn refusal(&self) -> Option<String> {
        match &self.state().login {
            Login::Refused(reason) => Some(reason.clone()),
            _ => None,
        }
    }

    /// Starts authentication or re-authentication with the mechanism `name`.
    pub(crate) fn begin(&self, name: &str, is_raw: bool, sasl: &Logins) -> Result<(), ErrorCode> {
        let mut state = self.state();
        let previous = match &state.login {
            Login::Awaited => None,
            Login::Done { mechanism, at } if at.elapsed() >= LOGIN_INTERVAL => Some(*mechanism),
            _ => return Err(ErrorCode::IllegalSaslState),
        };
        let Some(mechanism) = sasl.mechanisms().find(|known| known.name() == name) else {
            state.login =
                Login::Refused(format!("the client requested the SASL mechanism {name}, which is not enabled on this listener"));
            return Err(ErrorCode::UnsupportedSaslMechanism);
        };
        state.login = Login::Running { exchange: Exchange::Begun(mechanism), is_raw, former: previous };
        Ok(())
    }

    /// Returns the delegation token with which `message` tries to authenticate.
    pub(crate) fn claimed_token(&self, message: &[u8]) -> Option<(Hash, String)> {
        match &self.state().login {
            Login::Running { exchange, .. } => exchange.claimed_token(message),
            _ => None,
        }
    }

    /// Returns the user name with which `message` tries to authenticate.
    pub(crate) fn claimed_user(&self, message: &[u8]) -> Option<String> {
        match &self.state().login {
            Login::Running { exchange, .. } => exchange.claimed_user(message),
            _ => None,
        }
    }

    /// Processes a SASL message. Returns the reply, and the session lifetime once authentication is complete.
    pub(crate) fn take(
        &self,
        message: &[u8],
        sasl: &Logins,
        accounts: Accounts<'_>,
    ) -> Result<(Bytes, Option<Duration>), (ErrorCode, String)> {
        let mut state = self.state();
        let sasl_state = std::mem::replace(&mut state.login, Login::Unneeded);
        let Login::Running { exchange, is_raw, former: previous } = sasl_state else {
            state.login = sasl_state;
            let reason = "SaslAuthenticate request received after successful authentication".to_owned();
            return Err((ErrorCode::IllegalSaslState, reason));
        };
        let mechanism = exchange.mechanism();
        let step = match previous {
            Some(previous) if previous != mechanism => Err(Failed::from(format!(
                "SASL mechanism '{}' requested by client is not supported for re-authentication of mechanism '{}'",
                mechanism.name(),
                previous.name()
            ))),
            _ => exchange.take(message, sasl, accounts),
        };
        let failure = match step {
            Ok(Step::Challenge(reply, exchange)) => {
                state.login = Login::Running { exchange, is_raw, former: previous };
                return Ok((reply, None));
            }
            Ok(Step::Done { message, principal, expires_at }) => {
                if previous.is_none() || principal.is_same_user(&state.principal) {
                    let rest =
                        expires_at.map(|end| end.duration_since(SystemTime::now()).unwrap_or_default());
                    let lifetime = rest.into_iter().chain(sasl.lifetime(mechanism)).min();
                    let now = Instant::now();
                    state.login = Login::Done { mechanism, at: now };
                    state.ends_at = lifetime.and_then(|lifetime| now.checked_add(lifetime));
                    state.principal = Arc::new(principal);
                    return Ok((message, lifetime));
                }
                let Principal { kind, name, .. } = &*state.principal;
                Failed::from(format!(
                    "Cannot change principals during re-authentication from {kind}.{name}: {}.{}",
                    principal.kind, principal.name
                ))
            }
            Err(failed) => failed,
        };
        state.login = Login::Refused(failure.reason);
        Err((ErrorCode::SaslAuthenticationFailed, failure.told))
    }
}
