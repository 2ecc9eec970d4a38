//! Non-blocking log output, for a destination that may be full, closed or stalled.
//!
//! A logging thread appends its line to a bounded buffer and continues. One writer thread writes the buffer to the output. A line
//! is dropped and counted if the buffer is full or the write fails. A warning reports the loss when the output works again.

use std::io::{self, ErrorKind, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use milena_sync::{Condvar, Mutex};

/// Maximum number of buffered bytes. Further lines are dropped.
const BUFFER_BYTES_MAX: usize = 1024 * 1024;
/// Delay before a write is retried after `WouldBlock`.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// A handle to the log buffer. Clones share the buffer. A write never fails and never waits for the output.
#[derive(Debug, Clone)]
pub(super) struct Output(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    buffer: Mutex<Buffer>,
    /// Signalled when lines are added to the buffer or have been written.
    changed: Condvar,
    lost: AtomicU64,
}

#[derive(Debug, Default)]
struct Buffer {
    lines: Vec<u8>,
    /// True while the writer thread holds lines that it has not written yet.
    is_writing: bool,
}

impl Output {
    /// Starts the thread that writes to `target`.
    pub(super) fn to(target: impl Write + Send + 'static) -> io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let output = Self(shared.clone());
        thread::Builder::new().name("log".to_owned()).spawn(move || shared.write_out(target))?;
        Ok(output)
    }

    /// Returns the number of lost lines.
    pub(super) fn lost(&self) -> u64 {
        self.0.lost.load(Ordering::Relaxed)
    }

    /// Waits until all lines are written, at most `timeout`.
    pub(super) fn drain(&self, timeout: Duration) {
        let is_busy = |buffer: &mut Buffer| buffer.is_writing || !buffer.lines.is_empty();
        // Lines that remain after the timeout are lost when the process exits.
        drop(self.0.changed.wait_timeout_while(self.0.buffer.lock(), timeout, is_busy));
    }
}

impl Write for Output {
    /// Buffers `lines`, which must consist of whole lines.
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        self.0.put(lines);
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Shared {
    fn put(&self, lines: &[u8]) {
        let mut buffer = self.buffer.lock();
        if buffer.lines.len() + lines.len() > BUFFER_BYTES_MAX {
            self.lost.fetch_add(count(lines), Ordering::Relaxed);
            return;
        }
        buffer.lines.extend_from_slice(lines);
        drop(buffer);
        self.changed.notify_all();
    }

    fn write_out(&self, mut target: impl Write) {
        let mut reported = 0;
        loop {
            let lines = self.take();
            let unwritten = write_all(&mut target, &lines);
            let lost = self.lost.fetch_add(count(unwritten), Ordering::Relaxed);
            if unwritten.is_empty() && lost > reported {
                tracing::warn!(lines = lost - reported, "dropped log lines that could not be written");
                reported = lost;
            }
            self.buffer.lock().is_writing = false;
            self.changed.notify_all();
        }
    }

    fn take(&self) -> Vec<u8> {
        let is_idle = |buffer: &mut Buffer| buffer.lines.is_empty();
        let mut buffer = self.changed.wait_while(self.buffer.lock(), is_idle);
        buffer.is_writing = true;
        std::mem::take(&mut buffer.lines)
    }
}

/// Writes `bytes` and returns the part that could not be written.
fn write_all<'a>(target: &mut impl Write, mut bytes: &'a [u8]) -> &'a [u8] {
    while !bytes.is_empty() {
        match target.write(bytes) {
            Ok(0) => break,
            Ok(written) => bytes = &bytes[written..],
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(RETRY_PAUSE),
            Err(_) => break,
        }
    }
    bytes
}

fn count(lines: &[u8]) -> u64 {
    lines.iter().filter(|byte| **byte == b'\n').count() as u64
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A writer that the test controls. Each write blocks until the test sends its result.
    struct ScriptedWriter {
        results: Receiver<io::Result<()>>,
        written: Sender<Vec<u8>>,
    }

    impl Write for ScriptedWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.results.recv().unwrap_or(Ok(()))?;
            self.written.send(bytes.to_vec()).ok();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn scripted_output() -> (Output, Sender<io::Result<()>>, Receiver<Vec<u8>>) {
        let ((result_sender, results), (written, read)) = (channel(), channel());
        (Output::to(ScriptedWriter { results, written }).expect("a thread"), result_sender, read)
    }

    #[test]
    fn stalled_output_does_not_block_and_uses_bounded_memory() {
        let (mut output, result_sender, written) = scripted_output();
        let line = [vec![b'x'; 1023], vec![b'\n']].concat();
        let offered = 3 * BUFFER_BYTES_MAX / line.len();
        for _ in 0..offered {
            output.write_all(&line).expect("a write never fails");
        }
        assert!(output.0.buffer.lock().lines.len() <= BUFFER_BYTES_MAX);
        // The buffered lines are written when the output resumes.
        drop(result_sender);
        output.drain(TIMEOUT);
        let bytes: usize = written.try_iter().map(|chunk| chunk.len()).sum();
        assert_eq!(
            bytes / line.len() + usize::try_from(output.lost()).expect("the count fits in usize"),
            offered
        );
        assert!(output.lost() > 0 && bytes >= BUFFER_BYTES_MAX);
    }

    #[test]
    fn failed_lines_are_counted_and_later_ones_are_written() {
        let (mut output, result_sender, written) = scripted_output();
        result_sender.send(Err(ErrorKind::StorageFull.into())).expect("the thread writes");
        output.write_all(b"one\n").expect("a write never fails");
        output.drain(TIMEOUT);
        assert_eq!(output.lost(), 1);
        result_sender.send(Err(ErrorKind::WouldBlock.into())).expect("the thread writes");
        result_sender.send(Ok(())).expect("the thread writes");
        output.write_all(b"two\n").expect("a write never fails");
        assert_eq!(written.recv().expect("a line"), b"two\n");
        assert_eq!(output.lost(), 1);
    }
}
