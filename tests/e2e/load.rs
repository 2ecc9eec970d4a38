//! Background load for a test. A producer needs every record acknowledged by all replicas, and a group consumer must miss none.
//! Both are kcat with its default timeouts and retries.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::ChildStdin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use milena_sync::Mutex;
use milena_tests::KillOnDrop;

use crate::fixture::LIMIT;
use crate::kafka::{Kafka, records};
use crate::kubernetes::eventually;

/// The prefix of the record values.
const NAME: &str = "load";
/// Records per batch. With one batch every `SEND_INTERVAL`, the rate is 500 records per second.
const BATCH_SIZE: usize = 25;
const SEND_INTERVAL: Duration = Duration::from_millis(50);

/// The records that the consumer has received.
struct ConsumerProgress {
    records: BTreeSet<String>,
    duplicates: usize,
    last: Instant,
    longest_pause: Duration,
}

impl ConsumerProgress {
    fn new() -> Self {
        Self { records: BTreeSet::new(), duplicates: 0, last: Instant::now(), longest_pause: Duration::ZERO }
    }

    fn record(&mut self, record: String) {
        if !self.records.is_empty() {
            self.longest_pause = self.longest_pause.max(self.last.elapsed());
        }
        self.last = Instant::now();
        self.duplicates += usize::from(!self.records.insert(record));
    }
}

/// Runs `steps` while records flow through `topic`. Checks that every send succeeds and that the consumer gets all records.
pub(crate) fn under_load(kafka: &Kafka, topic: &str, steps: impl FnOnce() -> Result<()>) -> Result<()> {
    // A topic is Ready before all brokers know it. Even with `-E`, kcat exits if it reaches one that does not.
    eventually(LIMIT, "all leaders serve the topic", || kafka.consume_all(topic).map(Some))?;
    let (done, progress) = (AtomicBool::new(false), Mutex::new(ConsumerProgress::new()));
    // `-E`: do not exit when all connections are briefly down.
    let read = ["-E", "-G", topic, topic, "-q", "-u", "-X", "auto.offset.reset=earliest"];
    let mut consumer = KillOnDrop(kafka.spawn(&read)?);
    let mut producer =
        KillOnDrop(kafka.spawn(&["-E", "-P", "-t", topic, "-X", "enable.idempotence=true"])?);
    let input = producer.0.stdin.take().context("the producer's input")?;
    let output = consumer.0.stdout.take().context("the consumer's output")?;
    let mut stderr = producer.0.stderr.take().context("the producer's stderr")?;
    let mut consumer_stderr = consumer.0.stderr.take().context("the consumer's stderr")?;
    thread::scope(|scope| {
        scope.spawn(move || std::io::copy(&mut consumer_stderr, &mut std::io::stderr()));
        scope.spawn(|| collect(output, &progress));
        let sender = scope.spawn(|| send(input, &done));
        let stderr_reader = scope.spawn(move || {
            let mut errors = String::new();
            stderr.read_to_string(&mut errors).map(|_| errors)
        });
        let outcome = until_flowing(&progress).and_then(|()| steps());
        done.store(true, Ordering::Relaxed);
        let sent = sender.join().map_err(|_| anyhow!("the sender panicked"))?;
        if let Err(error) = outcome {
            // The producer would otherwise wait for its delivery timeout.
            drop(producer);
            let errors = stderr_reader.join().map_err(|_| anyhow!("the stderr reader panicked"))??;
            let error = error.context(format!("the consumer's exit status: {:?}", consumer.0.try_wait()));
            return Err(error.context(format!("the producer's stderr: {errors}")));
        }
        let ended = eventually(LIMIT, "the end of the producer", || Ok(producer.0.try_wait()?))?;
        let errors = stderr_reader.join().map_err(|_| anyhow!("the stderr reader panicked"))??;
        ensure!(
            ended.success() && !errors.contains("Delivery failed"),
            "the producer ended with {ended}: {errors}"
        );
        let sent = sent?;
        let missed = await_all_records(&progress, sent);
        let consumer_ended = consumer.0.try_wait()?;
        drop(consumer);
        missed.with_context(|| format!("the consumer's exit status: {consumer_ended:?}"))?;
        kafka.has_exactly(topic, &[(NAME, sent)])
    })
}

fn send(mut input: ChildStdin, done: &AtomicBool) -> Result<usize> {
    let mut sent = 0;
    while !done.load(Ordering::Relaxed) {
        for number in sent..sent + BATCH_SIZE {
            writeln!(input, "{NAME}-{number:05}").context("write to the producer")?;
        }
        sent += BATCH_SIZE;
        // This sleep only sets the rate of the load; it does not wait for a condition.
        thread::sleep(SEND_INTERVAL);
    }
    Ok(sent)
}

fn collect(output: impl Read, progress: &Mutex<ConsumerProgress>) {
    for line in BufReader::new(output).lines().map_while(Result::ok) {
        progress.lock().record(line);
    }
}

fn until_flowing(progress: &Mutex<ConsumerProgress>) -> Result<()> {
    eventually(LIMIT, "records reach the consumer", || {
        let progress = progress.lock();
        Ok((!progress.records.is_empty()).then_some(()))
    })
}

fn await_all_records(progress: &Mutex<ConsumerProgress>, sent: usize) -> Result<()> {
    eventually(LIMIT, "the consumer has all records", || {
        let progress = progress.lock();
        let missed: Vec<_> =
            records(NAME, sent).into_iter().filter(|it| !progress.records.contains(it)).collect();
        ensure!(
            missed.is_empty(),
            "{} of {sent} are missing, the first is {:?}",
            missed.len(),
            missed.first()
        );
        let pause = progress.longest_pause.as_secs_f64();
        eprintln!(
            "{sent} records sent, none failed, none missed, {} read again, longest pause {pause:.1} s",
            progress.duplicates
        );
        Ok(Some(()))
    })
}
