//! Producer programs that use real clients with default settings. They write at a steady rate and print the result of every
//! record.

use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

use anyhow::{Context, ensure};

use super::history::History;
use crate::cluster::{Cluster, wait_for};
use crate::load::client::command;

/// Partitions of each topic.
pub(super) const PARTITIONS: usize = 12;
/// Records per second for each client.
pub(super) const RATE: u32 = 1000;

/// A running producer program.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) family: &'static str,
    child: Child,
    // The program exits when its stdin closes.
    input: Option<ChildStdin>,
    reader: Option<JoinHandle<()>>,
    history: Arc<Mutex<History>>,
}

impl Client {
    /// Starts a program that writes into the topic of its family.
    pub(super) fn start(family: &'static str, cluster: &Cluster) -> anyhow::Result<Self> {
        let mut command = command(family, ["clients/Produce.java", "clients/produce.py"]);
        command.args([&cluster.bootstrap(), family, &PARTITIONS.to_string(), &RATE.to_string()]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output = child.stdout.take().context("the output is piped")?;
        let history = Arc::new(Mutex::new(History::new(PARTITIONS)));
        let shared = history.clone();
        let reader = Some(thread::spawn(move || collect(output, &shared)));
        let input = child.stdin.take();
        Ok(Self { family, child, input, reader, history })
    }

    /// Returns the results that the program has printed so far.
    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until a record of every partition was acknowledged after `time_us`.
    pub(super) fn await_acks(&mut self, time_us: i64) -> anyhow::Result<()> {
        wait_for(&format!("acknowledgements for {}", self.family), || {
            let ended = self.child.try_wait().ok().flatten();
            assert!(ended.is_none(), "{} ended with {ended:?}", self.family);
            (self.history().oldest_last_ack_us() > time_us).then_some(())
        })
    }

    /// Stops the program after it has a response for every record.
    pub(super) fn finish(&mut self) -> anyhow::Result<()> {
        drop(self.input.take());
        let status = wait_for("the client to exit", || self.child.try_wait().ok().flatten())?;
        ensure!(status.success(), "{} ended with {status}", self.family);
        self.reader.take().map_or(Ok(()), JoinHandle::join).ok().context("the reader thread panicked")
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

fn collect(output: ChildStdout, history: &Mutex<History>) {
    for line in BufReader::new(output).lines().map_while(Result::ok) {
        let is_known = history.lock().unwrap_or_else(PoisonError::into_inner).record_line(&line);
        if !is_known {
            eprintln!("client output: {line}");
        }
    }
}
