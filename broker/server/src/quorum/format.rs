//! Formats empty log directories and loads the identity of formatted ones.
//!
//! | file | written |
//! |---|---|
//! | `bootstrap.checkpoint` | first; holds the feature levels of a new cluster and the passwords of its initial users |
//! | `__cluster_metadata-0/00000000000000000000-0000000000.checkpoint` | with dynamic voters, unless this node joins an existing quorum; holds the initial voters |
//! | `meta.properties` | last, so that formatting is repeated after a crash |
//!
//! These files are in the metadata log directory (`metadata.log.dir`, by default the first of `log.dirs`). Every other directory
//! has its own `meta.properties`, with the same cluster id and node id but a different directory id (KIP-858). If such a
//! directory cannot be read or formatted, it is offline until the next start.
//!
//! If only the metadata log directory was lost, the node reads the cluster id from its other directories and fetches the log from
//! the other controllers. If the node is the only controller, the log cannot be recovered and startup fails.
//!
//! A formatted directory keeps its cluster id. If another one is configured, startup fails unless `allow.other.cluster.id` is set.
//! The directory ids of the initial controllers are derived from the cluster id and node id. Each initial controller can
//! therefore compute the ids of all the others, so they can be formatted in parallel. Other directory ids are random. If a voter
//! loses its directory and is no longer listed as an initial controller, it gets a new random id. The other voters then treat it
//! as a new replica (KIP-853).

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use milena_core::config::broker::tier::OBJECT_STORAGE_URL;
use milena_core::controller::{bootstrap_records, feature_records};
use milena_core::metadata::MetadataImage;
use milena_core::metadata::features::METADATA_VERSION;
use milena_core::metadata::releases::bootstrap_levels;
use milena_protocol::ids::base64;
use milena_protocol::messages::metadata_records::{
    FeatureLevelRecord, MetadataRecord, UserScramCredentialRecord,
};
use milena_protocol::{Offset, Timestamp, TopicId, Uuid};
use milena_storage::{Disk, Evidence, MetaProperties, StorageError, dir};

use super::{registration, snapshot, voters};
use crate::config::{Config, InitialController, InitialUser};

/// The name of the metadata log's partition directory.
pub(super) const METADATA_PARTITION_DIR: &str = "__cluster_metadata-0";
/// The topic id that Kafka gives to the metadata log.
const METADATA_TOPIC_ID: Uuid = Uuid::from_u128(1);
const BOOTSTRAP: &str = "bootstrap.checkpoint";
const FIRST_SNAPSHOT: &str = "00000000000000000000-0000000000.checkpoint";

/// A log directory for partitions, with the id from its `meta.properties`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    /// `None` if the directory could not be read and is therefore offline.
    pub(crate) id: Option<Uuid>,
}

/// The formatted log directories.
#[derive(Debug, Clone)]
pub(super) struct LogDir {
    /// The `meta.properties` of the directory that holds the metadata log.
    pub(super) meta: MetaProperties,
    /// The directories of the partitions.
    pub(super) directories: Vec<Directory>,
    /// The partition directory of the metadata log.
    pub(super) metadata: PathBuf,
    /// The file with the bootstrap records of a new cluster.
    pub(super) bootstrap: PathBuf,
    /// The evidence of the directory that holds the metadata log, once it was read.
    pub(super) evidence: Evidence,
}

impl LogDir {
    /// Formats the directories of `config` if that was not done before. The caller has locked them.
    pub(super) fn open(config: &Config, disk: &Arc<dyn Disk>, now: Timestamp) -> anyhow::Result<Self> {
        let dir = config.metadata_dir.as_path();
        let known = read(&**disk, dir)?;
        let others = config.log_dirs.iter().filter(|other| *other != dir);
        let others: Vec<_> = others.map(|other| (other.as_path(), read(&**disk, other))).collect();
        let meta = match known {
            Some(meta) => become_initial_voter(config, &**disk, adopt(config, dir, meta)?, now)?,
            None => {
                let mut others = others.iter();
                let cluster =
                    others.find_map(|(other, known)| Some((*other, known.as_ref().ok()?.as_ref()?)));
                if let Some((other, _)) = cluster.filter(|_| voters::is_alone(config)) {
                    bail!(
                        "log directory {} is formatted, {} is not: the metadata log of this cluster is missing, and no \
                         other controller has it. Mount the disk that holds it, or restore it from a backup",
                        other.display(),
                        dir.display()
                    );
                }
                if let Some((other, known)) = cluster {
                    config.check_cluster_id(other, &known.cluster_id)?;
                }
                format(config, &**disk, cluster.map(|(_, known)| &*known.cluster_id), now)?
            }
        };
        let mut ids = HashMap::from([(dir, meta.directory_id)]);
        for (other, known) in others {
            let id = known.and_then(|known| join(config, &**disk, &meta, other, known));
            ids.extend(unless_offline(other, id)?.map(|id| (other, id)));
        }
        let directory = |dir: &PathBuf| Directory { path: dir.clone(), id: ids.get(dir.as_path()).copied() };
        let directories = config.log_dirs.iter().map(directory).collect();
        let (metadata, bootstrap) = (dir.join(METADATA_PARTITION_DIR), dir.join(BOOTSTRAP));
        Ok(Self { meta, directories, metadata, bootstrap, evidence: Evidence::default() })
    }
}

/// Returns `None` if an I/O error takes a partition log directory offline.
pub(super) fn unless_offline<T>(dir: &Path, result: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        // Running out of file descriptors is not a fault of the directory, so it fails the startup instead.
        Err(error) if matches!(error.downcast_ref(), Some(io @ StorageError::Io { .. }) if !io.is_out_of_files()) =>
        {
            let error = format!("{error:#}");
            tracing::error!(dir = %dir.display(), error, "log directory is offline until the next start");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

fn read(disk: &dyn Disk, dir: &Path) -> anyhow::Result<Option<MetaProperties>> {
    let created = disk.create_dir_all(dir);
    created.map_err(|source| StorageError::Io {
        action: "create log directory",
        path: dir.into(),
        source,
    })?;
    Ok(MetaProperties::read(disk, dir)?)
}

/// Formats a partition log directory for the cluster of `meta`, or verifies that it belongs to that cluster. Returns the
/// directory id.
fn join(
    config: &Config,
    disk: &dyn Disk,
    meta: &MetaProperties,
    dir: &Path,
    known: Option<MetaProperties>,
) -> anyhow::Result<Uuid> {
    let entries =
        disk.list(dir).map_err(|source| StorageError::Io { action: "list", path: dir.into(), source })?;
    ensure!(
        entries.iter().all(|entry| entry.name != METADATA_PARTITION_DIR),
        "log directory {} holds a metadata log, but the metadata log of this node is in {}",
        dir.display(),
        config.metadata_dir.display()
    );
    if let Some(known) = known {
        let known = adopt(config, dir, known)?;
        ensure!(
            known.cluster_id == meta.cluster_id,
            "log directory {} belongs to cluster {}, but the metadata log belongs to cluster {}",
            dir.display(),
            known.cluster_id,
            meta.cluster_id
        );
        return Ok(known.directory_id);
    }
    let new = MetaProperties { directory_id: random_id(), ..meta.clone() };
    new.write(disk, dir)?;
    Ok(new.directory_id)
}

fn adopt(config: &Config, dir: &Path, meta: MetaProperties) -> anyhow::Result<MetaProperties> {
    config.check_cluster_id(dir, &meta.cluster_id)?;
    let dir = dir.display();
    ensure!(
        meta.node_id == config.node_id,
        "log directory {dir} belongs to node.id={}, this node has node.id={}",
        meta.node_id,
        config.node_id
    );
    Ok(meta)
}

/// Applies `initial.controllers` to a directory that was formatted without voters and has never received metadata. After the loss
/// of all volumes, the nodes may have started before the key was set for the restore.
fn become_initial_voter(
    config: &Config,
    disk: &dyn Disk,
    meta: MetaProperties,
    now: Timestamp,
) -> anyhow::Result<MetaProperties> {
    let may_restore = config.properties.text(&OBJECT_STORAGE_URL).is_some() && !config.voters.is_static();
    let own = config.initial_controllers.iter().find(|controller| controller.id == config.node_id);
    let Some(own) = own.filter(|_| may_restore) else { return Ok(meta) };
    let directory_id = initial_id(&meta.cluster_id, own);
    if directory_id == meta.directory_id {
        return Ok(meta);
    }
    let metadata = config.metadata_dir.join(METADATA_PARTITION_DIR);
    let files = match disk.list(&metadata) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(meta),
        files => files.with_context(|| format!("list {}", metadata.display()))?,
    };
    let holds_metadata =
        |name: &str| name.ends_with(".log") || (name.ends_with(".checkpoint") && name != FIRST_SNAPSHOT);
    if files.iter().any(|file| file.size_bytes > 0 && holds_metadata(&file.name)) {
        return Ok(meta);
    }
    let first = snapshot::read(disk, &metadata.join(FIRST_SNAPSHOT))?.unwrap_or_default();
    if first.voters.is_some() {
        return Ok(meta);
    }
    // Kafka 4.4 stores the bootstrap records in the first snapshot, which is replaced below.
    if !first.records.is_empty() {
        replace(disk, &config.metadata_dir.join(BOOTSTRAP), &snapshot::bootstrap(&first.records, now))?;
    }
    // After a crash between the next two writes, `voters::first` takes the voters from the configuration.
    let meta = MetaProperties { directory_id, ..meta };
    meta.write(disk, &config.metadata_dir)?;
    let record = voters::to_record(&voters::initial(config, &meta.cluster_id, directory_id));
    replace(disk, &metadata.join(FIRST_SNAPSHOT), &snapshot::voters(&record, now))?;
    tracing::info!("the metadata log is empty: this node becomes an initial voter");
    Ok(meta)
}

/// Formats the metadata log directory. `cluster_id` is the id found in the node's other directories, if any.
fn format(
    config: &Config,
    disk: &dyn Disk,
    cluster_id: Option<&str>,
    now: Timestamp,
) -> anyhow::Result<MetaProperties> {
    let dir = config.metadata_dir.as_path();
    let metadata = dir.join(METADATA_PARTITION_DIR);
    disk.create_dir_all(&metadata).with_context(|| format!("create {}", metadata.display()))?;
    let holds_log = disk.list(&metadata)?.iter().any(|entry| entry.name.ends_with(".log"));
    if holds_log {
        bail!("log directory {} has a metadata log but no meta.properties", dir.display());
    }
    let known_cluster_id = cluster_id.or(config.cluster_id.as_deref());
    let cluster_id = known_cluster_id.map_or_else(|| base64(random_id()), ToOwned::to_owned);
    ensure!(
        known_cluster_id.is_some() || config.initial_controllers.is_empty(),
        "initial controllers are configured without a cluster id, which is needed to derive their directory ids"
    );
    let own = config.initial_controllers.iter().find(|controller| controller.id == config.node_id);
    let own = own.filter(|_| known_cluster_id.is_some() && !config.voters.is_static());
    let directory_id = own.map_or_else(random_id, |own| initial_id(&cluster_id, own));
    let meta = MetaProperties { cluster_id, node_id: config.node_id, directory_id };
    let records = configured_records(config);
    replace(disk, &dir.join(BOOTSTRAP), &snapshot::bootstrap(&records, now))?;
    if !config.voters.is_static() {
        let initial = voters::initial(config, &meta.cluster_id, directory_id);
        if initial.voters.is_empty() {
            tracing::info!("formatting without voters: this node joins an existing quorum");
        } else {
            let record = voters::to_record(&initial);
            replace(disk, &metadata.join(FIRST_SNAPSHOT), &snapshot::voters(&record, now))?;
        }
    }
    dir::write_topic_id(disk, &metadata, TopicId(METADATA_TOPIC_ID))?;
    meta.write(disk, dir)?;
    tracing::info!(dir = %dir.display(), cluster_id = meta.cluster_id, "formatted log directory");
    Ok(meta)
}

/// Returns the first records of a new cluster: the feature levels and credentials that the directory was formatted with.
/// Kafka 4.4 writes them to the first snapshot (KIP-1170). Milena writes `bootstrap.checkpoint`, which older releases read too.
pub(super) fn first_records(
    disk: &dyn Disk,
    dir: &LogDir,
    min_isr: i32,
) -> anyhow::Result<Vec<MetadataRecord>> {
    let is_level = |record: &MetadataRecord| matches!(record, MetadataRecord::FeatureLevelRecord(_));
    let is_credential =
        |record: &MetadataRecord| matches!(record, MetadataRecord::UserScramCredentialRecord(_));
    let first = dir.metadata.join(FIRST_SNAPSHOT);
    let (path, records) = match snapshot::read(disk, &first)? {
        Some(snapshot) if !snapshot.records.is_empty() => (&first, snapshot.records),
        _ => (&dir.bootstrap, snapshot::read(disk, &dir.bootstrap)?.unwrap_or_default().records),
    };
    let (levels, others): (Vec<_>, Vec<_>) = records.into_iter().partition(is_level);
    let credentials = others.into_iter().filter(is_credential);
    if levels.is_empty() {
        return Ok(bootstrap_records(feature_records().chain(credentials), min_isr));
    }
    let mut image = MetadataImage::default();
    for (offset, record) in (0..).map(Offset).zip(&levels) {
        image.replay(offset, record)?;
    }
    registration::check_current(&image).with_context(|| path.display().to_string())?;
    Ok(bootstrap_records(levels.into_iter().chain(credentials), min_isr))
}

/// Replaces the bootstrap records of a new cluster.
pub(super) fn write_bootstrap(
    disk: &dyn Disk,
    dir: &LogDir,
    levels: &[(String, i16)],
    credentials: Vec<UserScramCredentialRecord>,
    now: Timestamp,
) -> anyhow::Result<()> {
    replace(disk, &dir.bootstrap, &snapshot::bootstrap(&initial_records(levels, credentials), now))
}

fn configured_records(config: &Config) -> Vec<MetadataRecord> {
    let levels = config.initial_metadata_version.map(|level| (METADATA_VERSION.to_owned(), level));
    initial_records(
        levels.as_slice(),
        config.create_users.iter().flat_map(InitialUser::credentials).collect(),
    )
}

fn initial_records(
    levels: &[(String, i16)],
    credentials: Vec<UserScramCredentialRecord>,
) -> Vec<MetadataRecord> {
    let record =
        |(name, feature_level): (&str, i16)| FeatureLevelRecord { name: name.into(), feature_level }.into();
    let credentials = credentials.into_iter().map(MetadataRecord::from);
    bootstrap_levels(levels).into_iter().map(record).chain(credentials).collect()
}

fn replace(disk: &dyn Disk, path: &Path, contents: &[u8]) -> anyhow::Result<()> {
    disk.replace(path, contents, true).with_context(|| format!("write {}", path.display()))
}

/// Returns a random id. Like Kafka, skips ids whose text starts with a dash, because command-line tools would parse them as
/// options.
pub(crate) fn random_id() -> Uuid {
    std::iter::repeat_with(Uuid::new_v4)
        .find(|id| !base64(*id).starts_with('-'))
        .expect("the iterator is infinite")
}

/// Returns the directory id of an initial voter.
pub(super) fn initial_id(cluster_id: &str, controller: &InitialController) -> Uuid {
    controller.directory.unwrap_or_else(|| derived_id(cluster_id, controller.id.0))
}

/// Returns a directory id that every node can compute: a hash of the cluster id, the node id and a counter. The counter is
/// incremented until the id's text does not start with a dash.
pub(super) fn derived_id(cluster_id: &str, node_id: i32) -> Uuid {
    let attempt =
        |n: u32| Uuid::new_v5(&Uuid::NAMESPACE_OID, format!("{cluster_id}/{node_id}/{n}").as_bytes());
    (0..).map(attempt).find(|id| !base64(*id).starts_with('-')).expect("the iterator is infinite")
}

/// Returns true if the file may use the reserved disk space. This applies to the metadata log's files, because the process exits
/// if it cannot write them. A snapshot that this node creates is excluded, because a failure to write it is not fatal.
pub(crate) fn may_use_reserve(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.parent().is_some_and(|parent| parent.ends_with(METADATA_PARTITION_DIR))
        && (!name.ends_with(".part") || name.ends_with(super::download::EXTENSION))
}
