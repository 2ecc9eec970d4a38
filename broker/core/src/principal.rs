//! The principal of a connection, which identifies it for authorization, quotas and audit.

use std::sync::LazyLock;

use bytestring::ByteString;

pub mod mapping;

/// The principal type of clients.
pub const USER: ByteString = ByteString::from_static("User");

static ANONYMOUS: LazyLock<Principal> = LazyLock::new(|| Principal::user("ANONYMOUS"));

/// A principal, such as `User:alice`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, derive_more::Display)]
#[display("{kind}:{name}")]
pub struct Principal {
    /// `User` for every client.
    pub kind: ByteString,
    /// The principal's name.
    pub name: ByteString,
    /// Whether the client authenticated with a delegation token.
    pub by_token: bool,
}

impl Principal {
    /// Returns the principal of the user `name`.
    pub fn user(name: impl Into<ByteString>) -> Self {
        Self { kind: USER, name: name.into(), by_token: false }
    }

    /// Returns the principal of an unauthenticated client.
    pub fn anonymous() -> &'static Self {
        &ANONYMOUS
    }

    /// Returns true if both principals are the same user, regardless of how they authenticated.
    pub fn is_same_user(&self, other: &Self) -> bool {
        (&self.kind, &self.name) == (&other.kind, &other.name)
    }

    /// Parses a principal such as `User:alice`.
    pub fn parse(text: &str) -> Option<Self> {
        let (kind, name) = text.split_once(':').filter(|(kind, _)| !kind.is_empty())?;
        Some(Self { kind: kind.into(), name: name.into(), by_token: false })
    }
}
