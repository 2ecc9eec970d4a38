//! Authorizer configuration: whether ACLs are enforced, and which principals are super users.

use std::collections::BTreeSet;

use anyhow::ensure;
use milena_core::config::unsupported::{LEGACY_AUTHORIZERS, STANDARD_AUTHORIZER};

/// The static authorization settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AccessSettings {
    /// Principals to which ACLs do not apply, such as `User:admin`.
    pub(crate) super_users: BTreeSet<String>,
    /// `allow.everyone.if.no.acl.found`.
    pub(crate) allow_if_no_acl: bool,
}

/// Parses `super.users`. The separator is a semicolon, because certificate names contain commas.
pub(super) fn super_users(text: &str) -> anyhow::Result<BTreeSet<String>> {
    let users = text.split(';').map(str::trim).filter(|user| !user.is_empty());
    users
        .map(|user| {
            let is_principal = user.split_once(':').is_some_and(|(kind, _)| !kind.is_empty());
            ensure!(is_principal, "expected a string in format principalType:principalName but got {user}");
            Ok(user.to_owned())
        })
        .collect()
}

/// Returns true if this authorizer class enables ACL enforcement.
pub(super) fn is_enabled(class: &str) -> anyhow::Result<bool> {
    ensure!(
        class.is_empty() || class == STANDARD_AUTHORIZER || LEGACY_AUTHORIZERS.contains(&class),
        "authorizer.class.name={class} is not supported because Milena cannot load Java classes: use {STANDARD_AUTHORIZER}"
    );
    Ok(!class.is_empty())
}
