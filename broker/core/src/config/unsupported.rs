//! Rejects keys that enable features this version does not implement. Ignoring them silently would be worse than failing at
//! startup, so each error names the line to remove. Also explains the keys and classes that are ignored.

use bytestring::ByteString;

use super::broker;
use super::effect::{self, Effect};
use super::{ConfigError, Key, Properties, list, parse};

/// Keys that name a Java class or algorithm, each with its accepted values: those whose behaviour is built into Milena.
const CLASSES: [(&str, &[&str]); 8] = [
    ("ssl.keymanager.algorithm", &["SunX509", "NewSunX509", "PKIX"]),
    ("ssl.provider", &["SunJSSE"]),
    ("ssl.trustmanager.algorithm", &["PKIX", "SunPKIX", "SunX509", "X509", "X.509"]),
    ("group.streams.topology.description.plugin.class", &[IN_MEMORY_TOPOLOGY_PLUGIN]),
    // Selects the replica that a consumer reads from: the leader, or a replica in the consumer's rack.
    (
        "replica.selector.class",
        &[
            "org.apache.kafka.common.replica.LeaderSelector",
            "org.apache.kafka.common.replica.RackAwareReplicaSelector",
        ],
    ),
    // The handlers that validate and fetch access tokens. Older Kafka versions have these classes in the `secured` package.
    (
        "sasl.server.callback.handler.class",
        &[
            "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler",
            "org.apache.kafka.common.security.oauthbearer.secured.OAuthBearerValidatorCallbackHandler",
            UNSIGNED_VALIDATOR,
        ],
    ),
    (
        "sasl.login.callback.handler.class",
        &[
            "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler",
            "org.apache.kafka.common.security.oauthbearer.secured.OAuthBearerLoginCallbackHandler",
            UNSIGNED_LOGIN,
        ],
    ),
    (
        "sasl.oauthbearer.jwt.validator.class",
        &[
            "org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator",
            "org.apache.kafka.common.security.oauthbearer.BrokerJwtValidator",
        ],
    ),
];
/// The class that keeps the topology descriptions of streams groups in memory.
pub const IN_MEMORY_TOPOLOGY_PLUGIN: &str =
    "org.apache.kafka.server.streams.InMemoryTopologyDescriptionPlugin";
/// The class that accepts unsigned access tokens.
pub const UNSIGNED_VALIDATOR: &str = "org.apache.kafka.common.security.oauthbearer.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler";
/// The class that creates unsigned access tokens.
pub const UNSIGNED_LOGIN: &str = "org.apache.kafka.common.security.oauthbearer.internals.unsecured.OAuthBearerUnsecuredLoginCallbackHandler";

/// The authorizer of Apache Kafka.
pub const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
/// The authorizers of Kafka with ZooKeeper, whose ACLs have the same meaning.
pub const LEGACY_AUTHORIZERS: [&str; 2] =
    ["kafka.security.authorizer.AclAuthorizer", "kafka.security.auth.SimpleAclAuthorizer"];

/// Returns the replacement of a broker key or topic key that Kafka 3.9 applies and Kafka 4 has removed.
pub fn replacement(name: &str) -> Option<&'static str> {
    match name {
        "delegation.token.master.key" => Some("delegation.token.secret.key"),
        "log.message.timestamp.difference.max.ms" => {
            Some("log.message.timestamp.before.max.ms and log.message.timestamp.after.max.ms")
        }
        "message.timestamp.difference.max.ms" => {
            Some("message.timestamp.before.max.ms and message.timestamp.after.max.ms")
        }
        _ => None,
    }
}

/// Returns the classes other than Kafka's default, if the broker key `name` lists metrics reporters.
pub fn foreign_reporters<'a>(name: &str, value: &'a str) -> Vec<&'a str> {
    let lists_reporters = ["metric.reporters", "kafka.metrics.reporters"].contains(&name);
    list(value).filter(|class| lists_reporters && !parse::REPORTERS.contains(class)).collect()
}

/// Whether `name` is a security key, with or without the prefix of one listener.
pub fn is_security(name: &str) -> bool {
    let listener_key = || name.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'));
    broker::is_security(name)
        || listener_key().is_some_and(|(_, key)| key.contains("ssl.") || key.contains("sasl."))
}

/// Returns an error if an unsupported key has a non-default value, or if a key names an unsupported class.
pub fn check(properties: &Properties) -> Result<(), ConfigError> {
    ConfigError::check_all(&errors(properties))
}

/// Returns a message for each key that [`check`] rejects.
pub fn errors(properties: &Properties) -> Vec<String> {
    changed(properties).iter().filter_map(|(name, key, value)| error(name, key, value)).collect()
}

/// Returns the keys that have a non-default value, including per-listener keys.
pub fn changed(properties: &Properties) -> Vec<(ByteString, &'static Key, &str)> {
    let with_key = |(name, value): (ByteString, _)| {
        let listener_key = || broker::listener_key(&name).map(|(_, _, key)| key);
        let key = broker::key(&name).or_else(listener_key)?;
        Some((name, key, value))
    };
    let broker_wide = properties.iter().map(|(name, value)| (ByteString::from(name), value));
    let set = broker_wide.chain(properties.listener_values()).filter_map(with_key);
    set.filter(|(_, key, value)| !is_default(key, value)).collect()
}

pub(crate) fn is_default(key: &Key, value: &str) -> bool {
    key.display_value(value) == key.default.map(|text| key.display_value(text)).unwrap_or_default()
}

/// Returns the reason why a value other than the default is rejected.
pub(crate) fn error(name: &str, key: &Key, value: &str) -> Option<String> {
    if effect::for_broker_key(key) == Effect::Rejected {
        let value = if key.is_sensitive() { "[hidden]".to_owned() } else { key.display_value(value) };
        return Some(format!("{name}={value} is not built yet: remove this line"));
    }
    let (_, known) = CLASSES.iter().find(|(of, _)| *of == key.name)?;
    let is_same =
        |it: &&str| *it == value || key.name.ends_with(".algorithm") && it.eq_ignore_ascii_case(value);
    (!known.iter().any(is_same)).then(|| format!("{name}={value} is not one of {}", known.join(", ")))
}
