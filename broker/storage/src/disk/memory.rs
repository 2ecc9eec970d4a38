//! An in-memory disk that models data loss in a crash.
//!
//! Creations, renames and removals are durable immediately and in order, as on a journaling file system. File contents are
//! durable only after a sync. Until then, each write and each length change may be lost independently, a write may be partial,
//! and any page of a multi-page write may be missing. [`MemDisk::crash`] returns the disk as it is after a restart.
//! [`MemDisk::fail_after`] makes the disk fail at a chosen step, so that a test can crash at every step.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use milena_protocol::{Records, Timestamp};
use milena_sync::Mutex;

use super::name::Name;
use super::{DirEntry, Disk, DiskFile, Open, Space, check_may_block};

mod damage;
mod limits;

pub use damage::FileDamage;

/// Added to a file's id to get the id of its copy.
const COPY_ID_OFFSET: u64 = 1 << 40;
/// The unit in which the page cache writes to disk.
const PAGE_BYTES: usize = 4096;

/// Which unsynced changes survive a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Survival {
    /// All changes survive, as after a process crash.
    All,
    /// No unsynced change survives.
    None,
    /// A random subset survives, chosen by this seed. A surviving write may be partial.
    Some(u64),
}

/// A kind of disk operation, for fault injection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    /// Opening a file, whether it exists or not.
    Open,
    /// Opening a directory to sync it.
    OpenDir,
    /// Writing to a file or changing its length.
    Write,
    /// Syncing a file or a directory.
    Sync,
    /// Renaming a file or directory.
    Rename,
    /// Removing a file or directory.
    Remove,
}

/// A disk in memory. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct MemDisk(pub(super) Arc<Mutex<State>>);

#[derive(Debug, Default)]
pub(super) struct State {
    /// All paths. `None` marks a directory.
    pub(super) names: BTreeMap<Name, Option<Arc<Mutex<Contents>>>>,
    /// The number of machine crashes, which lose unsynced writes.
    boots: u64,
    /// How many times a volume was mounted at each directory.
    pub(super) mounts: BTreeMap<PathBuf, u64>,
    files_created: u64,
    /// The limit for the blocks of all files, in bytes.
    capacity_bytes: Option<u64>,
    changes: u64,
    changes_max: Option<u64>,
    opens: u64,
    open_files: u64,
    bytes_read: u64,
    is_uncached: bool,
    /// The injected error number for each kind of operation.
    injected_errors: BTreeMap<Call, i32>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Contents {
    durable: Vec<u8>,
    /// The changes since the last sync, in order.
    pending: Vec<Change>,
    current: Vec<u8>,
    /// The value from `set_modified`. This disk has no clock.
    modified: Option<Timestamp>,
    /// The file id: the number of files that were created before this one.
    number: u64,
    attribute: Vec<u8>,
    /// `Some` after [`MemDisk::damage`]: the positions that cannot be read.
    unreadable: Option<std::ops::Range<usize>>,
}

#[derive(Debug, Clone)]
enum Change {
    Write { position: usize, bytes: Vec<u8> },
    Length(usize),
}

impl MemDisk {
    /// An empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of changes so far: writes, syncs and directory changes.
    pub fn changes(&self) -> u64 {
        self.0.lock().changes
    }

    /// How often a file was opened.
    pub fn opens(&self) -> u64 {
        self.0.lock().opens
    }

    /// How many bytes were read.
    pub fn bytes_read(&self) -> u64 {
        self.0.lock().bytes_read
    }

    /// How many files are open.
    pub fn open_files(&self) -> u64 {
        self.0.lock().open_files
    }

    /// Sets whether nonblocking reads succeed, which they do on a new disk.
    pub fn set_cached(&self, is_cached: bool) {
        self.0.lock().is_uncached = !is_cached;
    }

    /// Allows `changes` more changes, and fails all later ones. A failing write stores half of its bytes.
    pub fn fail_after(&self, changes: u64) {
        let mut state = self.0.lock();
        state.changes_max = Some(state.changes + changes);
    }

    /// Makes every `call` fail with the OS error `errno`. `None` removes the fault.
    pub fn inject_error(&self, call: Call, errno: Option<i32>) {
        let errors = &mut self.0.lock().injected_errors;
        match errno {
            Some(errno) => drop(errors.insert(call, errno)),
            None => drop(errors.remove(&call)),
        }
    }

    /// Returns a copy of the disk as it would be after a crash and restart. This disk is unchanged.
    #[must_use]
    pub fn crash(&self, survival: Survival) -> Self {
        let state = self.0.lock();
        let mut random = Random(if let Survival::Some(seed) = survival { seed } else { 0 });
        let names = state
            .names
            .iter()
            .map(|(path, file)| {
                let file =
                    file.as_ref().map(|file| Arc::new(Mutex::new(file.lock().crash(survival, &mut random))));
                (path.clone(), file)
            })
            .collect();
        let boots = state.boots + u64::from(survival != Survival::All);
        let (mounts, files_created) = (state.mounts.clone(), state.files_created);
        let capacity_bytes = state.capacity_bytes;
        let state = State { names, boots, mounts, files_created, capacity_bytes, ..State::default() };
        Self(Arc::new(Mutex::new(state)))
    }
}

impl State {
    fn allow(&self, call: Call) -> io::Result<()> {
        self.injected_errors.get(&call).map_or(Ok(()), |errno| Err(io::Error::from_raw_os_error(*errno)))
    }

    /// Counts a change, or fails it if a fault is injected.
    fn change(&mut self, call: Call) -> io::Result<()> {
        self.allow(call)?;
        if self.changes_max.is_some_and(|max| self.changes >= max) {
            return Err(io::Error::other("disk stopped"));
        }
        self.changes += 1;
        Ok(())
    }
}

impl Contents {
    /// Turns the file into a synced copy: the same contents with a different file id.
    pub(super) fn make_copy(&mut self) {
        self.number += COPY_ID_OFFSET;
        self.sync();
    }

    fn apply(&mut self, change: Change) {
        let replaced = match &change {
            Change::Length(length) => *length..usize::MAX,
            Change::Write { position, bytes } => *position..position + bytes.len(),
        };
        // A disk replaces a bad sector that is written whole, and a truncation frees it.
        if self.unreadable.as_ref().is_some_and(|it| replaced.start <= it.start && it.end <= replaced.end) {
            self.unreadable = Some(0..0);
        }
        apply(&mut self.current, &change);
        self.pending.push(change);
    }

    fn sync(&mut self) {
        self.durable = self.current.clone();
        self.pending.clear();
    }

    fn crash(&self, survival: Survival, random: &mut Random) -> Self {
        let durable = match survival {
            Survival::All => self.current.clone(),
            Survival::None => self.durable.clone(),
            Survival::Some(_) => {
                let mut bytes = self.durable.clone();
                for change in &self.pending {
                    match (random.below(4), change) {
                        (0, _) => {}
                        (1, Change::Write { position, bytes: written }) => {
                            let partial = written[..random.below(written.len() as u64 + 1) as usize].to_vec();
                            apply(&mut bytes, &Change::Write { position: *position, bytes: partial });
                        }
                        (2, Change::Write { position, bytes: written }) => {
                            for page in pages(*position, written).filter(|_| random.below(2) == 0) {
                                apply(&mut bytes, &page);
                            }
                        }
                        _ => apply(&mut bytes, change),
                    }
                }
                bytes
            }
        };
        Self {
            current: durable.clone(),
            durable,
            pending: Vec::new(),
            attribute: self.attribute.clone(),
            unreadable: self.unreadable.clone(),
            ..*self
        }
    }
}

/// Splits a write into pages, which may reach the disk independently and in any order.
fn pages(position: usize, written: &[u8]) -> impl Iterator<Item = Change> {
    let end = position + written.len();
    let starts = std::iter::successors(Some(position), |start| Some((start / PAGE_BYTES + 1) * PAGE_BYTES));
    starts.take_while(move |start| *start < end).map(move |start| {
        let page_end = ((start / PAGE_BYTES + 1) * PAGE_BYTES).min(end);
        Change::Write { position: start, bytes: written[start - position..page_end - position].to_vec() }
    })
}

fn apply(bytes: &mut Vec<u8>, change: &Change) {
    match change {
        Change::Length(length) => bytes.resize(*length, 0),
        Change::Write { position, bytes: written } => {
            let end = position + written.len();
            if bytes.len() < end {
                bytes.resize(end, 0);
            }
            bytes[*position..end].copy_from_slice(written);
        }
    }
}

/// A small random number generator that selects the surviving writes.
struct Random(u64);

impl Random {
    fn below(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % sides
    }
}

impl Disk for MemDisk {
    fn open(&self, path: &Path, open: Open) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.0.lock();
        state.allow(Call::Open)?;
        let contents = match (state.names.get(&Name::new(path)), open) {
            (Some(Some(contents)), _) => contents.clone(),
            (Some(None), _) => return Err(io::ErrorKind::IsADirectory.into()),
            (None, Open::Existing | Open::Listed) => return Err(io::ErrorKind::NotFound.into()),
            (None, Open::Create) => {
                if path.parent().is_some_and(|parent| !state.names.contains_key(&Name::new(parent))) {
                    return Err(io::ErrorKind::NotFound.into());
                }
                limits::check_name(path)?;
                state.change(Call::Open)?;
                let contents = Contents { number: state.files_created, ..Contents::default() };
                state.files_created += 1;
                let contents = Arc::new(Mutex::new(contents));
                state.names.insert(Name::new(path), Some(contents.clone()));
                contents
            }
        };
        state.opens += 1;
        state.open_files += 1;
        Ok(Arc::new(MemFile { disk: self.0.clone(), contents }))
    }

    fn boot_id(&self) -> Option<String> {
        Some(self.0.lock().boots.to_string())
    }

    fn file_id(&self, path: &Path) -> Option<String> {
        let state = self.0.lock();
        let contents = state.names.get(&Name::new(path))?.as_ref()?;
        Some(contents.lock().number.to_string())
    }

    fn space(&self, _path: &Path) -> io::Result<Space> {
        let usable_bytes = self.0.lock().usable_bytes().ok_or(io::ErrorKind::Unsupported)?;
        Ok(Space { total_bytes: Self::TOTAL_BYTES, usable_bytes })
    }

    fn mount_id(&self, path: &Path) -> Option<String> {
        let state = self.0.lock();
        Some(path.ancestors().find_map(|dir| state.mounts.get(dir)).unwrap_or(&0).to_string())
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.0.lock();
        if matches!(state.names.get(&Name::new(path)), Some(None)) {
            return Ok(());
        }
        limits::check_name(path)?;
        state.change(Call::Write)?;
        for dir in path.ancestors() {
            state.names.entry(Name::new(dir)).or_insert(None);
        }
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let state = self.0.lock();
        if !matches!(state.names.get(&Name::new(path)), Some(None)) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let dir = Name::new(path);
        let below = state.names.range(&dir..).take_while(|(name, _)| name.starts_with(&dir));
        Ok(below
            .filter_map(|(name, file)| {
                let name = name.child_of(&dir)?.to_owned();
                let size_bytes = file.as_ref().map_or(0, |file| file.lock().current.len() as u64);
                Some(DirEntry { name, is_dir: file.is_none(), size_bytes })
            })
            .collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        limits::check_name(to)?;
        let (from, to, mut state) = (Name::new(from), Name::new(to), self.0.lock());
        if !state.names.contains_key(&from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.change(Call::Rename)?;
        let names = state.names.range(&from..).map(|(name, _)| name);
        let moved: Vec<Name> = names.take_while(|name| name.starts_with(&from)).cloned().collect();
        for name in moved {
            let file = state.names.remove(&name).flatten();
            state.names.insert(name.moved(&from, &to), file);
        }
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.0.lock();
        if !matches!(state.names.get(&Name::new(path)), Some(Some(_))) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.change(Call::Remove)?;
        state.names.remove(&Name::new(path));
        Ok(())
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.0.lock();
        state.change(Call::Remove)?;
        let dir = Name::new(path);
        state.names.retain(|name, _| !name.starts_with(&dir));
        Ok(())
    }

    fn sync_dir(&self, _path: &Path) -> io::Result<()> {
        let mut state = self.0.lock();
        state.allow(Call::OpenDir)?;
        state.change(Call::Sync)
    }

    fn sync_all(&self, _path: &Path) -> io::Result<()> {
        let mut state = self.0.lock();
        state.change(Call::Sync)?;
        for contents in state.names.values().flatten() {
            contents.lock().sync();
        }
        Ok(())
    }
}

#[derive(Debug)]
struct MemFile {
    disk: Arc<Mutex<State>>,
    contents: Arc<Mutex<Contents>>,
}

impl Drop for MemFile {
    fn drop(&mut self) {
        self.disk.lock().open_files -= 1;
    }
}

impl DiskFile for MemFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.contents.lock().current.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        if self.disk.lock().is_uncached {
            check_may_block()?;
        }
        self.disk.lock().bytes_read += buffer.len() as u64;
        let contents = self.contents.lock();
        let start = usize::try_from(position).unwrap_or(usize::MAX).min(contents.current.len());
        let count = buffer.len().min(contents.current.len() - start);
        contents.check_read(start..start + count)?;
        buffer[..count].copy_from_slice(&contents.current[start..start + count]);
        Ok(count)
    }

    fn write_all_at(&self, parts: &[&[u8]], position: u64) -> io::Result<()> {
        let allowed = self.disk.lock().change(Call::Write);
        let mut bytes = parts.concat();
        if let Err(error) = &allowed {
            // A copy-on-write file system that has no space leaves the old block unchanged.
            let is_replacement = position == 0 && bytes.len() == self.contents.lock().current.len();
            let is_unchanged = is_replacement && error.kind() == io::ErrorKind::StorageFull;
            bytes.truncate(if is_unchanged { 0 } else { bytes.len() / 2 });
        }
        let allowed = allowed.and(self.cut_to_space(&mut bytes, position));
        let position = usize::try_from(position).map_err(io::Error::other)?;
        self.contents.lock().apply(Change::Write { position, bytes });
        allowed
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let length = usize::try_from(length).map_err(io::Error::other)?;
        let grows = length > self.contents.lock().current.len();
        match self.disk.lock().change(Call::Write) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull && !grows => {}
            changed => changed?,
        }
        self.contents.lock().apply(Change::Length(length));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.lock().change(Call::Sync)?;
        self.contents.lock().sync();
        Ok(())
    }

    fn modified(&self) -> io::Result<Option<Timestamp>> {
        Ok(self.contents.lock().modified)
    }

    fn set_modified(&self, at: Timestamp) -> io::Result<()> {
        self.contents.lock().modified = Some(at);
        Ok(())
    }

    fn attribute(&self) -> io::Result<Vec<u8>> {
        Ok(self.contents.lock().attribute.clone())
    }

    fn set_attribute(&self, value: &[u8]) -> io::Result<()> {
        self.contents.lock().attribute = value.to_vec();
        Ok(())
    }

    fn slice(&self, position: u64, length: u64) -> io::Result<Records> {
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        let read = self.read_at(&mut bytes, position)?;
        bytes.truncate(read);
        Ok(Records::Bytes(Bytes::from(bytes)))
    }
}
