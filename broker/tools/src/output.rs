//! Standard output of all tools, and the [`Output`] of the tools that consume or produce records.
//!
//! In an [`Output`], threads do the writes, so a full pipe stops neither heartbeats nor signal handling. The writes are not
//! buffered, so the caller knows which records the operating system has accepted, and commits only those.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use milena_client::ClientError;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::Out;
use crate::failure::Failure;
use crate::signals::Signals;

/// Linux's `PIPE_BUF`. A pipe accepts a write of this size completely or not at all.
const WRITE_BYTES_MAX: usize = 4096;
/// How long a blocked write may continue after a signal.
const WRITE_GRACE_PERIOD: Duration = Duration::from_millis(500);
/// How long a commit may continue after a signal.
const COMMIT_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Standard output that discards its text after the reader has closed it. A command therefore still makes the changes that
/// follow its first lines, and its exit code reports them.
#[derive(Debug, Default)]
pub(crate) struct Stdout {
    pub(crate) is_closed: bool,
}

impl Stdout {
    fn ignore_closed<T>(&mut self, result: io::Result<T>, discarded: T) -> io::Result<T> {
        match result {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                self.is_closed = true;
                Ok(discarded)
            }
            result => result,
        }
    }
}

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.ignore_closed(io::stdout().write(bytes), bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.ignore_closed(io::stdout().flush(), ())
    }
}

/// Text to print, with one entry for each record.
#[derive(Default)]
pub(crate) struct Entries {
    bytes: Vec<u8>,
    /// The end of each entry in `bytes`.
    ends: Vec<usize>,
}

impl Entries {
    pub(crate) fn from_line(line: &str) -> Self {
        Self { bytes: format!("{line}\n").into_bytes(), ends: vec![line.len() + 1] }
    }

    /// Adds the bytes that `write` appends as one entry. Adds nothing if it fails.
    pub(crate) fn push(&mut self, write: impl FnOnce(&mut Vec<u8>) -> io::Result<()>) -> io::Result<()> {
        let start = self.bytes.len();
        write(&mut self.bytes).inspect_err(|_| self.bytes.truncate(start))?;
        self.ends.push(self.bytes.len());
        Ok(())
    }
}

/// The outcome of [`Output::print`].
pub(crate) struct Printed {
    /// The number of leading entries that were written completely. After an error or a signal, these may not be all.
    pub(crate) count: usize,
    pub(crate) result: io::Result<()>,
}

pub(crate) struct Output {
    pub(crate) signals: Signals,
    stdout: Writer,
    stderr: Writer,
    /// Zero after a commit has used it up, so that further commits do not delay the exit.
    commit_grace_period: Duration,
}

impl Output {
    /// Replaces `out`, and installs the signal handlers.
    pub(crate) fn new(out: &mut Out) -> io::Result<Self> {
        out.flush()?;
        Ok(Self {
            stdout: Writer::start(io::stdout())?,
            stderr: Writer::start(io::stderr())?,
            signals: Signals::new()?,
            commit_grace_period: COMMIT_GRACE_PERIOD,
        })
    }

    /// Writes to standard output, until an error or a signal.
    pub(crate) async fn print(&mut self, entries: Entries) -> Printed {
        self.stdout.write(entries, &mut self.signals).await
    }

    /// Writes a line to standard error. An error is ignored, because there is no other place to report it.
    pub(crate) async fn note(&mut self, line: &str) {
        self.stderr.write(Entries::from_line(line), &mut self.signals).await;
    }

    /// Runs a call that commits or acknowledges records. A signal only limits its duration.
    pub(crate) async fn commit(
        &mut self,
        call: impl Future<Output = Result<(), ClientError>>,
    ) -> Result<(), Failure> {
        let cause = match self.signals.cancel_after(self.commit_grace_period, call).await {
            Some(Ok(())) => return Ok(()),
            Some(Err(error)) => error.to_string(),
            None => {
                self.commit_grace_period = Duration::ZERO;
                format!("no broker confirmed the commit within {} s", COMMIT_GRACE_PERIOD.as_secs())
            }
        };
        Err(Failure::Failed(format!("records may be delivered again: {cause}")))
    }

    /// Prints the errors of a tool's steps, and returns the tool's result. A closed pipe is not an error.
    pub(crate) async fn report(
        &mut self,
        results: impl IntoIterator<Item = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let mut outcome = Ok(());
        for failure in results.into_iter().filter_map(Result::err) {
            if !matches!(failure, Failure::Closed) {
                self.note(failure.message()).await;
                outcome = Err(Failure::Reported);
            }
        }
        outcome
    }
}

/// The queue of a thread that writes to one stream. It is not a thread of the runtime, which would wait for it at exit.
struct Writer(mpsc::Sender<(Arc<Job>, oneshot::Sender<io::Result<()>>)>);

impl Writer {
    fn start(stream: impl AsFd) -> io::Result<Self> {
        let mut file = File::from(stream.as_fd().try_clone_to_owned()?);
        let (sender, jobs) = mpsc::channel();
        let writer = Self(sender);
        thread::Builder::new().spawn(move || {
            for (job, done) in jobs {
                done.send(job.run(&mut file)).ok();
            }
        })?;
        Ok(writer)
    }

    async fn write(&self, entries: Entries, signals: &mut Signals) -> Printed {
        let job =
            Arc::new(Job { entries, written: AtomicUsize::new(0), is_cancelled: AtomicBool::new(false) });
        let (sender, mut done) = oneshot::channel();
        self.0.send((job.clone(), sender)).expect("the thread runs as long as its queue exists");
        let mut finished = signals.cancel(&mut done).await;
        if finished.is_none() {
            job.is_cancelled.store(true, Ordering::Relaxed);
            finished = timeout(WRITE_GRACE_PERIOD, done).await.ok();
        }
        let result = finished.map_or(Ok(()), |result| result.expect("the thread finishes each job"));
        Printed { count: job.written.load(Ordering::Relaxed), result }
    }
}

struct Job {
    entries: Entries,
    /// The number of entries that were written completely.
    written: AtomicUsize,
    is_cancelled: AtomicBool,
}

impl Job {
    /// Writes whole entries. Even a cancelled job does its first write, so that a tool can print a summary after a signal.
    fn run(&self, file: &mut File) -> io::Result<()> {
        let (Entries { bytes, ends }, mut start, mut count) = (&self.entries, 0_usize, 0_usize);
        while count < ends.len() && (count == 0 || !self.is_cancelled.load(Ordering::Relaxed)) {
            count = ends.partition_point(|end| *end <= start + WRITE_BYTES_MAX).max(count + 1);
            file.write_all(&bytes[start..ends[count - 1]])
                .map_err(|error| io::Error::new(error.kind(), format!("cannot write the output: {error}")))?;
            start = ends[count - 1];
            self.written.store(count, Ordering::Relaxed);
        }
        Ok(())
    }
}
