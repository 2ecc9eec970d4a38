//! Resolves which quota applies to a client, and which connections share it.
//!
//! The table lists the quotas from highest to lowest precedence. A user's quota is shared by all clients of that user. A default
//! quota gives each user or client id a separate limit.
//!
//! | set for | shared by connections with the same |
//! |---|---|
//! | the user and the client id | user and client id |
//! | the user and the default client id | user and client id |
//! | the user | user |
//! | the default user and the client id | user and client id |
//! | the default user and the default client id | user and client id |
//! | the default user | user |
//! | the client id | client id |
//! | the default client id | client id |
//!
//! Source: `ClientQuotaManager` of Apache Kafka. Deliberate difference: in Kafka, a client without a client id is exempt from the
//! default client id quota.

use std::collections::HashMap;

use bytestring::ByteString;

use crate::metadata::{ClientQuotas, QuotaEntity};

/// The entity type of users.
pub const USER: &str = "user";
/// The entity type of client ids.
pub const CLIENT_ID: &str = "client-id";
/// The entity type of IP addresses.
pub const IP: &str = "ip";

/// A quota type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Bytes of Produce requests per second.
    Produced,
    /// Bytes of fetched records per second.
    Fetched,
    /// Time spent on requests, in percent of one processor.
    Time,
    /// Partitions created and deleted per second.
    Mutations,
    /// New connections per second from one address.
    Connections,
}

impl Kind {
    /// The quota types that apply to users and client ids.
    pub const CLIENT_QUOTAS: [Self; 4] = [Self::Produced, Self::Fetched, Self::Time, Self::Mutations];

    /// Returns Kafka's configuration key for this quota type.
    pub const fn key(self) -> &'static str {
        match self {
            Self::Produced => "producer_byte_rate",
            Self::Fetched => "consumer_byte_rate",
            Self::Time => "request_percentage",
            Self::Mutations => "controller_mutation_rate",
            Self::Connections => "connection_creation_rate",
        }
    }
}

/// Client ids that begin with the same bytes up to this length share their usage. This limits the memory of the keys.
const CLIENT_ID_BYTES_MAX: usize = 256;

/// Identifies the connections that share a quota: those of a user, of a client id, or of both.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QuotaKey {
    /// `None` if the quota is shared across users.
    pub user: Option<ByteString>,
    /// `None` if the quota is shared across client ids.
    pub client_id: Option<ByteString>,
}

impl QuotaKey {
    /// Returns a copy that does not keep the request's buffer in memory.
    pub fn to_owned(&self) -> Self {
        let owned = |name: &ByteString| ByteString::from(&**name);
        Self { user: self.user.as_ref().map(owned), client_id: self.client_id.as_ref().map(owned) }
    }
}

/// All configured limits of one quota type.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Limits {
    users: HashMap<ByteString, UserLimits>,
    all_users: UserLimits,
    clients: ClientLimits,
}

#[derive(Debug, Clone, Default, PartialEq)]
struct UserLimits {
    clients: ClientLimits,
    user_rate: Option<f64>,
}

#[derive(Debug, Clone, Default, PartialEq)]
struct ClientLimits {
    named: HashMap<ByteString, f64>,
    all: Option<f64>,
}

impl ClientLimits {
    fn set(&mut self, name: Option<&ByteString>, rate: f64) {
        match name {
            Some(name) => drop(self.named.insert(name.clone(), rate)),
            None => self.all = Some(rate),
        }
    }

    fn get(&self, name: &ByteString) -> Option<f64> {
        self.named.get(name).copied().or(self.all)
    }
}

impl Limits {
    /// Extracts the limits of type `kind` from all quotas.
    pub fn new(quotas: &ClientQuotas, kind: Kind) -> Self {
        let mut limits = Self::default();
        for (entity, values) in quotas.iter() {
            // The comparison also skips NaN, which a metadata log written by Apache Kafka may contain.
            if let Some(rate) = values.get(kind.key()).filter(|rate| **rate > 0.0) {
                limits.set(entity, *rate);
            }
        }
        limits
    }

    fn set(&mut self, entity: &QuotaEntity, rate: f64) {
        let client = entity.get(CLIENT_ID).map(Option::as_ref);
        let user = entity.get(USER).map(|user| match user {
            Some(user) => self.users.entry(user.clone()).or_default(),
            None => &mut self.all_users,
        });
        match (user, client) {
            (Some(user), Some(client)) => user.clients.set(client, rate),
            (Some(user), None) => user.user_rate = Some(rate),
            (None, Some(client)) => self.clients.set(client, rate),
            (None, None) => {}
        }
    }

    /// Returns true if no limit of this type is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the rate per second that applies to a client, and the key of the connections that share this quota.
    pub fn for_client(&self, user: &ByteString, client_id: &ByteString) -> Option<(f64, QuotaKey)> {
        let key = |by_user: bool, by_client: bool| QuotaKey {
            user: by_user.then(|| user.clone()),
            client_id: by_client.then(|| {
                client_id.slice_ref(&client_id[..client_id.floor_char_boundary(CLIENT_ID_BYTES_MAX)])
            }),
        };
        let user_limit = |limits: &UserLimits| {
            let alone = limits.clients.get(client_id).map(|rate| (rate, key(true, true)));
            alone.or_else(|| limits.user_rate.map(|rate| (rate, key(true, false))))
        };
        let named = self.users.get(user).and_then(user_limit);
        let client_limit = || self.clients.get(client_id).map(|rate| (rate, key(false, true)));
        named.or_else(|| user_limit(&self.all_users)).or_else(client_limit)
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::Offset;
    use milena_protocol::messages::metadata_records::ClientQuotaRecord;

    use super::*;
    use crate::metadata::{MetadataImage, quota_record};

    type Names<'a> = [(&'a str, Option<&'a str>)];

    fn record(entity: &Names<'_>, key: &str, value: f64) -> ClientQuotaRecord {
        let entity = entity.iter().map(|(kind, name)| ((*kind).into(), name.map(Into::into)));
        quota_record(&entity.collect(), &key.into(), Some(value))
    }

    /// The quota levels in order of precedence.
    const LEVELS: [(&Names<'_>, (bool, bool)); 8] = [
        (&[(USER, Some("alice")), (CLIENT_ID, Some("app"))], (true, true)),
        (&[(USER, Some("alice")), (CLIENT_ID, None)], (true, true)),
        (&[(USER, Some("alice"))], (true, false)),
        (&[(USER, None), (CLIENT_ID, Some("app"))], (true, true)),
        (&[(USER, None), (CLIENT_ID, None)], (true, true)),
        (&[(USER, None)], (true, false)),
        (&[(CLIENT_ID, Some("app"))], (false, true)),
        (&[(CLIENT_ID, None)], (false, true)),
    ];

    #[test]
    fn first_configured_level_applies_and_determines_the_key() {
        let (user, client_id) = (ByteString::from("alice"), ByteString::from("app"));
        for first in 0..=LEVELS.len() {
            let mut image = MetadataImage::default();
            for (level, (entity, _)) in LEVELS.iter().enumerate().skip(first) {
                let record = record(entity, "producer_byte_rate", (level + 1) as f64);
                image.replay(Offset(0), &record.into()).unwrap();
            }
            let limits = Limits::new(image.quotas(), Kind::Produced);
            let expected = LEVELS.get(first).map(|(_, (by_user, by_client))| {
                let key = QuotaKey {
                    user: by_user.then(|| user.clone()),
                    client_id: by_client.then(|| client_id.clone()),
                };
                ((first + 1) as f64, key)
            });
            assert_eq!(limits.for_client(&user, &client_id), expected, "{first}");
            assert_eq!(limits.is_empty(), first == LEVELS.len());
            assert!(Limits::new(image.quotas(), Kind::Fetched).is_empty());
        }
    }

    #[test]
    fn others_have_the_defaults_alone() {
        let mut image = MetadataImage::default();
        for (entity, value) in [(LEVELS[0].0, 1.0), (LEVELS[2].0, 2.0), (LEVELS[7].0, f64::NAN)] {
            image.replay(Offset(0), &record(entity, "request_percentage", value).into()).unwrap();
        }
        let limits = Limits::new(image.quotas(), Kind::Time);
        let rate = |user: &'static str, client: &'static str| {
            limits.for_client(&user.into(), &client.into()).map(|(rate, _)| rate)
        };
        assert_eq!(rate("alice", "app"), Some(1.0));
        assert_eq!(rate("alice", "other"), Some(2.0));
        assert_eq!(rate("bob", "app"), None);
    }
}
