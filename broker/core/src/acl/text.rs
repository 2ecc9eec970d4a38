//! Formats ACLs for display: `Allow User:alice from * to Write on Topic Prefixed:orders`.

use core::fmt;

/// An ACL or ACL filter to display. The numeric fields hold Kafka's codes.
#[derive(Debug, Clone, Copy)]
#[allow(missing_docs, reason = "named as in Kafka's records")]
pub struct AclText<'a> {
    pub permission: i8,
    pub principal: &'a str,
    pub host: &'a str,
    pub operation: i8,
    pub kind: i8,
    pub pattern: i8,
    pub name: &'a str,
}

impl fmt::Display for AclText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { principal, host, name, .. } = self;
        let permission = name_for_code(&PERMISSIONS, self.permission);
        let (kind, pattern) = (name_for_code(&KINDS, self.kind), name_for_code(&PATTERNS, self.pattern));
        let operation = name_for_code(&OPERATIONS, self.operation);
        write!(f, "{permission} {principal} from {host} to {operation} on {kind} {pattern}:{name}")
    }
}

/// Names of Kafka's `AclPermissionType` values, starting at code 1.
pub const PERMISSIONS: [&str; 3] = ["Any", "Deny", "Allow"];
/// Names of Kafka's `ResourceType` values, starting at code 1.
pub const KINDS: [&str; 7] =
    ["Any", "Topic", "Group", "Cluster", "TransactionalId", "DelegationToken", "User"];
/// Names of Kafka's `PatternType` values, starting at code 1.
pub const PATTERNS: [&str; 4] = ["Any", "Match", "Literal", "Prefixed"];
/// Names of Kafka's `AclOperation` values, starting at code 1.
pub const OPERATIONS: [&str; 15] = [
    "Any",
    "All",
    "Read",
    "Write",
    "Create",
    "Delete",
    "Alter",
    "Describe",
    "ClusterAction",
    "DescribeConfigs",
    "AlterConfigs",
    "IdempotentWrite",
    "CreateTokens",
    "DescribeTokens",
    "TwoPhaseCommit",
];

/// Returns the name for a code, or `Unknown`. The first entry of `names` has code 1.
pub fn name_for_code(names: &[&'static str], number: i8) -> &'static str {
    let index = usize::try_from(number).ok().and_then(|number| number.checked_sub(1));
    index.and_then(|index| names.get(index)).copied().unwrap_or("Unknown")
}
