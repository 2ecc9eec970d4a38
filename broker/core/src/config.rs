//! The typed registry of every configuration key of Apache Kafka 4.4: broker, topic, group and client-metrics keys.
//!
//! Each key is one row of a table: name, type, default, validator, how it may be updated, importance, documentation.
//! All code that reads, validates or describes a configuration uses these rows. Values are stored as text, as on the wire and in
//! the metadata log, and typed getters parse them. [`ConfigError`] messages match those that Kafka's tools print.
//!
//! Source: `KafkaConfig`, `LogConfig`, `GroupConfig`, `ClientMetricsConfigs` of Apache Kafka 4.4.0 (names, types,
//! defaults, bounds); the documentation is our own.

pub mod broker;
pub mod budget;
pub mod client_metrics;
pub mod constraints;
pub mod effect;
pub mod effective;
pub mod file;
pub mod group;
pub mod min_isr;
pub mod mirror;
mod parse;
pub mod properties;
mod protocol;
pub mod reference;
pub mod role;
pub mod stall_timeout;
mod table;
pub mod topic;
pub mod unsupported;

pub use parse::duration_ms;
pub use parse::{Value, list};
pub use properties::Properties;
pub use protocol::SecurityProtocol;

/// The type of a configuration value, as reported by DescribeConfigs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[repr(i8)]
#[strum(serialize_all = "UPPERCASE")]
pub enum Type {
    /// `true` or `false`, case-insensitive.
    Boolean = 1,
    /// Text, trimmed.
    String = 2,
    /// 32 bit signed.
    Int = 3,
    /// 16 bit signed.
    Short = 4,
    /// 64 bit signed.
    Long = 5,
    /// 64 bit floating point.
    Double = 6,
    /// Comma-separated text.
    List = 7,
    /// A Java class name. The broker stores the name but never loads the class.
    Class = 8,
    /// Sensitive text that is never displayed.
    Password = 9,
}

impl Type {
    /// The name Kafka uses in messages: `INT`.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// A constraint on a value in addition to its type. Bounds are inclusive.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Valid {
    /// Any value of the type.
    Any,
    /// An integer with this minimum.
    AtLeast(i64),
    /// An integer between this minimum and maximum.
    Between(i64, i64),
    /// A floating-point number between this minimum and maximum.
    Ratio(f64, f64),
    /// 1 to 9, or -1 for the codec's default.
    GzipLevel,
    /// Any integer except 0. A negative value means no limit.
    AtLeastOneOrNoLimit,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// One of these words, case-insensitive.
    OneOfIgnoringCase(&'static [&'static str]),
    /// A list of these words, which may be empty. Duplicates are removed.
    Entries(&'static [&'static str]),
    /// A non-empty list of these words. Duplicates are removed.
    SomeEntries(&'static [&'static str]),
    /// Any non-empty list. Duplicates are removed.
    SomeEntry,
    /// Any list without duplicates.
    DistinctEntries,
    /// At least one character.
    NonEmpty,
    /// `*`, or entries of the form partition:broker.
    ThrottledReplicas,
    /// `latest`, `earliest`, or `by_duration:<ISO 8601 duration>`.
    OffsetReset,
}

/// How a key may be changed while a broker runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Update {
    /// Only by a restart.
    ReadOnly,
    /// For one broker at a time.
    PerBroker,
    /// For one broker or for all.
    ClusterWide,
}

/// The importance of a key in the documentation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Importance {
    /// Most users should review the key.
    High,
    /// Some users tune the key.
    Medium,
    /// The key rarely needs to be changed.
    Low,
}

/// One row of the registry.
#[derive(Debug, PartialEq)]
pub struct Key {
    /// The key name, such as `num.partitions`.
    pub name: &'static str,
    /// The type of its values.
    pub value_type: Type,
    /// The default value. `None` if the key has no default in Kafka.
    pub default: Option<&'static str>,
    /// The constraint on values.
    pub valid: Valid,
    /// Whether and how the key can be updated at runtime.
    pub update: Update,
    /// The importance of the key in the documentation.
    pub importance: Importance,
    /// Whether DescribeConfigs hides the key.
    pub internal: bool,
    /// A one-sentence description of the key.
    pub documentation: &'static str,
}

/// Formats a number as Java does, with scientific notation below 0.001 and from 10^7 upwards.
fn java_double(number: f64) -> String {
    if number == 0.0 || (1e-3..1e7).contains(&number.abs()) || !number.is_finite() {
        return format!("{number:?}");
    }
    let text = format!("{number:E}");
    if text.contains('.') { text } else { text.replacen('E', ".0E", 1) }
}

impl Key {
    /// Returns the value as Apache Kafka displays it: parsed and formatted again. Invalid text is returned unchanged.
    pub fn display_value(&self, text: &str) -> String {
        match self.parse(text) {
            Ok(Value::Boolean(flag)) => flag.to_string(),
            Ok(Value::Integer(number)) => number.to_string(),
            Ok(Value::Real(number)) => java_double(number),
            Ok(Value::List(entries)) => entries.join(","),
            Ok(Value::Text(text)) => text,
            Err(_) => text.to_owned(),
        }
    }

    /// Whether the value must never be shown or logged.
    pub fn is_sensitive(&self) -> bool {
        self.value_type == Type::Password
    }

    /// Returns true if the key can be updated while a broker runs.
    pub fn is_dynamic(&self) -> bool {
        self.update != Update::ReadOnly
    }

    /// Parses and validates `text`.
    pub fn parse(&self, text: &str) -> Result<Value, ConfigError> {
        parse::parse(self, text)
    }

    /// Parses and validates a dynamic update. Like Apache Kafka, it rejects a value that would lock out clients, because no
    /// client could connect to revert that update.
    pub fn parse_change(&self, text: &str) -> Result<Value, ConfigError> {
        parse::parse_change(self, text)
    }
}

/// An invalid configuration. The message names the key, the value and the allowed values.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub struct ConfigError(pub String);

impl ConfigError {
    /// Fails with one line that contains all `messages`, if there are any.
    pub fn check_all(messages: &[String]) -> Result<(), Self> {
        if messages.is_empty() { Ok(()) } else { Err(Self::joined(messages)) }
    }

    /// Returns one line that contains all `messages`.
    pub fn joined(messages: &[String]) -> Self {
        if let [only] = messages {
            return Self(only.clone());
        }
        let numbered: Vec<_> = (1..).zip(messages).map(|(number, it)| format!("({number}) {it}")).collect();
        Self(format!("{} configuration errors: {}", messages.len(), numbered.join("; ")))
    }
}

impl std::error::Error for ConfigError {}

#[cfg(test)]
mod tests;
