//! The coordinators of this broker: one task for each partition of their topic that it leads. Groups live in
//! `__consumer_offsets`, transactions in `__transaction_state`, share partitions in `__share_group_state`.
//!
//! Called by the handlers of APIs with the group, or transactional id, they are about, and by whoever follows the metadata image.
//! A key belongs to the partition that its hash names; the leader of that partition coordinates it.
//!
//! - A coordinator begins once the broker's metadata has its leadership, so it never decides by older metadata.
//! - While a coordinator reads its log, callers wait for a moment and then hear COORDINATOR_LOAD_IN_PROGRESS.
//! - Where this broker does not lead, they hear NOT_COORDINATOR and look the coordinator up again.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytestring::ByteString;
use milena_core::config::Properties;
use milena_core::group::Coordinator;
use milena_core::machine::Question;
use milena_core::metadata::{MetadataDelta, MetadataImage, topic_name};
use milena_core::transaction::{Effect, Transactions};
use milena_protocol::{ErrorCode, PartitionIndex, TopicId};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub(crate) use context::Surroundings;
use context::Term;
pub(crate) use kind::Kind;
use kind::Settings;
use leader::Led;
use log::Journal;
use task::{CALLS_MAX, Call, Effects, Terms};

pub(crate) use groups::end as end_batch;

mod context;
mod groups;
mod kind;
mod leader;
mod log;
mod shares;
mod task;
mod transactions;

/// The topic that remembers groups and their offsets.
pub(crate) const OFFSETS_TOPIC: &str = topic_name::CONSUMER_OFFSETS;
/// The topic that remembers transactions.
pub(crate) const TRANSACTIONS_TOPIC: &str = topic_name::TRANSACTION_STATE;
/// How long a caller waits for a coordinator that is being loaded, before it is sent away.
const LOAD_PATIENCE: Duration = Duration::from_millis(500);

/// How long a coordinator that ended by itself stays down: its log may be one that cannot be read.
const RESTART_PAUSE: Duration = Duration::from_secs(5);

/// Pause before a failed cleanup for deleted topics is retried. The retries end with the coordinator.
const CLEANUP_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The coordinators of one kind that run here.
pub(crate) struct Coordinators<K: Kind> {
    surroundings: Surroundings,
    settings: Settings<K::Settings>,
    effects: Effects<K>,
    running: Mutex<BTreeMap<PartitionIndex, Running<K>>>,
    /// Counts the changes of `running`.
    changes: watch::Sender<u64>,
    creation: tokio::sync::Mutex<()>,
    /// No more are started, and nothing more is carried out.
    stopped: CancellationToken,
}

/// One coordinator.
struct Running<K: Kind> {
    term: Term,
    calls: mpsc::Sender<Call<K>>,
    ready: watch::Receiver<bool>,
    stop: CancellationToken,
    task: JoinHandle<()>,
    started: Instant,
    /// Deleted topics whose state is not removed yet. One task works on them while there are any.
    deleted_topics: DeletedTopics,
}

type DeletedTopics = Arc<Mutex<Vec<(ByteString, TopicId)>>>;

impl<K: Kind> Running<K> {
    fn may_start_again(&self) -> bool {
        self.task.is_finished() && self.started.elapsed() >= RESTART_PAUSE
    }
}

impl Coordinators<Coordinator> {
    /// Those of groups, none so far.
    pub(crate) fn of_groups(surroundings: Surroundings, properties: &Properties) -> Self {
        let settings = groups::settings(surroundings.node_id, properties);
        Self::new(surroundings, settings, Arc::new(|never, _| match never {}))
    }
}

impl Coordinators<Transactions> {
    /// Those of transactions, none so far. `carry_out` writes markers and ends what takes too long.
    pub(crate) fn of_transactions(
        surroundings: Surroundings,
        properties: &Properties,
        carry_out: impl Fn(Effect, CancellationToken) + Send + Sync + 'static,
    ) -> Self {
        Self::new(surroundings, transactions::settings(properties), Arc::new(carry_out))
    }
}

impl<K: Kind> Coordinators<K> {
    fn new(surroundings: Surroundings, settings: Settings<K::Settings>, effects: Effects<K>) -> Self {
        Self {
            surroundings,
            settings,
            effects,
            running: Mutex::default(),
            changes: watch::Sender::new(0),
            creation: tokio::sync::Mutex::default(),
            stopped: CancellationToken::new(),
        }
    }

    /// Held by whoever creates the topic: one at a time, and whoever waited finds it.
    pub(crate) async fn creation(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.creation.lock().await
    }

    /// The partition of a key, if the topic exists.
    pub(crate) fn partition_of(image: &MetadataImage, key: &str) -> Option<PartitionIndex> {
        let count = image.topic(K::TOPIC)?.partition_count();
        (count > 0).then(|| PartitionIndex(java_hash(key).checked_abs().unwrap_or_default() % count))
    }

    /// Asks the coordinator of `key`.
    pub(crate) async fn call<Q: Question<K>>(&self, key: &str, question: Q) -> Result<Q::Answer, ErrorCode> {
        let partition = Self::partition_of(&self.image(), key).ok_or(ErrorCode::NotCoordinator)?;
        self.call_at(partition, question).await
    }

    /// Asks the coordinator in a partition.
    pub(crate) async fn call_at<Q: Question<K>>(
        &self,
        partition: PartitionIndex,
        question: Q,
    ) -> Result<Q::Answer, ErrorCode> {
        let image = self.image();
        let led = image.partition(K::TOPIC, partition).filter(|led| led.leader == self.surroundings.node_id);
        led.ok_or(ErrorCode::NotCoordinator)?;
        drop(image);
        self.revive(partition);
        let calls = self.ready(partition).await?;
        answer::<K, Q>(ask(&calls, question.into_request()).await)
    }

    /// Asks every coordinator that runs here.
    pub(crate) async fn call_all<Q: Question<K> + Clone>(
        &self,
        question: &Q,
    ) -> Vec<Result<Q::Answer, ErrorCode>> {
        let partitions: Vec<_> = self.table().keys().copied().collect();
        let asked = partitions.into_iter().map(|partition| async move {
            let calls = self.ready(partition).await?;
            answer::<K, Q>(ask(&calls, question.clone().into_request()).await)
        });
        futures::future::join_all(asked).await
    }

    fn image(&self) -> Arc<MetadataImage> {
        (self.surroundings.image)()
    }

    /// Cancelled when the coordinators end.
    pub(crate) fn stopped(&self) -> &CancellationToken {
        &self.stopped
    }

    /// Waits until the coordinator of a partition led here serves.
    async fn ready(&self, partition: PartitionIndex) -> Result<mpsc::Sender<Call<K>>, ErrorCode> {
        let serving = async {
            let mut changes = self.changes.subscribe();
            loop {
                let running = self.table().get(&partition).map(|one| (one.calls.clone(), one.ready.clone()));
                if let Some((calls, mut ready)) = running {
                    return ready
                        .wait_for(|ready| *ready)
                        .await
                        .map(|_| calls)
                        .map_err(|_| ErrorCode::NotCoordinator);
                }
                changes.changed().await.map_err(|_| ErrorCode::NotCoordinator)?;
            }
        };
        tokio::time::timeout(LOAD_PATIENCE, serving)
            .await
            .unwrap_or(Err(ErrorCode::CoordinatorLoadInProgress))
    }

    /// Starts and stops coordinators as leadership moves, and says which topics are gone. To be called
    /// after `partitions` has taken in the same change.
    pub(crate) fn apply(&self, delta: &MetadataDelta, image: &MetadataImage) {
        let all = image.topic(K::TOPIC).into_iter().flat_map(|topic| topic.partitions());
        let mut led = BTreeMap::new();
        for (index, _) in all.filter(|(_, partition)| partition.leader == self.surroundings.node_id) {
            match self.surroundings.led_here(K::TOPIC, index) {
                Ok(here) => drop(led.insert(index, here)),
                Err(code) => tracing::warn!(%code, %index, "partition of a coordinator is not there yet"),
            }
        }
        self.stop_others(&led);
        for (index, (term, led)) in led {
            self.start_unless(index, term, led, |running| running.term == term);
        }
        self.forget_topics(delta);
    }

    /// Starts the missing coordinators, again and again: open transactions must end even if no client calls.
    pub(crate) async fn keep_running(&self) {
        loop {
            tokio::time::sleep(RESTART_PAUSE).await;
            let count = self.image().topic(K::TOPIC).map_or(0, |topic| topic.partition_count());
            (0..count).for_each(|index| self.revive(PartitionIndex(index)));
        }
    }

    /// Starts the coordinator of a partition led here whose log was missing, or failed, when the term began.
    fn revive(&self, index: PartitionIndex) {
        if let Ok((term, led)) = self.surroundings.led_here(K::TOPIC, index) {
            self.start_unless(index, term, led, |running| running.term != term || !running.may_start_again());
        }
    }

    fn start_unless(&self, index: PartitionIndex, term: Term, led: Led, stays: impl Fn(&Running<K>) -> bool) {
        let mut table = self.table();
        if !table.get(&index).is_some_and(stays) && !self.stopped.is_cancelled() {
            table.insert(index, self.start(index, term, led));
            self.changes.send_modify(|changes| *changes += 1);
        }
    }

    fn start(&self, index: PartitionIndex, term: Term, journal: impl Journal) -> Running<K> {
        let (calls, received) = mpsc::channel(CALLS_MAX);
        let (serves, ready) = watch::channel(false);
        let stop = CancellationToken::new();
        let terms = Terms {
            settings: self.settings.clone(),
            effects: self.effects.clone(),
            image: self.surroundings.image.clone(),
            epoch: term.1,
        };
        let run = task::run(journal, terms, received, serves, stop.clone());
        let reached = stop.clone().run_until_cancelled_owned(self.surroundings.clone().reached(index, term));
        let task = crate::runtime::task::keep("coordinator", async move {
            if reached.await.is_some() {
                run.await;
            }
        });
        tracing::debug!(topic = K::TOPIC, %index, "coordinator started");
        Running { term, calls, ready, stop, task, started: Instant::now(), deleted_topics: Arc::default() }
    }

    fn stop_others(&self, led: &BTreeMap<PartitionIndex, (Term, Led)>) {
        self.table().retain(|index, running| {
            // A task that ended by itself lost its log; it starts anew if this broker leads again.
            let is_led = led.get(index).is_some_and(|(term, _)| *term == running.term);
            let stays = is_led && !running.task.is_finished();
            if !stays {
                running.stop.cancel();
                tracing::debug!(topic = K::TOPIC, %index, "coordinator stopped");
            }
            stays
        });
    }

    fn forget_topics(&self, delta: &MetadataDelta) {
        let deleted: Vec<_> =
            delta.deleted_topics.iter().map(|topic| (topic.name.clone(), topic.id)).collect();
        if deleted.is_empty() {
            return;
        }
        for running in self.table().values() {
            let mut pending = running.deleted_topics.lock().unwrap_or_else(PoisonError::into_inner);
            if pending.is_empty() {
                crate::runtime::task::spawn(remove_state(
                    running.calls.clone(),
                    running.deleted_topics.clone(),
                ));
            }
            pending.extend(deleted.iter().cloned());
        }
    }

    /// Ends every coordinator; whoever waits hears NOT_COORDINATOR.
    pub(crate) async fn stop(&self) {
        let running = {
            let mut table = self.table();
            self.stopped.cancel();
            std::mem::take(&mut *table)
        };
        running.values().for_each(|one| one.stop.cancel());
        for one in running.into_values() {
            let _ = one.task.await;
        }
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<PartitionIndex, Running<K>>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Has a coordinator remove its state of the `pending` topics, until none is left or the coordinator ends.
async fn remove_state<K: Kind>(calls: mpsc::Sender<Call<K>>, pending: DeletedTopics) {
    let lock = || pending.lock().unwrap_or_else(PoisonError::into_inner);
    while !calls.is_closed() {
        let topics = lock().clone();
        let count = topics.len();
        if let Some(request) = K::topics_deleted(topics)
            && let Err(code) = ask(&calls, request).await
        {
            tracing::debug!(%code, topic = K::TOPIC, "cannot remove the state of deleted topics yet");
            tokio::time::sleep(CLEANUP_RETRY_PAUSE).await;
            continue;
        }
        let mut pending = lock();
        pending.drain(..count);
        if pending.is_empty() {
            return;
        }
    }
}

fn answer<K: Kind, Q: Question<K>>(reply: Result<K::Reply, ErrorCode>) -> Result<Q::Answer, ErrorCode> {
    Q::answer(reply?).ok_or(ErrorCode::UnknownServerError)
}

async fn ask<K: Kind>(calls: &mpsc::Sender<Call<K>>, request: K::Request) -> Result<K::Reply, ErrorCode> {
    let (answer, answered) = oneshot::channel();
    calls.send(Call { request, answer }).await.map_err(|_| ErrorCode::NotCoordinator)?;
    answered.await.unwrap_or(Err(ErrorCode::NotCoordinator))
}

/// Java's `String.hashCode`: over UTF-16 units, wrapping.
fn java_hash(text: &str) -> i32 {
    text.encode_utf16().fold(0i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)))
}

#[cfg(test)]
mod tests;
