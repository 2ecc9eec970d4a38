//! A child process whose output is captured and which is killed when the test ends.

use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use milena_sync::Mutex;

use crate::wait::{eventually, within};

/// Number of output lines that are printed when a test fails.
const SHOWN_LINES_MAX: usize = 60;

/// How long a process may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to keep reading the output after a process has exited. One of its children may keep the pipes open for longer.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for the script of a [`Guard`] to make or undo its change. Freezing a disk first writes all dirty pages.
const GUARD_TIMEOUT: Duration = Duration::from_secs(90);

/// A running program.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// Standard input. Kept open while the program must keep running.
    input: Option<ChildStdin>,
    lines: Arc<Mutex<Vec<String>>>,
    collectors: Vec<JoinHandle<()>>,
    /// When the exit of the process was first observed.
    ended: Option<Instant>,
}

impl Process {
    /// Starts `command` and captures its standard output and standard error line by line.
    pub fn start(command: Command) -> io::Result<Self> {
        let mut process = Self::start_held(command)?;
        process.release();
        Ok(process)
    }

    /// Starts a program that runs until its standard input is closed by [`Process::release`].
    pub fn start_held(mut command: Command) -> io::Result<Self> {
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let lines = Arc::new(Mutex::new(Vec::new()));
        let output = child.stdout.take().map(|output| collect(output, lines.clone()));
        let errors = child.stderr.take().map(|output| collect(output, lines.clone()));
        let collectors = output.into_iter().chain(errors).collect();
        Ok(Self { input: child.stdin.take(), child, lines, collectors, ended: None })
    }

    /// Closes the program's standard input.
    pub fn release(&mut self) {
        self.input = None;
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the lines that the program has printed so far.
    pub fn lines(&self) -> Vec<String> {
        self.lines.lock().clone()
    }

    /// Returns the exit status once the program has exited and all of its output is captured.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        let status = self.child.try_wait().ok().flatten()?;
        let ended = *self.ended.get_or_insert_with(Instant::now);
        let is_read = self.collectors.iter().all(JoinHandle::is_finished);
        (is_read || ended.elapsed() > OUTPUT_DRAIN_TIMEOUT).then_some(status)
    }

    /// Waits for a line that contains `part`.
    ///
    /// # Panics
    /// If no such line appears within `timeout`, or the program exits first.
    pub fn line_with(&mut self, part: &str, timeout: Duration) -> String {
        eventually(part, timeout, || {
            let ended = self.ended();
            let line = self.lines().into_iter().find(|line| line.contains(part));
            if let (None, Some(status)) = (&line, ended) {
                panic!("{status} before a line with {part:?}:\n{}", self.lines().join("\n"));
            }
            line
        })
    }

    /// Sends a signal by name, such as `TERM`. For `STOP`, waits until all threads have stopped.
    ///
    /// # Panics
    /// If the signal cannot be sent.
    pub fn signal(&self, name: &str) {
        let status = Command::new("kill").arg(format!("-{name}")).arg(self.id().to_string()).status();
        assert!(status.is_ok_and(|status| status.success()), "kill -{name} {}", self.id());
        if name == "STOP" {
            // The other threads keep running until the thread that receives the signal is scheduled.
            eventually("a stopped process", STOP_TIMEOUT, || is_stopped(self.id()).then_some(()));
        }
    }

    /// Kills the process with SIGKILL, as the out-of-memory killer does.
    pub fn kill(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
        within(OUTPUT_DRAIN_TIMEOUT, || self.ended());
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Panics
    /// If the process does not exit within `timeout`.
    pub fn terminate(&mut self, timeout: Duration) -> ExitStatus {
        self.signal("TERM");
        let started = Instant::now();
        let status = eventually("end after SIGTERM", timeout, || self.ended());
        eprintln!("process {} ended {:?} after SIGTERM", self.id(), started.elapsed());
        status
    }

    /// Returns the resident memory in bytes.
    ///
    /// # Panics
    /// If the process has exited.
    pub fn resident_bytes(&self) -> u64 {
        self.status_bytes("VmRSS:")
    }

    /// Returns the highest value that [`Self::resident_bytes`] has had.
    pub fn peak_resident_bytes(&self) -> u64 {
        self.status_bytes("VmHWM:")
    }

    fn status_bytes(&self, field: &str) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.id())).expect("a running process");
        let line = status.lines().find_map(|line| line.strip_prefix(field)).expect("the field");
        let kibibytes: u64 = line.trim().trim_end_matches(" kB").parse().expect("a number of kB");
        kibibytes * 1024
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            let lines = self.lines();
            let output = &lines[lines.len().saturating_sub(SHOWN_LINES_MAX)..];
            eprintln!("last output of process {}:\n{}", self.id(), output.join("\n"));
        }
    }
}

/// A child process whose input and output the test controls. It is killed when the test ends.
#[derive(Debug)]
pub struct KillOnDrop(pub Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// A script that changes the machine, and undoes the change when its standard input closes.
///
/// That happens when this value is dropped, and also when this process is killed. The script has its own process group, so that
/// Ctrl-C does not reach it.
#[derive(Debug)]
pub struct Guard(Process);

impl Guard {
    /// Starts the script and waits until it prints the line `ready`. The error contains its output.
    pub fn start(mut command: Command, ready: &str) -> anyhow::Result<Self> {
        command.process_group(0);
        let mut guard = Self(Process::start_held(command)?);
        let is_ready = within(GUARD_TIMEOUT, || {
            let has_ended = guard.0.ended().is_some();
            let is_ready = guard.0.lines().iter().any(|line| line == ready);
            (is_ready || has_ended).then_some(is_ready)
        });
        anyhow::ensure!(is_ready == Some(true), "no line {ready:?} in {:?}", guard.0.lines());
        Ok(guard)
    }

    /// Undoes the change. The error contains the output of the script.
    pub fn undo(&mut self) -> anyhow::Result<()> {
        self.0.release();
        let status = within(GUARD_TIMEOUT, || self.0.ended());
        anyhow::ensure!(status.is_some_and(|status| status.success()), "{:?}", self.0.lines());
        Ok(())
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.undo().ok();
    }
}

fn collect(output: impl Read + Send + 'static, lines: Arc<Mutex<Vec<String>>>) -> JoinHandle<()> {
    thread::spawn(move || {
        for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line).into_owned();
            lines.lock().push(line);
        }
    })
}

/// Returns true if every thread of the process is stopped.
fn is_stopped(process: u32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{process}/task")) else { return false };
    let state = |thread: fs::DirEntry| fs::read_to_string(thread.path().join("stat")).ok();
    // The state follows the command name, which is in parentheses and may itself contain parentheses.
    let is_thread_stopped =
        |stat: &str| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T'));
    threads.flatten().filter_map(state).all(|stat| is_thread_stopped(&stat))
}
