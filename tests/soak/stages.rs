//! The stages of a run. Each stage starts the broker, verifies its data, runs the workload, and ends the process.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use milena_tests::{Flavor, Random, TestBroker};

use crate::client::Client;
use crate::ending::{self, Ending};
use crate::events::{Event, Events};
use crate::external_producers::ExternalProducers;
use crate::files::{self, Segments};
use crate::topics::Model;
use crate::writer::{Fixture, Writer};
use crate::{TIMEOUT, administrator};

/// Broker settings that make background work frequent, and slow enough to be interrupted.
const SETTINGS: &[(&str, &str)] = &[
    ("log.cleaner.backoff.ms", "50"),
    ("log.cleaner.io.max.bytes.per.second", "4000000"),
    ("log.flush.offset.checkpoint.interval.ms", "700"),
    ("log.flush.start.offset.checkpoint.interval.ms", "600"),
    ("log.retention.check.interval.ms", "400"),
    ("log.segment.delete.delay.ms", "1500"),
    ("metadata.log.max.record.bytes.between.snapshots", "2000"),
    ("metadata.max.retention.bytes", "20000"),
    ("offsets.topic.num.partitions", "2"),
    ("offsets.topic.segment.bytes", "1048576"),
    ("replica.high.watermark.checkpoint.interval.ms", "500"),
];

const WRITERS: u32 = 3;
/// The external producers are stopped cleanly and restarted after this many stages.
const STAGES_PER_PRODUCER_RESTART: u64 = 20;
/// Apache Kafka's tool reads all files after this many stages.
const STAGES_PER_DUMP: u64 = 8;
/// Maximum number of acknowledgements in a stage.
const PROGRESS_MAX: usize = 3000;
/// Broker log messages that indicate background events.
const LOG_EVENTS: &[(&str, Event)] = &[
    ("log compacted", Event::Compacted),
    ("deleted old segments", Event::DeletedByRetention),
    ("recovery truncated the log", Event::PartialWriteTruncated),
    ("moving aside a log", Event::SetAside),
    ("wrote a metadata snapshot", Event::MetadataSnapshot),
];

/// The state of a soak run across all its stages.
#[derive(Debug)]
pub(crate) struct SoakRun {
    seed: u64,
    is_long: bool,
    stage: u64,
    broker: TestBroker,
    is_running: bool,
    model: Arc<Model>,
    events: Arc<Events>,
    writers: Vec<Writer>,
    external_producers: Option<ExternalProducers>,
    segments: Segments,
}

/// Signals the threads of a stage to stop when it is dropped, even if the stage panics.
struct StopGuard<'a>(&'a AtomicBool);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Drop for SoakRun {
    /// Keeps the data of a run that failed.
    fn drop(&mut self) {
        if thread::panicking() {
            self.broker.kill();
            let saved = std::env::temp_dir().join(format!("milena-soak-{}", self.broker.process().id()));
            let is_saved = std::fs::rename(self.broker.data(), &saved).is_ok();
            eprintln!("data directory kept in {}: {is_saved}", saved.display());
        }
    }
}

impl SoakRun {
    /// Starts a run. A long run requires more event types.
    pub(crate) fn begin(seed: u64, is_long: bool) -> Self {
        Self {
            seed,
            is_long,
            stage: 0,
            broker: TestBroker::start_with(Flavor::Milena, SETTINGS).unwrap(),
            is_running: true,
            model: Arc::default(),
            events: Arc::default(),
            writers: (0..WRITERS).map(Writer::new).collect(),
            external_producers: None,
            segments: Segments::default(),
        }
    }

    /// Returns true if a required event has not occurred yet.
    pub(crate) fn has_missing_events(&self) -> bool {
        !self.events.missing(self.is_long).is_empty()
    }

    /// Runs one stage, from the start of the broker to its end.
    pub(crate) fn stage(&mut self) {
        self.stage += 1;
        let mut random = Random::new(self.seed, self.stage << 8);
        if !self.is_running && random.percent(20) {
            ending::kill_during_start(&mut self.broker, &mut random, &self.events);
            self.record_events();
        }
        let progress = if random.percent(10) { 0 } else { random.below(PROGRESS_MAX) };
        let ending = Ending::random(&mut random);
        eprintln!("stage {}: {progress} acknowledgements, then {ending:?}", self.stage);
        let started = Instant::now();
        self.start();
        self.resume_external_producers();
        let compared = started.elapsed();
        self.work(progress, ending);
        eprintln!("compared after {compared:?}, ended after {:?}", started.elapsed());
        self.is_running = false;
        self.record_events();
        if self.stage.is_multiple_of(STAGES_PER_DUMP) {
            self.dump(!ending.is_clean());
        }
        if !ending.is_clean() && random.percent(40) && files::damage(&self.broker.data(), &mut random) {
            self.events.count(Event::Damaged);
        }
    }

    /// Ends the run with a clean shutdown.
    pub(crate) fn end(mut self) -> Self {
        self.start();
        let producers = self.external_producers.take().expect("started in the first stage");
        producers.end();
        self.model.assert_served(&mut self.client());
        self.broker.stop();
        self.events.count(Event::CleanShutdown);
        self.record_events();
        self.dump(false);
        self.events.print();
        assert_eq!(self.events.missing(self.is_long), []);
        self
    }

    /// Starts Apache Kafka on the run's data directory and verifies the records that it serves.
    pub(crate) fn verify_with_kafka(mut self) {
        self.broker.restart_as(Flavor::Kafka).unwrap();
        self.model.assert_served(&mut self.client());
        self.broker.stop();
    }

    fn client(&self) -> Client {
        Client::connect(&self.broker.bootstrap()).unwrap()
    }

    /// Starts the broker if it is not running, and compares the served records with the acknowledged ones.
    fn start(&mut self) {
        if !self.is_running {
            self.broker.restart().unwrap();
        }
        self.is_running = true;
        self.events.count(Event::Start);
        let mut client = self.client();
        self.model.sync_with_broker(&mut client);
        self.model.assert_served(&mut client);
    }

    fn resume_external_producers(&mut self) {
        let incarnation = self.stage / STAGES_PER_PRODUCER_RESTART;
        if self.stage.is_multiple_of(STAGES_PER_PRODUCER_RESTART) {
            self.external_producers.take().into_iter().for_each(ExternalProducers::end);
        }
        let (address, targets) = (self.broker.bootstrap(), self.model.external_targets());
        let shared = (self.model.clone(), self.events.clone());
        let producers = self.external_producers.get_or_insert_with(|| {
            ExternalProducers::start(&address, self.seed, incarnation as u32, &targets, shared)
        });
        producers.assert_alive();
        producers.signal("CONT");
    }

    /// Runs all workers until `progress` more acknowledgements have arrived, then ends the broker. The external producers are
    /// then paused, so that the data to verify does not grow while the verification runs.
    fn work(&mut self, progress: usize, ending: Ending) {
        let (address, is_over) = (self.broker.bootstrap(), AtomicBool::new(false));
        let fixture =
            Fixture { address: &address, model: &self.model, events: &self.events, is_over: &is_over };
        let random = |thread: u32| Random::new(self.seed, (self.stage << 8) + u64::from(thread) + 1);
        thread::scope(|scope| {
            let _stop_guard = StopGuard(&is_over);
            let writers = self.writers.iter_mut().zip(0..);
            let mut workers: Vec<_> = writers
                .map(|(writer, number)| scope.spawn(move || writer.run(fixture, random(number))))
                .collect();
            workers.push(scope.spawn(move || administrator::run(fixture, random(WRITERS))));
            let target = self.events.occurrences(Event::Acknowledged) + progress;
            let deadline = Instant::now() + TIMEOUT;
            while self.events.occurrences(Event::Acknowledged) < target {
                if let Some(index) = workers.iter().position(thread::ScopedJoinHandle::is_finished) {
                    panic!("a worker has ended: {:?}", workers.swap_remove(index).join());
                }
                self.external_producers.iter_mut().for_each(ExternalProducers::assert_alive);
                assert!(Instant::now() < deadline, "the workload makes no progress");
                thread::sleep(Duration::from_millis(2));
            }
            ending.execute(&mut self.broker, &self.events);
        });
        self.external_producers.iter().for_each(|producers| producers.signal("STOP"));
    }

    /// Counts the events in the ended process's log and in the files that it left.
    fn record_events(&mut self) {
        let data = self.broker.data();
        for line in self.broker.process().lines() {
            assert!(!line.contains("ERROR") && !line.contains("panicked"), "{line}");
            let events = LOG_EVENTS.iter().filter(|(words, _)| line.contains(words));
            events.for_each(|(_, event)| self.events.count(*event));
        }
        self.events.add(Event::Rolled, self.segments.count_new(&data));
        if files::any(&data, |name| name.ends_with(".cleaned") || name.ends_with(".swap")) {
            self.events.count(Event::KilledWhileCompacting);
        }
        if files::any(&data, |name| name.ends_with(".deleted") || name.ends_with("-delete")) {
            self.events.count(Event::LeftPendingDeletes);
        }
    }

    fn dump(&mut self, is_killed: bool) {
        let files = files::assert_readable(&self.broker.data(), is_killed);
        self.events.add(Event::FileDumped, files);
    }
}
