//! Delegation token secrets. A token's secret is its id, signed with `delegation.token.secret.key`. No metadata record contains
//! the secret.
//!
//! A client authenticates with a token through SCRAM, with the secret as the password. Hashing the password takes milliseconds,
//! so the result is cached.
//!
//! Source: `DelegationTokenManager` of Apache Kafka.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use bytestring::ByteString;
use milena_client::security::is_same_secret;
use milena_client::security::scram::{Credential, Hash};
use milena_core::metadata::MetadataImage;
use milena_core::principal::Principal;
use milena_protocol::messages::metadata_records::DelegationTokenRecord;
use milena_sync::Mutex;

use crate::runtime::task;

/// Maximum number of cached credentials. The whole cache is cleared when it is full.
const HASHED_MAX: usize = 10_000;

/// Signs tokens. Clones share the credential cache.
#[derive(Clone, derive_more::Debug)]
#[debug("TokenSecrets")]
pub(crate) struct TokenSecrets(Arc<Inner>);

struct Inner {
    key: String,
    hashed: Mutex<BTreeMap<(ByteString, Hash), Credential>>,
}

/// A valid token with which a client can authenticate.
#[derive(Debug, Clone)]
pub(crate) struct KnownToken {
    pub(super) credential: Credential,
    pub(super) owner: Principal,
    pub(super) expires_at: SystemTime,
}

impl TokenSecrets {
    pub(super) fn new(key: &str) -> Self {
        Self(Arc::new(Inner { key: key.to_owned(), hashed: Mutex::default() }))
    }

    /// Returns the secret of the token with this id.
    pub(crate) fn secret_for(&self, id: &str) -> Bytes {
        Hash::Sha512.hmac(self.0.key.as_bytes(), id.as_bytes()).into()
    }

    /// Returns the id of the token that has this secret.
    pub(crate) async fn find(&self, secret: Bytes, image: Arc<MetadataImage>) -> Option<ByteString> {
        let secrets = self.clone();
        let find = move || {
            let secret = BASE64_STANDARD.encode(secret);
            let mut ids = image.tokens().map(|token| &token.token_id);
            ids.find(|id| is_same_secret(&secrets.password(id), &secret)).cloned()
        };
        task::spawn_blocking(find).await.ok().flatten()
    }

    fn password(&self, id: &str) -> String {
        BASE64_STANDARD.encode(self.secret_for(id))
    }

    /// Returns the credential, owner and expiry time for authentication with `token`, or `None` if it has expired.
    pub(crate) async fn resolve(&self, token: &DelegationTokenRecord, hash: Hash) -> Option<KnownToken> {
        let expires_ms = u64::try_from(token.expiration_timestamp.min(token.max_timestamp)).ok()?;
        let expires_at = UNIX_EPOCH.checked_add(Duration::from_millis(expires_ms))?;
        let owner = Principal::parse(&token.owner).filter(|_| expires_at > SystemTime::now())?;
        let credential = self.credential(token.token_id.clone(), hash).await?;
        Some(KnownToken { credential, owner: Principal { by_token: true, ..owner }, expires_at })
    }

    async fn credential(&self, id: ByteString, hash: Hash) -> Option<Credential> {
        let hashed = || self.0.hashed.lock();
        let cache_key = (id.clone(), hash);
        if let Some(credential) = hashed().get(&cache_key) {
            return Some(credential.clone());
        }
        let password = self.password(&id);
        let credential = task::spawn_blocking(move || hash.new_credential(&password)).await.ok()?;
        let mut hashed = hashed();
        if hashed.len() >= HASHED_MAX {
            hashed.clear();
        }
        hashed.insert(cache_key, credential.clone());
        Some(credential)
    }
}
