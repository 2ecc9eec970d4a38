//! Validates access tokens (JWT) against the signing keys of an identity provider (JWKS).
//!
//! A token is accepted if it is signed by one of the provider's keys, is currently valid, has the expected audience and issuer,
//! and has an `iat` claim. Keys are looked up by id. Shared-secret (HMAC) keys are ignored, because anyone who can read the
//! provider's key set would know the secret.
//!
//! Source: RFC 7515, 7517 and 7519; `BrokerJwtValidator` and `OAuthBearerUnsecuredValidatorCallbackHandler` of Apache Kafka.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{Jwk, KeyAlgorithm, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Header, Validation};
use serde::Deserialize as _;
use serde_json::{Map, Value};

/// Maximum number of keys of one provider. Real providers have only a few.
pub const KEYS_MAX: usize = 1000;
/// Maximum number of characters of a key id that an error message includes.
const KEY_ID_CHARS_MAX: usize = 100;

/// The keys of an identity provider.
#[derive(Debug, Default)]
pub struct KeySet(Vec<SigningKey>);

#[derive(Debug)]
struct SigningKey {
    id: Option<String>,
    /// The algorithm that the key is restricted to. `None` allows every algorithm of its key type.
    algorithm: Option<KeyAlgorithm>,
    key: DecodingKey,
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
    pub fn parse(document: &[u8]) -> Result<Self, String> {
        let document: Value = serde_json::from_slice(document)
            .map_err(|error| format!("not a set of keys in JSON: {error}"))?;
        let listed = document.get("keys").and_then(Value::as_array);
        let listed = listed.ok_or("not a set of keys in JSON: the list called keys is missing")?;
        if listed.len() > KEYS_MAX {
            return Err(format!("the key set has {} keys, more than the limit of {KEYS_MAX}", listed.len()));
        }
        let keys: Vec<_> = listed.iter().filter_map(SigningKey::read).collect();
        if keys.is_empty() {
            return Err("the key set is unusable: none of its keys is a signing key".to_owned());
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
        jsonwebtoken::decode_header(token).map_or(true, |header| self.find_key(&header).is_some())
    }

    fn find_key(&self, header: &Header) -> Option<&DecodingKey> {
        let token_algorithm = KeyAlgorithm::from(header.alg);
        let found = self.0.iter().find(|known| {
            (header.kid.is_none() || header.kid == known.id)
                && known.key.family() == header.alg.family()
                && known.algorithm.is_none_or(|algorithm| algorithm == token_algorithm)
        });
        found.map(|found| &found.key)
    }
}

impl SigningKey {
    fn read(listed: &Value) -> Option<Self> {
        let listed = Jwk::deserialize(listed).ok()?;
        let key = DecodingKey::from_jwk(&listed).ok()?;
        let signs = listed.common.public_key_use.is_none_or(|it| it == PublicKeyUse::Signature);
        let is_public = key.family() != AlgorithmFamily::Hmac;
        let (id, algorithm) = (listed.common.key_id, listed.common.key_algorithm);
        (signs && is_public).then_some(Self { id, algorithm, key })
    }
}

impl TokenRules {
    /// Checks a signed token.
    ///
    /// # Errors
    /// Returns the first validation failure.
    pub fn check(&self, token: &str, keys: &KeySet) -> Result<AccessToken, Invalid> {
        let header = jsonwebtoken::decode_header(token).map_err(|_| "the token is not a signed JWT")?;
        let key = keys.find_key(&header).ok_or_else(|| {
            let id: String = header.kid.iter().flat_map(|id| id.chars()).take(KEY_ID_CHARS_MAX).collect();
            format!("the identity provider has no key {id:?} for the algorithm {:?}", header.alg)
        })?;
        let claims = jsonwebtoken::decode::<Map<String, Value>>(token, key, &self.validation(header.alg));
        let claims = Claims(claims.map_err(|error| self.reason(error.kind()))?.claims);
        if claims.time("iat")?.is_none() {
            return Err(missing("iat"));
        }
        self.check_claims(&claims)
    }

    /// Checks an unsigned token.
    ///
    /// # Errors
    /// Returns the first validation failure.
    pub fn check_unsigned(&self, token: &str) -> Result<AccessToken, Invalid> {
        let parts: Vec<&str> = token.split('.').collect();
        let [header, claims, ""] = parts[..] else { return Err("the token is not an unsigned JWT".into()) };
        let read = |part: &str| {
            let bytes = BASE64_URL_SAFE_NO_PAD.decode(part.trim_end_matches('=')).ok()?;
            serde_json::from_slice::<Map<String, Value>>(&bytes).ok()
        };
        let is_unsigned = read(header).is_some_and(|header| header.get("alg") == Some(&"none".into()));
        let claims = read(claims).filter(|_| is_unsigned).ok_or("the token is not an unsigned JWT")?;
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

    fn validation(&self, algorithm: Algorithm) -> Validation {
        let mut validation = Validation::new(algorithm);
        // `jsonwebtoken` subtracts the leeway from the current Unix time. Cap the leeway so that this cannot underflow.
        validation.leeway = self.clock_skew.as_secs().min(jsonwebtoken::get_current_timestamp());
        validation.validate_nbf = true;
        if !self.audiences.is_empty() {
            validation.set_audience(&self.audiences);
            validation.required_spec_claims.insert("aud".to_owned());
        }
        if let Some(issuer) = &self.issuer {
            validation.set_issuer(&[issuer]);
            validation.required_spec_claims.insert("iss".to_owned());
        }
        validation
    }

    fn reason(&self, kind: &ErrorKind) -> Invalid {
        match kind {
            ErrorKind::InvalidSignature => "the signature of the token is wrong".into(),
            ErrorKind::ExpiredSignature => EXPIRED.into(),
            ErrorKind::ImmatureSignature => "the token is not valid yet".into(),
            ErrorKind::InvalidIssuer => "the token has an unexpected issuer".into(),
            ErrorKind::InvalidAudience if self.audiences.is_empty() => {
                "the token names an audience, and sasl.oauthbearer.expected.audience is not set".into()
            }
            ErrorKind::InvalidAudience => "the token is for another audience".into(),
            ErrorKind::MissingRequiredClaim(name) => missing(name),
            _ => "the token cannot be read".into(),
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
        let user = claims.0.get(&self.user_claim).and_then(Value::as_str).map(str::trim);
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

fn missing(claim: &str) -> Invalid {
    format!("the token has no {claim}").into()
}

struct Claims(Map<String, Value>);

impl Claims {
    fn unchecked(token: &str) -> Option<Self> {
        jsonwebtoken::dangerous::insecure_decode_claims(token).ok().map(Self)
    }

    /// Reads a time claim, in seconds since the Unix epoch.
    fn time(&self, name: &str) -> Result<Option<SystemTime>, Invalid> {
        let Some(value) = self.0.get(name).filter(|value| !value.is_null()) else { return Ok(None) };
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
            listed.into_iter().flatten().map(str::trim).filter(|it| !it.is_empty()).collect();
        let wrong = || format!("{name} of the token has an entry that is empty or appears twice").into();
        if scopes.len() == count { Ok(scopes) } else { Err(wrong()) }
    }
}

#[cfg(test)]
mod tests;
