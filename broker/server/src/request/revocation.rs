//! Decides when a SASL session ends because its credential was deleted or replaced.
//!
//! A session ends at once if its password or delegation token is gone. After a password change it continues for
//! [`OLD_PASSWORD_GRACE`], so that the client can get the new password first. Apache Kafka ends neither.

use std::time::Duration;

use milena_client::security::Mechanism;
use milena_core::metadata::MetadataImage;
use tokio::time::Instant;

use crate::runtime::clock;
use crate::security::SaslConfig;

/// How long a session outlives its password. With the delay of the checks, it ends within ten minutes.
const OLD_PASSWORD_GRACE: Duration = Duration::from_secs(9 * 60 + 45);

/// The credential with which a client has authenticated.
#[derive(Debug)]
pub(super) enum UsedCredential {
    /// `fingerprint` is the result of [`SaslConfig::password_fingerprint`] at the authentication.
    Password {
        user: String,
        mechanism: Mechanism,
        fingerprint: Option<String>,
    },
    DelegationToken {
        id: String,
    },
}

/// The credential of a session, and the time when its password was found to be replaced.
#[derive(Debug, Default)]
pub(super) struct Revocation {
    /// `None` before the authentication, and for an access token, which only expires.
    pub(super) credential: Option<UsedCredential>,
    replaced_at: Option<Instant>,
}

impl Revocation {
    /// Returns true if the session has used a delegation token that was removed or has expired.
    pub(super) fn has_token_ended(&self, token_expiry: impl FnOnce(&str) -> Option<i64>) -> bool {
        let Some(UsedCredential::DelegationToken { id }) = &self.credential else { return false };
        token_expiry(id).is_none_or(|end| end <= clock::now().0)
    }

    /// Returns the reason if the session must end.
    pub(super) fn check(
        &mut self,
        sasl: &SaslConfig,
        image: &MetadataImage,
        now: Instant,
    ) -> Option<&'static str> {
        if self.has_token_ended(|id| Some(image.token(id)?.expiration_timestamp)) {
            return Some("the delegation token of the client has expired");
        }
        let Some(UsedCredential::Password { user, mechanism, fingerprint }) = &self.credential else {
            return None;
        };
        let current = sasl.password_fingerprint(user, *mechanism, image);
        if current.is_none() {
            return Some("the user of the client was deleted");
        }
        self.replaced_at = (current != *fingerprint).then_some(self.replaced_at.unwrap_or(now));
        (now.duration_since(self.replaced_at?) >= OLD_PASSWORD_GRACE)
            .then_some("the password of the client was changed")
    }
}

#[cfg(test)]
mod tests {
    use milena_client::security::scram::Hash;
    use milena_protocol::Offset;
    use milena_protocol::messages::metadata_records::{MetadataRecord, UserScramCredentialRecord};

    use super::*;

    fn image(stored_key: &'static [u8]) -> MetadataImage {
        let record = UserScramCredentialRecord {
            name: "alice".into(),
            mechanism: Hash::Sha512 as i8,
            salt: bytes::Bytes::new(),
            stored_key: bytes::Bytes::from_static(stored_key),
            server_key: bytes::Bytes::new(),
            iterations: 4096,
        };
        let mut image = MetadataImage::default();
        image.replay(Offset(0), &MetadataRecord::from(record)).unwrap();
        image
    }

    #[test]
    fn session_outlives_its_password_by_less_than_ten_minutes() {
        let (sasl, old, new) = (SaslConfig::default(), image(b"old"), image(b"new"));
        let used = |image: &MetadataImage| {
            let mechanism = Mechanism::Scram(Hash::Sha512);
            let fingerprint = sasl.password_fingerprint("alice", mechanism, image);
            Some(UsedCredential::Password { user: "alice".to_owned(), mechanism, fingerprint })
        };
        let mut session = Revocation { credential: used(&old), replaced_at: None };
        let mut now = Instant::now();
        let changed = Some("the password of the client was changed");
        for (seconds, image, expected) in
            [(0, &old, None), (3600, &new, None), (540, &new, None), (50, &new, changed)]
        {
            now += Duration::from_secs(seconds);
            assert_eq!(session.check(&sasl, image, now), expected, "{seconds}");
        }
        session.credential = used(&new);
        assert_eq!(session.check(&sasl, &new, now), None, "the client has authenticated again");
        assert_eq!(
            session.check(&sasl, &MetadataImage::default(), now),
            Some("the user of the client was deleted")
        );
    }
}
