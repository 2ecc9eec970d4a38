//! Decompresses a zstd block: in one call if the result fits into the buffer, otherwise as a stream. Streaming needs a separate
//! window (2 MiB for most producers) and an extra copy out of that window.
//!
//! Creating a zstd context costs more than decompressing a small batch. Each thread therefore caches its last context, unless the
//! context has grown large.

use std::cell::Cell;
use std::io::{self, BufRead, Read};

use bytes::Bytes;
use zstd::zstd_safe::{DCtx, InBuffer, OutBuffer, ResetDirective, get_error_name};

/// Decompressed bytes held at a time.
const BUFFER_BYTES: usize = 256 * 1024;
/// A context above this size is not cached.
const CACHED_CONTEXT_BYTES_MAX: usize = 512 * 1024;

thread_local! {
    static KEPT: Cell<Option<Box<Workspace>>> = const { Cell::new(None) };
}

struct Workspace {
    context: DCtx<'static>,
    buffer: Vec<u8>,
}

/// A reader over the decompressed block.
pub(super) struct ZstdReader {
    /// Present until the reader is dropped.
    workspace: Option<Box<Workspace>>,
    block: Bytes,
    /// Compressed bytes read so far.
    taken: usize,
    /// Decompressed bytes in the buffer, and how many of them were consumed.
    filled: usize,
    consumed: usize,
    /// True before the first frame and inside an unfinished frame.
    is_open: bool,
}

impl ZstdReader {
    pub(super) fn new(block: Bytes) -> io::Result<Self> {
        let cached = KEPT.with(Cell::take);
        let workspace = match cached {
            Some(workspace) => workspace,
            None => {
                let context = DCtx::try_create().ok_or(io::ErrorKind::OutOfMemory)?;
                Box::new(Workspace { context, buffer: vec![0; BUFFER_BYTES] })
            }
        };
        Ok(Self { workspace: Some(workspace), block, taken: 0, filled: 0, consumed: 0, is_open: true })
    }

    /// Refills the empty buffer with the next decompressed bytes.
    fn refill(&mut self) -> io::Result<()> {
        let Some(workspace) = &mut self.workspace else { return Ok(()) };
        (self.filled, self.consumed) = (0, 0);
        if self.taken == 0 && (1..=BUFFER_BYTES).contains(&self.block.len()) {
            // If this call fails, the block is either too large for the buffer or corrupt. The streaming loop below decompresses
            // a large block, and reports the error for a corrupt block.
            if let Ok(filled) = workspace.context.decompress(&mut workspace.buffer[..], &self.block) {
                (self.filled, self.taken, self.is_open) = (filled, self.block.len(), false);
                return Ok(());
            }
            workspace.context.reset(ResetDirective::SessionOnly).map_err(zstd_error)?;
        }
        while self.filled == 0 && (self.taken < self.block.len() || self.is_open) {
            let mut output = OutBuffer::around(&mut workspace.buffer[..]);
            let mut input = InBuffer::around(&self.block[self.taken..]);
            let hint = workspace.context.decompress_stream(&mut output, &mut input).map_err(zstd_error)?;
            let (filled, taken) = (output.pos(), input.pos());
            if filled == 0 && taken == 0 && hint != 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "incomplete frame"));
            }
            self.filled = filled;
            self.taken += taken;
            self.is_open = hint != 0;
        }
        Ok(())
    }
}

fn zstd_error(code: usize) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, get_error_name(code))
}

impl BufRead for ZstdReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.consumed == self.filled {
            self.refill()?;
        }
        let buffer = self.workspace.as_ref().map_or(&[][..], |workspace| &workspace.buffer[..]);
        Ok(&buffer[self.consumed..self.filled])
    }

    fn consume(&mut self, amount: usize) {
        self.consumed = (self.consumed + amount).min(self.filled);
    }
}

impl Read for ZstdReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let read = self.fill_buf()?.read(out)?;
        self.consume(read);
        Ok(read)
    }
}

impl Drop for ZstdReader {
    fn drop(&mut self) {
        let Some(mut workspace) = self.workspace.take() else { return };
        let is_clean = workspace.context.reset(ResetDirective::SessionOnly).is_ok();
        if is_clean && workspace.context.sizeof() <= CACHED_CONTEXT_BYTES_MAX {
            // This fails if the thread is exiting and its thread-locals are already destroyed.
            let _ = KEPT.try_with(|cached| cached.set(Some(workspace)));
        }
    }
}
