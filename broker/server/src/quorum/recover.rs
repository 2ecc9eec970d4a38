//! The steps of `milena recover` on the metadata log of a stopped node.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use milena_core::raft::{LogEnd, VoterSet};
use milena_protocol::Uuid;
use milena_protocol::ids::base64;
use milena_storage::{Disk, FsDisk, MetaProperties};

use super::format::METADATA_PARTITION_DIR;
use super::log::MetadataLog;
use super::{committed, new_log, worker};
use crate::config::Config;

/// The last file of an archive, which shows that it is whole.
const META_PROPERTIES: &str = "meta.properties";

/// The directory of a metadata log.
pub(crate) struct StoredLog(pub(crate) PathBuf);

impl StoredLog {
    pub(crate) fn of(config: &Config) -> Self {
        Self(config.metadata_dir.join(METADATA_PARTITION_DIR))
    }

    pub(crate) fn committed(&self, disk: &dyn Disk) -> Option<LogEnd> {
        committed::read(disk, &self.0)
    }

    /// Returns the file that restricts the votes of a voter with records.
    pub(crate) fn vote_restriction(&self, disk: &dyn Disk) -> Option<PathBuf> {
        Some(self.0.join(new_log::MARKER_FILE))
            .filter(|it| disk.check_exists(it).is_ok() && self.committed(disk).is_some())
    }

    /// Returns the file with the committed end, if a snapshot contradicts it.
    pub(crate) fn outdated_end(&self, disk: &dyn Disk) -> Option<PathBuf> {
        self.committed(disk)
            .and(committed::check_snapshots(disk, &self.0).err())
            .map(|_| self.0.join(committed::NAME))
    }

    /// Fails if the log shows that this node needs no other id than `present`, or that `wanted` is not its id.
    pub(crate) fn check_identity(&self, config: &Config, present: Uuid, wanted: Uuid) -> anyhow::Result<()> {
        if self.committed(&FsDisk).is_none() {
            return Ok(());
        }
        // Opening a log can change it, so read a copy.
        let mut archive = Vec::new();
        self.export(&mut archive)?;
        let (node, voters) = (config.node_id, ImportedLog::read(config, &mut &archive[..])?.2);
        let listed =
            voters.by_id(node).with_context(|| format!("node {node} is not a voter"))?.key.directory_id;
        ensure!(
            listed != present && !listed.is_nil(),
            "node {node} has its metadata log and can vote; run this on the voter that has lost its volume"
        );
        ensure!(listed == wanted, "the quorum knows node {node} as {}", base64(listed));
        Ok(())
    }

    /// Writes the log and `meta.properties` as a tar file.
    pub(crate) fn export(&self, out: &mut dyn Write) -> anyhow::Result<()> {
        ensure!(self.committed(&FsDisk).is_some(), "{} has no committed metadata", self.0.display());
        let files = FsDisk.list(&self.0)?.into_iter().filter(|it| !it.is_dir).map(|it| self.0.join(it.name));
        let mut archive = tar::Builder::new(out);
        for path in files.chain([self.0.with_file_name(META_PROPERTIES)]) {
            let name = path.file_name().unwrap_or_default();
            archive
                .append_path_with_name(&path, name)
                .with_context(|| format!("export {}", path.display()))?;
        }
        Ok(archive.finish()?)
    }
}

/// A metadata log from [`StoredLog::export`] that opens, in a directory that is removed on drop unless it was renamed.
pub(crate) struct ImportedLog {
    pub(crate) log: StoredLog,
}

impl ImportedLog {
    /// Also returns the identity of the source, and the voters in the log.
    pub(crate) fn read(
        config: &Config,
        input: &mut dyn Read,
    ) -> anyhow::Result<(Self, MetaProperties, VoterSet)> {
        let dir = StoredLog::of(config).0.with_added_extension(format!("{}-delete", Uuid::new_v4().simple()));
        fs::DirBuilder::new()
            .mode(0o770)
            .create(&dir)
            .with_context(|| format!("create {}", dir.display()))?;
        let imported = Self { log: StoredLog(dir.clone()) };
        let invalid = "standard input is not the whole output of `milena recover export`";
        unpack(input, &dir).context(invalid)?;
        let source = MetaProperties::read(&FsDisk, &dir)?.context(invalid)?;
        fs::remove_file(dir.join(META_PROPERTIES))?;
        let committed = imported.log.committed(&FsDisk).context(invalid)?;
        let mut log = MetadataLog::open(Arc::new(FsDisk), &dir, &config.properties, worker::now())?;
        let (mut loader, voters) = log.open_state()?;
        log.replay_stored(&mut loader, committed)?;
        ensure!(
            committed.offset <= log.end().offset,
            "the log lacks committed records from offset {} on",
            log.end().offset
        );
        let voters = voters.recorded.last().map_or(&voters.base, |(_, voters)| voters);
        // The source can lack records that only this node and a stopped voter had.
        new_log::mark(&FsDisk, &dir)?;
        Ok((imported, source, voters.clone()))
    }
}

impl Drop for ImportedLog {
    fn drop(&mut self) {
        // A broker removes a remaining directory because of its name.
        fs::remove_dir_all(&self.log.0).ok();
    }
}

fn unpack(input: &mut dyn Read, dir: &Path) -> anyhow::Result<()> {
    for entry in tar::Archive::new(input).entries()? {
        let mut entry = entry?;
        let name = entry.path()?.into_owned();
        ensure!(
            entry.header().entry_type().is_file() && name.file_name() == Some(name.as_os_str()),
            "{} is not a file of a log",
            name.display()
        );
        let mut file = File::create_new(dir.join(name))?;
        ensure!(io::copy(&mut entry, &mut file)? == entry.size(), "it ends within a file");
        file.sync_all()?;
    }
    Ok(())
}
