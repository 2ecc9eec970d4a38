//! Validation of topic names, with Kafka's error messages.

/// The maximum length of a topic name, in characters.
pub const LENGTH_MAX: usize = 249;
/// The topic of committed offsets and groups.
pub const CONSUMER_OFFSETS: &str = "__consumer_offsets";
/// The topic of transactions.
pub const TRANSACTION_STATE: &str = "__transaction_state";
/// The topic of share group state.
pub const SHARE_GROUP_STATE: &str = "__share_group_state";
/// The name of the metadata log. Clients cannot create a topic with this name.
pub const CLUSTER_METADATA: &str = "__cluster_metadata";

/// Returns true if the topic is reported to clients as internal.
pub fn is_internal(name: &str) -> bool {
    [CONSUMER_OFFSETS, TRANSACTION_STATE, SHARE_GROUP_STATE].contains(&name)
}

/// Why a topic name is invalid. The text is the message for the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TopicNameError {
    /// The name is empty.
    #[error("Topic name is invalid: the empty string is not allowed")]
    Empty,
    /// The name is `.` or `..`.
    #[error("Topic name is invalid: '{0}' is not allowed")]
    Reserved(String),
    /// The name has more than [`LENGTH_MAX`] characters.
    #[error("Topic name is invalid: the length of '{0}' is longer than the max allowed length {LENGTH_MAX}")]
    TooLong(String),
    /// The name contains a character that is not allowed.
    #[error(
        "Topic name is invalid: '{0}' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"
    )]
    IllegalCharacter(String),
}

/// Validates a topic name.
pub fn validate(name: &str) -> Result<(), TopicNameError> {
    if name.is_empty() {
        Err(TopicNameError::Empty)
    } else if name == "." || name == ".." {
        Err(TopicNameError::Reserved(name.to_owned()))
    } else if name.chars().count() > LENGTH_MAX {
        Err(TopicNameError::TooLong(name.to_owned()))
    } else if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte)) {
        Err(TopicNameError::IllegalCharacter(name.to_owned()))
    } else {
        Ok(())
    }
}

/// Returns the name as it appears in metric names, where `.` becomes `_`. Two topics with the same result collide: metrics cannot
/// distinguish them. Returns `None` for a name without `.` and `_`, because such a name cannot collide.
pub fn metric_name(name: &str) -> Option<String> {
    name.contains(['.', '_']).then(|| name.replace('.', "_"))
}

#[cfg(test)]
mod tests {
    use super::{metric_name, validate};

    #[test]
    fn names_follow_the_rules_of_kafka() {
        for good in ["a", "truck_gps", "ecommerce.order.event.created.v1", "...", &"a".repeat(249)] {
            assert_eq!(validate(good), Ok(()), "{good}");
        }
        let error_text = |name: &str| validate(name).expect_err("rejected").to_string();
        assert_eq!(error_text(""), "Topic name is invalid: the empty string is not allowed");
        assert_eq!(error_text(".."), "Topic name is invalid: '..' is not allowed");
        let message = "Topic name is invalid: 'a b' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'";
        assert_eq!(error_text("a b"), message);
        assert!(error_text(&"a".repeat(250)).ends_with("is longer than the max allowed length 249"));
        assert!(error_text("grün").contains("other than ASCII"));
    }

    #[test]
    fn names_look_alike_when_only_dots_and_underscores_differ() {
        assert_eq!(metric_name("a.b"), metric_name("a_b"));
        assert_eq!(metric_name("a-b"), None);
    }
}
