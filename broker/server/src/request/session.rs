//! The authentication state of a connection: its principal, the SASL exchange and the expiry time.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use milena_client::security::Mechanism;
use milena_client::security::scram::Hash;
use milena_core::metadata::MetadataImage;
use milena_core::principal::Principal;
use milena_protocol::ErrorCode;
use milena_sync::Mutex;
use tokio::time::Instant;

use super::revocation::{Revocation, UsedCredential};
use crate::memory::Account;
use crate::security::{Accounts, AuthFailure, SaslConfig, SaslServer, Step};

/// Minimum time between two authentications on one connection.
const REAUTHENTICATION_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The authentication state of a connection. Clones share the state.
#[derive(Debug, Clone)]
pub(crate) struct Session {
    state: Arc<Mutex<State>>,
    identity: ClientIdentity,
}

/// The reply to an accepted SASL message.
#[derive(Debug)]
pub(crate) struct SaslReply {
    pub(crate) message: Bytes,
    /// The lifetime of the session. `None` if it is unlimited, or if authentication is not complete yet.
    pub(crate) lifetime: Option<Duration>,
}

/// The error that the client receives for a rejected SASL message.
#[derive(Debug)]
pub(crate) struct SaslError {
    pub(crate) code: ErrorCode,
    pub(crate) message: String,
}

/// The source of a session's requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientIdentity {
    Client,
    /// A client whose requests another broker forwards.
    Forwarded,
    /// This process.
    Local,
}

#[derive(Debug)]
struct State {
    principal: Arc<Principal>,
    /// The time when the client's credentials expire.
    expires_at: Option<Instant>,
    /// The credential of the last completed authentication. It can be deleted or replaced before `expires_at`.
    revocation: Revocation,
    /// The credential that the ongoing exchange verifies.
    claimed: Option<UsedCredential>,
    sasl: SaslState,
    /// Set at the first use.
    account: Option<Account>,
}

/// The progress of SASL authentication on a connection.
#[derive(Debug)]
enum SaslState {
    /// The listener does not use SASL.
    NotRequired,
    /// The client has not sent a SaslHandshake yet.
    AwaitingHandshake,
    /// The SASL exchange is in progress. During re-authentication, `previous` is the mechanism of the earlier authentication.
    Running {
        exchange: SaslServer,
        is_raw: bool,
        previous: Option<Mechanism>,
    },
    Done {
        mechanism: Mechanism,
        at: Instant,
    },
    /// Authentication failed. The connection is closed after the error response.
    Rejected(String),
}

/// The type of frame that a connection accepts next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AuthState {
    /// Any request is allowed.
    Ready,
    /// Only authentication requests are allowed.
    Authenticating,
    /// The next frame is a raw SASL token without a request header. This follows version 0 of SaslHandshake.
    AwaitingRawToken,
}

impl Session {
    /// Creates the session of a client that does not need to authenticate.
    pub(crate) fn anonymous() -> Self {
        Self::for_principal(Principal::anonymous().clone(), None)
    }

    pub(crate) fn for_principal(principal: Principal, expires_at: Option<Instant>) -> Self {
        Self::with(principal, expires_at, SaslState::NotRequired)
    }

    /// Creates the session for requests that this process sends to itself. They are always authorized.
    pub(crate) fn local() -> Self {
        Self { identity: ClientIdentity::Local, ..Self::anonymous() }
    }

    /// Creates the session for a request that another broker forwarded for a client.
    pub(crate) fn forwarded(principal: Principal) -> Self {
        Self { identity: ClientIdentity::Forwarded, ..Self::for_principal(principal, None) }
    }

    pub(crate) fn is_forwarded(&self) -> bool {
        self.identity == ClientIdentity::Forwarded
    }

    pub(crate) fn is_local(&self) -> bool {
        self.identity == ClientIdentity::Local
    }

    /// Returns true if the peer is connected directly to this process. The peer can be a client or another node.
    pub(crate) fn is_direct(&self) -> bool {
        self.identity == ClientIdentity::Client
    }

    /// Creates the session of a client that must authenticate with SASL.
    pub(crate) fn requiring_sasl() -> Self {
        Self::with(Principal::anonymous().clone(), None, SaslState::AwaitingHandshake)
    }

    fn with(principal: Principal, expires_at: Option<Instant>, sasl: SaslState) -> Self {
        let state = State {
            principal: Arc::new(principal),
            expires_at,
            revocation: Revocation::default(),
            claimed: None,
            sasl,
            account: None,
        };
        Self { state: Arc::new(Mutex::new(state)), identity: ClientIdentity::Client }
    }

    pub(crate) fn principal(&self) -> Arc<Principal> {
        self.state.lock().principal.clone()
    }

    /// Returns the account of the principal, or that of `address` for an anonymous client.
    pub(crate) fn account(&self, node: &Account, address: IpAddr) -> Account {
        let State { account, principal, .. } = &mut *self.state.lock();
        let find = || match self.identity {
            ClientIdentity::Client if **principal == *Principal::anonymous() => {
                node.of_client(address.to_canonical().to_string())
            }
            ClientIdentity::Client => node.of_client(principal.to_string()),
            ClientIdentity::Forwarded | ClientIdentity::Local => node.clone(),
        };
        account.get_or_insert_with(find).clone()
    }

    /// Moves the connection to the node's account, after it was authorized to send a request of a node.
    pub(crate) fn mark_as_node(&self, node: &Account) {
        self.state.lock().account = Some(node.clone());
    }

    /// Returns true if the client's credentials have expired.
    pub(crate) fn is_expired(&self, image: impl FnOnce() -> Arc<MetadataImage>) -> bool {
        let state = self.state.lock();
        state.expires_at.is_some_and(|end| end <= Instant::now())
            || state.revocation.has_token_ended(|id| Some(image().token(id)?.expiration_timestamp))
    }

    /// Returns the reason if the connection must be closed because the client's credential was deleted or replaced.
    pub(crate) fn check_credential(&self, sasl: &SaslConfig, image: &MetadataImage) -> Option<&'static str> {
        self.state.lock().revocation.check(sasl, image, Instant::now())
    }

    pub(crate) fn auth_state(&self) -> AuthState {
        match &self.state.lock().sasl {
            SaslState::NotRequired | SaslState::Done { .. } => AuthState::Ready,
            SaslState::Running { is_raw: true, .. } => AuthState::AwaitingRawToken,
            SaslState::AwaitingHandshake | SaslState::Running { .. } | SaslState::Rejected(_) => {
                AuthState::Authenticating
            }
        }
    }

    /// Returns the reason why the ongoing exchange will fail. Used if the client disconnects before the final error.
    pub(crate) fn pending_rejection(&self) -> Option<String> {
        match &self.state.lock().sasl {
            SaslState::Running { exchange, .. } => exchange.pending_rejection().map(str::to_owned),
            _ => None,
        }
    }

    /// Returns the reason if authentication has failed and the connection must be closed.
    pub(crate) fn rejection(&self) -> Option<String> {
        match &self.state.lock().sasl {
            SaslState::Rejected(reason) => Some(reason.clone()),
            _ => None,
        }
    }

    /// Starts authentication or re-authentication with the mechanism `name`.
    pub(crate) fn begin(&self, name: &str, is_raw: bool, sasl: &SaslConfig) -> Result<(), ErrorCode> {
        let mut state = self.state.lock();
        let previous = match &state.sasl {
            SaslState::AwaitingHandshake => None,
            SaslState::Done { mechanism, at } if at.elapsed() >= REAUTHENTICATION_INTERVAL_MIN => {
                Some(*mechanism)
            }
            _ => return Err(ErrorCode::IllegalSaslState),
        };
        let Some(mechanism) = sasl.mechanisms().find(|known| known.name() == name) else {
            state.sasl = SaslState::Rejected(format!(
                "the client requested the SASL mechanism {name}, which is not enabled on this listener"
            ));
            return Err(ErrorCode::UnsupportedSaslMechanism);
        };
        state.sasl = SaslState::Running { exchange: SaslServer::Started(mechanism), is_raw, previous };
        Ok(())
    }

    /// Returns the delegation token with which `message` tries to authenticate.
    pub(crate) fn claimed_token(&self, message: &[u8]) -> Option<(Hash, String)> {
        match &self.state.lock().sasl {
            SaslState::Running { exchange, .. } => exchange.claimed_token(message),
            _ => None,
        }
    }

    /// Returns the user name with which `message` tries to authenticate.
    pub(crate) fn claimed_user(&self, message: &[u8]) -> Option<String> {
        match &self.state.lock().sasl {
            SaslState::Running { exchange, .. } => exchange.claimed_user(message),
            _ => None,
        }
    }

    /// Processes a SASL message from the client. `accounts` must have the credentials of `image`.
    pub(crate) fn authenticate(
        &self,
        message: &[u8],
        sasl: &SaslConfig,
        image: &MetadataImage,
        accounts: Accounts<'_>,
    ) -> Result<SaslReply, SaslError> {
        let mut state = self.state.lock();
        let sasl_state = std::mem::replace(&mut state.sasl, SaslState::NotRequired);
        let SaslState::Running { exchange, is_raw, previous } = sasl_state else {
            state.sasl = sasl_state;
            let message = "SaslAuthenticate request received after successful authentication".to_owned();
            return Err(SaslError { code: ErrorCode::IllegalSaslState, message });
        };
        if matches!(exchange, SaslServer::Started(_)) {
            state.claimed = claimed_credential(&exchange, message, sasl, image);
        }
        let mechanism = exchange.mechanism();
        let step = match previous {
            Some(previous) if previous != mechanism => Err(AuthFailure::from(format!(
                "SASL mechanism '{}' requested by client is not supported for re-authentication of mechanism '{}'",
                mechanism.name(),
                previous.name()
            ))),
            _ => exchange.step(message, sasl, accounts),
        };
        let failure = match step {
            Ok(Step::Challenge(reply, exchange)) => {
                state.sasl = SaslState::Running { exchange, is_raw, previous };
                return Ok(SaslReply { message: reply, lifetime: None });
            }
            Ok(Step::Done { message, principal, expires_at }) => {
                if previous.is_none() || principal.is_same_user(&state.principal) {
                    let rest =
                        expires_at.map(|end| end.duration_since(SystemTime::now()).unwrap_or_default());
                    let lifetime = rest.into_iter().chain(sasl.lifetime(mechanism)).min();
                    let now = Instant::now();
                    state.sasl = SaslState::Done { mechanism, at: now };
                    state.expires_at = lifetime.and_then(|lifetime| now.checked_add(lifetime));
                    state.principal = Arc::new(principal);
                    state.revocation.credential = state.claimed.take();
                    state.account.take_if(|_| previous.is_none());
                    return Ok(SaslReply { message, lifetime });
                }
                let Principal { kind, name, .. } = &*state.principal;
                AuthFailure::from(format!(
                    "Cannot change principals during re-authentication from {kind}.{name}: {}.{}",
                    principal.kind, principal.name
                ))
            }
            Err(failed) => failed,
        };
        state.sasl = SaslState::Rejected(failure.reason);
        Err(SaslError { code: ErrorCode::SaslAuthenticationFailed, message: failure.client_message })
    }
}

/// Returns the credential that the first `message` of an exchange refers to.
fn claimed_credential(
    exchange: &SaslServer,
    message: &[u8],
    sasl: &SaslConfig,
    image: &MetadataImage,
) -> Option<UsedCredential> {
    let mechanism = exchange.mechanism();
    if mechanism == Mechanism::OAuthBearer {
        return None;
    }
    if let Some((_, id)) = exchange.claimed_token(message) {
        return Some(UsedCredential::DelegationToken { id });
    }
    let user = exchange.claimed_user(message)?;
    let fingerprint = sasl.password_fingerprint(&user, mechanism, image);
    Some(UsedCredential::Password { user, mechanism, fingerprint })
}
