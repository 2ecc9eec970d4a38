//! Rules for the static keys, dynamic keys and topic keys of a cluster.

use bytestring::ByteString;
use milena_protocol::messages::describe_configs::DescribeConfigsResourceResult;

use super::{Code, KafkaRelease, Report, Target};
use crate::config::broker::tier;
use crate::config::effect::{self, Effect};
use crate::config::effective::Source;
use crate::config::unsupported::{self, LEGACY_AUTHORIZERS, STANDARD_AUTHORIZER};
use crate::config::{Key, Update, broker, list, stall_timeout, topic};
use crate::mirror;
use crate::remote::is_state_key;

/// Keys of Milena that clients depend on.
pub(super) const ESSENTIAL_OWN_KEYS: [&str; 4] =
    ["advertised.listeners.file", "broker.rack.file", "tls.optional.listeners", "topic.names"];
/// Keys of Milena that a running cluster does not need.
const OPTIONAL_OWN_KEYS: [&str; 12] = [
    "allow.other.cluster.id",
    "allow.unenforced.acls",
    "bootstrap.services",
    "cluster.id",
    "create.topics",
    "create.users",
    "initial.controllers",
    "initial.release.version",
    "log.txnindex.rebuild",
    "mirror.config.dir",
    "topic.names.words",
    stall_timeout::KEY,
];
/// Prefixes of the broker keys and topic keys that enable features of Kafka 4.4.
const KAFKA_4_4_KEYS: [&str; 6] = [
    "errors.deadletterqueue.",
    "group.streams.rack.aware.assignment.tags",
    "group.streams.topology.description.",
    "log.remote.copy.lag.",
    "max.decompressed.message.bytes",
    "remote.copy.lag.",
];
const AUTHORIZER_KEY: &str = "authorizer.class.name";
/// Kafka can turn off dead-letter topics with this key.
const DEAD_LETTER_CLASS_KEY: &str = "group.share.dlq.manager.class.name";
const NO_EFFECT: &str = "This key has no effect in Milena. Make sure that you do not depend on it.";
const TIERED_BY_KAFKA: &str =
    "Milena cannot read Kafka's tiered storage. Use a mirror to keep the remote records.";
const TIERED_BY_MILENA: &str = "Kafka cannot read Milena's tiered storage. Copy the remote records that you need, \
    then turn tiered storage off.";

/// A key that is set.
#[derive(Clone, Copy)]
pub struct Setting<'a> {
    /// The name, with its listener prefix if it has one.
    pub name: &'a str,
    /// `None` if the broker hides the value.
    pub value: Option<&'a str>,
    /// The place where the key is set.
    pub source: Source,
}

/// The code and the remedy of a finding, if there is one.
type Verdict = Option<(Code, String)>;

impl Report {
    /// Checks one key of `owner`, which is a broker, a topic or a file.
    pub fn check_setting(&mut self, owner: &str, setting: Setting<'_>) {
        let verdict = match self.target {
            _ if is_state_key(setting.name) => None,
            _ if is_applied_by_one_side(setting) => {
                let remedy = "Kafka and Milena do not both apply this dynamic value. Put the value that clients need in the \
                              properties file, delete the dynamic value, and restart the node.";
                Some((Code::ConfigKey, remedy.to_owned()))
            }
            Target::Kafka if enables_tier(setting) => Some((Code::MilenaOnly, TIERED_BY_MILENA.to_owned())),
            Target::Milena if enables_tier(setting) => Some((Code::ConfigKey, TIERED_BY_KAFKA.to_owned())),
            Target::Kafka if self.release.is_some_and(|release| lacks_key(release, setting.name)) => {
                let remedy =
                    "This key needs Kafka 4.4. Make sure that you do not depend on it, and remove it.";
                Some((Code::IgnoredKey, remedy.to_owned()))
            }
            Target::Kafka => for_kafka(setting),
            Target::Milena if setting.source == Source::Topic => for_topic(setting),
            Target::Milena => for_broker(setting),
        };
        if let Some((code, remedy)) = verdict {
            // If a multi-line secret lacks a backslash, its next line is parsed as a key.
            let is_name =
                setting.name.contains('.') || setting.name.bytes().all(|byte| byte.is_ascii_lowercase());
            self.add(code, format!("{owner}: {}", if is_name { setting.name } else { "[hidden]" }), remedy);
        }
    }

    /// Checks the values from `source` in a DescribeConfigs result, including overridden ones.
    pub fn check_configs(&mut self, owner: &str, configs: &[DescribeConfigsResourceResult], source: Source) {
        for config in configs {
            if let Some(value) = value_from(config, source) {
                self.check_setting(owner, Setting { name: &config.name, value: value.as_deref(), source });
            }
        }
    }

    /// Checks the DescribeConfigs result of one broker, except for cluster-wide values.
    pub fn check_broker_configs(&mut self, node: i32, configs: &[DescribeConfigsResourceResult]) {
        self.check_configs(&format!("broker {node}"), configs, Source::StaticBroker);
        self.check_configs(&format!("broker {node} (dynamic)"), configs, Source::DynamicBroker);
        self.check_defaults(configs);
        if self.target == Target::Kafka {
            for claim in ["audience", "issuer"].into_iter().filter(|claim| is_unverified(configs, claim)) {
                let remedy = format!(
                    "For Kafka 4.4 or later, set this key or sasl.oauthbearer.allow.unverified.{claim}=true."
                );
                self.add(
                    Code::NotChecked,
                    format!("broker {node}: sasl.oauthbearer.expected.{claim}"),
                    remedy,
                );
            }
            return;
        }
        if is_unverified(configs, "issuer") {
            let remedy = "Milena does not start without this key. Set it, or sasl.oauthbearer.allow.unverified.issuer=true.";
            self.add(Code::ConfigKey, format!("broker {node}: sasl.oauthbearer.expected.issuer"), remedy);
        }
        for listener in sasl_listeners(configs, "GSSAPI") {
            let remedy =
                "Milena does not support GSSAPI. Move the clients to another mechanism, and remove GSSAPI.";
            self.add(
                Code::ConfigKey,
                format!("broker {node}: sasl.enabled.mechanisms of listener {listener}"),
                remedy,
            );
        }
        let has_providers = configs.iter().any(|it| {
            it.name == "config.providers"
                && (it.is_sensitive || it.value.as_ref().is_some_and(|it| !it.is_empty()))
        });
        for config in configs {
            let name: &str = &config.name;
            if has_providers
                && config.config_source == Source::DynamicBroker as i8
                && broker_key(name).is_some_and(Key::is_sensitive)
            {
                let remedy =
                    "The value is hidden. If it refers to a config provider, move it to the properties file.";
                self.add(Code::NotChecked, format!("broker {node} (dynamic): {name}"), remedy);
            }
        }
    }
}

/// Returns the value that `source` gives a key, even if another source overrides it. The inner `None` is a hidden value.
pub(super) fn value_from(
    config: &DescribeConfigsResourceResult,
    source: Source,
) -> Option<&Option<ByteString>> {
    let overridden = config.synonyms.iter().find(|it| it.name == config.name && it.source == source as i8);
    (config.config_source == source as i8).then_some(&config.value).or(overridden.map(|it| &it.value))
}

/// Returns true for a dynamic value of a listener that only one of Kafka and Milena applies to an existing listener. Both reload
/// key stores and trust stores (`SslConfigs.RECONFIGURABLE_CONFIGS` in Kafka's source).
fn is_applied_by_one_side(Setting { name, source, .. }: Setting<'_>) -> bool {
    source == Source::DynamicBroker
        && broker_key(name).is_some_and(|key| {
            key.update == Update::PerBroker
                && effect::for_broker_key(key) == Effect::Supported
                && !["cordoned.", "ssl.key", "ssl.truststore."].iter().any(|it| key.name.starts_with(it))
        })
}

fn value_of<'a>(configs: &'a [DescribeConfigsResourceResult], name: &str) -> Option<&'a str> {
    configs.iter().find(|config| *config.name == *name)?.value.as_deref()
}

/// Returns true if a listener accepts signed tokens without an expected `claim`, and no key allows that explicitly.
fn is_unverified(configs: &[DescribeConfigsResourceResult], claim: &str) -> bool {
    sasl_listeners(configs, "OAUTHBEARER").into_iter().any(|listener| {
        let own = format!("listener.name.{}.", listener.to_lowercase());
        let prefixes = [format!("{own}oauthbearer."), own, String::new()];
        let is_set = |key: &str| {
            let value =
                prefixes.iter().find_map(|it| value_of(configs, &format!("{it}sasl.oauthbearer.{key}")));
            value.map(str::trim).is_some_and(|it| !it.is_empty() && !it.eq_ignore_ascii_case("false"))
        };
        is_set("jwks.endpoint.url")
            && !is_set(&format!("expected.{claim}"))
            && !is_set(&format!("allow.unverified.{claim}"))
    })
}

/// Returns the listeners that use SASL and enable `mechanism`.
fn sasl_listeners<'a>(configs: &'a [DescribeConfigsResourceResult], mechanism: &str) -> Vec<&'a str> {
    let pairs = |name: &str| {
        list(value_of(configs, name).unwrap_or_default()).filter_map(|entry| entry.split_once(':'))
    };
    let has_mechanism = |listener: &&str| {
        let own =
            value_of(configs, &format!("listener.name.{}.sasl.enabled.mechanisms", listener.to_lowercase()));
        let mechanisms = own.or(value_of(configs, "sasl.enabled.mechanisms")).unwrap_or_default();
        list(mechanisms).any(|it| it == mechanism)
            && pairs("listener.security.protocol.map").any(|(name, protocol)| {
                name.eq_ignore_ascii_case(listener) && protocol.to_uppercase().contains("SASL")
            })
    };
    pairs("listeners").map(|(listener, _)| listener).filter(has_mechanism).collect()
}

pub(super) fn broker_key(name: &str) -> Option<&'static Key> {
    broker::key(name).or_else(|| broker::listener_key(name).map(|(_, _, key)| key))
}

fn enables_tier(Setting { name, value, .. }: Setting<'_>) -> bool {
    [topic::REMOTE_STORAGE_ENABLE.name, tier::REMOTE_LOG_STORAGE_SYSTEM_ENABLE.name].contains(&name)
        && value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

fn lacks_key(release: KafkaRelease, name: &str) -> bool {
    release < KafkaRelease::V4_4 && KAFKA_4_4_KEYS.iter().any(|prefix| name.starts_with(*prefix))
}

fn for_kafka(Setting { name, value, source }: Setting<'_>) -> Verdict {
    let is_mirror = source == Source::DynamicDefaultBroker
        && mirror::keys::split(name).is_some_and(|(_, setting)| setting == "bootstrap.servers");
    let remedy = if is_mirror {
        "Kafka has no mirrors. Promote the topics of this mirror, then run milena mirror delete.".to_owned()
    } else if source == Source::Topic && name == mirror::keys::NAME {
        format!(
            "Promote the topic and delete its mirror. Wait until retention has deleted all copied records, or a new batch \
             can be dropped as a duplicate. Then run kafka-configs --alter --delete-config {name} for the topic. For \
             compacted topics, see 'Return to Kafka' in the manual."
        )
    } else if ESSENTIAL_OWN_KEYS.contains(&name) && value.is_none_or(|value| !value.trim().is_empty()) {
        "Kafka does not have this feature. Stop using it, and remove the key.".to_owned()
    } else if name == AUTHORIZER_KEY && value.is_some_and(|class| LEGACY_AUTHORIZERS.contains(&class.trim()))
    {
        format!("Kafka cannot use this class in KRaft mode. Use {STANDARD_AUTHORIZER}.")
    } else {
        return (OPTIONAL_OWN_KEYS.contains(&name) || tier::is_own_key(name))
            .then(|| (Code::IgnoredKey, "This key has no effect in Kafka.".to_owned()));
    };
    Some((Code::MilenaOnly, remedy))
}

fn for_topic(Setting { name, value, .. }: Setting<'_>) -> Verdict {
    let Some(key) = topic::key(name) else {
        return (!mirror::is_mirror_key(name)).then(|| (Code::IgnoredKey, unknown_key_remedy(name)));
    };
    let value = value.filter(|value| !unsupported::is_default(key, value))?;
    key.parse(value)
        .err()
        .map(|error| (Code::ConfigKey, format!("Milena would use the default instead. {error}")))
}

fn for_broker(setting: Setting<'_>) -> Verdict {
    let Setting { name, value, source } = setting;
    let Some(key) = broker_key(name) else { return for_unknown_broker_key(setting) };
    let (is_static, effect) = (source == Source::StaticBroker, effect::for_broker_key(key));
    let has_reference = value.is_some_and(|value| value.contains("${"));
    if !is_static && effect == Effect::Supported && (has_reference || key.update == Update::ReadOnly) {
        let remedy = "Milena applies this value only from the properties file. Move it there, and delete the dynamic value.";
        return Some((Code::ConfigKey, remedy.to_owned()));
    }
    let value =
        value.map(str::trim).filter(|value| !has_reference && !unsupported::is_default(key, value))?;
    let reporters = unsupported::foreign_reporters(name, value).join(", ");
    if !reporters.is_empty() {
        return Some((
            Code::IgnoredKey,
            format!("Milena sends no metrics to {reporters}. Scrape /metrics instead."),
        ));
    }
    if name == AUTHORIZER_KEY && value != STANDARD_AUTHORIZER && !LEGACY_AUTHORIZERS.contains(&value) {
        return Some((
            Code::ConfigKey,
            format!("Milena cannot load {value}. Use {STANDARD_AUTHORIZER} and ACLs."),
        ));
    }
    let parsed = if is_static { key.parse(value) } else { key.parse_change(value) };
    match parsed.err().map(|error| error.0).or_else(|| unsupported::error(name, key, value)) {
        Some(error) => Some((Code::ConfigKey, error)),
        None => (effect == Effect::Unimplemented || name == DEAD_LETTER_CLASS_KEY)
            .then(|| (Code::IgnoredKey, NO_EFFECT.to_owned())),
    }
}

fn for_unknown_broker_key(Setting { name, value, .. }: Setting<'_>) -> Verdict {
    let is_supported = ESSENTIAL_OWN_KEYS.contains(&name)
        || OPTIONAL_OWN_KEYS.contains(&name)
        || broker::is_security(name)
        || mirror::is_mirror_key(name)
        || name.starts_with("config.providers.");
    match name {
        _ if is_supported => None,
        "zookeeper.metadata.migration.enable"
            if value.is_some_and(|it| it.trim().eq_ignore_ascii_case("true")) =>
        {
            Some((
                Code::ZooKeeper,
                "Finalize the migration to KRaft: remove this key and restart Kafka.".to_owned(),
            ))
        }
        // Clients with delegation tokens could not authenticate.
        "delegation.token.master.key" => Some((Code::ConfigKey, unknown_key_remedy(name))),
        _ if unsupported::is_security(name) => Some((
            Code::ConfigKey,
            "Milena rejects unknown security keys. Correct or remove this key.".to_owned(),
        )),
        _ => Some((Code::IgnoredKey, unknown_key_remedy(name))),
    }
}

fn unknown_key_remedy(name: &str) -> String {
    match unsupported::replacement(name) {
        Some(keys) => format!("Like Kafka 4, Milena ignores this key. Replace it with {keys}."),
        None => NO_EFFECT.to_owned(),
    }
}
