//! The real file system.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use milena_protocol::{FileSlice, Records, Timestamp};
use rustix::fs::{OFlags, XattrFlags};
use rustix::io::Errno;

use super::page_cache::{self, ColdRange};
use super::{DirEntry, Disk, DiskFile, FileTimes, Open, Space, check_may_block, is_nonblocking};

/// A slice of at most this size is assumed to be cached, because the caller has just read its first batch header.
const UNTESTED_SLICE_BYTES_MAX: u64 = 16 * 1024;

/// Maximum number of buffers in one `pwritev` call. The kernel's limit is 1024.
const PARTS_PER_WRITE_MAX: usize = 64;

const ATTRIBUTE: &str = "user.milena";
const ATTRIBUTE_BYTES_MAX: usize = 64;
/// The file in which Linux exposes the id of the current boot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The file system of the machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct FsDisk;

/// The metadata log has the passwords of mirrors and listeners.
fn has_secrets(dir: &Path) -> bool {
    dir.ends_with("__cluster_metadata-0")
}

impl Disk for FsDisk {
    fn open(&self, path: &Path, open: Open) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(open == Open::Create).truncate(false);
        options.mode(if path.parent().is_some_and(has_secrets) { 0o660 } else { 0o666 });
        // An update of the access time can make a cached read wait for the file system's journal. Only the file's owner may
        // disable these updates.
        let file = match options.clone().custom_flags(OFlags::NOATIME.bits().cast_signed()).open(path) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => options.open(path),
            opened => opened,
        }?;
        Ok(Arc::new(FsFile { file: Arc::new(file), cold: ColdRange::default() }))
    }

    fn boot_id(&self) -> Option<String> {
        // The id is read once, because a later read fails if the process has run out of file descriptors.
        static ID: OnceLock<String> = OnceLock::new();
        let read = || fs::read_to_string(BOOT_ID).ok().map(|id| ID.get_or_init(|| id.trim().to_owned()));
        ID.get().or_else(read).cloned()
    }

    fn file_id(&self, path: &Path) -> Option<String> {
        // Inode numbers are reused quickly, so the id also includes the creation time.
        let metadata = fs::metadata(path).ok()?;
        let created_at = metadata.created().ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some(format!("{}.{}", metadata.ino(), created_at.as_nanos()))
    }

    fn file_times(&self, path: &Path) -> Option<FileTimes> {
        let metadata = fs::metadata(path).ok()?;
        let changed =
            Duration::new(metadata.ctime().try_into().ok()?, metadata.ctime_nsec().try_into().ok()?);
        Some(FileTimes {
            created: metadata.created().ok(),
            modified: metadata.modified().ok()?,
            changed: UNIX_EPOCH + changed,
        })
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let volume = rustix::fs::statvfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(volume.f_frsize);
        Ok(Space { total_bytes: bytes(volume.f_blocks), usable_bytes: bytes(volume.f_bavail) })
    }

    fn mount_id(&self, path: &Path) -> Option<String> {
        super::mount_id::of(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)?;
        if !has_secrets(path) {
            return Ok(());
        }
        // This also protects the files of earlier versions. It fails if another user owns the directory, and that user
        // then decides on its mode.
        let mode = fs::metadata(path)?.mode();
        if mode & 0o007 != 0 {
            fs::set_permissions(path, fs::Permissions::from_mode(mode & !0o007)).ok();
        }
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let describe = |entry: io::Result<fs::DirEntry>| {
            let entry = entry?;
            let is_dir = entry.file_type()?.is_dir();
            let size_bytes = if is_dir { 0 } else { entry.metadata()?.len() };
            Ok(DirEntry { name: entry.file_name().to_string_lossy().into_owned(), is_dir, size_bytes })
        };
        // Skip files that were removed during the listing.
        let is_there = |entry: &io::Result<DirEntry>| !matches!(entry, Err(error) if error.kind() == io::ErrorKind::NotFound);
        fs::read_dir(path)?.map(describe).filter(is_there).collect()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        match fs::rename(from, to) {
            // overlayfs cannot rename a directory of a lower layer, but its files. The topic id is last, so that a retry finds it.
            Err(error)
                if error.kind() == io::ErrorKind::CrossesDevices
                    && from.is_dir()
                    && from.parent() == to.parent() =>
            {
                let mut entries = self.list(from)?;
                entries.sort_by_key(|it| it.name == "partition.metadata");
                self.create_dir_all(to)?;
                entries.iter().try_for_each(|it| fs::rename(from.join(&it.name), to.join(&it.name)))?;
                self.sync_dir(to).and_then(|()| fs::remove_dir(from))
            }
            renamed => renamed,
        }
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }

    fn sync_all(&self, path: &Path) -> io::Result<()> {
        // Since Linux 5.8, syncfs reports write errors that have not been reported yet.
        Ok(rustix::fs::syncfs(File::open(path)?)?)
    }
}

#[derive(Debug)]
struct FsFile {
    file: Arc<File>,
    cold: ColdRange,
}

impl FsFile {
    fn read_cached(&self, buffer: &mut [u8], position: u64) -> bool {
        let is_cached = page_cache::read(&self.file, buffer, position);
        if !is_cached {
            self.cold.on_miss();
        }
        is_cached
    }
}

impl DiskFile for FsFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        if is_nonblocking() && !self.cold.contains(position) && self.read_cached(buffer, position) {
            return Ok(buffer.len());
        }
        check_may_block()?;
        let mut filled = 0;
        while filled < buffer.len() {
            match self.file.read_at(&mut buffer[filled..], position + filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn write_all_at(&self, parts: &[&[u8]], mut position: u64) -> io::Result<()> {
        self.cold.on_write(position);
        for parts in parts.chunks(PARTS_PER_WRITE_MAX) {
            let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
            let mut rest = &mut slices[..];
            IoSlice::advance_slices(&mut rest, 0);
            while !rest.is_empty() {
                let written = match rustix::io::pwritev(&*self.file, rest, position) {
                    Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                    Ok(written) => written,
                    Err(Errno::INTR) => 0,
                    Err(error) => return Err(error.into()),
                };
                position += written as u64;
                IoSlice::advance_slices(&mut rest, written);
            }
        }
        Ok(())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        // Skip the call if the length is already correct. Some file systems (ext4) flush a file on close after a truncation to
        // zero, even if the file was already empty.
        if self.len()? == length {
            return Ok(());
        }
        self.file.set_len(length)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn modified(&self) -> io::Result<Option<Timestamp>> {
        let since = self.file.metadata()?.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(i64::try_from(since.as_millis()).ok().map(Timestamp))
    }

    fn set_modified(&self, at: Timestamp) -> io::Result<()> {
        self.file.set_modified(UNIX_EPOCH + Duration::from_millis(u64::try_from(at.0).unwrap_or(0)))
    }

    fn read_uncached(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        // The ordinary read finds the cause of an error.
        match page_cache::bypass(&self.file, buffer, position) {
            Err(error) if Errno::from_io_error(&error) != Some(Errno::IO) => self.read_at(buffer, position),
            read => read,
        }
    }

    fn attribute(&self) -> io::Result<Vec<u8>> {
        let mut value = [0; ATTRIBUTE_BYTES_MAX];
        match rustix::fs::fgetxattr(&*self.file, ATTRIBUTE, &mut value) {
            Err(
                Errno::NODATA | Errno::OPNOTSUPP | Errno::NOSYS | Errno::RANGE | Errno::PERM | Errno::ACCESS,
            ) => Ok(Vec::new()),
            length => Ok(value[..length?].to_vec()),
        }
    }

    fn set_attribute(&self, value: &[u8]) -> io::Result<()> {
        match rustix::fs::fsetxattr(&*self.file, ATTRIBUTE, value, XattrFlags::empty()) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM | Errno::ACCESS) => Ok(()),
            set => Ok(set?),
        }
    }

    fn slice(&self, position: u64, length: u64) -> io::Result<Records> {
        // Two pages are enough to choose a thread. The sender tests the slice again, because pages can be evicted until then.
        let is_cached = |offset: u64| self.read_cached(&mut [0], position + offset);
        if self.cold.contains(position) {
            self.cold.on_use();
            check_may_block()?;
        } else if length > UNTESTED_SLICE_BYTES_MAX && ![length / 2, length - 1].into_iter().all(is_cached) {
            check_may_block()?;
        }
        Ok(Records::File(FileSlice { file: self.file.clone(), position, len: length }))
    }
}
