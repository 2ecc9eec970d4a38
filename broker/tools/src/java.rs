//! Reproduces Java's behaviour for Kafka's tools: exception messages, number formatting and topic name patterns.

use std::io::Write as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use milena_client::{ClientError, Refused};
use milena_core::java_regex::Pattern;
use milena_protocol::{ErrorCode, Timestamp};

use crate::failure::Failure;

/// The default message of each exception, used if the broker sent none. Source: `Errors` of Apache Kafka.
const MESSAGES: [(ErrorCode, &str); 38] = [
    (
        ErrorCode::UnknownServerError,
        "The server experienced an unexpected error when processing the request.",
    ),
    (
        ErrorCode::OffsetOutOfRange,
        "The requested offset is not within the range of offsets maintained by the server.",
    ),
    (ErrorCode::UnknownTopicOrPartition, "This server does not host this topic-partition."),
    (
        ErrorCode::LeaderNotAvailable,
        "There is no leader for this topic-partition as we are in the middle of a leadership election.",
    ),
    (ErrorCode::RequestTimedOut, "The request timed out."),
    (ErrorCode::CoordinatorLoadInProgress, "The coordinator is loading and hence can't process requests."),
    (ErrorCode::CoordinatorNotAvailable, "The coordinator is not available."),
    (ErrorCode::NotCoordinator, "This is not the correct coordinator."),
    (ErrorCode::InvalidTopicException, "The request attempted to perform an operation on an invalid topic."),
    (ErrorCode::InvalidGroupId, "The group id is invalid."),
    (ErrorCode::UnknownMemberId, "The coordinator is not aware of this member."),
    (ErrorCode::RebalanceInProgress, "The group is rebalancing, so a rejoin is needed."),
    (ErrorCode::TopicAuthorizationFailed, "Topic authorization failed."),
    (ErrorCode::GroupAuthorizationFailed, "Group authorization failed."),
    (ErrorCode::ClusterAuthorizationFailed, "Cluster authorization failed."),
    (ErrorCode::UnsupportedVersion, "The version of API is not supported."),
    (ErrorCode::TopicAlreadyExists, "Topic with this name already exists."),
    (ErrorCode::InvalidPartitions, "Number of partitions is below 1."),
    (
        ErrorCode::InvalidReplicationFactor,
        "Replication factor is below 1 or larger than the number of available brokers.",
    ),
    (ErrorCode::InvalidConfig, "Configuration is invalid."),
    (ErrorCode::NotController, "This is not the correct controller for this cluster."),
    (ErrorCode::PolicyViolation, "Request parameters do not satisfy the configured policy."),
    (ErrorCode::SecurityDisabled, "Security features are disabled."),
    (ErrorCode::SaslAuthenticationFailed, "SASL Authentication failed."),
    (ErrorCode::DelegationTokenAuthDisabled, "Delegation Token feature is not enabled."),
    (ErrorCode::DelegationTokenNotFound, "Delegation Token is not found on server."),
    (ErrorCode::DelegationTokenOwnerMismatch, "Specified Principal is not valid Owner/Renewer."),
    (
        ErrorCode::DelegationTokenRequestNotAllowed,
        "Delegation Token requests are not allowed on PLAINTEXT/1-way SSL channels and on delegation token authenticated \
         channels.",
    ),
    (ErrorCode::DelegationTokenAuthorizationFailed, "Delegation Token authorization failed."),
    (ErrorCode::DelegationTokenExpired, "Delegation Token is expired."),
    (ErrorCode::ControllerIdNotRegistered, "The given controller ID was not registered."),
    (ErrorCode::InvalidPrincipalType, "Supplied principalType is not supported."),
    (ErrorCode::NonEmptyGroup, "The group is not empty."),
    (ErrorCode::GroupIdNotFound, "The group id does not exist."),
    (ErrorCode::ElectionNotNeeded, "Leader election not needed for topic partition."),
    (
        ErrorCode::GroupSubscribedToTopic,
        "Deleting offsets of a topic is forbidden while the consumer group is actively subscribed to it.",
    ),
    (ErrorCode::BrokerIdNotRegistered, "The given broker ID was not registered."),
    (ErrorCode::VoterNotFound, "The voter is not part of the set of voters."),
];

/// Returns the current wall-clock time.
pub(crate) fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    Timestamp(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

/// Returns the message of the corresponding Java exception.
pub(crate) fn message(rejection: &Refused) -> String {
    let known = MESSAGES.iter().find(|(code, _)| *code == rejection.code);
    let default = || known.map_or(rejection.code.name(), |(_, message)| message).to_owned();
    rejection.message.clone().unwrap_or_else(default)
}

/// Returns the class name and message of the corresponding Java exception.
pub(crate) fn exception(rejection: &Refused) -> String {
    let package = if rejection.code == ErrorCode::InvalidRecord { "common" } else { "common.errors" };
    format!("org.apache.kafka.{package}.{}: {}", class_name(rejection.code), message(rejection))
}

/// Most classes are named after their error code. Source: `Errors` of Apache Kafka.
fn class_name(code: ErrorCode) -> String {
    let irregular = match code {
        ErrorCode::UnknownServerError => "UnknownServerException",
        ErrorCode::CorruptMessage => "CorruptRecordException",
        ErrorCode::RequestTimedOut => "TimeoutException",
        ErrorCode::MessageTooLarge => "RecordTooLargeException",
        ErrorCode::StaleControllerEpoch => "ControllerMovedException",
        ErrorCode::OffsetMetadataTooLarge => "OffsetMetadataTooLarge",
        ErrorCode::NetworkException => "NetworkException",
        ErrorCode::InvalidTopicException => "InvalidTopicException",
        ErrorCode::RecordListTooLarge => "RecordBatchTooLargeException",
        ErrorCode::TopicAuthorizationFailed => "TopicAuthorizationException",
        ErrorCode::GroupAuthorizationFailed => "GroupAuthorizationException",
        ErrorCode::ClusterAuthorizationFailed => "ClusterAuthorizationException",
        ErrorCode::TopicAlreadyExists => "TopicExistsException",
        ErrorCode::InvalidConfig => "InvalidConfigurationException",
        ErrorCode::OutOfOrderSequenceNumber => "OutOfOrderSequenceException",
        ErrorCode::DuplicateSequenceNumber => "DuplicateSequenceException",
        ErrorCode::InvalidProducerIdMapping => "InvalidPidMappingException",
        ErrorCode::InvalidTransactionTimeout => "InvalidTxnTimeoutException",
        ErrorCode::TransactionalIdAuthorizationFailed => "TransactionalIdAuthorizationException",
        ErrorCode::KafkaStorageError => "KafkaStorageException",
        ErrorCode::SaslAuthenticationFailed => "SaslAuthenticationException",
        ErrorCode::DelegationTokenAuthDisabled => "DelegationTokenDisabledException",
        ErrorCode::DelegationTokenRequestNotAllowed => "UnsupportedByAuthenticationException",
        ErrorCode::DelegationTokenAuthorizationFailed => "DelegationTokenAuthorizationException",
        ErrorCode::NonEmptyGroup => "GroupNotEmptyException",
        ErrorCode::PrincipalDeserializationFailure => "PrincipalDeserializationException",
        ErrorCode::FetchSessionTopicIdError => "FetchSessionTopicIdException",
        ErrorCode::InvalidRegularExpression => "InvalidRegularExpression",
        _ => return code.name().split('_').chain(["Exception"]).map(capitalized).collect(),
    };
    irregular.to_owned()
}

/// Formats the cause of a failed call as Java prints it.
pub(crate) fn cause(error: &ClientError) -> String {
    match error {
        ClientError::Refused(rejection) => exception(rejection),
        error => format!("org.apache.kafka.common.errors.TimeoutException: {error}"),
    }
}

fn capitalized(word: &str) -> String {
    word[..1].to_owned() + &word[1..].to_lowercase()
}

/// Formats a number as Java prints a `double`.
pub(crate) fn double(value: f64) -> String {
    let size = value.abs();
    if size == 0.0 || (1e-3..1e7).contains(&size) || !value.is_finite() {
        return match value {
            f64::INFINITY => "Infinity".to_owned(),
            f64::NEG_INFINITY => "-Infinity".to_owned(),
            _ => format!("{value:?}"),
        };
    }
    let text = format!("{value:E}");
    let (digits, exponent) = text.split_once('E').unwrap_or((&text, "0"));
    let point = if digits.contains('.') { "" } else { ".0" };
    format!("{digits}{point}E{exponent}")
}

/// A topic filter as in Kafka's tools: a Java regular expression that must match the whole name. A comma means "or", except in a
/// count such as `{1,3}`.
#[derive(Debug)]
pub(crate) struct TopicPattern(Pattern);

impl TopicPattern {
    pub(crate) fn new(pattern: &str) -> Result<Self, Failure> {
        let mut text = String::new();
        for letter in pattern.trim().chars().filter(|letter| *letter != ' ') {
            let is_or =
                letter == ',' && !text.trim_end_matches(|it: char| it.is_ascii_digit()).ends_with('{');
            text.push(if is_or { '|' } else { letter });
        }
        let invalid = |error| Failure::Failed(format!("{pattern} is an invalid regex: {error}"));
        Pattern::new(text.trim_matches(['"', '\''])).map(Self).map_err(invalid)
    }

    /// If the match exceeds its limit, prints a warning and does not select the topic.
    pub(crate) fn matches(&self, topic: &str) -> bool {
        self.0.matches(topic).unwrap_or_else(|error| {
            writeln!(std::io::stderr(), "Warning: skipping the topic {topic}: {error}").ok();
            false
        })
    }
}

/// Returns whether `topic` is an internal topic.
pub(crate) fn is_internal(topic: &str) -> bool {
    ["__consumer_offsets", "__transaction_state", "__share_group_state"].contains(&topic)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_have_the_names_of_java() {
        let rejection =
            |code, message: Option<&str>| Refused { code, message: message.map(ToOwned::to_owned) };
        let table = [
            (
                rejection(ErrorCode::GroupIdNotFound, None),
                "GroupIdNotFoundException: The group id does not exist.",
            ),
            (rejection(ErrorCode::NonEmptyGroup, Some("no")), "GroupNotEmptyException: no"),
            (rejection(ErrorCode::TopicAlreadyExists, Some("no")), "TopicExistsException: no"),
            (rejection(ErrorCode::TopicAuthorizationFailed, Some("no")), "TopicAuthorizationException: no"),
            (rejection(ErrorCode::FeatureUpdateFailed, Some("no")), "FeatureUpdateFailedException: no"),
            (rejection(ErrorCode::KafkaStorageError, Some("no")), "KafkaStorageException: no"),
            (rejection(ErrorCode::NetworkException, Some("no")), "NetworkException: no"),
            (rejection(ErrorCode::OffsetMetadataTooLarge, Some("no")), "OffsetMetadataTooLarge: no"),
        ];
        for (rejection, printed) in table {
            assert_eq!(exception(&rejection), format!("org.apache.kafka.common.errors.{printed}"));
        }
        let invalid = rejection(ErrorCode::InvalidRecord, Some("no"));
        assert_eq!(exception(&invalid), "org.apache.kafka.common.InvalidRecordException: no");
    }

    #[test]
    fn numbers_are_written_as_in_java() {
        let table = [
            (0.0, "0.0"),
            (1024.0, "1024.0"),
            (0.5, "0.5"),
            (9_999_999.0, "9999999.0"),
            (1e7, "1.0E7"),
            (1_048_576_000.0, "1.048576E9"),
            (i64::MAX as f64, "9.223372036854776E18"),
            (0.0001, "1.0E-4"),
            (f64::NAN, "NaN"),
        ];
        for (value, printed) in table {
            assert_eq!(double(value), printed);
        }
    }

    #[test]
    fn patterns_match_whole_names() {
        let pattern = TopicPattern::new("a.*, b").unwrap();
        let names = ["a", "ab", "b", "bb", "ca"];
        assert_eq!(names.map(|name| pattern.matches(name)), [true, true, true, false, false]);
        assert!(TopicPattern::new("(").is_err());
    }

    #[test]
    fn patterns_have_the_syntax_of_java() {
        let pattern = TopicPattern::new(r"(?!__)[\w-.]{2,3},\Qa.b.c\E").unwrap();
        let names = ["a-b", "__a", "abcd", "a.b.c", "a-b-c"];
        assert_eq!(names.map(|name| pattern.matches(name)), [true, false, false, true, false]);
        assert!(TopicPattern::new("a)|(b").is_err());
    }
}
