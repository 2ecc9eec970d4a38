//! The broker's properties: validated text values of known keys, with typed getters.

use std::collections::{BTreeMap, BTreeSet};

use bytestring::ByteString;

use super::broker::{log, server};
use super::effective::Values;
use super::{ConfigError, Key, Update, Value, broker, constraints, parse};
use crate::mirror::is_mirror_key;
use crate::remote::is_state_key;

/// A stored dynamic value that is ignored because it is invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IgnoredValue {
    /// The key name, including the listener prefix if it has one.
    pub name: ByteString,
    /// The reason why the value is invalid.
    pub reason: ConfigError,
}

/// The result of applying dynamic values to the static configuration.
#[derive(Debug, Clone, PartialEq)]
pub struct EffectiveProperties {
    /// The static configuration, overridden by all valid dynamic values.
    pub properties: Properties,
    /// The dynamic values that were not applied.
    pub ignored: Vec<IgnoredValue>,
}

/// Broker properties as set by file, environment and overrides. Everything unset has its default.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Properties {
    values: BTreeMap<&'static str, String>,
    /// Per-listener values. The map key is a pair: the lowercase listener name, and the config name without the listener prefix,
    /// such as `ssl.client.auth` or `plain.sasl.jaas.config`.
    per_listener: BTreeMap<(String, String), String>,
}

impl Properties {
    /// Sets the key called `name`, replacing an earlier value. Rejects unknown names and invalid values.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), ConfigError> {
        if let Some((listener, rest, key)) = broker::listener_key(name) {
            key.parse(value)?;
            self.per_listener.insert((listener.to_lowercase(), rest.to_owned()), value.trim().to_owned());
            return Ok(());
        }
        let key =
            broker::key(name).ok_or_else(|| ConfigError(format!("Unknown broker config name: {name}")))?;
        key.parse(value)?;
        self.values.insert(key.name, value.trim().to_owned());
        Ok(())
    }

    /// Returns these properties with dynamic values applied: first the cluster-wide values, then the per-broker values.
    pub fn with_dynamic_values(
        &self,
        cluster: Option<&Values>,
        broker: Option<&Values>,
    ) -> EffectiveProperties {
        let mut ignored = Vec::new();
        let with_cluster = self.with_layer(cluster, |update| update == Update::ClusterWide, &mut ignored);
        let properties = with_cluster.with_layer(broker, |update| update != Update::ReadOnly, &mut ignored);
        EffectiveProperties { properties, ignored }
    }

    /// Applies either the cluster-wide or the per-broker dynamic values. An older Milena version may have stored values that this
    /// version rejects. Such values are added to `ignored` instead, so that the broker starts and behaves as if they were unset.
    fn with_layer(
        &self,
        values: Option<&Values>,
        is_allowed: fn(Update) -> bool,
        ignored: &mut Vec<IgnoredValue>,
    ) -> Self {
        let mut properties = self.clone();
        // Mirror keys and the state of object storage are read from the metadata image.
        let is_property = |name: &str| !is_mirror_key(name) && !is_state_key(name);
        for (name, value) in values.into_iter().flatten().filter(|(name, _)| is_property(name)) {
            if let Err(reason) = properties.change(name, value, is_allowed) {
                ignored.push(IgnoredValue { name: name.clone(), reason });
            }
        }
        let stored_conflict = |properties: &Self| {
            let is_stored = |key: &&'static Key| properties.explicit(key) != self.explicit(key);
            constraints::conflicts_while_running(properties).find_map(|mut conflict| {
                conflict.keys.retain(is_stored);
                (!conflict.keys.is_empty()).then_some(conflict)
            })
        };
        while let Some(conflict) = stored_conflict(&properties) {
            for key in conflict.keys {
                properties.restore(key, self);
                ignored.push(IgnoredValue { name: key.name.into(), reason: conflict.error.clone() });
            }
        }
        properties
    }

    /// Validates and sets a dynamic value.
    fn change(&mut self, name: &str, value: &str, is_allowed: fn(Update) -> bool) -> Result<(), ConfigError> {
        let unknown = || ConfigError(format!("Unknown broker config name: {name}"));
        let listener_key = || broker::listener_key(name).map(|(_, _, key)| key);
        let key = broker::key(name).or_else(listener_key).ok_or_else(unknown)?;
        if !is_allowed(key.update) {
            return Err(ConfigError(format!("Cannot update these configs dynamically: [{name}]")));
        }
        self.check_no_reference(name, value)?;
        key.parse_change(value)?;
        self.set(name, value)
    }

    /// Rejects a dynamic value that refers to a config provider. Resolving it would let a client read the broker's files, and using
    /// its text could make the reference a password.
    pub fn check_no_reference(&self, name: &str, value: &str) -> Result<(), ConfigError> {
        let providers = self.list(&server::CONFIG_PROVIDERS);
        if providers.iter().any(|provider| value.contains(&format!("${{{provider}:"))) {
            return Err(ConfigError(format!(
                "{name} refers to a config provider, which works only in the static configuration"
            )));
        }
        Ok(())
    }

    /// Copies the value of `key` from `other`, or removes it if `other` has none.
    fn restore(&mut self, key: &'static Key, other: &Self) {
        match other.values.get(key.name) {
            Some(value) => self.values.insert(key.name, value.clone()),
            None => self.values.remove(key.name),
        };
    }

    /// Returns the per-listener value of an `Int` key, such as `listener.name.external.max.connections`.
    pub fn listener_int(&self, listener: &str, key: &Key) -> Option<i32> {
        self.listener_value(listener, key.name)?.parse().ok()
    }

    /// Returns the value that is set specifically for `listener`. `name` has no listener prefix: `ssl.client.auth`,
    /// `plain.sasl.jaas.config`.
    pub fn listener_value(&self, listener: &str, name: &str) -> Option<&str> {
        self.per_listener.get(&(listener.to_lowercase(), name.to_owned())).map(String::as_str)
    }

    /// Returns the effective value of a key for a listener: the per-listener value, else the broker-wide value, else the default.
    pub fn text_for(&self, listener: &str, name: &str) -> Option<&str> {
        self.listener_value(listener, name).or_else(|| self.text(broker::key(name)?))
    }

    /// Returns the full name and value of every per-listener key that is set.
    pub fn listener_values(&self) -> impl Iterator<Item = (ByteString, &str)> {
        let name = |listener: &str, key: &str| format!("listener.name.{listener}.{key}").into();
        self.per_listener.iter().map(move |((listener, key), value)| (name(listener, key), value.as_str()))
    }

    /// Returns the value of `key` if it was set explicitly.
    pub fn explicit(&self, key: &Key) -> Option<&str> {
        self.values.get(key.name).map(String::as_str)
    }

    /// Returns the key that names the log directories: `log.dirs` if it is set, otherwise `log.dir`.
    pub fn log_dirs_key(&self) -> &'static Key {
        if self.explicit(&log::LOG_DIRS).is_some() { &log::LOG_DIRS } else { &log::LOG_DIR }
    }

    /// Iterates over the values that were set explicitly.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.values.iter().map(|(name, value)| (*name, value.as_str()))
    }

    /// Returns the text of `key` or its default. Returns `None` if the key is unset and has no default.
    pub fn text(&self, key: &Key) -> Option<&str> {
        self.explicit(key).or(key.default).map(str::trim)
    }

    /// Returns the value of an integer key. Returns `None` if the key is unset and has no default.
    pub fn integer(&self, key: &Key) -> Option<i64> {
        match self.value(key)? {
            Value::Integer(number) => Some(number),
            other => unreachable!("{} is not an integer key: {other:?}", key.name),
        }
    }

    /// The value of an `Int` or `Short` key that has a default.
    pub fn int(&self, key: &Key) -> i32 {
        let value = self.integer(key).expect("key has a default");
        i32::try_from(value).expect("validated as an int when it was set")
    }

    /// The value of a `Long` key that has a default.
    pub fn long(&self, key: &Key) -> i64 {
        self.integer(key).expect("key has a default")
    }

    /// The value of a `Double` key that has a default.
    pub fn real(&self, key: &Key) -> f64 {
        match self.value(key).expect("key has a default") {
            Value::Real(number) => number,
            other => unreachable!("{} is not a floating-point key: {other:?}", key.name),
        }
    }

    /// The value of a `Boolean` key.
    pub fn boolean(&self, key: &Key) -> bool {
        self.value(key) == Some(Value::Boolean(true))
    }

    /// Returns the entries of a `List` key without duplicates. The list is empty if the key has no value.
    pub fn list(&self, key: &Key) -> Vec<&str> {
        let mut seen = BTreeSet::new();
        let entries = self.text(key).into_iter().flat_map(parse::list);
        entries.filter(|entry| seen.insert(*entry)).collect()
    }

    fn value(&self, key: &Key) -> Option<Value> {
        self.text(key).map(|text| key.parse(text).expect("validated when it was set, or a default"))
    }
}
