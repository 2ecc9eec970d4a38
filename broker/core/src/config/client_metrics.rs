//! Every client-metrics key: which metrics clients push, and how often (KIP-714).
//!
//! Source: `ClientMetricsConfigs` of Apache Kafka 4.4.0.

use milena_protocol::ErrorCode;

use super::{ConfigError, Key, Valid, Value, table::keys};
use crate::java_regex::{Pattern, RegexError};

/// Bounds of `interval.ms`, in milliseconds.
const INTERVAL_MS: std::ops::RangeInclusive<i64> = 100..=3_600_000;

/// Returns the client-metrics key called `name`.
pub fn key(name: &str) -> Option<&'static Key> {
    KEYS.iter().copied().find(|key| key.name == name)
}

/// The client properties that a `match` pattern can refer to.
const MATCH_PROPERTIES: &[&str] = &[
    "client_instance_id",
    "client_id",
    "client_software_name",
    "client_software_version",
    "client_source_address",
    "client_source_port",
];

/// Validates the complete configuration of a subscription. As in Apache Kafka, a value of the wrong type is `INVALID_CONFIG`, and
/// an unknown name or an interval out of range is `INVALID_REQUEST`.
pub fn validate<'a>(
    values: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<(), (ErrorCode, ConfigError)> {
    let request = |message: String| (ErrorCode::InvalidRequest, ConfigError(message));
    let config = |error: ConfigError| (ErrorCode::InvalidConfig, error);
    for (name, value) in values {
        let key =
            key(name).ok_or_else(|| request(format!("Unknown client metrics configuration: {name}")))?;
        match key.parse(value).map_err(config)? {
            Value::Integer(interval) if !INTERVAL_MS.contains(&interval) => {
                let bounds = "interval must be between 100 and 3600000 (1 hour)";
                return Err(request(format!("Invalid value {interval} for {name}, {bounds}")));
            }
            Value::List(patterns) if key.name == CLIENT_MATCH.name => {
                patterns.iter().try_for_each(|pattern| check_pattern(pattern)).map_err(config)?;
            }
            _ => {}
        }
    }
    Ok(())
}

fn check_pattern(pattern: &str) -> Result<(), ConfigError> {
    let known = pattern.split_once('=').filter(|(name, regex)| {
        MATCH_PROPERTIES.contains(&name.trim()) && !regex.is_empty() && !regex.contains('=')
    });
    match known.map(|(_, regex)| Pattern::new(regex.trim())) {
        None | Some(Err(RegexError::Syntax(_))) => {
            Err(ConfigError(format!("Illegal client matching pattern: {pattern}")))
        }
        // Milena only stores the pattern, so it accepts constructs that it cannot match.
        Some(_) => Ok(()),
    }
}

keys! {
    /// Time between two pushes of metrics by a matching client.
    PUSH_INTERVAL_MS "interval.ms" Int = Some("300000"), Valid::Any, ClusterWide, Medium;
    /// Patterns that select clients, as `property=regex` entries.
    CLIENT_MATCH "match" List = Some(""), Valid::Any, ClusterWide, Medium;
    /// Name prefixes of the requested metrics; empty requests all.
    METRICS "metrics" List = Some(""), Valid::Any, ClusterWide, Medium;
}
