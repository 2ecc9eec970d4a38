//! Checks the properties file and the log directories of one node for `milena migrate check --config`.
//!
//! The file passes through the code that a startup uses. Nothing is locked or written, so the node may be running.

use std::path::Path;

use milena_core::config::effective::Source;
use milena_core::migrate::{Code, Report, Setting, Target};
use milena_protocol::NodeId;
use milena_storage::{FsDisk, MetaProperties};

use super::{Config, directories, node_id, providers, source};

mod segments;

/// The JAAS parser continues this message with an option name, which can be a part of a password with wrong quotes.
const JAAS_OPTION_ERROR: &str = "Value not specified for key";

impl Config {
    /// Adds the findings for the node that `file` and `environment` configure. Returns its id if the id is valid. Blocks while it
    /// reads files.
    ///
    /// # Errors
    /// Fails if `file` cannot be read.
    pub fn check_migration(
        file: &Path,
        environment: impl Iterator<Item = (String, String)>,
        cluster_id: Option<&str>,
        report: &mut Report,
    ) -> anyhow::Result<Option<NodeId>> {
        let entries = source::read_properties_file(file)?;
        let merged = source::read(Some(file), &[], environment)?;
        let (node, owner) = (node_id(&merged.properties).ok(), file.display().to_string());
        let mut dirs = directories::parse_log_dirs(&merged.properties).unwrap_or_default();
        let metadata_dir =
            (!dirs.is_empty()).then(|| directories::parse_metadata_dir(&merged.properties, &dirs));
        let mut errors = Vec::new();
        if report.target() == Target::Milena {
            segments::check(&dirs, segments::WALKED_BYTES_MAX, report);
            errors = startup_errors(merged);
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
        Ok(node)
    }
}

/// Returns the messages with which a startup would fail, without secrets.
fn startup_errors(mut merged: source::MergedSettings) -> Vec<String> {
    let provided = std::mem::take(&mut merged.provided);
    let errors = Config::from_merged(merged).map_or_else(|errors| errors, |config| config.security_errors());
    let hide = |mut message: String| {
        if let Some(at) = message.find(JAAS_OPTION_ERROR) {
            message.replace_range(at.., "a JAAS option has no value: check the quotes");
        }
        providers::hide(&provided, &anyhow::Error::msg(message)).to_string()
    };
    errors.into_iter().map(hide).collect()
}

fn check_identity(dir: &Path, cluster_id: Option<&str>, node: Option<NodeId>, report: &mut Report) {
    let subject = format!("directory {}", dir.display());
    let Some(stored) = report.observed(&subject, MetaProperties::read(&FsDisk, dir)) else { return };
    let Some(stored) = stored else {
        let remedy = "It has no meta.properties. Run the check on the node's machine, in the node's working directory.";
        return report.add(Code::NotChecked, subject, remedy);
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
