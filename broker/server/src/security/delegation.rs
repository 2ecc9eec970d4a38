//! The secrets of delegation tokens. That of each is its id, signed by `delegation.token.secret.key`; no record holds it.
//!
//! A token is a login by SCRAM, in which its secret is the password. To hash that takes milliseconds, so what comes of it is kept.
//!
//! Source: `DelegationTokenManager` of Apache Kafka.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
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

use crate::runtime::task;

/// Hashed secrets that are kept; all are forgotten when there would be more.
const HASHED_MAX: usize = 10_000;

/// Signs tokens; clones share what was hashed.
#[derive(Clone)]
pub(crate) struct TokenSecrets(Arc<Inner>);

struct Inner {
    key: String,
    hashed: Mutex<BTreeMap<(ByteString, Hash), Credential>>,
}

/// Without the key.
impl std::fmt::Debug for TokenSecrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TokenSecrets")
    }
}

/// A token by which somebody logs in.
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

    /// The secret of the token with this id.
    pub(crate) fn of(&self, id: &str) -> Bytes {
        Hash::Sha512.hmac(self.0.key.as_bytes(), id.as_bytes()).into()
    }

    /// The id of the token that has this secret.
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
        BASE64_STANDARD.encode(self.of(id))
    }

    /// What somebody is held to who logs in by a token; `None` for one that has expired.
    pub(crate) async fn known(&self, token: &DelegationTokenRecord, hash: Hash) -> Option<KnownToken> {
        let expires_ms = u64::try_from(token.expiration_timestamp.min(token.max_timestamp)).ok()?;
        let expires_at = UNIX_EPOCH.checked_add(Duration::from_millis(expires_ms))?;
        let owner = Principal::parse(&token.owner).filter(|_| expires_at > SystemTime::now())?;
        let credential = self.credential(token.token_id.clone(), hash).await?;
        Some(KnownToken { credential, owner: Principal { by_token: true, ..owner }, expires_at })
    }

    async fn credential(&self, id: ByteString, hash: Hash) -> Option<Credential> {
        let hashed = || self.0.hashed.lock().unwrap_or_else(PoisonError::into_inner);
        let place = (id.clone(), hash);
        if let Some(credential) = hashed().get(&place) {
            return Some(credential.clone());
        }
        let password = self.password(&id);
        let credential = task::spawn_blocking(move || hash.new_credential(&password)).await.ok()?;
        let mut hashed = hashed();
        if hashed.len() >= HASHED_MAX {
            hashed.clear();
        }
        hashed.insert(place, credential.clone());
        Some(credential)
    }
}
