//! Obtains a client's access tokens, either from a file or from the identity provider with the client credentials grant (RFC
//! 6749, section 4.4).
//!
//! Source: `OAuthBearerLoginCallbackHandler` and `ClientCredentialsJwtRetriever` of Apache Kafka.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use form_urlencoded::byte_serialize;
use milena_sync::Mutex;
use serde_json::Value;
use tokio::time::Instant;

use super::http::{Endpoint, NoDocument, Place};
use super::{Lookup, SecurityError, bearer, jaas, jwt};

/// The fraction of a token's lifetime for which the token is reused.
const LIFETIME_FRACTION: f64 = 0.8;
/// Longer token lifetimes are capped at this value before they are multiplied by `LIFETIME_FRACTION`.
const LIFETIME_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Prefix of the JAAS options that are sent as SASL extensions.
const EXTENSION: &str = "extension_";
/// Config keys that select a token retrieval method which Apache Kafka has, but this client does not.
const UNSUPPORTED_KEYS: [&str; 2] =
    ["sasl.oauthbearer.assertion.file", "sasl.oauthbearer.assertion.claim.iss"];

/// A source of access tokens. Clones share it.
#[derive(Clone, derive_more::Debug)]
#[debug("AccessTokens")]
pub(super) struct AccessTokens(Arc<Inner>);

struct Inner {
    origin: TokenSource,
    extensions: Vec<(String, String)>,
    /// The cached token and the time until which it is reused.
    fetched: Mutex<Option<(String, Instant)>>,
}

enum TokenSource {
    Static(String),
    File(Place),
    Provider { endpoint: Endpoint, client: (String, String), form: String },
}

impl AccessTokens {
    /// Creates a source with one fixed token that is never renewed.
    pub(super) fn from_token(token: String) -> Self {
        Self(Arc::new(Inner {
            origin: TokenSource::Static(token),
            extensions: Vec::new(),
            fetched: Mutex::default(),
        }))
    }

    /// Reads the `sasl.oauthbearer.*` keys of a client, and the options of its login module.
    pub(super) fn read(key: Lookup<'_>, module: Option<&jaas::Module>) -> Result<Self, SecurityError> {
        let option = |name: &str| module.and_then(|module| module.options.get(name)).cloned();
        let optional = |name: &str, older: &str| {
            let value = key(name).or_else(|| option(older)).map(|value| value.trim().to_owned());
            value.filter(|value| !value.is_empty())
        };
        let required = |name: &str, older: &str| {
            optional(name, older).ok_or_else(|| SecurityError(format!("{name} is required for OAUTHBEARER")))
        };
        if let Some(name) = UNSUPPORTED_KEYS.iter().find(|name| key(name).is_some()) {
            return Err(SecurityError(format!("{name} is not supported: use a client secret")));
        }
        let location = Place::new(&required("sasl.oauthbearer.token.endpoint.url", "")?, &option);
        let location = location
            .map_err(|error| SecurityError(format!("sasl.oauthbearer.token.endpoint.url: {error}")))?;
        let origin = match location {
            Place::File(_) => TokenSource::File(location),
            Place::Server(endpoint) => {
                let mut client = [
                    required("sasl.oauthbearer.client.credentials.client.id", "clientId")?,
                    required("sasl.oauthbearer.client.credentials.client.secret", "clientSecret")?,
                ];
                if key("sasl.oauthbearer.header.urlencode").is_some_and(|it| it.trim() == "true") {
                    client = client.map(|text| byte_serialize(text.as_bytes()).collect());
                }
                let mut form = "grant_type=client_credentials".to_owned();
                if let Some(scope) = optional("sasl.oauthbearer.scope", "scope") {
                    form.push_str("&scope=");
                    form.extend(byte_serialize(scope.as_bytes()));
                }
                TokenSource::Provider { endpoint, client: client.into(), form }
            }
        };
        let options = module.into_iter().flat_map(|module| &module.options);
        let extensions = options
            .filter_map(|(name, value)| Some((name.strip_prefix(EXTENSION)?.to_owned(), value.clone())));
        let extensions = extensions.collect();
        Ok(Self(Arc::new(Inner { origin, extensions, fetched: Mutex::default() })))
    }

    /// Returns the client's first SASL message.
    pub(super) async fn message(&self) -> Result<String, NoDocument> {
        let token = self.token().await?;
        let extensions = self.0.extensions.iter().map(|(name, value)| (&**name, &**value));
        bearer::first_message(&token, extensions).ok_or_else(|| NoDocument {
            reason: "the token or an extension_ option contains invalid characters".to_owned(),
            may_pass: false,
        })
    }

    async fn token(&self) -> Result<String, NoDocument> {
        let (endpoint, (user, password), form) = match &self.0.origin {
            TokenSource::Static(token) => return Ok(token.clone()),
            TokenSource::File(location) => {
                return Ok(String::from_utf8_lossy(&location.read().await?).trim().to_owned());
            }
            TokenSource::Provider { endpoint, client, form } => (endpoint, client, form),
        };
        let fetched = || self.0.fetched.lock();
        if let Some((token, _)) = fetched().as_ref().filter(|(_, end)| *end > Instant::now()) {
            return Ok(token.clone());
        }
        let response = endpoint.post(user, password, form.clone()).await?;
        let token = parse_token(&response).ok_or_else(|| NoDocument {
            reason: "the response of the token endpoint has no access_token".to_owned(),
            may_pass: false,
        })?;
        let lifetime = jwt::expires_at(&token).and_then(|end| end.duration_since(SystemTime::now()).ok());
        let reuse_for = lifetime.unwrap_or(Duration::ZERO).min(LIFETIME_MAX).mul_f64(LIFETIME_FRACTION);
        *fetched() = Some((token.clone(), Instant::now() + reuse_for));
        Ok(token)
    }
}

/// Extracts the token from a response of the token endpoint.
fn parse_token(response: &[u8]) -> Option<String> {
    let response: Value = serde_json::from_slice(response).ok()?;
    let tokens = ["access_token", "id_token"].iter().filter_map(|name| response.get(name)?.as_str());
    tokens.map(str::trim).find(|token| !token.is_empty()).map(str::to_owned)
}
