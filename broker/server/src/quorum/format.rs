//! The identity of the log directories: formatted when they are empty, kept when they are not.
//!
//! | file | written |
//! |---|---|
//! | `bootstrap.checkpoint` | first; the feature levels of a new cluster, and the passwords of its first users |
//! | `__cluster_metadata-0/00000000000000000000-0000000000.checkpoint` | with dynamic voters: the first voters, unless this node joins a quorum that others formed |
//! | `meta.properties` | last, so that a crash in between formats again |
//!
//! That is the directory of the metadata log (`metadata.log.dir`, by default the first of `log.dirs`). Each other one has
//! a `meta.properties` of its own: the same cluster and node, another directory id (KIP-858). One that cannot be read is
//! offline until the next start, as long as it is not that of the metadata log.
//!
//! Where the directory of the metadata log alone was lost, the others name the cluster, and the log comes from the other
//! controllers. The only controller of a cluster has nobody to get it from: its start is refused.
//!
//! A formatted directory keeps its cluster id, whatever the configuration says: a cluster that is set up again adopts
//! the volumes it finds. The directory ids of the initial controllers follow from cluster id and node id, so that these can
//! be formatted in parallel, each knowing the ids of all; others are random. A voter that lost its directory and is not
//! called an initial controller any more is thus another one, which the others do not take for the former (KIP-853).

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use milena_core::controller::{bootstrap_records, feature_records};
use milena_core::metadata::MetadataImage;
use milena_core::metadata::features::{KRAFT_VERSION, SUPPORTED};
use milena_protocol::ids::base64;
use milena_protocol::messages::metadata_records::{
    FeatureLevelRecord, MetadataRecord, UserScramCredentialRecord,
};
use milena_protocol::{Offset, Timestamp, TopicId, Uuid};
use milena_storage::{Disk, MetaProperties, StorageError, dir};

use super::{registration, snapshot, voters};
use crate::config::{Config, FirstUser, InitialController};

/// The folder of the metadata log.
pub(super) const METADATA_FOLDER: &str = "__cluster_metadata-0";
/// The topic id that Kafka gives to the metadata log.
const METADATA_TOPIC_ID: Uuid = Uuid::from_u128(1);
const BOOTSTRAP: &str = "bootstrap.checkpoint";
const FIRST_SNAPSHOT: &str = "00000000000000000000-0000000000.checkpoint";

/// A directory of partitions, as its `meta.properties` names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Directory {
    pub(crate) folder: PathBuf,
    /// `None` where it could not be read: it is offline.
    pub(crate) id: Option<Uuid>,
}

/// The formatted log directories.
#[derive(Debug)]
pub(super) struct LogDir {
    /// Of the directory that holds the metadata log.
    pub(super) meta: MetaProperties,
    /// The directories of the partitions.
    pub(super) directories: Vec<Directory>,
    /// The folder of the metadata log.
    pub(super) metadata: PathBuf,
    /// The file with the records of a new cluster.
    pub(super) bootstrap: PathBuf,
}

impl LogDir {
    /// Formats the directories of `config` if that was not done before. The caller has locked them.
    pub(super) fn open(config: &Config, disk: &Arc<dyn Disk>, now: Timestamp) -> anyhow::Result<Self> {
        let folder = config.metadata_dir.as_path();
        let known = read(&**disk, folder)?;
        let others = config.log_dirs.iter().filter(|other| *other != folder);
        let others: Vec<_> = others.map(|other| (other.as_path(), read(&**disk, other))).collect();
        let meta = match known {
            Some(meta) => adopt(config, folder, meta)?,
            None => {
                let mut others = others.iter();
                let cluster =
                    others.find_map(|(other, known)| Some((*other, known.as_ref().ok()?.as_ref()?)));
                if let Some((other, _)) = cluster.filter(|_| voters::is_alone(config)) {
                    bail!(
                        "log directory {} is formatted, {} is not: the metadata log of this cluster is missing, and no \
                         other controller has it. Mount the disk that holds it, or restore it from a backup",
                        other.display(),
                        folder.display()
                    );
                }
                format(config, &**disk, cluster.map(|(_, known)| &*known.cluster_id), now)?
            }
        };
        let mut ids = HashMap::from([(folder, meta.directory_id)]);
        for (other, known) in others {
            ids.extend(join_or_leave(config, &**disk, &meta, (other, known))?.map(|id| (other, id)));
        }
        let directory =
            |folder: &PathBuf| Directory { folder: folder.clone(), id: ids.get(folder.as_path()).copied() };
        let directories = config.log_dirs.iter().map(directory).collect();
        let (metadata, bootstrap) = (folder.join(METADATA_FOLDER), folder.join(BOOTSTRAP));
        Ok(Self { meta, directories, metadata, bootstrap })
    }
}

/// The id of a directory of partitions; `None` where the disk does not give it.
fn join_or_leave(
    config: &Config,
    disk: &dyn Disk,
    meta: &MetaProperties,
    (folder, known): (&Path, anyhow::Result<Option<MetaProperties>>),
) -> anyhow::Result<Option<Uuid>> {
    match known.and_then(|known| join(config, disk, meta, (folder, known))) {
        Ok(id) => Ok(Some(id)),
        // A lack of file descriptors says nothing about the directory, so it fails the start.
        Err(error) if matches!(error.downcast_ref(), Some(io @ StorageError::Io { .. }) if !io.is_out_of_files()) =>
        {
            let error = format!("{error:#}");
            tracing::error!(folder = %folder.display(), error, "log directory is offline until the next start");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

fn read(disk: &dyn Disk, folder: &Path) -> anyhow::Result<Option<MetaProperties>> {
    let made = disk.create_dir_all(folder);
    made.map_err(|source| StorageError::Io { action: "create log directory", path: folder.into(), source })?;
    Ok(MetaProperties::read(disk, folder)?)
}

/// Makes a directory of partitions one of the cluster of `meta`, or finds that it is. Yields its id.
fn join(
    config: &Config,
    disk: &dyn Disk,
    meta: &MetaProperties,
    (folder, known): (&Path, Option<MetaProperties>),
) -> anyhow::Result<Uuid> {
    ensure!(
        disk.list(&folder.join(METADATA_FOLDER)).is_err(),
        "log directory {} holds a metadata log, that of this process is in {}",
        folder.display(),
        config.metadata_dir.display()
    );
    if let Some(known) = known {
        let known = adopt(config, folder, known)?;
        ensure!(
            known.cluster_id == meta.cluster_id,
            "log directory {} belongs to cluster {}, the metadata log to cluster {}",
            folder.display(),
            known.cluster_id,
            meta.cluster_id
        );
        return Ok(known.directory_id);
    }
    let new = MetaProperties { directory_id: random_id(), ..meta.clone() };
    new.write(disk, folder)?;
    Ok(new.directory_id)
}

fn adopt(config: &Config, folder: &Path, meta: MetaProperties) -> anyhow::Result<MetaProperties> {
    let folder = folder.display();
    ensure!(
        meta.node_id == config.node_id,
        "log directory {folder} belongs to node.id={}, this node has node.id={}",
        meta.node_id,
        config.node_id
    );
    if config.cluster_id.as_deref().is_some_and(|wanted| wanted != meta.cluster_id) {
        tracing::warn!(
            cluster_id = meta.cluster_id,
            "log directory keeps its cluster id, the configured one is ignored"
        );
    }
    Ok(meta)
}

/// `cluster_id` is that of the node's other directories, if they have one.
fn format(
    config: &Config,
    disk: &dyn Disk,
    cluster_id: Option<&str>,
    now: Timestamp,
) -> anyhow::Result<MetaProperties> {
    let folder = config.metadata_dir.as_path();
    let metadata = folder.join(METADATA_FOLDER);
    disk.create_dir_all(&metadata).with_context(|| format!("create {}", metadata.display()))?;
    let holds_log = disk.list(&metadata)?.iter().any(|entry| entry.name.ends_with(".log"));
    if holds_log {
        bail!("log directory {} has a metadata log but no meta.properties", folder.display());
    }
    let named = cluster_id.or(config.cluster_id.as_deref());
    let cluster_id = named.map_or_else(|| base64(random_id()), ToOwned::to_owned);
    ensure!(
        named.is_some() || config.initial_controllers.is_empty(),
        "initial controllers are named, but no cluster id, from which their directory ids follow"
    );
    let own = config.initial_controllers.iter().find(|controller| controller.id == config.node_id);
    let own = own.filter(|_| named.is_some() && !config.voters.is_static());
    let directory_id = own.map_or_else(random_id, |own| initial_id(&cluster_id, own));
    let meta = MetaProperties { cluster_id, node_id: config.node_id, directory_id };
    let credentials = config.create_users.iter().flat_map(FirstUser::credentials).map(MetadataRecord::from);
    let records: Vec<_> = feature_records().chain(credentials).collect();
    replace(disk, &folder.join(BOOTSTRAP), &snapshot::bootstrap(&records, now))?;
    if !config.voters.is_static() {
        let initial = voters::initial(config, &meta.cluster_id, directory_id);
        if initial.voters.is_empty() {
            tracing::info!("formatting without voters: this node follows a quorum that others formed");
        } else {
            let record = voters::to_record(&initial);
            replace(disk, &metadata.join(FIRST_SNAPSHOT), &snapshot::voters(&record, now))?;
        }
    }
    dir::write_topic_id(disk, &metadata, TopicId(METADATA_TOPIC_ID))?;
    meta.write(disk, folder)?;
    tracing::info!(folder = %folder.display(), cluster_id = meta.cluster_id, "formatted log directory");
    Ok(meta)
}

/// What a new cluster starts with: the levels and passwords of `bootstrap.checkpoint`, which another formatter may have written.
pub(super) fn first_records(
    disk: &dyn Disk,
    dir: &LogDir,
    min_isr: i32,
) -> anyhow::Result<Vec<MetadataRecord>> {
    let is_level = |record: &MetadataRecord| matches!(record, MetadataRecord::FeatureLevelRecord(_));
    let is_credential =
        |record: &MetadataRecord| matches!(record, MetadataRecord::UserScramCredentialRecord(_));
    let records = snapshot::read(disk, &dir.bootstrap)?.unwrap_or_default().records;
    let (levels, others): (Vec<_>, Vec<_>) = records.into_iter().partition(is_level);
    let credentials = others.into_iter().filter(is_credential);
    if levels.is_empty() {
        return Ok(bootstrap_records(feature_records().chain(credentials), min_isr));
    }
    let mut image = MetadataImage::default();
    for (offset, record) in (0..).map(Offset).zip(&levels) {
        image.replay(offset, record)?;
    }
    registration::check(&image).with_context(|| dir.bootstrap.display().to_string())?;
    Ok(bootstrap_records(levels.into_iter().chain(credentials), min_isr))
}

/// Changes what a new cluster starts with. The level of the quorum's own records is a control record, not one of these.
pub(super) fn begin_with(
    disk: &dyn Disk,
    dir: &LogDir,
    (levels, credentials): (&[(String, i16)], Vec<UserScramCredentialRecord>),
    now: Timestamp,
) -> anyhow::Result<()> {
    let initial = SUPPORTED.iter().map(|feature| (feature.name, feature.initial));
    let wanted = levels.iter().map(|(name, level)| (name.as_str(), *level));
    let levels: BTreeMap<&str, i16> = initial.chain(wanted).collect();
    let levels = levels.into_iter().filter(|(name, level)| *name != KRAFT_VERSION && *level > 0);
    let record =
        |(name, feature_level): (&str, i16)| FeatureLevelRecord { name: name.into(), feature_level }.into();
    let credentials = credentials.into_iter().map(MetadataRecord::from);
    let records: Vec<MetadataRecord> = levels.map(record).chain(credentials).collect();
    replace(disk, &dir.bootstrap, &snapshot::bootstrap(&records, now))
}

fn replace(disk: &dyn Disk, path: &Path, contents: &[u8]) -> anyhow::Result<()> {
    disk.replace(path, contents, true).with_context(|| format!("write {}", path.display()))
}

/// A random id. Kafka shuns those whose text starts with a dash: they read as options of its tools.
pub(crate) fn random_id() -> Uuid {
    std::iter::repeat_with(Uuid::new_v4).find(|id| !base64(*id).starts_with('-')).expect("endless")
}

/// The directory id of one of the first voters.
pub(super) fn initial_id(cluster_id: &str, controller: &InitialController) -> Uuid {
    controller.directory.unwrap_or_else(|| derived_id(cluster_id, controller.id.0))
}

/// The directory id that every node of the cluster can tell: a hash of cluster id, node id and a counter that avoids
/// what Kafka shuns.
pub(super) fn derived_id(cluster_id: &str, node_id: i32) -> Uuid {
    let attempt =
        |n: u32| Uuid::new_v5(&Uuid::NAMESPACE_OID, format!("{cluster_id}/{node_id}/{n}").as_bytes());
    (0..).map(attempt).find(|id| !base64(*id).starts_with('-')).expect("endless")
}
