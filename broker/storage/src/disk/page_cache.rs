//! Reads from the kernel's page cache without waiting for a disk, and loads file slices into that cache.
//!
//! A read with `RWF_NOWAIT` fails if its pages are not cached. Some file systems, such as overlayfs, reject the flag. Their data
//! never counts as cached, except on tmpfs, which has no disk.

use std::cell::Cell;
use std::ffi::c_long;
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use milena_protocol::{FileSlice, Records};
use milena_sync::Mutex;
use nix::sys::resource::{UsageWho, getrusage};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

/// The distance between the bytes that [`is_cached`] tests. Testing every page would cost more than sending the slice.
const PROBE_INTERVAL_BYTES: usize = 128 * 1024;
/// The size of one read in [`load`].
const LOAD_BYTES: usize = 128 * 1024;
/// The alignment of a read with `O_DIRECT`.
const BLOCK_BYTES: usize = 4096;
/// How long a [`ColdRange`] lasts after its last use.
const COLD_DURATION: Duration = Duration::from_secs(5);

/// The state of [`without_loading`]. Only the read of a real file takes the count, so a simulation stays deterministic.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BlockCount {
    Unused,
    Requested,
    Before(Option<c_long>),
}

thread_local! {
    static BLOCK_COUNT: Cell<BlockCount> = const { Cell::new(BlockCount::Unused) };
}

/// Like [`nonblocking()`](super::nonblocking()), but returns `None` if `read` has loaded pages from the disk. A read with
/// `RWF_NOWAIT` starts read-ahead, and succeeds if that ends first. In nested calls, only the outer one returns `None`.
pub(crate) fn without_loading<T>(read: impl FnOnce() -> T) -> Option<T> {
    if BLOCK_COUNT.get() != BlockCount::Unused && super::is_nonblocking() {
        return Some(read());
    }
    BLOCK_COUNT.set(BlockCount::Requested);
    let result = super::nonblocking(read);
    match BLOCK_COUNT.replace(BlockCount::Unused) {
        BlockCount::Before(count) if count? != blocks_read()? => None,
        _ => Some(result),
    }
}

/// Returns the number of blocks that this thread has requested from disks.
fn blocks_read() -> Option<c_long> {
    getrusage(UsageWho::RUSAGE_THREAD).ok().map(|it| it.block_reads())
}

/// Fills `buffer` from the page cache. Returns false after any error or short read; a blocking read then finds the cause.
pub(super) fn read(file: &File, buffer: &mut [u8], position: u64) -> bool {
    if BLOCK_COUNT.get() == BlockCount::Requested {
        BLOCK_COUNT.set(BlockCount::Before(blocks_read()));
    }
    let read = preadv2(file, &mut [IoSliceMut::new(buffer)], position, ReadWriteFlags::NOWAIT);
    match read {
        Ok(count) => count == buffer.len(),
        // Only files in memory support seals. Unlike `statfs`, this test cannot wait for a file server.
        Err(Errno::OPNOTSUPP) => {
            rustix::fs::fcntl_get_seals(file).is_ok() && file.read_exact_at(buffer, position).is_ok()
        }
        Err(_) => false,
    }
}

/// Reads from the disk itself. `O_DIRECT` needs its own descriptor, because the flag would also apply to other readers.
pub(super) fn bypass(file: &File, buffer: &mut [u8], position: u64) -> io::Result<usize> {
    let flags = rustix::fs::OFlags::DIRECT.bits().cast_signed();
    let direct =
        File::options().read(true).custom_flags(flags).open(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    let skipped = (position % BLOCK_BYTES as u64) as usize;
    let length = (skipped + buffer.len()).next_multiple_of(BLOCK_BYTES);
    let mut memory = vec![0; length + BLOCK_BYTES];
    let aligned = memory.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
    let blocks = &mut memory[aligned..aligned + length];
    if direct.read_at(blocks, position - skipped as u64)? < skipped + buffer.len() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    buffer.copy_from_slice(&blocks[skipped..skipped + buffer.len()]);
    Ok(buffer.len())
}

/// Returns the bytes of `slice` if all of them are cached.
pub fn copy(slice: &FileSlice) -> Option<Bytes> {
    let mut bytes = vec![0; usize::try_from(slice.len).ok()?];
    read(&slice.file, &mut bytes, slice.position).then(|| bytes.into())
}

/// Like [`Records::into_bytes`], but does not clear the buffer first. That costs a page fault for each page of a large one. Blocks.
///
/// # Errors
/// Disk errors, and `UnexpectedEof` after a truncation.
pub fn into_bytes(records: Records) -> io::Result<Bytes> {
    let Records::File(slice) = &records else { return records.into_bytes() };
    let mut bytes = Vec::with_capacity(records.len());
    match rustix::io::pread(&*slice.file, rustix::buffer::spare_capacity(&mut bytes), slice.position) {
        Ok(count) if count == records.len() => Ok(bytes.into()),
        Ok(_) | Err(Errno::INTR) => records.into_bytes(),
        Err(error) => Err(error.into()),
    }
}

/// Returns whether a sample of the pages of `slice` is cached, including the first and the last page.
pub fn is_cached(slice: &FileSlice) -> bool {
    let mut offsets = (0..slice.len).step_by(PROBE_INTERVAL_BYTES).chain(slice.len.checked_sub(1));
    offsets.all(|offset| read(&slice.file, &mut [0], slice.position + offset))
}

/// Blocks until `slice` is cached, or the part of it that remains after a truncation. The reads are sequential, so the kernel
/// also reads ahead for the next slice.
pub fn load(slice: &FileSlice) -> io::Result<()> {
    // `sendfile` copies nothing. If it fails or stops early, the reads below find the cause.
    if let (Some(null), Ok(count)) = (null_device(), usize::try_from(slice.len))
        && rustix::fs::sendfile(null, &*slice.file, Some(&mut { slice.position }), count) == Ok(count)
    {
        return Ok(());
    }
    let step = |left: u64| usize::try_from(left).unwrap_or(LOAD_BYTES).min(LOAD_BYTES);
    let mut buffer = vec![0; step(slice.len)];
    for offset in (0..slice.len).step_by(LOAD_BYTES) {
        match slice.file.read_exact_at(&mut buffer[..step(slice.len - offset)], slice.position + offset) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
            read => read?,
        }
    }
    Ok(())
}

fn null_device() -> Option<&'static File> {
    static NULL: OnceLock<File> = OnceLock::new();
    let open = || File::options().write(true).open("/dev/null").ok();
    NULL.get().or_else(|| open().map(|file| NULL.get_or_init(|| file)))
}

/// The part of a file that was written before its last cache miss. It counts as not cached, without a test.
///
/// Even a read with `RWF_NOWAIT` starts read-ahead, which can take a millisecond and waits if the device's queue is full. A
/// reader of old data must therefore stay on a blocking thread, although read-ahead has often cached its next slice.
#[derive(Debug, Default)]
pub(super) struct ColdRange {
    end: AtomicU64,
    used_at: Mutex<Option<Instant>>,
}

impl ColdRange {
    pub(super) fn contains(&self, position: u64) -> bool {
        let used_at = || *self.used_at.lock();
        position < self.end.load(Ordering::Relaxed)
            && used_at().is_some_and(|at| at.elapsed() < COLD_DURATION)
    }

    pub(super) fn on_use(&self) {
        *self.used_at.lock() = Some(Instant::now());
    }

    pub(super) fn on_miss(&self) {
        self.on_use();
        self.end.store(u64::MAX, Ordering::Relaxed);
    }

    pub(super) fn on_write(&self, position: u64) {
        self.end.fetch_min(position, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk as _, FsDisk, Open, nonblocking};

    #[test]
    fn cold_range_excludes_later_writes_and_expires() {
        let cold = ColdRange::default();
        assert!(!cold.contains(0));
        cold.on_miss();
        cold.on_write(100);
        cold.on_write(200);
        *cold.used_at.lock() = Some(Instant::now() + Duration::from_secs(3_600));
        assert_eq!([99, 100].map(|position| cold.contains(position)), [true, false]);
        *cold.used_at.lock() = Instant::now().checked_sub(COLD_DURATION);
        assert!(!cold.contains(99));
    }

    #[test]
    fn only_complete_reads_count_as_cached() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let file = FsDisk.open(&dir.path().join("log"), Open::Create).unwrap();
        file.write_all_at(&[&vec![7; 300_000]], 0).unwrap();
        let Ok(Records::File(whole)) = nonblocking(|| file.slice(0, 300_000)) else {
            panic!("tmpfs is cached")
        };
        assert!(is_cached(&whole));
        assert_eq!(copy(&whole), Some(whole.read().unwrap()));
        assert_eq!(into_bytes(Records::File(whole.prefix(1_001))).unwrap(), [7; 1_001][..]);

        file.set_len(299_999).unwrap();
        assert_eq!(
            into_bytes(Records::File(whole.clone())).unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );
        assert!(!is_cached(&whole));
        assert_eq!(copy(&whole), None);
        load(&whole).unwrap();
        let read_end = || file.read_at(&mut [0; 2], 299_998);
        assert_eq!(nonblocking(read_end).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        assert_eq!(read_end().unwrap(), 1);
    }
}
