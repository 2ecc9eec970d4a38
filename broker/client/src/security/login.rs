//! Client-side SASL authentication. SaslHandshake selects the mechanism, and SaslAuthenticate carries its messages.

use std::fmt;
use std::time::Duration;

use milena_protocol::ErrorCode;
use milena_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};

use super::access_tokens::AccessTokens;
use super::scram::{ClientExchange, Hash};
use super::{Lookup, SecurityError, bearer, jaas};
use crate::{ClientError, Connection, Refused};

/// A SASL mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mechanism {
    /// Sends the user name and password in clear text.
    Plain,
    /// Proves knowledge of the password without sending it.
    Scram(Hash),
    /// Presents an access token from an identity provider.
    OAuthBearer,
}

impl Mechanism {
    /// Every mechanism.
    pub const ALL: [Self; 4] =
        [Self::Plain, Self::Scram(Hash::Sha256), Self::Scram(Hash::Sha512), Self::OAuthBearer];

    /// Returns the mechanism's name on the wire.
    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(Hash::Sha256) => "SCRAM-SHA-256",
            Self::Scram(Hash::Sha512) => "SCRAM-SHA-512",
            Self::OAuthBearer => "OAUTHBEARER",
        }
    }

    /// Returns the mechanism with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.name() == name)
    }

    /// Returns the class name of the mechanism's JAAS login module.
    pub fn login_module(self) -> &'static str {
        match self {
            Self::Plain => "org.apache.kafka.common.security.plain.PlainLoginModule",
            Self::Scram(_) => "org.apache.kafka.common.security.scram.ScramLoginModule",
            Self::OAuthBearer => "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule",
        }
    }
}

/// A SASL mechanism and the credentials for it.
#[derive(Clone)]
pub struct Login {
    mechanism: Mechanism,
    credentials: Credentials,
}

/// The credentials that the client presents.
#[derive(Clone)]
enum Credentials {
    Password {
        user: String,
        password: String,
        /// Whether `user` and `password` are the id and the secret of a delegation token.
        is_token: bool,
    },
    Token(AccessTokens),
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Login");
        debug.field("mechanism", &self.mechanism);
        if let Credentials::Password { user, .. } = &self.credentials {
            debug.field("user", user);
        }
        debug.finish_non_exhaustive()
    }
}

impl Login {
    /// Creates credentials from a user name and password. `mechanism` must not be [`Mechanism::OAuthBearer`].
    pub fn new(mechanism: Mechanism, user: String, password: String) -> Self {
        Self { mechanism, credentials: Credentials::Password { user, password, is_token: false } }
    }

    /// Creates credentials from a fixed access token.
    pub fn by_access_token(token: String) -> Self {
        Self {
            mechanism: Mechanism::OAuthBearer,
            credentials: Credentials::Token(AccessTokens::from_token(token)),
        }
    }

    /// Reads `sasl.mechanism`, `sasl.jaas.config` and the `sasl.oauthbearer.*` keys of a client. Without `sasl.jaas.config`, it
    /// uses the section `KafkaClient` of the JAAS file that the environment variable `KAFKA_OPTS` names.
    pub fn read(key: Lookup<'_>) -> Result<Self, SecurityError> {
        let name = key("sasl.mechanism").unwrap_or_else(|| "GSSAPI".to_owned());
        let known = Mechanism::ALL.map(Mechanism::name).join(", ");
        let mechanism = Mechanism::from_name(name.trim());
        let mechanism =
            mechanism.ok_or_else(|| SecurityError(format!("sasl.mechanism={name} is not one of {known}")))?;
        let mut modules = match key("sasl.jaas.config") {
            Some(config) => {
                vec![
                    jaas::module(&config)
                        .map_err(|error| SecurityError(format!("sasl.jaas.config: {error}")))?,
                ]
            }
            None => {
                let mut sections = jaas::SystemProperties::from_environment().jaas_sections()?;
                sections.remove("KafkaClient").unwrap_or_default()
            }
        };
        if mechanism == Mechanism::OAuthBearer {
            modules.sort_by_key(|module| module.class != mechanism.login_module());
            let tokens = AccessTokens::read(key, modules.first())?;
            return Ok(Self { mechanism, credentials: Credentials::Token(tokens) });
        }
        let reason = if modules.is_empty() {
            "Login module not specified in JAAS config, and KAFKA_OPTS names no JAAS file with a KafkaClient section"
        } else {
            "username and password are required"
        };
        let login = modules.iter().find_map(|module| Self::of_module(mechanism, module));
        login.ok_or_else(|| SecurityError(format!("sasl.jaas.config: {reason}")))
    }

    /// Reads the user name and password from a JAAS login module. Returns `None` if either is missing.
    pub fn of_module(mechanism: Mechanism, module: &jaas::Module) -> Option<Self> {
        let option = |name: &str| module.options.get(name).cloned();
        let is_token = option("tokenauth").is_some_and(|text| text.eq_ignore_ascii_case("true"));
        let credentials =
            Credentials::Password { user: option("username")?, password: option("password")?, is_token };
        Some(Self { mechanism, credentials })
    }

    /// Authenticates a new connection. Returns the session lifetime, or `None` if it is unlimited.
    pub(crate) async fn run(&self, connection: &Connection) -> Result<Option<Duration>, ClientError> {
        let handshake = SaslHandshakeRequest { mechanism: self.mechanism.name().into() };
        let response = connection.send_at(1, &handshake).await?;
        if response.error_code != 0 {
            let offered: Vec<_> = response.mechanisms.iter().map(|name| &**name).collect();
            let message = format!("the broker offers {}, not {}", offered.join(", "), self.mechanism.name());
            return Err(Refused { code: response.error_code.into(), message: Some(message) }.into());
        }
        match (&self.credentials, self.mechanism) {
            (Credentials::Token(tokens), _) => authenticate_oauthbearer(connection, tokens).await,
            (Credentials::Password { user, password, is_token }, Mechanism::Scram(hash)) => {
                let exchange = ClientExchange::new(hash, user, password);
                authenticate_scram(connection, if *is_token { exchange.by_token() } else { exchange }).await
            }
            (Credentials::Password { user, password, .. }, _) => {
                sasl_authenticate(connection, format!("\0{user}\0{password}"))
                    .await
                    .map(|(_, lifetime)| lifetime)
            }
        }
    }
}

async fn authenticate_scram(
    connection: &Connection,
    exchange: ClientExchange,
) -> Result<Option<Duration>, ClientError> {
    let (challenge, _) = sasl_authenticate(connection, exchange.first()).await?;
    let protocol_error = || failed("the broker sent an invalid SCRAM message".to_owned());
    let (last, expected) = exchange.answer(&challenge).ok_or_else(protocol_error)?;
    let (signature, lifetime) = sasl_authenticate(connection, last).await?;
    if signature == expected.as_bytes() { Ok(lifetime) } else { Err(protocol_error()) }
}

async fn authenticate_oauthbearer(
    connection: &Connection,
    tokens: &AccessTokens,
) -> Result<Option<Duration>, ClientError> {
    let message = tokens.message().await.map_err(|error| match error.may_pass {
        true => ClientError::Dial { address: connection.address().to_owned(), reason: error.reason },
        false => failed(error.reason),
    })?;
    let (rejection, lifetime) = sasl_authenticate(connection, message).await?;
    if !rejection.is_empty() {
        // The broker waits for this acknowledgement before it fails the authentication.
        sasl_authenticate(connection, bearer::ACKNOWLEDGED.to_owned()).await?;
        return Err(failed(String::from_utf8_lossy(&rejection).into_owned()));
    }
    Ok(lifetime)
}

fn failed(reason: String) -> ClientError {
    Refused { code: ErrorCode::SaslAuthenticationFailed, message: Some(reason) }.into()
}

/// Sends one SASL message. Returns the broker's response and the session lifetime.
async fn sasl_authenticate(
    connection: &Connection,
    message: String,
) -> Result<(bytes::Bytes, Option<Duration>), ClientError> {
    let response = connection.send(&SaslAuthenticateRequest { auth_bytes: message.into() }).await?;
    Refused::check(response.error_code, response.error_message.as_ref())?;
    let lifetime = u64::try_from(response.session_lifetime_ms).ok().filter(|ms| *ms > 0);
    Ok((response.auth_bytes, lifetime.map(Duration::from_millis)))
}
