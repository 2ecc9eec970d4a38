//! The task of one coordinator: load the log, then handle, append, replay, and answer once it is committed.
//!
//! It ends when it is told to or when the log refuses it as leader; whoever waits then hears NOT_COORDINATOR, and the
//! next leader rebuilds the machine from the log. Effects of a step are carried out once its records are committed. They end
//! with the task, since the next coordinator names them again.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use milena_core::machine::{Machine, Ticket};
use milena_core::metadata::MetadataImage;
use milena_protocol::{ErrorCode, LeaderEpoch, Offset, Timestamp};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::kind::{Kind, OutcomeOf, Settings};
use super::log::{self, Journal};
use crate::replica::partition::now;
use crate::runtime::task::spawn_blocking;

/// Requests that wait for a coordinator's attention; more wait in their connections.
pub(super) const CALLS_MAX: usize = 1024;
/// Answers that wait for a commit before the coordinator stops to take requests.
const PARKED_MAX: usize = 10_000;
/// Logs that are read at the same time.
static LOADS: Semaphore = Semaphore::const_new(4);

/// A request and who waits for its answer.
pub(crate) struct Call<K: Machine> {
    pub(super) request: K::Request,
    pub(super) answer: oneshot::Sender<Result<K::Reply, ErrorCode>>,
}

/// Carries out what a machine wants to happen elsewhere, until the token shows that its coordinator has ended.
pub(super) type Effects<K> = Arc<dyn Fn(<K as Machine>::Effect, CancellationToken) + Send + Sync>;

/// Returns the newest metadata.
pub(super) type Images = Arc<dyn Fn() -> Arc<MetadataImage> + Send + Sync>;

/// Answers that wait until everything below `end` is committed.
struct Parked<K: Machine> {
    end: Offset,
    until: Instant,
    replies: Vec<(Ticket, K::Reply)>,
}

/// Effects that wait until everything below `end` is committed, however long that takes.
struct Due<K: Machine> {
    end: Offset,
    effects: Vec<K::Effect>,
    /// They come from a timer that wrote no records. The machine reports them again until they are carried out.
    is_repeated: bool,
}

/// What a task needs beside its log.
pub(super) struct Terms<K: Kind> {
    pub(super) settings: Settings<K::Settings>,
    pub(super) effects: Effects<K>,
    pub(super) image: Images,
    /// The first epoch of the leadership.
    pub(super) epoch: LeaderEpoch,
}

/// Runs the coordinator in `journal` until `stop` or until leadership is lost. `ready` becomes true once it serves.
pub(super) async fn run<K: Kind, J: Journal>(
    journal: J,
    terms: Terms<K>,
    mut calls: mpsc::Receiver<Call<K>>,
    ready: watch::Sender<bool>,
    stop: CancellationToken,
) {
    let _ends_effects = stop.clone().drop_guard();
    let loaded = tokio::select! {
        loaded = load::<K, J>(journal.clone(), terms.settings.machine.clone()) => loaded,
        () = stop.cancelled() => return,
    };
    let machine = match loaded {
        Ok(machine) => machine,
        Err(error) => return tracing::error!(%error, topic = K::TOPIC, "read the log of a coordinator"),
    };
    let mut serving = Serving {
        journal,
        machine,
        waiting: HashMap::new(),
        parked: VecDeque::new(),
        due: VecDeque::new(),
        next_ticket: 0,
        end: Offset::ZERO,
        started: Instant::now(),
        settings: terms.settings,
        effects: terms.effects,
        image: terms.image,
        stop: stop.clone(),
    };
    let now = serving.now();
    let first = serving.machine.begin(now, terms.epoch);
    let _ = serving.step(first);
    ready.send_replace(true);
    tokio::select! {
        () = serving.serve(&mut calls) => {}
        () = stop.cancelled() => {}
    }
    ready.send_replace(false);
    calls.close();
    for (_, answer) in serving.waiting.drain() {
        let _ = answer.send(Err(ErrorCode::NotCoordinator));
    }
    while let Ok(call) = calls.try_recv() {
        let _ = call.answer.send(Err(ErrorCode::NotCoordinator));
    }
}

async fn load<K: Kind, J: Journal>(journal: J, settings: K::Settings) -> anyhow::Result<K> {
    let (mut offset, end) = journal.range();
    // What the last leader wrote and did not commit is committed now, or never was.
    journal
        .committed(end)
        .await
        .map_err(|code| anyhow::anyhow!("{code} before offset {end} was committed"))?;
    // Only now: too few replicas in sync with this log must not keep others from being read.
    let _permit = LOADS.acquire().await?;
    spawn_blocking(move || {
        let mut machine = K::empty(settings);
        while offset < end {
            let bytes = journal.read(offset).map_err(|code| anyhow::anyhow!("{code} at offset {offset}"))?;
            match log::replay(bytes, &mut machine)? {
                Some(next) if next > offset => offset = next,
                _ => break,
            }
        }
        Ok(machine)
    })
    .await?
}

/// The log refused an append for good: this broker leads no more.
struct Resigned;

struct Serving<K: Kind, J> {
    journal: J,
    machine: K,
    settings: Settings<K::Settings>,
    effects: Effects<K>,
    image: Images,
    stop: CancellationToken,
    waiting: HashMap<Ticket, oneshot::Sender<Result<K::Reply, ErrorCode>>>,
    parked: VecDeque<Parked<K>>,
    /// At most one entry is repeated. The others follow from records, such as one decision for each transactional id.
    due: VecDeque<Due<K>>,
    next_ticket: u64,
    /// The offset after the last append.
    end: Offset,
    /// Where the clock of the timers began.
    started: Instant,
}

impl<K: Kind, J: Journal> Serving<K, J> {
    async fn serve(&mut self, calls: &mut mpsc::Receiver<Call<K>>) {
        loop {
            let journal = self.journal.clone();
            let front = self.parked.front().map(|parked| (parked.end, parked.until));
            let due = self.due.front().map(|due| due.end);
            let now = self.now();
            let alarm = self.machine.next_deadline().map(|at| instant(at, now));
            let result = tokio::select! {
                biased;
                committed = until_committed(&journal, front) => self.release(committed),
                committed = until_due(&journal, due) => self.carry_out(committed),
                () = until(alarm) => self.ring(calls).await,
                call = calls.recv(), if self.parked.len() < PARKED_MAX => match call {
                    Some(call) => self.take(call),
                    None => Err(Resigned),
                },
            };
            if result.is_err() {
                return;
            }
        }
    }

    /// The time of day, once the machine has the metadata and knows how that time stands to a clock that nobody sets.
    fn now(&mut self) -> Timestamp {
        let now = now();
        let elapsed_ms = i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX);
        self.machine.follow_clock(now.0.saturating_sub(elapsed_ms));
        self.machine.follow_metadata((self.image)());
        now
    }

    /// Time has run out for somebody, unless a call says otherwise that came while this broker was held up: connections
    /// are given a turn, and what they brought is taken first.
    async fn ring(&mut self, calls: &mut mpsc::Receiver<Call<K>>) -> Result<(), Resigned> {
        tokio::task::yield_now().await;
        let room = PARKED_MAX.saturating_sub(self.parked.len());
        for _ in 0..calls.len().min(room) {
            let Ok(call) = calls.try_recv() else { break };
            self.take(call)?;
        }
        let now = self.now();
        let mut outcome = self.machine.on_deadline(now);
        if outcome.records.is_empty() && !outcome.effects.is_empty() {
            let effects = std::mem::take(&mut outcome.effects);
            if !self.due.iter().any(|due| due.is_repeated) {
                self.due.push_back(Due { end: self.end, effects, is_repeated: true });
            }
        }
        self.step(outcome)
    }

    fn take(&mut self, call: Call<K>) -> Result<(), Resigned> {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.waiting.insert(ticket, call.answer);
        let now = self.now();
        let outcome = self.machine.handle(now, ticket, call.request);
        self.step(outcome)
    }

    /// Appends, and answers or parks.
    fn step(&mut self, outcome: OutcomeOf<K>) -> Result<(), Resigned> {
        if let Err(code) = self.append(&outcome.records) {
            tracing::warn!(%code, records = outcome.records.len(), "log refused records of a coordinator");
            for (ticket, _) in outcome.replies {
                self.answer(ticket, Err(refusal(code)));
            }
            // A disk that is full takes records again when there is room.
            let resigned = matches!(code, ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch);
            return if resigned { Err(Resigned) } else { Ok(()) };
        }
        if !outcome.effects.is_empty() {
            self.due.push_back(Due { end: self.end, effects: outcome.effects, is_repeated: false });
        }
        if self.parked.is_empty() && self.journal.is_committed(self.end) {
            outcome.replies.into_iter().for_each(|(ticket, reply)| self.answer(ticket, Ok(reply)));
        } else if !outcome.replies.is_empty() {
            let until = Instant::now() + self.settings.commit_timeout;
            self.parked.push_back(Parked { end: self.end, until, replies: outcome.replies });
        }
        Ok(())
    }

    /// Appends and replays batch by batch: where the log refuses one, the machine is as the log has it.
    fn append(&mut self, mut records: &[K::Record]) -> Result<(), ErrorCode> {
        if records.is_empty() {
            return Ok(());
        }
        for (batch, origin) in K::encode(records, now(), self.settings.compression) {
            let count = usize::try_from(batch.header().count).unwrap_or_default();
            let (batched, rest) = records.split_at(count.min(records.len()));
            records = rest;
            match self.journal.append(&batch, origin) {
                Err(ErrorCode::MessageTooLarge) => self.append_halves(batched)?,
                appended => {
                    self.end = appended?;
                    batched.iter().for_each(|record| self.machine.replay(record));
                }
            }
        }
        Ok(())
    }

    /// Splits the records of a batch above the topic's `max.message.bytes`, as close to the middle as they allow.
    fn append_halves(&mut self, records: &[K::Record]) -> Result<(), ErrorCode> {
        let allowed = (1..records.len()).filter(|at| K::may_split(&records[*at - 1], &records[*at]));
        let at = allowed.min_by_key(|at| at.abs_diff(records.len() / 2)).ok_or(ErrorCode::MessageTooLarge)?;
        self.append(&records[..at])?;
        self.append(&records[at..])
    }

    /// The oldest parked answers may leave, or have waited too long.
    fn release(&mut self, committed: Result<(), ErrorCode>) -> Result<(), Resigned> {
        let Some(parked) = self.parked.pop_front() else { return Ok(()) };
        for (ticket, reply) in parked.replies {
            self.answer(ticket, committed.map(|()| reply).map_err(refusal));
        }
        match committed.map_err(refusal) {
            Err(ErrorCode::NotCoordinator) => Err(Resigned),
            _ => Ok(()),
        }
    }

    fn carry_out(&mut self, committed: Result<(), ErrorCode>) -> Result<(), Resigned> {
        committed.map_err(|_| Resigned)?;
        let effects = self.due.pop_front().map(|due| due.effects).unwrap_or_default();
        effects.into_iter().for_each(|effect| (self.effects)(effect, self.stop.clone()));
        Ok(())
    }

    fn answer(&mut self, ticket: Ticket, reply: Result<K::Reply, ErrorCode>) {
        if let Some(waiting) = self.waiting.remove(&ticket) {
            // Nobody listens any more when the connection is gone.
            let _ = waiting.send(reply);
        }
    }
}

/// What a client is told when the log refused an append or did not commit it.
fn refusal(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::NotEnoughReplicas
        | ErrorCode::NotEnoughReplicasAfterAppend
        | ErrorCode::RequestTimedOut => ErrorCode::CoordinatorNotAvailable,
        ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch | ErrorCode::KafkaStorageError => {
            ErrorCode::NotCoordinator
        }
        ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge | ErrorCode::InvalidFetchSize => {
            ErrorCode::UnknownServerError
        }
        other => other,
    }
}

async fn until_committed<J: Journal>(journal: &J, front: Option<(Offset, Instant)>) -> Result<(), ErrorCode> {
    match front {
        Some((end, until)) => tokio::time::timeout_at(until, journal.committed(end))
            .await
            .unwrap_or(Err(ErrorCode::RequestTimedOut)),
        None => std::future::pending().await,
    }
}

async fn until_due<J: Journal>(journal: &J, end: Option<Offset>) -> Result<(), ErrorCode> {
    match end {
        Some(end) => journal.committed(end).await,
        None => std::future::pending().await,
    }
}

async fn until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

fn instant(at: Timestamp, now: Timestamp) -> Instant {
    let ms = u64::try_from(at.ms_since(now)).unwrap_or_default();
    Instant::now() + Duration::from_millis(ms)
}
