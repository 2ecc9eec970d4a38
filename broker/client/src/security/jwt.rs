//! Validates access tokens (JWT) against the signing keys of an identity provider (JWKS).
//!
//! A token is accepted if it is signed by one of the provider's keys, is currently valid, has the expected audience and issuer,
//! and has an `iat` claim. Keys are looked up by id. Shared-secret (HMAC) keys are ignored, because anyone who can read the
//! provider's key set would know the secret.
//!
//! Source: RFC 7515, 7517 and 7519; `BrokerJwtValidator` and `OAuthBearerUnsecuredValidatorCallbackHandler` of Apache Kafka.

mod signing_key;

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde_json::{Map, Value};
use signing_key::{Header, SigningKey};

/// Maximum number of keys of one provider. Real providers have only a few.
pub const KEYS_MAX: usize = 1000;
/// Maximum number of characters of a key id or an algorithm name that an error message includes.
const KEY_ID_CHARS_MAX: usize = 100;

/// The keys of an identity provider.
#[derive(Debug, Default)]
pub struct KeySet(Vec<SigningKey>);

/// Why a JWKS document cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeySetError {
    /// The document is not JSON.
    #[error("not a set of keys in JSON: {0}")]
    Json(serde_json::Error),
    /// The document is other JSON.
    #[error("not a set of keys in JSON: the list called keys is missing")]
    NoList,
    /// The document has this many keys.
    #[error("the key set has {0} keys, more than the limit of {KEYS_MAX}")]
    TooManyKeys(usize),
    /// No key can verify a token.
    #[error("the key set is unusable: none of its keys is a signing key")]
    NoSigningKey,
}

/// The requirements that a token must meet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenRules {
    /// The token's audience must include one of these. If the list is empty, the token must have no audience.
    pub audiences: Vec<String>,
    /// The required issuer.
    pub issuer: Option<String>,
    /// The tolerated clock skew.
    pub clock_skew: Duration,
    /// The claim that names the user.
    pub user_claim: String,
    /// The claim that holds the scope.
    pub scope_claim: String,
    /// The required scopes.
    pub scopes: Vec<String>,
}

/// The user and expiry time of an accepted token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessToken {
    /// The user name.
    pub user: String,
    /// When the token expires.
    pub expires_at: SystemTime,
}

/// Why a token was rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invalid {
    /// A message for the log. It contains almost no data from the token.
    pub reason: String,
    /// The required scopes. Set only if a missing scope is the token's only problem.
    pub missing_scopes: Option<String>,
}

impl From<String> for Invalid {
    fn from(reason: String) -> Self {
        Self { reason, missing_scopes: None }
    }
}

impl From<&str> for Invalid {
    fn from(reason: &str) -> Self {
        reason.to_owned().into()
    }
}

impl KeySet {
    /// Parses a provider's JWKS document. Keys that are not public signing keys are skipped.
    ///
    /// # Errors
    /// Fails if the document is not a JWKS, has too many keys, or has no signing key.
    pub fn parse(document: &[u8]) -> Result<Self, KeySetError> {
        let document: Value =
            serde_json::from_str(&encoding_rs::UTF_8.decode(document).0).map_err(KeySetError::Json)?;
        let listed = document.get("keys").and_then(Value::as_array);
        let listed = listed.ok_or(KeySetError::NoList)?;
        if listed.len() > KEYS_MAX {
            return Err(KeySetError::TooManyKeys(listed.len()));
        }
        let keys: Vec<_> = listed.iter().filter_map(SigningKey::read).collect();
        if keys.is_empty() {
            return Err(KeySetError::NoSigningKey);
        }
        Ok(Self(keys))
    }

    /// Returns whether the set has no keys.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the set has the key that `token` refers to. Also returns true for a malformed token, because a missing key
    /// is not the reason why such a token fails.
    pub fn has_key_of(&self, token: &str) -> bool {
        SignedToken::parse(token).is_none_or(|token| self.find_key(&token.header).is_some())
    }

    fn find_key(&self, header: &Header) -> Option<&SigningKey> {
        let candidates = Vec::from_iter(self.0.iter().filter(|key| key.is_selected_by(header)));
        match candidates[..] {
            // As in jose4j, a provider may publish a key for RS256 and use it for RS512.
            [only] if only.is_for_rsa_signatures() => Some(only),
            _ => candidates.into_iter().find(|key| key.allows(&header.alg)),
        }
    }
}

/// The parts of a token whose signature is not verified yet.
struct SignedToken<'a> {
    header: Header,
    /// The encoded header and claims, which the signature covers.
    message: &'a str,
    claims: &'a str,
    signature: &'a str,
}

impl<'a> SignedToken<'a> {
    fn parse(token: &'a str) -> Option<Self> {
        let (message, signature) = token.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        let header: Header = serde_json::from_value(Value::Object(decode_object(header)?)).ok()?;
        (header.alg != "none" && !claims.contains('.')).then_some(Self { header, message, claims, signature })
    }
}

fn decode(part: &str) -> Option<Vec<u8>> {
    BASE64_URL_SAFE_NO_PAD.decode(part.trim_end_matches('=')).ok()
}

/// Trims like Java. `str::trim` also removes characters such as U+00A0, which would give two users one name.
fn trim(claim: &str) -> &str {
    claim.trim_matches(|it: char| it <= ' ')
}

fn decode_object(part: &str) -> Option<Map<String, Value>> {
    serde_json::from_slice(&decode(part)?).ok()
}

impl TokenRules {
    /// Checks a signed token.
    pub fn check(&self, token: &str, keys: &KeySet) -> Result<AccessToken, Invalid> {
        self.check_signed(token, keys, |claims| self.check_audience(claims))
    }

    /// Like [`Self::check`], but accepts a token with any audience or none.
    pub fn check_ignoring_audience(&self, token: &str, keys: &KeySet) -> Result<AccessToken, Invalid> {
        self.check_signed(token, keys, |_| Ok(()))
    }

    fn check_signed(
        &self,
        token: &str,
        keys: &KeySet,
        check_audience: impl FnOnce(&Claims) -> Result<(), Invalid>,
    ) -> Result<AccessToken, Invalid> {
        let SignedToken { header, message, claims, signature } =
            SignedToken::parse(token).ok_or("the token is not a signed JWT")?;
        let key = keys.find_key(&header).ok_or_else(|| {
            let shorten = |text: &str| text.escape_debug().take(KEY_ID_CHARS_MAX).collect::<String>();
            let (id, algorithm) = (shorten(header.kid.as_deref().unwrap_or_default()), shorten(&header.alg));
            format!("the identity provider has no key \"{id}\" for the algorithm {algorithm}")
        })?;
        if header.needs_extension() {
            return Err("the header of the token requires an unsupported extension".into());
        }
        key.verify(&header.alg, message.as_bytes(), &decode(signature).ok_or(UNREADABLE)?)?;
        let claims = Claims(decode_object(claims).ok_or(UNREADABLE)?);
        self.check_validity(&claims)?;
        self.check_issuer(&claims)?;
        check_audience(&claims)?;
        if claims.time("iat")?.is_none() {
            return Err(missing("iat"));
        }
        self.check_claims(&claims)
    }

    /// Checks an unsigned token.
    pub fn check_unsigned(&self, token: &str) -> Result<AccessToken, Invalid> {
        let parts: Vec<&str> = token.split('.').collect();
        let [header, claims, ""] = parts[..] else { return Err("the token is not an unsigned JWT".into()) };
        let is_unsigned =
            decode_object(header).is_some_and(|header| header.get("alg") == Some(&"none".into()));
        let claims =
            decode_object(claims).filter(|_| is_unsigned).ok_or("the token is not an unsigned JWT")?;
        let claims = Claims(claims);
        let now = SystemTime::now();
        let (earliest, latest) = (now.checked_sub(self.clock_skew), now.checked_add(self.clock_skew));
        if claims.time("iat")?.is_some_and(|issued| latest.is_some_and(|latest| issued > latest)) {
            return Err("the token was issued in the future".into());
        }
        if claims.time("exp")?.is_some_and(|end| earliest.is_some_and(|earliest| end <= earliest)) {
            return Err(EXPIRED.into());
        }
        self.check_claims(&claims)
    }

    fn check_validity(&self, claims: &Claims) -> Result<(), Invalid> {
        let now = SystemTime::now();
        let end = claims
            .time("exp")
            .ok()
            .flatten()
            .ok_or("the token has no exp, or its exp is not a valid time")?;
        if now.duration_since(end).is_ok_and(|since| since >= self.clock_skew) {
            return Err(EXPIRED.into());
        }
        let wait = claims.time("nbf")?.and_then(|start| start.duration_since(now).ok());
        if wait.is_some_and(|wait| wait > self.clock_skew) {
            return Err("the token is not valid yet".into());
        }
        Ok(())
    }

    fn check_issuer(&self, claims: &Claims) -> Result<(), Invalid> {
        if let Some(issuer) = self.issuer.as_deref()
            && claims.value("iss").ok_or_else(|| missing("iss"))?.as_str() != Some(issuer)
        {
            return Err("the token has an unexpected issuer".into());
        }
        Ok(())
    }

    fn check_audience(&self, claims: &Claims) -> Result<(), Invalid> {
        let audiences = match (claims.value("aud"), self.audiences.is_empty()) {
            (None, true) => return Ok(()),
            (None, false) => return Err(missing("aud")),
            (Some(_), true) => {
                return Err(
                    "the token names an audience, and sasl.oauthbearer.expected.audience is not set".into()
                );
            }
            (Some(Value::Array(audiences)), false) => audiences.as_slice(),
            (Some(audience), false) => std::slice::from_ref(audience),
        };
        let is_expected =
            |audience: &Value| self.audiences.iter().any(|it| audience.as_str() == Some(it.as_str()));
        if audiences.iter().all(Value::is_string) && audiences.iter().any(is_expected) {
            Ok(())
        } else {
            Err("the token is for another audience".into())
        }
    }

    /// Runs the checks that signed and unsigned tokens share. The caller has already checked expiry.
    fn check_claims(&self, claims: &Claims) -> Result<AccessToken, Invalid> {
        let expires_at = claims.time("exp")?.ok_or_else(|| missing("exp"))?;
        if claims.time("iat")?.is_some_and(|issued| issued >= expires_at) {
            return Err("the token expired before it was issued".into());
        }
        let scopes = claims.scopes(&self.scope_claim)?;
        if self.scopes.iter().any(|required| !scopes.contains(&**required)) {
            let scopes = self.scopes.join(", ");
            let reason = format!("the token lacks one of the scopes {scopes}");
            return Err(Invalid { reason, missing_scopes: Some(scopes) });
        }
        let user = claims.0.get(&self.user_claim).and_then(Value::as_str).map(trim);
        let user = user.filter(|user| !user.is_empty()).ok_or_else(|| missing(&self.user_claim))?;
        Ok(AccessToken { user: user.to_owned(), expires_at })
    }
}

/// Returns the token's expiry time without verifying its signature.
pub(super) fn expires_at(token: &str) -> Option<SystemTime> {
    Claims::unchecked(token)?.time("exp").ok()?
}

/// Returns the token's `sub` claim without verifying its signature.
pub fn subject(token: &str) -> Option<String> {
    Some(Claims::unchecked(token)?.0.get("sub")?.as_str()?.to_owned())
}

const EXPIRED: &str = "the token has expired";
const UNREADABLE: &str = "the token cannot be read";

fn missing(claim: &str) -> Invalid {
    format!("the token has no {claim}").into()
}

struct Claims(Map<String, Value>);

impl Claims {
    fn unchecked(token: &str) -> Option<Self> {
        decode_object(token.rsplit_once('.')?.0.split_once('.')?.1).map(Self)
    }

    fn value(&self, name: &str) -> Option<&Value> {
        self.0.get(name).filter(|value| !value.is_null())
    }

    /// Reads a time claim, in seconds since the Unix epoch.
    fn time(&self, name: &str) -> Result<Option<SystemTime>, Invalid> {
        let Some(value) = self.value(name) else { return Ok(None) };
        let seconds = value.as_f64().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        let time = seconds.and_then(|seconds| UNIX_EPOCH.checked_add(seconds));
        time.map(Some).ok_or_else(|| format!("the claim {name} of the token is not a valid time").into())
    }

    /// Returns the token's scopes. As in Apache Kafka, a string claim is one scope, even if it contains spaces.
    fn scopes(&self, name: &str) -> Result<BTreeSet<&str>, Invalid> {
        let listed = match self.0.get(name) {
            Some(Value::String(scope)) => vec![Some(&**scope)],
            Some(Value::Array(scopes)) => scopes.iter().map(Value::as_str).collect(),
            _ => Vec::new(),
        };
        let count = listed.len();
        let scopes: BTreeSet<&str> =
            listed.into_iter().flatten().map(trim).filter(|it| !it.is_empty()).collect();
        let wrong = || format!("{name} of the token has an entry that is empty or appears twice").into();
        if scopes.len() == count { Ok(scopes) } else { Err(wrong()) }
    }
}

#[cfg(test)]
mod tests;
