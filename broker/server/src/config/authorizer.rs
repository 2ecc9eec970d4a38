//! Whether there is access control, and who stands above it.

use std::collections::BTreeSet;

use anyhow::ensure;

/// The part of access control that is configured.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AccessSettings {
    /// Principals above every rule, such as `User:admin`.
    pub(crate) super_users: BTreeSet<String>,
    /// `allow.everyone.if.no.acl.found`.
    pub(crate) is_open_without_rules: bool,
}

/// The authorizer of Apache Kafka.
const STANDARD: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
/// Those of its older versions, whose rules mean the same.
const FORMER: [&str; 2] =
    ["kafka.security.authorizer.AclAuthorizer", "kafka.security.auth.SimpleAclAuthorizer"];

/// Reads `super.users`: semicolons part them, as names of certificates hold commas.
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

/// Whether the authorizer of this name has rules to obey.
pub(super) fn is_enabled(class: &str, is_open_without_rules: bool) -> anyhow::Result<bool> {
    if class.is_empty() || class == STANDARD || FORMER.contains(&class) {
        return Ok(!class.is_empty());
    }
    ensure!(
        is_open_without_rules,
        "authorizer.class.name={class} is a Java class, and there is none here: write {STANDARD}"
    );
    tracing::warn!("the rules of the cluster are obeyed as by {STANDARD}, not as by {class}");
    Ok(true)
}
