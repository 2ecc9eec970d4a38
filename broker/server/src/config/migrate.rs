//! Checks the properties file and the log directories of one node for `milena migrate check --config`.
//!
//! The file passes through the code that a startup uses. Nothing is locked or written, so the node may be running.

use std::collections::BTreeMap;
use std::path::Path;

use milena_client::{Connection, Options, address};
use milena_core::config::effective::Source;
use milena_core::migrate::{Code, NextStart, Report, Setting, Target};
use milena_protocol::NodeId;
use milena_storage::{FsDisk, MetaProperties};

use super::{Config, dialer, directories, java_options, node_id, providers, source};

mod process;
mod segments;

use process::Start;

/// The JAAS parser continues this message with an option name, which can be a part of a password with wrong quotes.
const JAAS_OPTION_ERROR: &str = "Value not specified for key";

/// The node that a checked file configures.
pub struct CheckedNode {
    /// `node.id`.
    pub id: NodeId,
    /// The configuration of its next start.
    pub next: NextStart,
    config: Option<Config>,
}

impl CheckedNode {
    /// Connects to the node with its own credentials if it is only a controller, because no broker reports its configuration.
    ///
    /// # Errors
    /// Fails if the credentials cannot be loaded, or the node does not accept them.
    pub async fn connect_to_controller(&self, options: Options) -> anyhow::Result<Option<Connection>> {
        let Some(mut config) = self.config.clone().filter(|it| !it.roles.is_broker) else { return Ok(None) };
        // The error can quote a password. It is already a finding, without the password.
        anyhow::ensure!(config.load_security().is_ok(), "its TLS or SASL settings are invalid");
        let name = config.controller_listener_name();
        let Some(own) = config.listeners.iter().find(|it| it.name.eq_ignore_ascii_case(&name)) else {
            return Ok(None);
        };
        let address = address(&own.advertised_host, own.advertised_port);
        Ok(Some(dialer::dialer(&config, &own.name, options).dial(&address).await?))
    }
}

impl Config {
    /// Adds the findings for the node that `file`, `overrides` and `environment` configure. Returns the node if its id is valid.
    /// `syntax` describes the arguments of a broker. Blocks while it reads files.
    pub fn check_migration(
        file: &Path,
        overrides: &[String],
        environment: impl Iterator<Item = (String, String)>,
        cluster_id: Option<&str>,
        syntax: clap::Command,
        report: &mut Report,
    ) -> anyhow::Result<Option<CheckedNode>> {
        let entries = source::read_properties_file(file)?;
        let to_milena = report.target() == Target::Milena;
        let start = Start {
            is_milena: to_milena,
            dir: std::env::current_dir()?,
            file: Some(file.to_owned()),
            overrides: overrides.to_vec(),
            environment: environment.collect(),
        };
        let merged = start.read()?;
        let (node, owner) = (node_id(&merged.properties).ok(), file.display().to_string());
        let mut dirs = directories::parse_log_dirs(&merged.properties).unwrap_or_default();
        let metadata_dir =
            (!dirs.is_empty()).then(|| directories::parse_metadata_dir(&merged.properties, &dirs));
        let mut next = next_start(&merged, &entries);
        if let Some(process) = Start::find(dirs.iter().chain(&metadata_dir), syntax)
            && let Ok(running) = process.read()
        {
            let is_kept = |old: &source::Entry| {
                merged.entries.iter().any(|it| it.name == old.name && it.value.trim() == old.value.trim())
                    && process.variables_in(&old.value) == start.variables_in(&old.value)
            };
            let replaced = running.entries.iter().filter(|it| !is_kept(it));
            next.replaced = replaced.map(|it| (it.name.clone(), it.origin.clone())).collect();
            next.running_names = Some(running.entries.iter().map(|it| it.name.clone()).collect());
            check_process(&process, &running, &start, report);
        } else {
            next.hidden_options = file_options(&merged);
        }
        let (config, mut errors) = load(merged);
        if to_milena {
            errors
                .extend(config.iter().filter_map(|it| Some(it.check_log_dirs_are_set().err()?.to_string())));
            segments::check(&dirs, segments::WALKED_BYTES_MAX, report);
        } else {
            errors.clear();
        }
        dirs.extend(metadata_dir);
        for dir in &dirs {
            check_identity(dir, cluster_id, node, report);
        }
        for (name, value) in &entries {
            let prefixes = [format!("{owner}: {name}: "), format!("{name}=")];
            if let Some(at) =
                errors.iter().position(|error| prefixes.iter().any(|it| error.starts_with(it.as_str())))
            {
                let error = errors.remove(at);
                report.add(
                    Code::ConfigKey,
                    format!("{owner}: {name}"),
                    error.trim_start_matches(prefixes[0].as_str()),
                );
            } else {
                report.check_setting(
                    &owner,
                    Setting { name, value: Some(value), source: Source::StaticBroker },
                );
            }
        }
        for error in errors {
            report.add(Code::ConfigKey, owner.as_str(), error);
        }
        Ok(node.map(|id| CheckedNode { id, next, config }))
    }
}

/// Reports the settings of the running process that DescribeConfigs does not list, and that the next start would drop.
fn check_process(process: &Start, running: &source::MergedSettings, next: &Start, report: &mut Report) {
    const OWNER: &str = "running process";
    for property in file_options(running) {
        let remedy = match process.java_file(property) {
            file if file == next.java_file(property) => continue,
            Some(file) => format!("Put -D{property}={} in KAFKA_OPTS.", file.display()),
            None => "The node runs without this option. Remove it from KAFKA_OPTS.".to_owned(),
        };
        report.add(Code::ConfigDifference, format!("{OWNER}: {property}"), remedy);
    }
    if next.is_milena {
        for error in java_options::errors(java_options::APPLIED, process.java_options(), &running.properties)
        {
            report.add(Code::ConfigKey, OWNER, format!("{error}. Then restart Kafka."));
        }
        return;
    }
    let is_in_file = |it: &source::Entry| {
        process.file.as_ref().is_some_and(|file| it.origin.starts_with(&*file.to_string_lossy()))
    };
    for entry in
        running.entries.iter().filter(|it| source::OTHER_KEYS.contains(&&*it.name) && !is_in_file(it))
    {
        report.check_setting(
            OWNER,
            Setting { name: &entry.name, value: Some(&entry.value), source: Source::StaticBroker },
        );
    }
}

/// Returns the Java options whose files can decide on access.
fn file_options(settings: &source::MergedSettings) -> Vec<&'static str> {
    let uses_sasl = settings
        .entries
        .iter()
        .any(|it| it.name.starts_with("listener") && it.value.to_uppercase().contains("SASL_"));
    let trust_store =
        java_options::uses_java_trust_store(&settings.properties).then_some("javax.net.ssl.trustStore");
    uses_sasl.then_some("java.security.auth.login.config").into_iter().chain(trust_store).collect()
}

fn next_start(merged: &source::MergedSettings, file: &BTreeMap<String, String>) -> NextStart {
    let (properties, provided) = (merged.properties.clone(), merged.provided.clone());
    let mut next = NextStart { properties, provided, ..NextStart::default() };
    for source::Entry { name, value, origin } in &merged.entries {
        next.names.insert(name.clone());
        if file.get(name).map(|it| it.trim()) != Some(value.trim()) {
            next.origins.insert(name.clone(), origin.clone());
        }
    }
    next
}

/// Returns the configuration, and the messages with which a startup would fail, without secrets.
fn load(mut merged: source::MergedSettings) -> (Option<Config>, Vec<String>) {
    let provided = std::mem::take(&mut merged.provided);
    let config = Config::from_merged(merged);
    let errors = config.as_ref().map_or_else(Vec::clone, Config::security_errors);
    let hide = |mut message: String| {
        if let Some(at) = message.find(JAAS_OPTION_ERROR) {
            message.replace_range(at.., "a JAAS option has no value: check the quotes");
        }
        providers::hide(&provided, &anyhow::Error::msg(message)).to_string()
    };
    (config.ok(), errors.into_iter().map(hide).collect())
}

fn check_identity(dir: &Path, cluster_id: Option<&str>, node: Option<NodeId>, report: &mut Report) {
    let subject = format!("directory {}", dir.display());
    let Some(stored) = report.observed(&subject, MetaProperties::read(&FsDisk, dir)) else { return };
    let Some(stored) = stored else {
        let remedy = "It has no meta.properties. Run the check on the node's machine, in the node's working directory.";
        return report.add(Code::NotCompared, subject, remedy);
    };
    if cluster_id.is_some_and(|id| id != stored.cluster_id) || node.is_some_and(|id| id != stored.node_id) {
        let owner = format!("node {} of cluster {}", stored.node_id, stored.cluster_id);
        report.add(
            Code::ConfigKey,
            subject,
            format!("It belongs to {owner}. Correct --bootstrap-server or --config."),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_know_every_key_of_the_server() {
        let mut report = Report::new(Target::Milena);
        for name in source::OTHER_KEYS {
            report.check_setting("file", Setting { name, value: None, source: Source::StaticBroker });
        }
        assert_eq!(report.into_findings().first(), None);
    }
}
