//! Keys that promise what this version does not do. Ignoring them in silence would be worse than not starting, so each
//! refusal says which line to remove.

use bytestring::ByteString;

use super::broker;
use super::effect::{self, Effect};
use super::{ConfigError, Key, Properties};

/// Keys that name Java classes, with those classes of Apache Kafka that have a counterpart here.
const CLASSES: [(&str, &[&str]); 4] = [
    // What picks the replica that a consumer reads from: the leader, or one in the consumer's rack.
    (
        "replica.selector.class",
        &[
            "org.apache.kafka.common.replica.LeaderSelector",
            "org.apache.kafka.common.replica.RackAwareReplicaSelector",
        ],
    ),
    // What checks access tokens, and what fetches them. The second ones have the names of older versions.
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
/// The class that accepts access tokens that nobody signed.
pub const UNSIGNED_VALIDATOR: &str = "org.apache.kafka.common.security.oauthbearer.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler";
/// The class that makes them.
pub const UNSIGNED_LOGIN: &str = "org.apache.kafka.common.security.oauthbearer.internals.unsecured.OAuthBearerUnsecuredLoginCallbackHandler";

/// Whether `name` is a security key, with or without the prefix of one listener.
pub fn is_security(name: &str) -> bool {
    let of_listener = || name.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'));
    broker::is_security(name)
        || of_listener().is_some_and(|(_, key)| key.contains("ssl.") || key.contains("sasl."))
}

/// Refuses every key that is set to something else than its default and would not be obeyed.
pub fn refuse(properties: &Properties) -> Result<(), ConfigError> {
    let changed = changed(properties);
    let refused = changed.iter().find(|(_, key, _)| effect::of_broker(key) == Effect::Refused);
    if let Some((name, key, value)) = refused {
        let value = if key.is_sensitive() { "[hidden]".to_owned() } else { key.shown(value) };
        return Err(ConfigError(format!("{name}={value} is not built yet: remove this line")));
    }
    check_classes(&changed)
}

/// What is set to something else than its default, for all listeners or for one.
fn changed(properties: &Properties) -> Vec<(ByteString, &'static Key, &str)> {
    let with_key = |(name, value): (ByteString, _)| {
        let of_listener = || broker::listener_key(&name).map(|(_, _, key)| key);
        let key = broker::key(&name).or_else(of_listener)?;
        Some((name, key, value))
    };
    let is_default = |key: &Key, value: &str| {
        key.shown(value) == key.default.map(|text| key.shown(text)).unwrap_or_default()
    };
    let of_all = properties.iter().map(|(name, value)| (ByteString::from(name), value));
    let set = of_all.chain(properties.of_listeners()).filter_map(with_key);
    set.filter(|(_, key, value)| !is_default(key, value)).collect()
}

fn check_classes(changed: &[(ByteString, &'static Key, &str)]) -> Result<(), ConfigError> {
    for (name, key, class) in changed {
        let known = CLASSES.iter().find(|(of, _)| *of == key.name).map(|(_, known)| *known);
        if let Some(known) = known.filter(|known| !known.contains(class)) {
            return Err(ConfigError(format!("{name}={class} is not one of {}", known.join(", "))));
        }
    }
    Ok(())
}
