//! Config providers (KIP-421), which replace `${provider:path:key}` and `${provider:key}` in the values of a broker or a tool.
//!
//! The text of a reference stays unchanged if `config.providers` does not list its provider. No error contains provided text.
//!
//! Deliberate differences: a reference that a listed provider cannot resolve is an error. Apache Kafka keeps its text, which can
//! then become a password. A reference in provided text is an error too, because Kafka 4.3 keeps it and Kafka 4.4 can resolve it.
//! A provider is validated only when a value refers to it.
//!
//! Source: `ConfigTransformer`, `AllowedPaths` and the three providers of Apache Kafka.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use milena_client::security::jaas;
use milena_core::config::broker::server::CONFIG_PROVIDERS;
use milena_core::config::{file, list};
use milena_core::java_regex::Pattern;

/// The prefix of the keys that define providers.
pub(super) const PREFIX: &str = "config.providers.";
const PACKAGE: &str = "org.apache.kafka.common.config.provider.";
/// The option in `KAFKA_OPTS` that lists the allowed provider classes.
const ALLOWED_CLASSES_OPTION: &str = "-Dorg.apache.kafka.automatic.config.providers=";
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// A shorter value, such as a node id, would also match unrelated parts of a message.
const HIDDEN_BYTES_MIN: usize = 4;

/// The providers of one configuration.
#[derive(Debug)]
pub struct ConfigProviders {
    /// `config.providers` and the keys below it.
    settings: BTreeMap<String, String>,
}

impl ConfigProviders {
    /// Finds the providers in the keys and values of a configuration. The last value of a key is used.
    pub fn new<'a>(entries: impl Iterator<Item = (&'a String, &'a String)>) -> Self {
        let settings = entries.filter(|(name, _)| name.starts_with(CONFIG_PROVIDERS.name));
        Self { settings: settings.map(|(name, value)| (name.clone(), value.trim().to_owned())).collect() }
    }

    /// Returns the value of the key `name` with its references replaced.
    ///
    /// # Errors
    /// Fails if a provider is invalid, may not read a value, cannot find it, or returns another reference.
    pub fn resolve(&self, name: &str, value: &str) -> anyhow::Result<String> {
        let providers = self.settings.get(CONFIG_PROVIDERS.name).map_or("", String::as_str);
        let (mut resolved, mut rest) = (String::new(), value);
        while let Some((before, opened)) = rest.split_once("${")
            && let Some((reference, after)) = opened.split_once('}')
        {
            let written = format!("${{{reference}}}");
            let known =
                reference.split_once(':').filter(|(provider, _)| list(providers).any(|it| it == *provider));
            let text = match known {
                Some((provider, location)) => {
                    let text = self.look_up(provider, location).with_context(|| written.clone())?;
                    ensure!(
                        !list(providers).any(|it| text.contains(&format!("${{{it}:"))),
                        "{written}: the provided value contains another reference: refer to the final value directly"
                    );
                    text
                }
                None => written,
            };
            resolved.extend([before, text.as_str()]);
            rest = after;
        }
        resolved.push_str(rest);
        // The parser's own message can name a part of a password that it took for an option.
        ensure!(
            resolved == value || !name.ends_with("sasl.jaas.config") || jaas::module(&resolved).is_ok(),
            "the JAAS entry is invalid with the provided values: check its syntax, put each reference in quotes, and escape \
             quotes in the values"
        );
        Ok(resolved)
    }

    fn setting(&self, provider: &str, name: &str) -> Option<&str> {
        self.settings.get(&format!("{PREFIX}{provider}.{name}")).map(String::as_str)
    }

    fn look_up(&self, provider: &str, location: &str) -> anyhow::Result<String> {
        let (path, key) = location.split_once(':').unwrap_or(("", location));
        let class =
            self.setting(provider, "class").with_context(|| format!("set {PREFIX}{provider}.class"))?;
        check_class(class)?;
        match class.strip_prefix(PACKAGE) {
            Some("FileConfigProvider") => property(&self.allowed_path(provider, path)?, key),
            Some("DirectoryConfigProvider") => file_text(&self.allowed_path(provider, path)?, key),
            Some("EnvVarConfigProvider") => {
                ensure!(path.is_empty(), "a variable has no path: write ${{{provider}:NAME}}");
                self.variable(provider, key)
            }
            _ => bail!(
                "{class} is not supported because Milena cannot load Java classes: use {PACKAGE}FileConfigProvider, \
                 DirectoryConfigProvider or EnvVarConfigProvider"
            ),
        }
    }

    /// Checks `path` against the provider's `allowed.paths`, after it has resolved `..` and symbolic links.
    fn allowed_path(&self, provider: &str, path: &str) -> anyhow::Result<PathBuf> {
        ensure!(!path.is_empty(), "the path is missing: write ${{{provider}:PATH:KEY}}");
        let Some(allowed) = self.setting(provider, "param.allowed.paths").filter(|it| !it.is_empty()) else {
            return Ok(path.into());
        };
        let key = format!("{PREFIX}{provider}.param.allowed.paths");
        let real = fs::canonicalize(path).with_context(|| format!("open {path}"))?;
        let mut is_allowed = false;
        for entry in list(allowed.trim_end_matches(',')) {
            ensure!(Path::new(entry).is_absolute(), "{key}: {entry} is not an absolute path");
            is_allowed |=
                real.starts_with(fs::canonicalize(entry).with_context(|| format!("{key}: open {entry}"))?);
        }
        ensure!(is_allowed, "{} is outside {key}", real.display());
        Ok(real)
    }

    fn variable(&self, provider: &str, name: &str) -> anyhow::Result<String> {
        if let Some(pattern) = self.setting(provider, "param.allowlist.pattern") {
            let key = format!("{PREFIX}{provider}.param.allowlist.pattern");
            let is_allowed =
                Pattern::new(pattern).and_then(|it| it.matches(name)).with_context(|| key.clone())?;
            ensure!(is_allowed, "{name} does not match {key}");
        }
        let value = std::env::var_os(name).context("the variable is not set")?;
        value.into_string().ok().context("the variable is not UTF-8")
    }
}

/// Removes provided values from the message of a check that involves several keys.
pub(super) fn hide(provided: &[String], error: &anyhow::Error) -> anyhow::Error {
    let secrets = provided.iter().filter(|value| value.len() >= HIDDEN_BYTES_MIN);
    anyhow::Error::msg(
        secrets.fold(format!("{error:#}"), |message, value| message.replace(value.as_str(), "[hidden]")),
    )
}

fn check_class(class: &str) -> anyhow::Result<()> {
    let options = std::env::var("KAFKA_OPTS").unwrap_or_default();
    let allowed =
        options.split_whitespace().rev().find_map(|option| option.strip_prefix(ALLOWED_CLASSES_OPTION));
    ensure!(
        allowed.is_none_or(|allowed| list(allowed).any(|it| it == class)),
        "KAFKA_OPTS has {ALLOWED_CLASSES_OPTION} without {class}"
    );
    Ok(())
}

/// Reads one key of a properties file. Unlike `server.properties`, Kafka reads this file as UTF-8.
fn property(path: &Path, key: &str) -> anyhow::Result<String> {
    file::parse(&file::decode(&read(path)?)?)?.remove(key).context("the file does not have this key")
}

/// Reads the file `name` in `directory`, without a byte-order mark and final line ends.
fn file_text(directory: &Path, name: &str) -> anyhow::Result<String> {
    let path = directory.join(name);
    ensure!(!name.contains('/') && path.is_file(), "the directory does not have this file");
    Ok(file::decode(&read(&path)?)?.trim_end_matches(['\r', '\n']).to_owned())
}

fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let size = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    let size = u64::try_from(size.with_context(|| format!("read {}", path.display()))?)?;
    ensure!(size <= FILE_BYTES_MAX, "the file is larger than {FILE_BYTES_MAX} bytes");
    Ok(bytes)
}
