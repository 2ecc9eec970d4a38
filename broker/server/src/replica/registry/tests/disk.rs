//! A disk that runs a hook before each call. The hook can fail the call, or do the work of another thread.
//!
//! The replica's disk has two such layers: one below [`LazyDisk`] for failures, so that reopening a descriptor can fail, and
//! one above it for concurrent work, which must not run under the locks of [`LazyDisk`].

use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::sync::Arc;

use milena_protocol::{Records, Timestamp};
use milena_storage::disk::DirEntry;
use milena_storage::{Disk, DiskFile, LazyDisk, MemDisk, Open};
use rustix::io::Errno;

/// Less than the number of files of two segments.
const OPEN_FILES_MAX: usize = 5;

/// A disk call, described by the errors that it can return in addition to EIO.
#[derive(Debug, Clone, Copy)]
pub(super) struct Call {
    pub(super) layer: Layer,
    needs_space: bool,
    needs_descriptor: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Layer {
    Upper,
    Lower,
}

impl Call {
    pub(super) fn can_fail_with(self, errno: Errno) -> bool {
        self.layer == Layer::Lower
            && match errno {
                Errno::NOSPC => self.needs_space,
                Errno::MFILE => self.needs_descriptor,
                _ => true,
            }
    }
}

type Hook = Box<dyn FnMut(Call) -> Result<(), Errno>>;

thread_local! {
    static HOOK: RefCell<Option<Hook>> = const { RefCell::new(None) };
}

/// Runs `work` with a hook. The hook does not see its own disk calls.
pub(super) fn with_hook(hook: impl FnMut(Call) -> Result<(), Errno> + 'static, work: impl FnOnce()) {
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            HOOK.set(None);
        }
    }
    HOOK.set(Some(Box::new(hook)));
    let _reset = Reset;
    work();
}

pub(super) fn without_hook<T>(work: impl FnOnce() -> T) -> T {
    let hook = HOOK.take();
    let result = work();
    HOOK.set(hook);
    result
}

pub(super) fn hooked(memory: &MemDisk) -> Arc<dyn Disk> {
    let lower = Hooked {
        counts: (false, false),
        inner: Arc::new(memory.clone()) as Arc<dyn Disk>,
        layer: Layer::Lower,
    };
    let lazy = LazyDisk::new(Arc::new(lower), OPEN_FILES_MAX);
    Arc::new(Hooked { counts: (false, false), inner: Arc::new(lazy) as Arc<dyn Disk>, layer: Layer::Upper })
}

thread_local! {
    /// The bytes that were read from `.log` files, and written to any file of a segment.
    pub(super) static SEGMENT_BYTES: std::cell::Cell<(usize, usize)> = const { std::cell::Cell::new((0, 0)) };
}

#[derive(Debug)]
struct Hooked<T> {
    /// Whether its reads and its writes count in [`SEGMENT_BYTES`].
    counts: (bool, bool),
    inner: T,
    layer: Layer,
}

impl<T> Hooked<T> {
    fn call(&self, needs_space: bool, needs_descriptor: bool) -> io::Result<&T> {
        if let Some(mut hook) = HOOK.take() {
            let result = milena_storage::disk::allow_blocking(|| {
                hook(Call { layer: self.layer, needs_space, needs_descriptor })
            });
            HOOK.set(Some(hook));
            result?;
        }
        Ok(&self.inner)
    }
}

impl Disk for Hooked<Arc<dyn Disk>> {
    fn open(&self, path: &Path, open: Open) -> io::Result<Arc<dyn DiskFile>> {
        let inner = self.call(open == Open::Create, true)?.open(path, open)?;
        let name = path
            .file_name()
            .and_then(|it| it.to_str())
            .filter(|it| self.layer == Layer::Upper && it.starts_with('0'));
        let counts = (name.is_some_and(|it| it.ends_with(".log")), name.is_some());
        Ok(Arc::new(Hooked { counts, inner, layer: self.layer }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.call(true, false)?.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.call(false, true)?.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.call(true, false)?.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.call(false, false)?.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.call(false, true)?.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.call(false, true)?.sync_dir(path)
    }

    fn sync_all(&self, path: &Path) -> io::Result<()> {
        self.call(false, true)?.sync_all(path)
    }

    fn check_exists(&self, path: &Path) -> io::Result<()> {
        self.call(false, true)?.check_exists(path)
    }

    fn boot_id(&self) -> Option<String> {
        self.inner.boot_id()
    }

    fn file_id(&self, path: &Path) -> Option<String> {
        self.inner.file_id(path)
    }

    fn mount_id(&self, path: &Path) -> Option<String> {
        self.inner.mount_id(path)
    }
}

impl DiskFile for Hooked<Arc<dyn DiskFile>> {
    fn len(&self) -> io::Result<u64> {
        self.call(false, false)?.len()
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let count = self.call(false, false)?.read_at(buffer, position)?;
        SEGMENT_BYTES
            .with(|it| it.update(|(read, written)| (read + count * usize::from(self.counts.0), written)));
        Ok(count)
    }

    /// A failed write still writes the first two thirds of its bytes.
    fn write_all_at(&self, parts: &[&[u8]], position: u64) -> io::Result<()> {
        if let Err(error) = self.call(true, false) {
            let bytes = parts.concat();
            self.inner.write_all_at(&[&bytes[..bytes.len() * 2 / 3]], position)?;
            return Err(error);
        }
        let count = parts.iter().map(|it| it.len()).sum::<usize>() * usize::from(self.counts.1);
        SEGMENT_BYTES.with(|it| it.update(|(read, written)| (read, written + count)));
        self.inner.write_all_at(parts, position)
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.call(false, false)?.set_len(length)
    }

    fn sync(&self) -> io::Result<()> {
        self.call(false, false)?.sync()
    }

    fn modified(&self) -> io::Result<Option<Timestamp>> {
        self.inner.modified()
    }

    fn set_modified(&self, at: Timestamp) -> io::Result<()> {
        self.inner.set_modified(at)
    }

    fn attribute(&self) -> io::Result<Vec<u8>> {
        self.call(false, false)?.attribute()
    }

    fn set_attribute(&self, value: &[u8]) -> io::Result<()> {
        self.call(false, false)?.set_attribute(value)
    }

    fn slice(&self, position: u64, length: u64) -> io::Result<Records> {
        self.call(false, false)?.slice(position, length)
    }
}
