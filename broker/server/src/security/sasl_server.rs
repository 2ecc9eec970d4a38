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
use super::sasl_config::Logins;

/// The server's state in a SASL exchange.
#[derive(Debug)]
pub(crate) enum Exchange {
    /// The client has selected the mechanism.
    Begun(Mechanism),
    /// The client has sent its user name, but not yet the proof of its password.
    Challenged {
        mechanism: Mechanism,
        exchange: Box<ServerExchange>,
        principal: Principal,
        expires_at: Option<SystemTime>,
    },
    /// The access token was rejected, and the client has not yet acknowledged the rejection.
    Refused(Failed),
}

/// The result of processing one client message.
pub(crate) enum Step {
    Challenge(Bytes, Exchange),
    Done {
        message: Bytes,
        principal: Principal,
        /// The expiry time of the client's credentials.
        expires_at: Option<SystemTime>,
    },
}

/// An authentication failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failed {
    /// The message that is sent to the client.
    pub(crate) told: String,
    /// The reason that is logged.
    pub(crate) reason: String,
}

impl From<String> for Failed {
    fn from(client_message: String) -> Self {
        Self { reason: client_message.clone(), told: client_message }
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

impl Exchange {
    pub(crate) fn mechanism(&self) -> Mechanism {
        match self {
            Self::Begun(mechanism) | Self::Challenged { mechanism, .. } => *mechanism,
            Self::Refused(_) => Mechanism::OAuthBearer,
        }
    }

    /// Returns the reason if the exchange has failed but the client has not received the final error yet.
    pub(crate) fn refusal(&self) -> Option<&str> {
        match self {
            Self::Refused(failure) => Some(&failure.reason),
            Self::Begun(_) | Self::Challenged { .. } => None,
        }
    }

    /// Returns the user name with which `message` tries to authenticate.
    pub(crate) fn claimed_user(&self, message: &[u8]) -> Option<String> {
        match self {
            Self::Begun(Mechanism::Plain) => {
                let user = message.split(|byte| *byte == 0).nth(1)?;
                Some(String::from_utf8_lossy(user).into_owned())
            }
            Self::Begun(Mechanism::Scram(_)) => ClientFirst::parse(message).map(|first| first.user),
            Self::Begun(Mechanism::OAuthBearer) => jwt::subject(&Presented::parse(message)?.token),
            Self::Challenged { principal, .. } => Some(principal.name.to_string()),
            Self::Refused(_) => None,
        }
    }

    /// Returns the delegation token with which `message` tries to authenticate.
    pub(crate) fn claimed_token(&self, message: &[u8]) -> Option<(Hash, String)> {
        let Self::Begun(Mechanism::Scram(hash)) = self else { return None };
        let first = ClientFirst::parse(message).filter(|first| first.by_token)?;
        Some((*hash, first.user))
    }

    /// Processes one client message.
    pub(crate) fn take(
        self,
        message: &[u8],
        sasl: &Logins,
        accounts: Accounts<'_>,
    ) -> Result<Step, Failed> {
        match self {
            Self::Begun(Mechanism::Plain) => plain(message, sasl),
            Self::Begun(Mechanism::OAuthBearer) => bearer(message, sasl),
            Self::Begun(Mechanism::Scram(hash)) => scram(hash, message, sasl, accounts),
            Self::Refused(failure) => Err(failure),
            Self::Challenged { mechanism, exchange, principal, expires_at } => {
                let message = exchange.finish(message).ok_or_else(|| invalid(mechanism))?;
                Ok(Step::Done { message: message.into(), principal, expires_at })
            }
        }
    }
}

/// Processes the first SCRAM message.
fn scram(hash: Hash, message: &[u8], sasl: &Logins, accounts: Accounts<'_>) -> Result<Step, Failed> {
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
            let known = (accounts.credentials)(&user, hash).or_else(|| sasl.own(&user, hash));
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
    Ok(Step::Challenge(challenge, Exchange::Challenged { mechanism, exchange, principal, expires_at }))
}

/// Source: `PlainSaslServer` of Apache Kafka.
fn plain(message: &[u8], sasl: &Logins) -> Result<Step, Failed> {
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
    if !sasl.has(user, password) {
        return Err("Authentication failed: Invalid username or password".to_owned().into());
    }
    if !acts_as.is_empty() && acts_as != user {
        return Err(other_user());
    }
    Ok(Step::Done { message: Bytes::new(), principal: Principal::user(user), expires_at: None })
}

/// Source: `OAuthBearerSaslServer` of Apache Kafka.
fn bearer(message: &[u8], sasl: &Logins) -> Result<Step, Failed> {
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
            Ok(Step::Challenge(challenge, Exchange::Refused(Failed { told: client_message, reason: rejection.reason })))
        }
    }
}

fn other_user() -> Failed {
    let reason = "Client requested an authorization id that is different from username";
    format!("Authentication failed: {reason}").into()
}

fn invalid(mechanism: Mechanism) -> Failed {
    let name = mechanism.name();
    let reason = "Authentication failed during authentication due to invalid credentials with SASL mechanism";
    format!("{reason} {name}").into()
}
