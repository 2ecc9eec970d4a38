//! A program of a real client, and the thread that collects the events it prints.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::Path;
use std::process::{ChildStdout, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use milena_sync::{Mutex, MutexGuard};
use milena_tests::{KillOnDrop, within};

use crate::TIMEOUT;

/// A running summary of a program's events.
pub(crate) trait Summary: Default + Send + 'static {
    type Event: Send + 'static;

    /// Parses a line. Returns `None` if it is not a valid event.
    fn parse(line: &str) -> Option<Self::Event>;

    fn update(&mut self, event: &Self::Event);
}

/// A running client program and the summary of its output.
#[derive(Debug)]
pub(crate) struct Program<S: Summary> {
    name: String,
    child: KillOnDrop,
    reader: Option<JoinHandle<Vec<S::Event>>>,
    summary: Arc<Mutex<S>>,
}

impl<S: Summary> Program<S> {
    /// Starts the program and saves its output in `dir`.
    pub(crate) fn start(name: &str, mut command: Command, dir: &Path) -> Self {
        let errors = File::create(dir.join(format!("{name}.errors"))).unwrap();
        let history = File::create(dir.join(format!("{name}.history"))).unwrap();
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(errors).spawn().unwrap();
        let output = child.stdout.take().unwrap();
        let summary = Arc::new(Mutex::new(S::default()));
        let shared = summary.clone();
        let reader = thread::spawn(move || collect(output, history, &shared));
        Self { name: name.to_owned(), child: KillOnDrop(child), reader: Some(reader), summary }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn summary(&self) -> MutexGuard<'_, S> {
        self.summary.lock()
    }

    /// Returns a shared handle to the live summary.
    pub(crate) fn shared(&self) -> Arc<Mutex<S>> {
        self.summary.clone()
    }

    /// Returns the exit status if the program has exited.
    pub(crate) fn ended(&mut self) -> Option<ExitStatus> {
        self.child.0.try_wait().unwrap()
    }

    pub(crate) fn signal(&self, signal: &str) {
        let status =
            Command::new("kill").arg(format!("-{signal}")).arg(self.child.0.id().to_string()).status();
        assert!(status.is_ok_and(|status| status.success()), "kill -{signal} {}", self.name);
    }

    /// Kills the program and returns its events.
    pub(crate) fn kill(mut self) -> Vec<S::Event> {
        self.child.0.kill().unwrap();
        self.child.0.wait().unwrap();
        self.events()
    }

    /// Waits for the program to exit and returns its events. A program that does not exit in time is killed, and its output so
    /// far is still checked.
    pub(crate) fn history(mut self) -> Vec<S::Event> {
        match within(TIMEOUT * 2, || self.child.0.try_wait().unwrap()) {
            Some(status) => assert!(status.success(), "{} ended with {status}", self.name),
            None => self.child.0.kill().unwrap(),
        }
        self.events()
    }

    fn events(&mut self) -> Vec<S::Event> {
        self.reader.take().into_iter().flat_map(|reader| reader.join().unwrap()).collect()
    }
}

fn collect<S: Summary>(output: ChildStdout, history: File, summary: &Mutex<S>) -> Vec<S::Event> {
    let (mut output, mut history) = (BufReader::new(output), BufWriter::new(history));
    let mut events = Vec::new();
    let mut line = String::new();
    while output.read_line(&mut line).unwrap() > 0 {
        // A killed program may leave a part of a line behind.
        let Some(whole) = line.strip_suffix('\n') else { break };
        writeln!(history, "{whole}").unwrap();
        let event = S::parse(whole).unwrap_or_else(|| panic!("invalid event: {whole}"));
        summary.lock().update(&event);
        events.push(event);
        line.clear();
    }
    events
}
