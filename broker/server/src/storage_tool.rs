//! The `kafka-storage` commands, which prepare log directories before a broker's first start. The broker formats empty
//! directories automatically. These commands exist for scripts written for Apache Kafka, and for setups in which other nodes must
//! know the directory ids.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use milena_core::metadata::features::{KRAFT_VERSION, is_acceptable, missing_dependency};
use milena_core::metadata::releases;
use milena_protocol::ids::base64;
use milena_protocol::messages::metadata_records::UserScramCredentialRecord;
use milena_storage::{Disk, FsDisk, LogDirLock, MetaProperties};

use crate::config::{Config, InitialController};
use crate::quorum;

/// The arguments of `format`.
#[derive(Debug, Clone, Default)]
pub struct FormatRequest {
    /// The broker's configuration file.
    pub properties: PathBuf,
    /// The cluster that the directories belong to.
    pub cluster_id: String,
    /// Whether to skip directories that are already formatted.
    pub ignore_formatted: bool,
    /// True if this node is the only initial voter of the quorum.
    pub standalone: bool,
    /// True if this node joins a quorum that other nodes create.
    pub joins: bool,
    /// The initial voters of the quorum: a comma-separated list of `id@host:port:directory`.
    pub initial_controllers: Option<String>,
    /// Feature levels that override the defaults of a new cluster. The other defaults depend on `metadata.version`.
    pub features: Vec<(String, i16)>,
    /// SCRAM credentials of the initial users.
    pub credentials: Vec<UserScramCredentialRecord>,
}

/// Formats the log directories of a configuration. Returns the lines to print.
pub fn format(request: &FormatRequest) -> anyhow::Result<Vec<String>> {
    let mut overrides = vec![format!("cluster.id={}", request.cluster_id)];
    overrides.extend(request.initial_controllers.iter().map(|it| format!("initial.controllers={it}")));
    let mut config = Config::load(Some(&request.properties), &overrides, std::iter::empty())?;
    resolve_initial_controllers(request, &mut config)?;
    let version = releases::bootstrap_version(&request.features);
    for (name, level) in &request.features {
        ensure!(
            is_acceptable(name, *level) || name == KRAFT_VERSION && *level == 1,
            "{name}={level} is not supported"
        );
        if let Some(reason) = missing_dependency(name, *level, version) {
            bail!(reason);
        }
    }
    let disk: Arc<dyn Disk> = Arc::new(FsDisk);
    let directories = config.all_dirs();
    let mut locks = Vec::new();
    let mut new = Vec::new();
    for directory in &directories {
        disk.create_dir_all(directory).with_context(|| format!("create {}", directory.display()))?;
        let lock = LogDirLock::acquire(directory)?;
        locks.push(lock.with_context(|| format!("log directory {} is in use", directory.display()))?);
        let Some(stored) = MetaProperties::read(&*disk, directory)? else {
            new.push(directory);
            continue;
        };
        config.check_cluster_id(directory, &stored.cluster_id)?;
        if !request.ignore_formatted {
            bail!(
                "Log directory {} is already formatted. Use --ignore-formatted to ignore this directory and format the others.",
                directory.display()
            );
        }
    }
    if new.is_empty() {
        return Ok(vec!["All of the log directories are already formatted.".to_owned()]);
    }
    quorum::format(&config, &disk, &request.features, request.credentials.clone())?;
    let release = releases::name(version).unwrap_or_default();
    let line = |directory: &&PathBuf| {
        let kind = if **directory == config.metadata_dir { "metadata" } else { "data" };
        format!("Formatting {kind} directory {} with metadata.version {release}.", directory.display())
    };
    Ok(new.iter().map(line).collect())
}

/// Validates the quorum options and sets the initial controllers if the configuration has no static voters.
fn resolve_initial_controllers(request: &FormatRequest, config: &mut Config) -> anyhow::Result<()> {
    let has_initial_controllers = request.standalone || request.initial_controllers.is_some();
    if config.voters.is_static() {
        ensure!(
            !has_initial_controllers,
            "You cannot specify controller.quorum.voters and format the node with --initial-controllers or --standalone. If \
             you want to use dynamic quorum, please remove controller.quorum.voters and specify \
             controller.quorum.bootstrap.servers instead."
        );
        return Ok(());
    }
    let Some(local) = config.controller_listener() else {
        ensure!(!request.standalone, "You can only use --standalone on a controller.");
        return Ok(());
    };
    ensure!(
        has_initial_controllers || request.joins,
        "Because controller.quorum.voters is not set on this controller, you must specify one of the following: \
         --standalone, --initial-controllers, or --no-initial-controllers."
    );
    if request.standalone {
        let (host, port) = (local.advertised_host.as_str().into(), local.advertised_port);
        let directory = Some(quorum::random_directory_id());
        config.initial_controllers = vec![InitialController { id: config.node_id, host, port, directory }];
    }
    ensure!(
        !request.joins || !quorum::is_alone(config),
        "--no-initial-controllers requires an existing quorum: list its controllers in controller.quorum.bootstrap.servers"
    );
    Ok(())
}

/// Describes the log directories of a configuration. Returns the lines to print, and true if no problem was found.
pub fn info(properties: &Path) -> anyhow::Result<(Vec<String>, bool)> {
    let config = Config::load(Some(properties), &[], std::iter::empty())?;
    let (mut found, mut problems, mut first) = (Vec::new(), Vec::new(), None::<MetaProperties>);
    for directory in config.all_dirs() {
        let name = directory.display();
        if !directory.is_dir() {
            let problem = if directory.exists() { "is not a directory" } else { "does not exist" };
            problems.push(format!("{name} {problem}"));
            continue;
        }
        found.push(format!("  {name}"));
        match MetaProperties::read(&FsDisk, &directory) {
            Ok(None) => problems.push(format!("{name} is not formatted.")),
            Err(error) => problems.push(format!("Error loading {name}/meta.properties: {error}")),
            Ok(Some(meta)) => {
                let first = first.get_or_insert_with(|| meta.clone());
                if first.cluster_id != meta.cluster_id {
                    problems.push("Mismatched cluster IDs between storage directories.".to_owned());
                } else if first.node_id != meta.node_id {
                    problems.push("Mismatched node IDs between storage directories.".to_owned());
                }
            }
        }
    }
    let mut lines = section("Found log directory:", "Found log directories:", &found);
    if let Some(meta) = first {
        let (cluster, directory, node) = (&meta.cluster_id, base64(meta.directory_id), meta.node_id);
        let text = format!("{{cluster.id={cluster}, directory.id={directory}, node.id={node}, version=1}}");
        lines.extend([format!("Found metadata: {text}"), String::new()]);
    }
    let indented: Vec<String> = problems.iter().map(|problem| format!("  {problem}")).collect();
    lines.extend(section("Found problem:", "Found problems:", &indented));
    Ok((lines, problems.is_empty()))
}

/// Returns a title, the entries and an empty line. Returns no lines if there are no entries.
fn section(one: &str, several: &str, entries: &[String]) -> Vec<String> {
    if entries.is_empty() {
        return Vec::new();
    }
    let title = if entries.len() == 1 { one } else { several };
    [&[title.to_owned()], entries, &[String::new()]].concat()
}
