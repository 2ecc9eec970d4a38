//! Compares the configuration that a node would start with to the one that it reports while it runs.
//!
//! Every key with an effect is compared. Both sides read the same dynamic values from the metadata log, so such a value differs
//! only if Milena ignores it. DescribeConfigs hides passwords and the keys of plug-ins, so for these the node's command line
//! and their presence are compared.

use std::collections::{BTreeMap, BTreeSet};

use milena_protocol::messages::describe_configs::DescribeConfigsResourceResult as Described;

use super::keys::{ESSENTIAL_OWN_KEYS, broker_key, value_from};
use super::{Code, Report, Target, defaults};
use crate::config::broker::{self, log, quorum, server, tier};
use crate::config::effect::{self, Effect};
use crate::config::effective::{Source, Values};
use crate::config::{Key, Properties, file, list};

/// The static configuration with which a node would start. It contains passwords.
#[derive(Default)]
pub struct NextStart {
    /// The valid broker keys.
    pub properties: Properties,
    /// All keys that are set, including invalid ones and those of the authorizer.
    pub names: BTreeSet<String>,
    /// The variable or option of each key whose value is not the one in the file.
    pub origins: BTreeMap<String, String>,
    /// The keys whose value changes, each with its current origin. This assumes that the node has read its file as it is now.
    pub replaced: BTreeMap<String, String>,
    /// The keys that the running node has set. `None` if its process cannot be read.
    pub running_names: Option<BTreeSet<String>>,
    /// The Java options that would have an effect, if the process cannot be read.
    pub hidden_options: Vec<&'static str>,
    /// The values that contain text from a config provider.
    pub provided: Vec<String>,
}

/// The static value of a key on one side.
#[derive(Clone, Copy, Default)]
struct Side<'a> {
    is_set: bool,
    value: Option<&'a str>,
}

impl Report {
    /// Reports each difference between `next` and the DescribeConfigs result of the running node.
    pub fn compare(&mut self, node: i32, next: &NextStart, configs: &[Described], running: Target) {
        let reported: BTreeMap<&str, &Described> = configs.iter().map(|it| (&*it.name, it)).collect();
        let per_listener = Vec::from_iter(next.properties.listener_values());
        let mut values: BTreeMap<&str, &str> = next.properties.iter().collect();
        values.extend(per_listener.iter().map(|(name, value)| (&**name, *value)));
        let names = reported
            .keys()
            .chain(values.keys())
            .copied()
            .chain(next.names.iter().chain(next.replaced.keys()).map(String::as_str));
        let has_authorizer = values.get("authorizer.class.name").is_some_and(|it| !it.is_empty());
        let names = names.chain((has_authorizer && next.running_names.is_none()).then_some("super.users"));
        let mut hidden = Vec::from_iter(next.hidden_options.iter().copied());
        for name in BTreeSet::from_iter(names).into_iter().filter(|name| is_compared(name)) {
            let (key, config) = (broker_key(name), reported.get(name).copied());
            let is_invalid = key.is_some() && next.names.contains(name) && !values.contains_key(name);
            if is_invalid && self.target == Target::Kafka {
                self.add(
                    Code::ConfigDifference,
                    format!("node {node}: {name}"),
                    "The new value is invalid. Correct it.",
                );
            }
            if is_invalid || is_shadowed(name, &next.properties, &reported) {
                continue;
            }
            let (default, value) = (broker::key(name).and_then(|key| key.default), values.get(name).copied());
            let old = config.map_or(Side { is_set: false, value: default }, running_side);
            let new = Side { is_set: value.is_some() || next.names.contains(name), value: value.or(default) };
            let visible = key.filter(|key| !key.is_sensitive() && config.is_none_or(|it| !it.is_sensitive));
            let remedy = match visible {
                Some(key) if normalized(key, old.value) == normalized(key, new.value) => continue,
                Some(key) if defaults::is_named(key) && !old.is_set && !new.is_set => continue,
                Some(_) => next.remedy(name, old, new),
                None if next.replaced.contains_key(name) => next.remedy_for_replaced(name),
                // Milena does not report the keys of the authorizer.
                None if key.is_none() && running == Target::Milena && next.may_run_with(name)
                    || old.is_set && new.is_set =>
                {
                    hidden.push(name);
                    continue;
                }
                None if !old.is_set && !new.is_set => continue,
                None => next.remedy_for_hidden(name, old.is_set),
            };
            let is_harmless = tier::is_own_key(name)
                || config.is_some_and(is_dynamic)
                || !old.is_set && !new.is_set && key.is_some_and(is_tuning);
            let code = if is_harmless { Code::MinorDifference } else { Code::ConfigDifference };
            self.add(code, format!("node {node}: {name}"), remedy);
        }
        self.add_hidden(node, &hidden, next.running_names.is_none());
        if self.target == Target::Milena {
            for name in
                ESSENTIAL_OWN_KEYS.iter().filter(|it| running == Target::Kafka && next.names.contains(**it))
            {
                self.add(
                    Code::ConfigDifference,
                    format!("node {node}: {name}"),
                    next.remedy_for_hidden(name, false),
                );
            }
            self.check_dynamic_values(node, &next.properties, configs);
        }
    }

    fn add_hidden(&mut self, node: i32, names: &[&str], is_process_hidden: bool) {
        let (code, remedy) = match is_process_hidden {
            true => (
                Code::NotCompared,
                "Run the check as the node's user or as root, and in its container, so that it can read the node's options and file.",
            ),
            false => (
                Code::HiddenValue,
                "Make sure that they have not changed in the file since the node's start.",
            ),
        };
        if !names.is_empty() {
            self.add(
                code,
                format!("node {node}: {}", names.join(", ")),
                format!("The node hides these values. {remedy}"),
            );
        }
    }

    fn check_dynamic_values(&mut self, node: i32, properties: &Properties, configs: &[Described]) {
        let [cluster, own] = [Source::DynamicDefaultBroker, Source::DynamicBroker].map(|source| -> Values {
            let compared = configs.iter().filter(|it| is_compared(&it.name));
            compared.filter_map(|it| Some((it.name.clone(), value_from(it, source)?.clone()?))).collect()
        });
        for ignored in properties.with_dynamic_values(Some(&cluster), Some(&own)).ignored {
            let remedy = format!("Milena would ignore this value. Change or delete it. {}", ignored.reason);
            self.add(Code::ConfigDifference, format!("node {node} (dynamic): {}", ignored.name), remedy);
        }
    }
}

impl NextStart {
    fn may_run_with(&self, name: &str) -> bool {
        self.running_names.as_ref().is_none_or(|names| names.contains(name))
    }

    fn remedy(&self, name: &str, old: Side<'_>, new: Side<'_>) -> String {
        let quoted = |value: Option<&str>| match value {
            Some(value) if self.provided.iter().any(|it| it == value) => {
                "a value from a config provider".to_owned()
            }
            Some(value) if !value.is_empty() => format!("{value:?}"),
            _ => "no value".to_owned(),
        };
        let change = match (self.origins.get(name), old.value) {
            (Some(origin), _) => format!("Remove or correct the {origin}."),
            (None, None) => "Remove the key from the file.".to_owned(),
            (None, Some(value)) => {
                format!("Put this line in the file: {}", file::line(name, value).trim_end())
            }
        };
        format!(
            "The node runs with {}, and would start with {}. {change}",
            quoted(old.value),
            quoted(new.value)
        )
    }

    fn remedy_for_replaced(&self, name: &str) -> String {
        let change = self.origins.get(name).map(|origin| format!("Remove or correct the {origin}."));
        let change = change.unwrap_or_else(|| {
            format!("Keep the variables that it refers to, or put it in the file: {name}=VALUE")
        });
        format!("The node would lose its hidden value from {}. {change}", self.replaced[name])
    }

    fn remedy_for_hidden(&self, name: &str, is_set_now: bool) -> String {
        if is_set_now {
            return format!(
                "The node runs with this key, and would start without it. Put its hidden value in the file: {name}=VALUE"
            );
        }
        let origin = self.origins.get(name).map_or("key from the file", String::as_str);
        format!("The node runs without this key, and would start with it. Remove the {origin}.")
    }
}

/// Kafka ignores a listener prefix with capital letters. Milena converts it, so the difference appears for the converted name.
fn is_compared(name: &str) -> bool {
    !name.contains(char::is_uppercase)
        && ![quorum::NODE_ID.name, quorum::BROKER_ID.name].contains(&name)
        && broker_key(name)
            .map_or(broker::is_security(name), |key| effect::for_broker_key(key) == Effect::Supported)
}

/// Returns true if both sides set a synonym with a higher precedence.
fn is_shadowed(name: &str, properties: &Properties, reported: &BTreeMap<&str, &Described>) -> bool {
    let set =
        properties.iter().filter(|(other, _)| reported.get(other).is_some_and(|it| running_side(it).is_set));
    set.filter_map(|(other, _)| broker::key(other)).any(|other| {
        *other == log::LOG_DIRS && name == log::LOG_DIR.name
            || broker::synonyms(other)[1..].iter().any(|it| it.name == name)
    })
}

/// Returns true if another default of `key` changes neither retention, durability, access nor addresses.
fn is_tuning(key: &Key) -> bool {
    key.name.contains(".threads") || ["group.", "remote.", "share."].iter().any(|it| key.name.starts_with(it))
}

fn is_dynamic(config: &Described) -> bool {
    [Source::DynamicBroker, Source::DynamicDefaultBroker].iter().any(|it| value_from(config, *it).is_some())
}

fn running_side(config: &Described) -> Side<'_> {
    let set = value_from(config, Source::StaticBroker);
    let value = set.or_else(|| value_from(config, Source::Default));
    Side { is_set: set.is_some(), value: value.and_then(Option::as_deref) }
}

/// An empty value equals a missing one, except where it overrides a default.
fn normalized(key: &Key, value: Option<&str>) -> Option<String> {
    let text = key.display_value(value?);
    if *key == server::LISTENER_SECURITY_PROTOCOL_MAP {
        return Some(Vec::from_iter(BTreeSet::from_iter(list(&text))).join(","));
    }
    Some(text).filter(|text| !text.is_empty() || key.default.is_some_and(|it| !it.is_empty()))
}
