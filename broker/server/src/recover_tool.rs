//! `milena recover`, which shows and changes the verdicts of a stopped node. An action is a list of [`Step`]s, so that the same code
//! describes and performs it. A replaced file stays beside its successor, as `<name>.<time in ms>.replaced`.

use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use milena_core::metadata::directory::is_reserved;
use milena_protocol::Uuid;
use milena_protocol::ids::{base64, from_base64};
use milena_storage::dir::{LOCK, read_optional};
use milena_storage::log::REBUILD_MARKER;
use milena_storage::{
    BrokerRun, Disk, Doubt, Evidence, FsDisk, LogDirLock, MetaProperties, PartitionKey, RunMarker, RunState,
};
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_gid, set_thread_uid};

use crate::config::Config;
use crate::quorum::recover::{ImportedLog, StoredLog};
use crate::quorum::{Directory, Examined};
use crate::replica::registry::history;
use crate::runtime::clock::now;

/// One change. It is described as an order, with the loss that it can cause.
pub struct Step<'a> {
    /// The description.
    pub text: String,
    run: Box<dyn FnOnce() -> anyhow::Result<()> + 'a>,
}

impl<'a> Step<'a> {
    fn new(text: String, run: impl FnOnce() -> anyhow::Result<()> + 'a) -> Self {
        Self { text, run: Box::new(run) }
    }
}

/// The state of one directory.
pub struct Finding {
    /// The directory.
    pub path: PathBuf,
    /// The verdict, in a word or two.
    pub verdict: String,
    /// Sentences without a full stop.
    pub evidence: Vec<String>,
}

/// A node whose directories are locked.
pub struct StoppedNode {
    config: Config,
    disk: Arc<dyn Disk>,
    examined: Examined,
    /// The directories that the actions change.
    selected: Vec<PathBuf>,
    locks: Vec<LogDirLock>,
    /// True if the directory of the metadata log was missing. It is removed again unless it gets files.
    is_created: bool,
}

impl Drop for StoppedNode {
    fn drop(&mut self) {
        let dir = &self.config.metadata_dir;
        if self.is_created && self.disk.list(dir).is_ok_and(|it| it.iter().all(|it| it.name == LOCK)) {
            // A node treats a remaining directory like a missing one.
            self.disk.remove_dir_all(dir).ok();
        }
    }
}

impl StoppedNode {
    /// Locks and examines the directories. `only` selects one of them. Root becomes their owner on the calling thread, so that the
    /// node can use the new files. `creates` allows a missing directory of the metadata log.
    pub fn open(config: Config, only: Option<&Path>, creates: bool) -> anyhow::Result<Self> {
        let is_created = creates && Self::create_metadata_dir(&config)?;
        let owner = config.metadata_dir.metadata().with_context(|| {
            format!(
                "cannot read {}; mount or create it, or name the node's file with --config",
                config.metadata_dir.display()
            )
        })?;
        if geteuid().is_root() && owner.uid() != 0 {
            set_thread_gid(Gid::from_raw(owner.gid()))?;
            set_thread_uid(Uid::from_raw(owner.uid()))?;
        }
        let (present, mut locks) =
            (Vec::from_iter(config.all_dirs().into_iter().filter(|it| it.is_dir())), Vec::new());
        for dir in &present {
            let lock = LogDirLock::acquire(dir)?;
            locks.push(lock.with_context(|| format!("{} is in use; stop the node first", dir.display()))?);
            if let Ok(Some(MetaProperties { node_id, .. })) = MetaProperties::read(&FsDisk, dir) {
                ensure!(
                    node_id == config.node_id,
                    "{} belongs to node {node_id}, not {}",
                    dir.display(),
                    config.node_id
                );
            }
        }
        let mut node = Self::examine(config, Arc::new(FsDisk), present)?;
        (node.locks, node.is_created) = (locks, is_created);
        node.selected.retain(|it| only.is_none_or(|only| it.canonicalize().ok() == only.canonicalize().ok()));
        ensure!(!node.selected.is_empty(), "--dir names no existing directory of this node");
        Ok(node)
    }

    /// Creates the directory of the metadata log if only its parent exists, as on the new volume of a pod. Root gives it the owner of
    /// that parent. Returns true if it was created.
    fn create_metadata_dir(config: &Config) -> anyhow::Result<bool> {
        let dir = &config.metadata_dir;
        let parent = dir.parent().and_then(|it| it.metadata().ok());
        let Some(parent) = parent.filter(|_| !dir.exists()) else { return Ok(false) };
        let own = |id| geteuid().is_root().then_some(id);
        std::fs::create_dir(dir)
            .and_then(|()| chown(dir, own(parent.uid()), own(parent.gid())))
            .with_context(|| format!("create {}", dir.display()))?;
        Ok(true)
    }

    /// Like [`StoppedNode::open`], for a disk that no other process uses.
    pub fn on(config: Config, disk: Arc<dyn Disk>) -> anyhow::Result<Self> {
        let dirs = config.all_dirs();
        Self::examine(config, disk, dirs)
    }

    /// Returns the configured directories that do not exist, which no action changes.
    pub fn missing_dirs(&self) -> Vec<PathBuf> {
        self.config.all_dirs().into_iter().filter(|it| !self.examined.evidence.contains_key(it)).collect()
    }

    fn examine(config: Config, disk: Arc<dyn Disk>, selected: Vec<PathBuf>) -> anyhow::Result<Self> {
        let mut dirs: Vec<_> =
            selected.iter().map(|path| Directory { path: path.clone(), id: Some(Uuid::nil()) }).collect();
        let examined = Examined::read(&*disk, &config.metadata_dir, &mut dirs)?;
        if let Some(dir) = dirs.iter().find(|it| it.id.is_none()) {
            Evidence::read(&*disk, &dir.path)?;
        }
        Ok(Self { config, disk, examined, selected, locks: Vec::new(), is_created: false })
    }

    fn dirs(&self) -> impl Iterator<Item = (&PathBuf, &Evidence)> {
        self.examined.evidence.iter().filter(|(path, _)| self.selected.contains(path))
    }

    fn metadata_log(&self, dir: &Path) -> Option<StoredLog> {
        (dir == self.config.metadata_dir).then(|| StoredLog::of(&self.config))
    }

    /// Returns the verdict of each directory.
    pub fn findings(&self) -> anyhow::Result<Vec<Finding>> {
        let disk = &*self.disk;
        let finding = |(path, evidence): (&PathBuf, &Evidence)| {
            let ((verdict, reason), log) = (evidence.verdict(), self.metadata_log(path));
            let (leftovers, is_foreign) = (evidence.leftovers(disk, path)?, history::is_foreign(disk, path)?);
            let mut lines = vec![reason.to_owned()];
            lines.extend(leftovers.iter().map(ToString::to_string));
            let is_mixed = !leftovers.is_empty()
                || evidence.is_copy() && log.as_ref().is_some_and(|it| it.outdated_end(disk).is_some());
            let is_restricted =
                log.as_ref().is_some_and(|it| evidence.may_be_old() || it.vote_restriction(disk).is_some());
            let facts = [
                (is_mixed, "it has files from two times, so the node does not start"),
                (
                    is_foreign,
                    "its last start has failed, because its logs belong to another metadata history",
                ),
                (
                    evidence.doubt() > Doubt::None,
                    "its replicas lead only if no other replica has a longer log",
                ),
                (
                    is_restricted && self.config.roles.is_controller,
                    "as a voter, it elects a leader only while all other voters run",
                ),
                (
                    !evidence.has_file_ids,
                    "the file system has no creation times, so a copy cannot be detected",
                ),
            ];
            lines.extend(facts.into_iter().filter(|it| it.0).map(|it| it.1.to_owned()));
            lines.extend(
                log.and_then(|it| it.committed(disk))
                    .map(|it| format!("its metadata is committed up to offset {}", it.offset)),
            );
            let verdict = match (is_mixed, is_foreign) {
                (true, _) => "mixed".to_owned(),
                (_, true) => "foreign".to_owned(),
                _ => verdict.to_string(),
            };
            Ok(Finding { path: path.clone(), verdict, evidence: lines })
        };
        self.dirs().map(finding).collect()
    }

    /// Plans to declare the directories old.
    pub fn declare_restored(&self) -> anyhow::Result<Vec<Step<'_>>> {
        let (disk, mut steps) = (&*self.disk, Vec::new());
        for (dir, evidence) in self.dirs() {
            let leftovers = evidence.leftovers(disk, dir)?;
            if !leftovers.is_empty() {
                let text = format!(
                    "turn the segments in {} that are not part of the copy into .truncated files; their records are no longer served",
                    dir.display()
                );
                steps.push(Step::new(text, move || {
                    while let leftovers @ [_, ..] = &evidence.leftovers(disk, dir)?[..] {
                        leftovers.iter().try_for_each(|it| it.set_aside(disk, now()))?;
                    }
                    Ok(())
                }));
            }
            let outdated = self.metadata_log(dir).and_then(|it| it.outdated_end(disk));
            steps.extend(
                outdated.map(|path| self.remove("accept the newest metadata snapshot".to_owned(), path)),
            );
            let text = format!(
                "declare {} restored; it catches up from the other nodes, which lose nothing",
                dir.display()
            );
            steps.push(self.declare(text, dir, BrokerRun::NONE, Doubt::Restored, true));
        }
        Ok(steps)
    }

    /// Plans to accept the directories as they are. Their logs still yield to longer ones, so a wrong declaration loses no records.
    pub fn declare_current(&self) -> anyhow::Result<Vec<Step<'_>>> {
        let (disk, mut steps) = (&*self.disk, Vec::new());
        for (dir, evidence) in self.dirs() {
            let entries = disk.list(dir).with_context(|| format!("list {}", dir.display()))?;
            let logs: Vec<_> =
                entries.iter().filter_map(|it| PartitionKey::from_dir_name(&it.name)).collect();
            let (path, is_foreign) = (dir.join(history::NAME), history::is_foreign(disk, dir)?);
            if is_foreign || self.has_partitions(dir)? && disk.check_exists(&path).is_err() {
                let loss = "; logs of unknown topics are renamed to -stray, and the replicas of the others can diverge if you write to them";
                let text = format!(
                    "accept the logs in {} for this cluster{}",
                    dir.display(),
                    if is_foreign { loss } else { "" }
                );
                steps.push(Step::new(text, move || {
                    self.keep(&path).and_then(|()| Ok(disk.replace(&path, b"", true)?))
                }));
            }
            for (log, path) in logs.iter().map(|it| (it, dir.join(it.to_string()).join(REBUILD_MARKER))) {
                let text = format!(
                    "keep the aborted index of {log}; if it lacks entries, consumers get aborted records"
                );
                steps.extend(disk.check_exists(&path).is_ok().then(|| self.remove(text, path)));
            }
            let log = self.metadata_log(dir).filter(|_| self.config.roles.is_controller);
            let text = "let this node vote without the other voters".to_owned();
            steps.extend(
                log.as_ref().and_then(|it| it.vote_restriction(disk)).map(|path| self.remove(text, path)),
            );
            let is_mixed = !evidence.leftovers(disk, dir)?.is_empty();
            let losses = [
                (log.is_some(), "; if its metadata log is old, the quorum can lose newer metadata"),
                (
                    is_mixed,
                    "; if a copy was written over it, its logs keep the records of two times, and consumers can stop",
                ),
            ];
            let losses = String::from_iter(losses.into_iter().filter(|it| it.0).map(|it| it.1));
            let doubt = if is_mixed { Doubt::Copied } else { evidence.doubt().min(Doubt::Copied) };
            let run = evidence.intact_run().filter(|_| !is_mixed).unwrap_or(BrokerRun::NONE);
            steps.push(self.declare(
                format!("declare {} current{losses}", dir.display()),
                dir,
                run,
                doubt,
                is_mixed,
            ));
        }
        Ok(steps)
    }

    fn declare<'a>(
        &'a self,
        text: String,
        dir: &'a Path,
        run: BrokerRun,
        doubt: Doubt,
        may_be_mixed: bool,
    ) -> Step<'a> {
        let next = self.examined.evidence[dir].next_marker(self.examined.last_number());
        let marker = RunMarker {
            run,
            doubt,
            state: RunState::Stopped,
            is_overwritten: may_be_mixed || next.is_overwritten,
            ..next
        };
        Step::new(text, move || {
            Evidence::FILES.iter().try_for_each(|name| self.keep(&dir.join(name)))?;
            self.disk.sync_all(dir).with_context(|| format!("sync {}", dir.display()))?;
            Ok(self.examined.evidence[dir].replace(&*self.disk, dir, marker)?)
        })
    }

    /// Writes the metadata log as a tar file.
    pub fn export(&self, out: &mut dyn Write) -> anyhow::Result<()> {
        StoredLog::of(&self.config).export(out)
    }

    /// Plans to replace the metadata log with the output of [`StoppedNode::export`] on another node.
    pub fn import(&self, input: &mut dyn Read) -> anyhow::Result<Vec<Step<'_>>> {
        let (disk, own) = (&*self.disk, StoredLog::of(&self.config));
        let (imported, source, voters) = ImportedLog::read(&self.config, input)?;
        let known = MetaProperties::read(disk, &self.config.metadata_dir)?;
        self.config.check_cluster_id(Path::new("standard input"), &source.cluster_id)?;
        ensure!(
            known.as_ref().is_none_or(|it| it.cluster_id == source.cluster_id)
                || !self.has_partitions(&self.config.metadata_dir)?,
            "the metadata log belongs to cluster {}, but this node has partitions of another cluster",
            source.cluster_id
        );
        let [before, after] = [&own, &imported.log].map(|it| it.committed(disk).unwrap_or_default().offset);
        let effects = [
            (after < before, "; the metadata after that offset is lost"),
            (own.0.exists(), "; the old one is renamed to -stray"),
            (voters.keys().nth(1).is_some(), "; the node elects a leader only while all other voters run"),
        ];
        let text = format!(
            "replace the metadata log, committed up to offset {before}, with that of node {}, committed up to offset {after}{}",
            source.node_id,
            String::from_iter(effects.into_iter().filter(|it| it.0).map(|it| it.1))
        );
        let replace = Step::new(text, move || {
            if own.0.exists() {
                disk.rename(
                    &own.0,
                    &own.0.with_added_extension(format!("{}-stray", Uuid::new_v4().simple())),
                )?;
            }
            disk.sync_dir(&imported.log.0).and_then(|()| disk.rename(&imported.log.0, &own.0))?;
            Ok(disk.sync_dir(&self.config.metadata_dir)?)
        });
        let directory_id = voters
            .by_id(self.config.node_id)
            .map(|it| it.key.directory_id)
            .filter(|it| !is_reserved(*it))
            .or(known.as_ref().map(|it| it.directory_id))
            .unwrap_or_else(crate::quorum::random_directory_id);
        let identity =
            MetaProperties { cluster_id: source.cluster_id, node_id: self.config.node_id, directory_id };
        let identity = (known.as_ref() != Some(&identity)).then(|| self.store_identity(identity));
        Ok([replace].into_iter().chain(identity).collect())
    }

    /// Plans to give a voter the directory id that the quorum knows.
    pub fn set_identity(&self, directory_id: &str) -> anyhow::Result<Vec<Step<'_>>> {
        let parsed = from_base64(directory_id).filter(|it| !is_reserved(*it));
        let directory_id = parsed.with_context(|| {
            format!("{directory_id} is not a directory id; /readyz of the voters names it")
        })?;
        let known = MetaProperties::read(&*self.disk, &self.config.metadata_dir)?;
        let known = known.context("the metadata directory is not formatted; start the node once")?;
        for dir in self.examined.evidence.keys().filter(|it| **it != self.config.metadata_dir) {
            let id = MetaProperties::read(&*self.disk, dir)?.map(|it| it.directory_id);
            ensure!(id != Some(directory_id), "that is the id of {}", dir.display());
        }
        if !self.locks.is_empty() {
            StoredLog::of(&self.config).check_identity(&self.config, known.directory_id, directory_id)?;
        }
        let mut step = self.store_identity(MetaProperties { directory_id, ..known });
        if self.has_partitions(&self.config.metadata_dir)? {
            step.text += "; its partitions in that directory count as lost, so those without another replica go offline";
        }
        Ok(vec![step])
    }

    fn store_identity(&self, identity: MetaProperties) -> Step<'_> {
        let (dir, id) = (&self.config.metadata_dir, base64(identity.directory_id));
        Step::new(
            format!(
                "give node {} the directory id {id} in cluster {}",
                identity.node_id, identity.cluster_id
            ),
            move || {
                self.keep(&dir.join("meta.properties"))?;
                Ok(identity.write(&*self.disk, dir)?)
            },
        )
    }

    /// Performs the steps in order. After an error, the action can be repeated.
    pub fn perform(&self, steps: Vec<Step<'_>>) -> anyhow::Result<()> {
        steps.into_iter().try_for_each(|it| (it.run)().context(it.text))
    }

    fn has_partitions(&self, dir: &Path) -> anyhow::Result<bool> {
        let is_partition = |name: &str| {
            PartitionKey::from_dir_name(name).is_some() && dir.join(name) != StoredLog::of(&self.config).0
        };
        Ok(self.disk.list(dir)?.iter().any(|it| is_partition(&it.name)))
    }

    fn remove(&self, text: String, path: PathBuf) -> Step<'_> {
        Step::new(text, move || {
            self.keep(&path)?;
            self.disk.remove_file(&path)?;
            Ok(self.disk.sync_dir(path.parent().unwrap_or(&path))?)
        })
    }

    fn keep(&self, path: &Path) -> anyhow::Result<()> {
        let Some(contents) = read_optional(&*self.disk, path)? else { return Ok(()) };
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let kept = path.with_file_name(format!("{}.{}.replaced", name.trim_start_matches('.'), now().0));
        Ok(self.disk.replace(&kept, &contents, true)?)
    }
}
