//! Reads file slices that are not in the page cache, so that the monitor of their directory sees the calls.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use milena_protocol::FileSlice;
use milena_storage::disk::page_cache;

use super::{DirIo, DiskIo};

/// Maximum size of one tracked load, so that a large read from a busy disk does not count as a stall.
const LOAD_BYTES_MAX: u64 = 256 * 1024;

impl DiskIo {
    /// Returns the directory of the file of `slice`. For any other file, returns a new directory that is not monitored.
    pub(crate) fn dir_of(&self, slice: &FileSlice) -> Arc<DirIo> {
        let dir = self.all().iter().find(|dir| dir.descriptors.has_sliced(&slice.file));
        dir.cloned().unwrap_or_else(|| DirIo::new(Path::new("")))
    }
}

impl DirIo {
    /// Blocks until `slice` is in the page cache.
    pub(crate) fn load(&self, slice: &FileSlice) -> io::Result<()> {
        let mut rest = slice.clone();
        while rest.len > 0 {
            let piece = rest.prefix(LOAD_BYTES_MAX);
            self.track(|| page_cache::load(&piece))?;
            rest.advance(piece.len);
        }
        Ok(())
    }

    /// Reads `slice` into memory on a reader thread. Fails if the directory stalls.
    pub(crate) async fn copy(self: &Arc<Self>, slice: FileSlice) -> io::Result<Bytes> {
        let dir = self.clone();
        self.read(move || dir.track(|| slice.read())).await.map_err(io::Error::other)?
    }
}
