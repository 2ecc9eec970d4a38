//! The task of one coordinator. It loads the log. Then, for each request, it runs the state machine, appends and replays the
//! resulting records, and responds once they are committed.
//!
//! The task stops when it is cancelled or when the broker loses the leadership. Waiting callers then get NOT_COORDINATOR, and the
//! next leader rebuilds the state machine from the log. The state machine can also return effects: actions outside its log, such
//! as writing transaction markers. An effect is executed once the records that were returned with it are committed. Effects are
//! cancelled when the task stops, because the next coordinator produces them again.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use anyhow::Context as _;
use milena_core::clamp;
use milena_core::machine::{CallId, Machine};
use milena_core::metadata::MetadataImage;
use milena_protocol::{ErrorCode, LeaderEpoch, Offset, Timestamp};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::kind::{Kind, OutcomeOf, Settings};
use super::log::{self, CoordinatorLog};
use super::memory::{Payer, StateMemory};
use crate::memory::Account;
use crate::runtime::clock::now;
use crate::runtime::task::spawn_blocking;

/// Capacity of a coordinator's request queue. Further requests wait in their connections.
pub(super) const CALLS_MAX: usize = 1024;
/// Maximum number of responses that wait for a commit. At this limit the coordinator stops accepting requests.
const PENDING_REPLIES_MAX: usize = 10_000;
/// Limits the number of logs that are loaded at the same time.
static LOADS: Semaphore = Semaphore::const_new(4);

/// The error for a request whose state would exceed the memory budget.
pub(crate) const OVER_BUDGET: ErrorCode = ErrorCode::PolicyViolation;

/// A request and the channel for its response.
pub(crate) struct Call<K: Machine> {
    pub(super) request: K::Request,
    /// `None` if the memory budget must not reject the request.
    pub(super) payer: Option<Payer>,
    pub(super) reply_sender: oneshot::Sender<Result<K::Reply, ErrorCode>>,
}

/// Executes an effect of the state machine. The token is cancelled when the coordinator stops.
pub(super) type Effects<K> = Arc<dyn Fn(<K as Machine>::Effect, CancellationToken) + Send + Sync>;

/// Returns the newest metadata.
pub(super) type Images = Arc<dyn Fn() -> Arc<MetadataImage> + Send + Sync>;

/// Responses that wait until all records below `end` are committed.
struct PendingReplies<K: Machine> {
    end: Offset,
    until: Instant,
    replies: Vec<(CallId, K::Reply)>,
}

/// Effects that wait, without a timeout, until all records below `end` are committed.
struct PendingEffects<K: Machine> {
    end: Offset,
    effects: Vec<K::Effect>,
    /// True if the effects come from a timer that wrote no records. The state machine repeats such effects until they are
    /// executed.
    is_repeated: bool,
}

/// The inputs of a coordinator task other than its log.
pub(super) struct TaskContext<K: Kind> {
    pub(super) settings: Settings<K::Settings>,
    pub(super) effects: Effects<K>,
    pub(super) image: Images,
    pub(super) memory: Account,
    /// The first epoch of the leadership.
    pub(super) epoch: LeaderEpoch,
}

/// Runs a coordinator until `stop` is cancelled or the leadership is lost. Sets `ready` to true once it serves requests.
pub(super) async fn run<K: Kind, J: CoordinatorLog>(
    coordinator_log: J,
    context: TaskContext<K>,
    mut calls: mpsc::Receiver<Call<K>>,
    ready: watch::Sender<bool>,
    stop: CancellationToken,
) {
    let _ends_effects = stop.clone().drop_guard();
    let loaded = tokio::select! {
        loaded = load::<K, J>(coordinator_log.clone(), context.settings.machine.clone(), context.memory) => loaded,
        () = stop.cancelled() => return,
    };
    let (machine, memory) = match loaded {
        Ok(loaded) => loaded,
        Err(error) if error.downcast_ref() == Some(&ErrorCode::NotLeaderOrFollower) => {
            return tracing::info!(topic = K::TOPIC, "the leader changed while the coordinator was loading");
        }
        Err(error) => {
            return tracing::error!(
                error = format!("{error:#}"),
                topic = K::TOPIC,
                "cannot load coordinator log"
            );
        }
    };
    let mut coordinator = ActiveCoordinator {
        log: coordinator_log,
        machine,
        memory,
        payer: None,
        waiting: HashMap::new(),
        pending_replies: VecDeque::new(),
        pending_effects: VecDeque::new(),
        next_call_id: 0,
        end: Offset::ZERO,
        started: Instant::now(),
        settings: context.settings,
        effects: context.effects,
        image: context.image,
        stop: stop.clone(),
    };
    let now = coordinator.now();
    let first = coordinator.machine.begin(now, context.epoch);
    let serve = async {
        if coordinator.step(first).await.is_ok() {
            ready.send_replace(true);
            coordinator.serve(&mut calls).await;
        }
    };
    tokio::select! {
        () = serve => {}
        () = stop.cancelled() => {}
    }
    ready.send_replace(false);
    calls.close();
    for (_, reply_sender) in coordinator.waiting.drain() {
        let _ = reply_sender.send(Err(ErrorCode::NotCoordinator));
    }
    while let Ok(call) = calls.try_recv() {
        let _ = call.reply_sender.send(Err(ErrorCode::NotCoordinator));
    }
}

async fn load<K: Kind, J: CoordinatorLog>(
    coordinator_log: J,
    settings: K::Settings,
    node: Account,
) -> anyhow::Result<(K, StateMemory)> {
    let (mut offset, end) = coordinator_log.range().await?;
    // The previous leader may have left uncommitted records. Wait until they are committed.
    coordinator_log.committed(end).await.with_context(|| format!("wait for offset {end} to be committed"))?;
    // Acquired after the wait, so that a log with too few in-sync replicas does not block the loading of other logs.
    let _permit = LOADS.acquire().await?;
    let reader = coordinator_log.clone();
    let loaded = spawn_blocking(move || {
        let (mut machine, mut memory) = (K::empty(settings), StateMemory::new(node));
        while offset < end {
            let bytes = reader.read(offset).with_context(|| format!("read offset {offset}"))?;
            match log::replay(bytes, &mut machine, &mut memory)? {
                Some(next) if next > offset => offset = next,
                _ => break,
            }
        }
        Ok((machine, memory))
    });
    coordinator_log.unless_stalled(loaded).await??
}

/// The log rejected an append permanently because this broker is no longer the leader, or because its directory stalled.
struct Resigned;

struct ActiveCoordinator<K: Kind, J> {
    log: J,
    machine: K,
    memory: StateMemory,
    /// The payer of the request that is being handled.
    payer: Option<Payer>,
    settings: Settings<K::Settings>,
    effects: Effects<K>,
    image: Images,
    stop: CancellationToken,
    waiting: HashMap<CallId, oneshot::Sender<Result<K::Reply, ErrorCode>>>,
    pending_replies: VecDeque<PendingReplies<K>>,
    /// Effects that wait for a commit. At most one entry has `is_repeated` set. Every other entry belongs to appended records,
    /// for example to the one commit or abort decision of a transactional id.
    pending_effects: VecDeque<PendingEffects<K>>,
    next_call_id: u64,
    /// The offset after the last append.
    end: Offset,
    /// Origin of the monotonic clock that the timers use.
    started: Instant,
}

impl<K: Kind, J: CoordinatorLog> ActiveCoordinator<K, J> {
    async fn serve(&mut self, calls: &mut mpsc::Receiver<Call<K>>) {
        loop {
            let coordinator_log = self.log.clone();
            let front = self.pending_replies.front().map(|pending| (pending.end, pending.until));
            let due = self.pending_effects.front().map(|due| due.end);
            let now = self.now();
            let alarm = self
                .machine
                .next_deadline()
                .map(|at| instant(at, now))
                .into_iter()
                .chain(self.memory.recount_at)
                .min();
            let result = tokio::select! {
                biased;
                committed = until_committed(&coordinator_log, front) => self.release(committed),
                committed = until_due(&coordinator_log, due) => self.execute_effects(committed),
                () = until(alarm) => self.on_deadline(calls).await,
                call = calls.recv(), if self.pending_replies.len() < PENDING_REPLIES_MAX => match call {
                    Some(call) => self.handle_call(call).await,
                    None => Err(Resigned),
                },
            };
            if result.is_err() {
                return;
            }
        }
    }

    /// Returns the wall-clock time. Also gives the state machine the current metadata, and the difference between the wall clock
    /// and the monotonic clock.
    fn now(&mut self) -> Timestamp {
        let now = now();
        let elapsed_ms = i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX);
        self.machine.follow_clock(now.0.saturating_sub(elapsed_ms));
        self.machine.follow_metadata((self.image)());
        now
    }

    /// Handles an expired deadline. If this broker was stalled, a request that extends the deadline may still be unread. This
    /// function therefore first lets the connection tasks run, and handles the queued requests.
    async fn on_deadline(&mut self, calls: &mut mpsc::Receiver<Call<K>>) -> Result<(), Resigned> {
        self.memory.recount_if_due(&self.machine);
        tokio::task::yield_now().await;
        let room = PENDING_REPLIES_MAX.saturating_sub(self.pending_replies.len());
        for _ in 0..calls.len().min(room) {
            let Ok(call) = calls.try_recv() else { break };
            self.handle_call(call).await?;
        }
        let now = self.now();
        let mut outcome = self.machine.on_deadline(now);
        if outcome.records.is_empty() && !outcome.effects.is_empty() {
            let effects = std::mem::take(&mut outcome.effects);
            if !self.pending_effects.iter().any(|due| due.is_repeated) {
                self.pending_effects.push_back(PendingEffects { end: self.end, effects, is_repeated: true });
            }
        }
        self.step(outcome).await
    }

    async fn handle_call(&mut self, call: Call<K>) -> Result<(), Resigned> {
        let call_id = CallId(self.next_call_id);
        self.next_call_id += 1;
        let replaced = self.waiting.insert(call_id, call.reply_sender);
        debug_assert!(replaced.is_none(), "call ids are unique");
        let now = self.now();
        let payer = call.payer.as_ref();
        if let Some(Err(code)) =
            payer.map(|payer| self.memory.check_request(&self.machine, &call.request, payer))
        {
            self.respond(call_id, Err(code));
            return Ok(());
        }
        let outcome = self.machine.handle(now, call_id, call.request);
        let checked = payer.map(|payer| self.memory.check_records::<K>(&outcome.records, payer));
        self.payer = call.payer;
        if let Some(Err(code)) = checked {
            // For the state machine, this is a failed append.
            outcome.replies.into_iter().for_each(|(call_id, _)| self.respond(call_id, Err(code)));
        } else {
            self.step(outcome).await?;
        }
        if let Some(payer) = self.payer.take() {
            self.memory.finish_request(&self.machine, payer);
        }
        Ok(())
    }

    /// Appends the records of a step, then sends its responses or queues them until the commit.
    async fn step(&mut self, outcome: OutcomeOf<K>) -> Result<(), Resigned> {
        if let Err(code) = self.append(&outcome.records).await {
            tracing::warn!(%code, records = outcome.records.len(), "cannot append coordinator records");
            for (call_id, _) in outcome.replies {
                self.respond(call_id, Err(client_error_code(code)));
            }
            // Stop only if the leadership is lost. Keep running with a full disk, because appends succeed again once space is
            // free.
            let resigned = matches!(code, ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch);
            return if resigned { Err(Resigned) } else { Ok(()) };
        }
        if !outcome.effects.is_empty() {
            self.pending_effects.push_back(PendingEffects {
                end: self.end,
                effects: outcome.effects,
                is_repeated: false,
            });
        }
        if self.pending_replies.is_empty() && self.log.is_committed(self.end) {
            outcome.replies.into_iter().for_each(|(call_id, reply)| self.respond(call_id, Ok(reply)));
        } else if !outcome.replies.is_empty() {
            let until = Instant::now() + self.settings.commit_timeout;
            self.pending_replies.push_back(PendingReplies { end: self.end, until, replies: outcome.replies });
        }
        Ok(())
    }

    /// Appends and replays one batch at a time, so that the state machine still matches the log if a batch is rejected.
    async fn append(&mut self, mut records: &[K::Record]) -> Result<(), ErrorCode> {
        if records.is_empty() {
            return Ok(());
        }
        for (batch, origin) in K::encode(records, now(), self.settings.compression) {
            let count = clamp::count(batch.header().count);
            let (batched, rest) = records.split_at(count.min(records.len()));
            records = rest;
            debug_assert!(!batched.is_empty(), "each batch has records to replay");
            if super::kind::has_empty_field(&batch) {
                tracing::error!(topic = K::TOPIC, "cannot store a record with a string above 32767 bytes");
                return Err(ErrorCode::UnknownServerError);
            }
            match self.log.append(batch, origin).await {
                Err(ErrorCode::MessageTooLarge) => Box::pin(self.append_halves(batched)).await?,
                appended => {
                    let end = appended?;
                    debug_assert!(end > self.end, "the log only grows during a term");
                    self.end = end;
                    batched.iter().for_each(|record| self.machine.replay(record));
                    self.memory.apply::<K>(batched, self.payer.as_ref());
                }
            }
        }
        Ok(())
    }

    /// Splits a batch that exceeds the topic's `max.message.bytes`, and appends both parts. The split is as close to the middle
    /// as `Kind::may_split` allows.
    async fn append_halves(&mut self, records: &[K::Record]) -> Result<(), ErrorCode> {
        let allowed = (1..records.len()).filter(|at| K::may_split(&records[*at - 1], &records[*at]));
        let at = allowed.min_by_key(|at| at.abs_diff(records.len() / 2)).ok_or(ErrorCode::MessageTooLarge)?;
        self.append(&records[..at]).await?;
        self.append(&records[at..]).await
    }

    /// Sends the oldest pending responses, after their records are committed or the wait has failed.
    fn release(&mut self, committed: Result<(), ErrorCode>) -> Result<(), Resigned> {
        debug_assert!(self.pending_replies.iter().take(2).is_sorted_by_key(|it| it.end), "oldest is first");
        let Some(pending) = self.pending_replies.pop_front() else { return Ok(()) };
        for (call_id, reply) in pending.replies {
            self.respond(call_id, committed.map(|()| reply).map_err(client_error_code));
        }
        match committed.map_err(client_error_code) {
            Err(ErrorCode::NotCoordinator) => Err(Resigned),
            _ => Ok(()),
        }
    }

    fn execute_effects(&mut self, committed: Result<(), ErrorCode>) -> Result<(), Resigned> {
        debug_assert!(self.pending_effects.iter().take(2).is_sorted_by_key(|it| it.end), "oldest is first");
        committed.map_err(|_| Resigned)?;
        let effects = self.pending_effects.pop_front().map(|due| due.effects).unwrap_or_default();
        effects.into_iter().for_each(|effect| (self.effects)(effect, self.stop.clone()));
        Ok(())
    }

    fn respond(&mut self, call_id: CallId, reply: Result<K::Reply, ErrorCode>) {
        if let Some(waiting) = self.waiting.remove(&call_id) {
            // The receiver is dropped if the connection has closed.
            let _ = waiting.send(reply);
        }
    }
}

/// Maps the error of a failed append or commit to the error code for the client.
fn client_error_code(code: ErrorCode) -> ErrorCode {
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

async fn until_committed<J: CoordinatorLog>(
    coordinator_log: &J,
    front: Option<(Offset, Instant)>,
) -> Result<(), ErrorCode> {
    match front {
        Some((end, until)) => tokio::time::timeout_at(until, coordinator_log.committed(end))
            .await
            .unwrap_or(Err(ErrorCode::RequestTimedOut)),
        None => std::future::pending().await,
    }
}

async fn until_due<J: CoordinatorLog>(coordinator_log: &J, end: Option<Offset>) -> Result<(), ErrorCode> {
    match end {
        Some(end) => coordinator_log.committed(end).await,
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
    Instant::now() + clamp::millis(at.ms_since(now))
}
