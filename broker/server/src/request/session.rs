//! Who speaks on a connection, and until when.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use milena_client::security::Mechanism;
use milena_client::security::scram::Hash;
use milena_core::principal::Principal;
use milena_protocol::ErrorCode;
use tokio::time::Instant;

use crate::security::{Accounts, Exchange, Failed, Logins, Step};

/// The shortest time between two logins on one connection.
const LOGIN_INTERVAL: Duration = Duration::from_secs(1);

/// What a connection has shown of its client; clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Session {
    state: Arc<Mutex<State>>,
    asker: Asker,
}

/// From whom requests come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Asker {
    Client,
    /// A client, through another broker.
    Forwarded,
    /// This process.
    Own,
}

#[derive(Debug)]
struct State {
    principal: Arc<Principal>,
    /// When what was shown expires.
    ends_at: Option<Instant>,
    login: Login,
}

/// Where the login of a connection stands.
#[derive(Debug)]
enum Login {
    /// Nobody asks for one.
    Unneeded,
    /// The client has yet to begin.
    Awaited,
    /// Messages go back and forth. `former` is the mechanism of the login that is renewed.
    Running {
        exchange: Exchange,
        is_raw: bool,
        former: Option<Mechanism>,
    },
    Done {
        mechanism: Mechanism,
        at: Instant,
    },
    /// The connection ends once the client has been told.
    Refused(String),
}

/// What may come next on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expects {
    /// Any request.
    Requests,
    /// Requests of a login.
    Login,
    /// A message of a mechanism without any header, as after version 0 of SaslHandshake.
    Message,
}

impl Session {
    /// A client that has shown nothing, and need not.
    pub(crate) fn anonymous() -> Self {
        Self::of(Principal::anonymous().clone(), None)
    }

    pub(crate) fn of(principal: Principal, ends_at: Option<Instant>) -> Self {
        Self::with(principal, ends_at, Login::Unneeded)
    }

    /// This process, which may ask itself everything.
    pub(crate) fn own() -> Self {
        Self { asker: Asker::Own, ..Self::anonymous() }
    }

    /// A client of another broker, which forwards a request.
    pub(crate) fn forwarded(principal: Principal) -> Self {
        Self { asker: Asker::Forwarded, ..Self::of(principal, None) }
    }

    pub(crate) fn is_own(&self) -> bool {
        self.asker == Asker::Own
    }

    /// Whether a client is connected to this process, or another node.
    pub(crate) fn is_of_client(&self) -> bool {
        self.asker == Asker::Client
    }

    /// A client that has to log in.
    pub(crate) fn to_log_in() -> Self {
        Self::with(Principal::anonymous().clone(), None, Login::Awaited)
    }

    fn with(principal: Principal, ends_at: Option<Instant>, login: Login) -> Self {
        let state = State { principal: Arc::new(principal), ends_at, login };
        Self { state: Arc::new(Mutex::new(state)), asker: Asker::Client }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn principal(&self) -> Arc<Principal> {
        self.state().principal.clone()
    }

    /// Whether what the client has shown has expired.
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

    /// Why the client cannot log in, where it leaves before it has been told.
    pub(crate) fn complaint(&self) -> Option<String> {
        match &self.state().login {
            Login::Running { exchange, .. } => exchange.refusal().map(str::to_owned),
            _ => None,
        }
    }

    /// Why the connection has to end, if it has.
    pub(crate) fn refusal(&self) -> Option<String> {
        match &self.state().login {
            Login::Refused(reason) => Some(reason.clone()),
            _ => None,
        }
    }

    /// Begins a login, or renews the one that there is.
    pub(crate) fn begin(&self, name: &str, is_raw: bool, logins: &Logins) -> Result<(), ErrorCode> {
        let mut state = self.state();
        let former = match &state.login {
            Login::Awaited => None,
            Login::Done { mechanism, at } if at.elapsed() >= LOGIN_INTERVAL => Some(*mechanism),
            _ => return Err(ErrorCode::IllegalSaslState),
        };
        let Some(mechanism) = logins.mechanisms().find(|known| known.name() == name) else {
            state.login =
                Login::Refused(format!("the client asks for {name}, which this listener does not offer"));
            return Err(ErrorCode::UnsupportedSaslMechanism);
        };
        state.login = Login::Running { exchange: Exchange::Begun(mechanism), is_raw, former };
        Ok(())
    }

    /// The delegation token by which the client tries to log in with `message`.
    pub(crate) fn claimed_token(&self, message: &[u8]) -> Option<(Hash, String)> {
        match &self.state().login {
            Login::Running { exchange, .. } => exchange.claimed_token(message),
            _ => None,
        }
    }

    /// The user as whom the client tries to log in with `message`.
    pub(crate) fn claimed_user(&self, message: &[u8]) -> Option<String> {
        match &self.state().login {
            Login::Running { exchange, .. } => exchange.claimed_user(message),
            _ => None,
        }
    }

    /// Takes a message of the login; yields the answer, and how long the login holds once it is done.
    pub(crate) fn take(
        &self,
        message: &[u8],
        logins: &Logins,
        accounts: Accounts<'_>,
    ) -> Result<(Bytes, Option<Duration>), (ErrorCode, String)> {
        let mut state = self.state();
        let login = std::mem::replace(&mut state.login, Login::Unneeded);
        let Login::Running { exchange, is_raw, former } = login else {
            state.login = login;
            let reason = "SaslAuthenticate request received after successful authentication".to_owned();
            return Err((ErrorCode::IllegalSaslState, reason));
        };
        let mechanism = exchange.mechanism();
        let step = match former {
            Some(former) if former != mechanism => Err(Failed::from(format!(
                "SASL mechanism '{}' requested by client is not supported for re-authentication of mechanism '{}'",
                mechanism.name(),
                former.name()
            ))),
            _ => exchange.take(message, logins, accounts),
        };
        let refused = match step {
            Ok(Step::Challenge(answer, exchange)) => {
                state.login = Login::Running { exchange, is_raw, former };
                return Ok((answer, None));
            }
            Ok(Step::Done { message, principal, expires_at }) => {
                if former.is_none() || principal.is_same_user(&state.principal) {
                    let rest =
                        expires_at.map(|end| end.duration_since(SystemTime::now()).unwrap_or_default());
                    let lifetime = rest.into_iter().chain(logins.lifetime(mechanism)).min();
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
        state.login = Login::Refused(refused.reason);
        Err((ErrorCode::SaslAuthenticationFailed, refused.told))
    }
}
