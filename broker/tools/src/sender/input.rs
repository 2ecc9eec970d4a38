//! Reads lines from standard input, until its end or a signal.
//!
//! A signal does not discard input that cannot be read again. The lines that wait in a pipe or a terminal are still returned,
//! because their writer may be a consumer that has committed them. A line that the signal cuts short is an error. The input
//! is then closed, so that later writes fail while the tool still waits for a broker.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{ioctl_fionread, retry_on_intr};
use rustix::stdio::dup2_stdin;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::failure::Failure;
use crate::signals::Signals;

/// The default limit of a line without its ending. A record that fills the producer's buffer fits, also in base64.
pub(crate) const LINE_BYTES_MAX: usize = 64 << 20;
const CHUNK_BYTES: usize = 64 << 10;
/// How often the thread checks for a signal while no input arrives.
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
/// Ctrl-C also reaches the program that writes to the pipe, which gets this time to finish.
const PIPE_GRACE_PERIOD: Duration = Duration::from_millis(750);
/// If Ctrl-C kills the program that writes to the pipe, the input can end just before this process sees the signal.
const SIGNAL_DELAY_MAX: Duration = Duration::from_millis(50);

pub(crate) struct Lines {
    chunks: mpsc::Receiver<io::Result<Vec<u8>>>,
    buffer: BytesMut,
    signals: Signals,
    line_bytes_max: usize,
    number: u64,
}

impl Lines {
    /// Starts to read. On a terminal, `prompt` is printed before each line.
    pub(crate) fn from_stdin(line_bytes_max: usize, prompt: &'static str) -> io::Result<Self> {
        let file = File::from(io::stdin().as_fd().try_clone_to_owned()?);
        // Dropping `file` must close the pipe, so it has to be the only descriptor. An empty pipe replaces standard input,
        // because a chroot may have no `/dev/null`.
        dup2_stdin(io::pipe()?.0)?;
        let prompt = if file.is_terminal() && io::stdout().is_terminal() { prompt } else { "" };
        let (sender, chunks) = mpsc::channel(1);
        let signal_time = Arc::new(OnceLock::new());
        let (mut signals, time) = (Signals::new()?, signal_time.clone());
        tokio::spawn(async move {
            signals.wait().await;
            time.get_or_init(Instant::now);
        });
        let source = Source { file, prompt, chunks: sender.clone(), signal_time };
        let lines =
            Self { chunks, buffer: BytesMut::new(), signals: Signals::new()?, line_bytes_max, number: 0 };
        thread::Builder::new().spawn(move || {
            let rest = source.run();
            drop(source);
            sender.blocking_send(rest).ok();
        })?;
        Ok(lines)
    }

    /// Returns the number of the current line. The first line has number 1.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Returns the next line without its LF or CR LF.
    pub(super) async fn next_line(&mut self) -> Result<Option<Bytes>, Failure> {
        self.number += 1;
        let number = self.number;
        let failed = |cause: &str| Failure::Failed(format!("line {number}: {cause}"));
        let mut searched = 0_usize;
        let length = loop {
            if let Some(at) = self.buffer[searched..].iter().position(|byte| *byte == b'\n') {
                break searched + at + 1;
            }
            searched = self.buffer.len();
            // The last byte may be the CR of the line ending.
            if searched.saturating_sub(1) > self.line_bytes_max {
                break searched;
            }
            match self.chunks.recv().await {
                Some(Ok(chunk)) => self.buffer.extend_from_slice(&chunk),
                Some(Err(error)) => return Err(failed(&format!("cannot read standard input: {error}"))),
                None if searched == 0 => return Ok(None),
                None => {
                    if self.signals.cancel(sleep(SIGNAL_DELAY_MAX)).await.is_some() {
                        break searched;
                    }
                    return Err(failed("not sent, because a signal arrived before the end of the line"));
                }
            }
        };
        let mut line = self.buffer.split_to(length).freeze();
        for ending in [b"\n", b"\r"] {
            if line.ends_with(ending) {
                line.truncate(line.len() - 1);
            }
        }
        if line.len() > self.line_bytes_max {
            return Err(failed(&format!("longer than the limit of {} bytes", self.line_bytes_max)));
        }
        Ok(Some(line))
    }
}

/// The thread that reads standard input.
struct Source {
    file: File,
    prompt: &'static str,
    chunks: mpsc::Sender<io::Result<Vec<u8>>>,
    signal_time: Arc<OnceLock<Instant>>,
}

impl Source {
    /// Passes on chunks until the end of the input or a signal. Returns the bytes that still waited after a signal.
    fn run(&self) -> io::Result<Vec<u8>> {
        let is_file = self.file.metadata()?.is_file();
        let grace_period =
            if is_file || self.file.is_terminal() { Duration::ZERO } else { PIPE_GRACE_PERIOD };
        self.print_prompt();
        while self.signal_time.get().is_none_or(|time| time.elapsed() < grace_period) {
            if retry_on_intr(|| poll(&mut [PollFd::new(&self.file, PollFlags::IN)], Some(&POLL_INTERVAL)))?
                > 0
            {
                if !self.forward()? {
                    return Ok(Vec::new());
                }
                self.print_prompt();
            }
        }
        let mut rest = Vec::new();
        // The call fails for a device without a queue, such as `/dev/urandom`.
        if !is_file && let Ok(waiting) = ioctl_fionread(&self.file) {
            rest.resize(usize::try_from(waiting).map_err(io::Error::other)?, 0);
            (&self.file).read_exact(&mut rest)?;
        }
        Ok(rest)
    }

    /// Passes on one chunk. Returns `false` at the end of the input, or if no more lines are needed.
    fn forward(&self) -> io::Result<bool> {
        let mut chunk = vec![0; CHUNK_BYTES];
        let length = (&self.file).read(&mut chunk)?;
        chunk.truncate(length);
        Ok(length > 0 && self.chunks.blocking_send(Ok(chunk)).is_ok())
    }

    fn print_prompt(&self) {
        if !self.prompt.is_empty() {
            let mut out = io::stdout();
            out.write_all(self.prompt.as_bytes()).and_then(|()| out.flush()).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `input` in chunks of one byte, with a limit of 3 bytes for a line.
    async fn read(input: &str) -> Result<Vec<Bytes>, Failure> {
        let (sender, chunks) = mpsc::channel(100);
        input.bytes().for_each(|byte| sender.try_send(Ok(vec![byte])).unwrap());
        drop(sender);
        let mut lines = Lines {
            chunks,
            buffer: BytesMut::new(),
            signals: Signals::new().unwrap(),
            line_bytes_max: 3,
            number: 0,
        };
        let mut found = Vec::new();
        while let Some(line) = lines.next_line().await? {
            found.push(line);
        }
        Ok(found)
    }

    #[tokio::test]
    async fn line_endings_do_not_count_towards_the_limit() {
        assert_eq!(read("one\r\n\na\rb\ntwo").await.unwrap(), ["one", "", "a\rb", "two"]);
        for input in ["a\nfour\n", "a\nfour", "a\none\r\r\n", "a\nmuch longer"] {
            assert_eq!(read(input).await.unwrap_err().message(), "line 2: longer than the limit of 3 bytes");
        }
    }
}
