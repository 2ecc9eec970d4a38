//! Parses text into a typed, validated [`Value`], with the error messages of Kafka's `ConfigDef`.

use std::collections::BTreeSet;

use super::{ConfigError, Key, Type, Valid};
use jiff::SpanRelativeTo;
use jiff::fmt::temporal::SpanParser;

/// A parsed value.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// The value of a `Boolean` key.
    Boolean(bool),
    /// The value of an `Int`, `Short` or `Long` key.
    Integer(i64),
    /// The value of a `Double` key.
    Real(f64),
    /// The value of a `String`, `Class` or `Password` key.
    Text(String),
    /// The value of a `List` key.
    List(Vec<String>),
}

/// Splits a list value. Blank text is the empty list.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    let text = text.trim();
    text.split(',').map(str::trim).filter(move |_| !text.is_empty())
}

/// The metrics reporters that are accepted. Milena cannot load Java classes.
pub(super) const REPORTERS: &[&str] = &["org.apache.kafka.common.metrics.JmxReporter"];

pub(super) fn parse(key: &Key, text: &str) -> Result<Value, ConfigError> {
    let value = parse_type(key, text)?;
    validate(key, &value)?;
    Ok(value)
}

pub(super) fn parse_change(key: &Key, text: &str) -> Result<Value, ConfigError> {
    let value = parse(key, text)?;
    match (key.name, &value) {
        ("max.connections" | "max.connection.creation.rate", Value::Integer(n)) => {
            bounds(key, *n, 1, i64::MAX)?;
        }
        ("metric.reporters", Value::List(classes)) => {
            classes.iter().try_for_each(|class| one_of(key, class, REPORTERS))?;
        }
        _ => {}
    }
    Ok(value)
}

fn parse_type(key: &Key, text: &str) -> Result<Value, ConfigError> {
    let trimmed = text.trim();
    let not_a_number = || invalid(key, text, &format!("Not a number of type {}", key.value_type.name()));
    match key.value_type {
        Type::Boolean if trimmed.eq_ignore_ascii_case("true") => Ok(Value::Boolean(true)),
        Type::Boolean if trimmed.eq_ignore_ascii_case("false") => Ok(Value::Boolean(false)),
        Type::Boolean => Err(invalid(key, text, "Expected value to be either true or false")),
        Type::Int => trimmed.parse::<i32>().map(|n| Value::Integer(n.into())).map_err(|_| not_a_number()),
        Type::Short => trimmed.parse::<i16>().map(|n| Value::Integer(n.into())).map_err(|_| not_a_number()),
        Type::Long => trimmed.parse::<i64>().map(Value::Integer).map_err(|_| not_a_number()),
        Type::Double => real(trimmed).map(Value::Real).ok_or_else(not_a_number),
        Type::List => {
            let entries = distinct(list(trimmed));
            match entries.iter().any(String::is_empty) {
                // Skip empty entries. kafka-reassign-partitions.sh can leave them when it edits the list of throttled replicas.
                true if key.valid == Valid::ThrottledReplicas => {
                    Ok(Value::List(entries.into_iter().filter(|entry| !entry.is_empty()).collect()))
                }
                true => Err(invalid(key, text, "An entry is empty, remove the comma before or after it")),
                false if key.valid == Valid::DistinctEntries && entries.len() < list(trimmed).count() => {
                    Err(invalid(key, text, "The list must not contain duplicate entries"))
                }
                false => Ok(Value::List(entries)),
            }
        }
        Type::Class if trimmed.is_empty() => Err(invalid(key, text, "Value must be the name of a class")),
        Type::String | Type::Class | Type::Password => Ok(Value::Text(trimmed.to_owned())),
    }
}

/// Parses a floating-point number in Java syntax: `1.5`, `5e-1`, `1d`, `NaN`, `Infinity`.
fn real(text: &str) -> Option<f64> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if !["NaN", "Infinity"].contains(&unsigned)
        && !unsigned.starts_with(|c: char| c.is_ascii_digit() || c == '.')
    {
        return None;
    }
    text.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(text).parse().ok()
}

fn validate(key: &Key, value: &Value) -> Result<(), ConfigError> {
    match (key.valid, value) {
        (Valid::AtLeast(min), Value::Integer(n)) => bounds(key, *n, min, i64::MAX),
        (Valid::Between(min, max), Value::Integer(n)) => bounds(key, *n, min, max),
        (Valid::Ratio(min, max), Value::Real(real)) => real_bounds(key, *real, min, max),
        (Valid::GzipLevel, Value::Integer(n)) if *n != -1 && !(1..=9).contains(n) => {
            Err(invalid(key, &n.to_string(), "Value must be between 1 and 9 or equal to -1"))
        }
        (Valid::AtLeastOneOrNoLimit, Value::Integer(0)) => {
            Err(invalid(key, "0", "Value must be at least 1, or -1 for no limit"))
        }
        (Valid::OneOf(words), Value::Text(text)) => one_of(key, text, words),
        (Valid::OneOfIgnoringCase(words), Value::Text(text)) => one_of_ignoring_case(key, text, words),
        (Valid::Entries(words), Value::List(entries)) => {
            entries.iter().try_for_each(|e| one_of(key, e, words))
        }
        (Valid::SomeEntries(words), Value::List(entries)) => {
            non_empty(key, entries, &format!("[{}]", words.join(", ")))?;
            entries.iter().try_for_each(|entry| one_of(key, entry, words))
        }
        (Valid::SomeEntry, Value::List(entries)) => non_empty(key, entries, "any non-empty value"),
        (Valid::NonEmpty, Value::Text(text)) if text.is_empty() => {
            Err(invalid(key, text, "String must be non-empty"))
        }
        (Valid::ThrottledReplicas, Value::List(entries)) => throttled_replicas(key, entries),
        (Valid::OffsetReset, Value::Text(text)) => offset_reset(key, text),
        _ => Ok(()),
    }
}

fn invalid(key: &Key, value: &str, reason: &str) -> ConfigError {
    let displayed = if key.is_sensitive() { "[hidden]" } else { value };
    ConfigError(format!("Invalid value {displayed} for configuration {}: {reason}", key.name))
}

fn bounds(key: &Key, value: i64, min: i64, max: i64) -> Result<(), ConfigError> {
    if value < min {
        return Err(invalid(key, &value.to_string(), &format!("Value must be at least {min}")));
    }
    if value > max {
        return Err(invalid(key, &value.to_string(), &format!("Value must be no more than {max}")));
    }
    Ok(())
}

fn real_bounds(key: &Key, value: f64, min: f64, max: f64) -> Result<(), ConfigError> {
    if value < min || value.is_nan() {
        return Err(invalid(key, &format!("{value:?}"), &format!("Value must be at least {min}")));
    }
    if value > max {
        return Err(invalid(key, &format!("{value:?}"), &format!("Value must be no more than {max}")));
    }
    Ok(())
}

fn one_of(key: &Key, text: &str, words: &[&str]) -> Result<(), ConfigError> {
    if words.contains(&text) {
        return Ok(());
    }
    Err(invalid(key, text, &format!("String must be one of: {}", words.join(", "))))
}

fn one_of_ignoring_case(key: &Key, text: &str, words: &[&str]) -> Result<(), ConfigError> {
    if words.iter().any(|word| word.eq_ignore_ascii_case(text)) {
        return Ok(());
    }
    Err(invalid(key, text, &format!("String must be one of (case insensitive): {}", words.join(", "))))
}

fn non_empty(key: &Key, entries: &[String], choices: &str) -> Result<(), ConfigError> {
    if entries.is_empty() {
        let message =
            format!("Configuration '{}' must not be empty. Valid values include: {choices}", key.name);
        return Err(ConfigError(message));
    }
    Ok(())
}

/// Removes duplicate entries and keeps the order.
fn distinct<'a>(entries: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    entries.filter(|entry| seen.insert(*entry)).map(str::to_owned).collect()
}

fn throttled_replicas(key: &Key, entries: &[String]) -> Result<(), ConfigError> {
    let pair = |entry: &String| {
        entry.split_once(':').is_some_and(|(partition, broker)| is_number(partition) && is_number(broker))
    };
    if entries.is_empty() || entries == ["*"] || entries.iter().all(pair) {
        return Ok(());
    }
    let reason = format!(
        "{} must be the literal '*' or a list of replicas in the following format: \
         [partitionId]:[brokerId],[partitionId]:[brokerId],...",
        key.name
    );
    Err(invalid(key, &format!("[{}]", entries.join(", ")), &reason))
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn offset_reset(key: &Key, text: &str) -> Result<(), ConfigError> {
    let by_duration = || text.strip_prefix("by_duration:").and_then(duration_ms).is_some();
    if ["latest", "earliest"].contains(&text) || by_duration() {
        return Ok(());
    }
    let reason = "value must be one of: latest, earliest, by_duration:<ISO8601 duration>";
    Err(invalid(key, text, reason))
}

/// Parses an ISO 8601 duration that is not negative into milliseconds. Like Java, it accepts only `PnDTnHnMn.nS`.
pub fn duration_ms(text: &str) -> Option<i64> {
    let span = SpanParser::new()
        .parse_span(text)
        .ok()
        .filter(|it| !text.contains(['Y', 'y', 'W', 'w']) && !it.is_negative())?;
    let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    i64::try_from(duration.as_millis())
        .ok()
        .filter(|_| text.ends_with(['S', 's']) || !text.contains(['.', ',']))
}
