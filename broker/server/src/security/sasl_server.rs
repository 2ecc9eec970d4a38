//! The server side of a SASL exchange. It processes the client's messages and finally returns a principal.
//!
//! An unknown user fails at the same step as a wrong password, so that clients cannot discover which user names exist.

use std::time::SystemTime;

use bytes::Bytes;
use milena_client::security::Mechanism;
use milena_client::security::bearer::Presented;
use milena_client::security::jwt;
use milena_client::security::scram::{
    ClientFirst, Credential, Hash, ITERATIONS_MIN, ServerExchange, invented_salt,
};
use milena_core::principal::Principal;

use super::delegation::KnownToken;
use super::sasl_config::SaslConfig;

/// The server's state in a SASL exchange.
#[derive(Debug)]
pub(crate) enum SaslServer {
    /// The client has selected the mechanism.
    Started(Mechanism),
    /// The client has sent its user name, but not yet the proof of its password.
    Challenged {
        mechanism: Mechanism,
        exchange: Box<ServerExchange>,
        principal: Principal,
        expires_at: Option<SystemTime>,
    },
    /// The access token was rejected, and the client has not yet acknowledged the rejection.
    Rejected(AuthFailure),
}

/// The result of processing one client message.
pub(crate) enum Step {
    Challenge(Bytes, SaslServer),
    Done {
        message: Bytes,
        principal: Principal,
        /// The expiry time of the client's credentials.
        expires_at: Option<SystemTime>,
    },
}

/// An authentication failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AuthFailure {
    /// The message that is sent to the client.
    pub(crate) client_message: String,
    /// The reason that is logged.
    pub(crate) reason: String,
}

impl From<String> for AuthFailure {
    fn from(client_message: String) -> Self {
        Self { reason: client_message.clone(), client_message }
    }
}

/// The credentials from the metadata, which complement the statically configured users.
pub(crate) struct Accounts<'a> {
    /// A cluster-wide secret, used to derive a fake salt for unknown users.
    pub(crate) secret: &'a str,
    /// Looks up a user's SCRAM credential in the metadata.
    pub(crate) credentials: &'a dyn Fn(&str, Hash) -> Option<Credential>,
    /// The delegation token that the message refers to, if any.
    pub(crate) token: Option<KnownToken>,
}

impl SaslServer {
    pub(crate) fn mechanism(&self) -> Mechanism {
        match self {
            Self::Started(mechanism) | Self::Challenged { mechanism, .. } => *mechanism,
            Self::Rejected(_) => Mechanism::OAuthBearer,
        }
    }

    /// Returns the reason if the exchange has failed but the client has not received the final error yet.
    pub(crate) fn pending_rejection(&self) -> Option<&str> {
        match self {
            Self::Rejected(failure) => Some(&failure.reason),
            Self::Started(_) | Self::Challenged { .. } => None,
        }
    }

    /// Returns the user name with which `message` tries to authenticate.
    pub(crate) fn claimed_user(&self, message: &[u8]) -> Option<String> {
        match self {
            Self::Started(Mechanism::Plain) => {
                let user = message.split(|byte| *byte == 0).nth(1)?;
                Some(String::from_utf8_lossy(user).into_owned())
            }
            Self::Started(Mechanism::Scram(_)) => ClientFirst::parse(message).map(|first| first.user),
            Self::Started(Mechanism::OAuthBearer) => jwt::subject(&Presented::parse(message)?.token),
            Self::Challenged { principal, .. } => Some(principal.name.to_string()),
            Self::Rejected(_) => None,
        }
    }

    /// Returns the delegation token with which `message` tries to authenticate.
    pub(crate) fn claimed_token(&self, message: &[u8]) -> Option<(Hash, String)> {
        let Self::Started(Mechanism::Scram(hash)) = self else { return None };
        let first = ClientFirst::parse(message).filter(|first| first.by_token)?;
        Some((*hash, first.user))
    }

    /// Processes one client message.
    pub(crate) fn step(
        self,
        message: &[u8],
        sasl: &SaslConfig,
        accounts: Accounts<'_>,
    ) -> Result<Step, AuthFailure> {
        match self {
            Self::Started(Mechanism::Plain) => plain(message, sasl),
            Self::Started(Mechanism::OAuthBearer) => bearer(message, sasl),
            Self::Started(Mechanism::Scram(hash)) => scram(hash, message, sasl, accounts),
            Self::Rejected(failure) => Err(failure),
            Self::Challenged { mechanism, exchange, principal, expires_at } => {
                let message = exchange.finish(message).ok_or_else(|| invalid(mechanism))?;
                Ok(Step::Done { message: message.into(), principal, expires_at })
            }
        }
    }
}

/// Processes the first SCRAM message.
fn scram(hash: Hash, message: &[u8], sasl: &SaslConfig, accounts: Accounts<'_>) -> Result<Step, AuthFailure> {
    let mechanism = Mechanism::Scram(hash);
    let first = ClientFirst::parse(message).ok_or_else(|| invalid(mechanism))?;
    if !first.acts_as.is_empty() && first.acts_as != first.user {
        return Err(other_user());
    }
    let user = first.user.clone();
    let (principal, known, expires_at) = match accounts.token {
        Some(token) => (token.owner, Some(token.credential), Some(token.expires_at)),
        None if first.by_token => (Principal::user(&*user), None, None),
        None => {
            let stored = |hash| (accounts.credentials)(&user, hash);
            let has_password = stored(Hash::Sha256).is_some() || stored(Hash::Sha512).is_some();
            let known = if has_password { stored(hash) } else { sasl.own(&user, hash) };
            (Principal::user(&*user), known, None)
        }
    };
    let credential = known.unwrap_or_else(|| Credential {
        salt: invented_salt(accounts.secret.as_bytes(), &user),
        iterations: ITERATIONS_MIN,
        stored_key: Vec::new(),
        server_key: Vec::new(),
    });
    let exchange = Box::new(ServerExchange::new(hash, first, credential));
    let challenge = Bytes::copy_from_slice(exchange.answer().as_bytes());
    Ok(Step::Challenge(challenge, SaslServer::Challenged { mechanism, exchange, principal, expires_at }))
}

/// Source: `PlainSaslServer` of Apache Kafka.
fn plain(message: &[u8], sasl: &SaslConfig) -> Result<Step, AuthFailure> {
    let message = String::from_utf8_lossy(message);
    let parts: Vec<&str> = message.splitn(4, '\0').collect();
    let [acts_as, user, password] = parts[..] else {
        let count = parts.len();
        return Err(format!("Invalid SASL/PLAIN response: expected 3 tokens, got {count}").into());
    };
    for (part, name) in [(user, "username"), (password, "password")] {
        if part.is_empty() {
            return Err(format!("Authentication failed: {name} not specified").into());
        }
    }
    if !sasl.verify_plain(user, password) {
        return Err("Authentication failed: Invalid username or password".to_owned().into());
    }
    if !acts_as.is_empty() && acts_as != user {
        return Err(other_user());
    }
    Ok(Step::Done { message: Bytes::new(), principal: Principal::user(user), expires_at: None })
}

/// Source: `OAuthBearerSaslServer` of Apache Kafka.
fn bearer(message: &[u8], sasl: &SaslConfig) -> Result<Step, AuthFailure> {
    let mechanism = Mechanism::OAuthBearer;
    let presented = Presented::parse(message).ok_or_else(|| invalid(mechanism))?;
    let validator = sasl.access_tokens().ok_or_else(|| invalid(mechanism))?;
    match validator.check(&presented.token) {
        Ok(token) if presented.acts_as.is_empty() || presented.acts_as == token.user => {
            let (principal, expires_at) = (Principal::user(token.user), Some(token.expires_at));
            Ok(Step::Done { message: Bytes::new(), principal, expires_at })
        }
        Ok(_) => Err(other_user()),
        Err(rejection) => {
            let client_message = match rejection.missing_scopes {
                Some(scopes) => format!(r#"{{"status":"insufficient_scope", "scope":"[{scopes}]"}}"#),
                None => r#"{"status":"invalid_token"}"#.to_owned(),
            };
            let challenge = Bytes::copy_from_slice(client_message.as_bytes());
            Ok(Step::Challenge(
                challenge,
                SaslServer::Rejected(AuthFailure { client_message, reason: rejection.reason }),
            ))
        }
    }
}

fn other_user() -> AuthFailure {
    let reason = "Client requested an authorization id that is different from username";
    format!("Authentication failed: {reason}").into()
}

fn invalid(mechanism: Mechanism) -> AuthFailure {
    let name = mechanism.name();
    let reason = "Authentication failed during authentication due to invalid credentials with SASL mechanism";
    format!("{reason} {name}").into()
}
