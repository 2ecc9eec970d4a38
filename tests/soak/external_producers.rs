//! External producers: an idempotent franz-go producer for each codec. They survive broker restarts and continue where they
//! stopped.

use std::collections::HashMap;
use std::io::{BufRead, BufReader};
use std::process::{ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use milena_tests::{KillOnDrop, eventually, paths};

use crate::TIMEOUT;
use crate::events::{Event, Events};
use crate::ledger::{BatchId, Ledger, SentRecord};
use crate::topics::Model;

/// Size of each producer's range of record ids.
const IDS_PER_PRODUCER: u64 = 1_000_000_000_000;
/// The first writer id of the external producers. Our own writers have lower ids.
const FIRST_WRITER: u32 = 1000;

/// The producer process, and the thread that records its output in the ledgers.
#[derive(Debug)]
pub(crate) struct ExternalProducers {
    child: KillOnDrop,
    reader: Option<JoinHandle<()>>,
}

impl ExternalProducers {
    /// Starts producing to `targets`. `incarnation` distinguishes successive processes.
    pub(crate) fn start(
        address: &str,
        seed: u64,
        incarnation: u32,
        targets: &[String],
        (model, events): (Arc<Model>, Arc<Events>),
    ) -> Self {
        let mut command = Command::new(paths::cache().join("clients/franz"));
        command.args([address, &seed.wrapping_add(incarnation.into()).to_string(), "soak"]).args(targets);
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let output = child.stdout.take().unwrap();
        let reader = thread::spawn(move || read(output, incarnation, &model, &events));
        Self { child: KillOnDrop(child), reader: Some(reader) }
    }

    /// Panics if the process has exited or has printed invalid output.
    pub(crate) fn assert_alive(&mut self) {
        if self.reader.as_ref().is_some_and(JoinHandle::is_finished) {
            self.reader.take().into_iter().for_each(|reader| reader.join().unwrap());
            panic!("the external producers have exited: {:?}", self.child.0.wait());
        }
    }

    /// Sends a signal to the process. `STOP` pauses it and `CONT` resumes it.
    pub(crate) fn signal(&self, name: &str) {
        let status = Command::new("kill").arg(format!("-{name}")).arg(self.child.0.id().to_string()).status();
        assert!(status.is_ok_and(|status| status.success()), "kill -{name}");
    }

    /// Stops the process and waits until all its records are acknowledged. The broker must be running.
    pub(crate) fn end(mut self) {
        self.assert_alive();
        self.signal("TERM");
        self.signal("CONT");
        let status = eventually("the exit of the external producers", TIMEOUT, || {
            self.child.0.try_wait().ok().flatten()
        });
        assert!(status.success(), "{status}");
        self.reader.take().into_iter().for_each(|reader| reader.join().unwrap());
    }
}

fn read(output: ChildStdout, incarnation: u32, model: &Model, events: &Events) {
    let mut waiting: HashMap<u64, (Arc<Ledger>, BatchId)> = HashMap::new();
    for line in BufReader::new(output).lines().map_while(Result::ok) {
        let fields: Vec<_> = line.split(' ').collect();
        let number = |index: usize| fields[index].parse::<u64>().unwrap_or_else(|_| panic!("{line}"));
        let id = number(1);
        match fields[0] {
            "S" => {
                let ledger = model.ledger(fields[2], number(3) as usize);
                let sent = SentRecord {
                    content: number(7),
                    timestamp: number(4) as i64,
                    key: (fields[5] != "-").then(|| number(5)),
                    is_tombstone: fields[6] == "true",
                    writer: FIRST_WRITER + incarnation * 10 + (id / IDS_PER_PRODUCER) as u32,
                    number: id,
                };
                let batch_id = ledger.send(vec![sent], true);
                waiting.insert(id, (ledger, batch_id));
            }
            "A" => {
                let (ledger, batch_id) = waiting.remove(&id).expect("sent before");
                ledger.acknowledge(batch_id, number(2) as i64);
                events.count(Event::Acknowledged);
            }
            _ => panic!("{line}"),
        }
    }
    assert_eq!(waiting.len(), 0, "records that were never acknowledged");
}
